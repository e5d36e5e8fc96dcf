"""Damages the files of a cluster under traffic, and checks that it heals with nothing but restarts.

One cluster goes through several rounds, so later ones also hit files that a repair or a rebuild has written.
"""

import asyncio
import os
import re
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import Final

from server.protocol import stan_pb2 as pb
from store.entries import block
from store.lmdb import layout
from store.lmdb.environment import open_handle
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.cluster import damage
from tests.support.cluster.agreement import end_alike
from tests.support.cluster.client_loop import ClientLoop
from tests.support.cluster.disks import IMAGE_BYTES, ImageDisk, run_directory
from tests.support.commands.admin_process import in_process
from tests.support.monitoring.pages import fetch
from tests.support.network.ports import free_port
from tests.support.network.raw_nats import NoRespondersError
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes
from tests.support.stores.compression import compressible_bytes, has_compressed_blocks

KINDS: Final = ("one", "all", "power")
"""Any damage to one node, different damaged messages on all nodes, and power cuts, which damage nothing."""

STATES: Final = ("running", "running", "stopped", "killed")
CHANNELS: Final = ("a", "b", "c")
DEADLINE_S: Final = 90.0
EXITS_MAX: Final = 4
"""The number of times that nodes may exit by themselves in one round. A damaged page can crash LMDB."""

ALARM: Final = re.compile(r"damaged|rebuil|disk may be failing|unreadable")
OUTCOMES: Final = {
    "rebuilt": "this node has been rebuilt",
    "snapshot": "replaced its damaged store",
    "repaired": "repaired the damaged messages",
    "verified after a crash": "verifying the store",
}
"""The log lines by which a round reports how the cluster healed."""


class Application:
    """Publishes steadily, and checks everything that a durable and each replay receive."""

    def __init__(self, client: RawClient, chance: Random, *, is_compressible: bool) -> None:
        self._is_compressible = is_compressible
        self._client, self._chance, self._numbers = client, chance, count()
        self._sent: dict[bytes, tuple[str, asyncio.Future[pb.PubAck]]] = {}
        self._seen: dict[tuple[str, int], tuple[bytes, int]] = {}
        self._durables: list[RawSubscription] = []

    async def start(self) -> None:
        self._durables = [await self._client.subscribe(name, durable_name="d", ack_wait_s=2) for name in CHANNELS]
        await asyncio.gather(*(self._publish() for _ in range(900)))
        self._task = asyncio.create_task(self._keep_publishing())

    async def stop(self) -> None:
        self._task.cancel()
        await self._client.nats.close()

    def _publish(self) -> asyncio.Future[pb.PubAck]:
        channel = self._chance.choice(CHANNELS)
        data = b"%d " % next(self._numbers)
        if self._is_compressible:
            # The largest size is compressed at once, and the others when their blocks are joined.
            data += compressible_bytes(self._chance, self._chance.choice((10, 300, 3000, 12_000)))
        else:
            data += self._chance.randbytes(self._chance.choice((10, 300, 3000)))
        self._sent[data] = channel, self._client.publish_nowait(channel, data)
        return self._sent[data][1]

    async def _keep_publishing(self) -> None:
        while True:
            self._publish()
            await asyncio.sleep(self._chance.expovariate(10))

    async def check(self) -> None:
        """Replay each channel. No message may be wrong, missing, renumbered or stored twice."""
        acked = {data for data, (_, ack) in self._sent.items() if ack.done() and not ack.result().error}
        for durable in self._durables:
            channel = durable.channel
            replay, wanted = (
                await start_replay(self._client, channel),
                {data for data in acked if self._sent[data][0] == channel},
            )
            for reader in (durable, replay):
                while not wanted <= {one.data for one in reader.received}:
                    await asyncio.sleep(0.1)
                for one in reader.received:
                    assert self._sent[one.data][0] == one.subject == channel, f"{channel}:{one.sequence} is misplaced"
                    content = one.data, one.timestamp
                    assert self._seen.setdefault((channel, one.sequence), content) == content, f"{one.sequence} changed"
                first_deliveries = [one.sequence for one in reader.received if not one.redelivered]
                assert first_deliveries == sorted(set(first_deliveries)), f"{channel} arrived twice or out of order"
            with suppress(TimeoutError, NoRespondersError):
                await self._client.unsubscribe(replay, timeout_s=2)
        assert len({data for data, _ in self._seen.values()}) == len(self._seen), "a message has two sequences"


async def start_replay(client: RawClient, channel: str) -> RawSubscription:
    while True:  # like an application, it subscribes again if a leader change loses the request
        with suppress(TimeoutError, NoRespondersError):
            if not (one := await client.subscribe(channel, start=pb.First, ack_wait_s=2, timeout_s=2)).error:
                return one
        await asyncio.sleep(0.2)


def flip_in_block(file: Path, data: bytes, at: int, mask: int) -> None:
    with file.open("r+b") as opened:
        content, start = opened.read(), -1
        while (start := content.find(data, start + 1)) >= 0:  # free pages can have earlier copies
            os.pwrite(opened.fileno(), bytes([data[at] ^ mask]), start + at)


class SupervisedCluster:
    """A cluster with a client, an operator, and a supervisor that notices the nodes that exit."""

    POLL_S = 0.3
    DISK_BYTES = IMAGE_BYTES

    def __init__(self, kind: str, seed: int, stack: ExitStack, *extra: str) -> None:
        self._kind, self._chance = kind, Random(f"{kind} {seed}")
        self._variables = {"NATS_STREAMING_ENCRYPTION_KEY": "key"} if seed % 3 == 2 else {}
        options = ("-allow_data_requests", "-cluster_allow_add_remove_node", *["--encrypt"] * bool(self._variables))
        self.nodes = ThreeNodes(
            options=(*options, *extra, *["-cluster_trailing_logs", "10"] * (seed % 2)), directory=run_directory()
        )
        self._disks: dict[ClusterNode, ImageDisk] = {}
        for node in self.nodes.nodes.values():
            node.monitoring_port, node.environment = free_port(), os.environ | self._variables
            if kind == "power":
                self._disks[node] = stack.enter_context(closing(ImageDisk(run_directory(), self.DISK_BYTES)))
                node.home.symlink_to(self._disks[node].path)
        self._all = list(stack.enter_context(self.nodes).nodes.values())
        self._loop = stack.enter_context(closing(ClientLoop("")))
        connecting = RawClient.connect(self.nodes.url, "app", cluster_id=self.nodes.cluster_id)
        self._client = self._loop.call(connecting, timeout_s=DEADLINE_S)
        self.fault = ""
        self._exits = 0

    def finish(self, copies: Path) -> None:
        """Check that all three stores are intact and equal."""
        self._loop.call(self._stop_client(), timeout_s=DEADLINE_S)
        self._scrub()
        self._loop.call(end_alike(self.nodes, copies), timeout_s=DEADLINE_S)

    async def _stop_client(self) -> None:
        await self._client.nats.close()

    @contextmanager
    def _in_any_state(self, nodes: list[ClusterNode], states: tuple[str, ...] = STATES) -> Iterator[None]:
        """Let the nodes keep running, or stop or kill them, while the block damages their files."""
        self.fault = state = self._chance.choice(states)
        for node in nodes:  # a brief pause keeps a running node from replacing the file that was chosen
            {"running": node.pause, "stopped": node.stop, "killed": node.kill, "aborted": node.abort}[state]()
        yield
        for node in nodes:
            node.resume() if state == "running" else node.spawn()

    def _supervise(self, condition: Callable[[], object], what: str) -> None:
        def is_met() -> object:
            for node in self._all:
                if not node.is_running:
                    self._exits += 1
                    assert self._exits <= (EXITS_MAX if self._kind == "one" else 0), f"{node.name} has exited"
                    node.spawn()
            time.sleep(self.POLL_S)
            with suppress(OSError):  # a node is not listening
                return condition()
            return False

        self.nodes.wait_until(is_met, what, timeout_s=DEADLINE_S)

    def _is_settled(self) -> bool:
        if any(any(node.directory.glob("damaged.*")) for node in self._all):
            return False
        return all(node.is_ready() for node in self._all)

    def _settle(self) -> None:
        self._supervise(self._is_settled, "all nodes are ready")

    def _admin(self, *words: str) -> int:
        return in_process(*words, "--server", self.nodes.url, "--cluster", self.nodes.cluster_id).status

    def _scrub(self) -> None:
        """Start scrubs until every node has finished one that began after this call and found nothing."""
        began_s = 0.0

        def is_clean() -> bool:
            nonlocal began_s
            time.sleep(0.5)  # metrics cost the nodes more than readiness does
            if not self._is_settled():
                return False
            pages = [fetch(f"{node.monitoring_url}/metrics").text for node in self._all]

            def values(name: str) -> list[float]:
                return [float(one) for page in pages for one in re.findall(rf"(?m)^stan_store_{name}\S* (\S+)$", page)]

            if any(values("scrub_running") + values("damaged")):
                return False
            finished_s = values("scrub_finished")
            if len(finished_s) == 3 and 0 < began_s < min(finished_s) and not any(values("scrub_findings")):
                return True
            began_s = time.time()
            self._admin("scrub")
            return False

        self._supervise(is_clean, "every node has scrubbed its store and found nothing")

    def _supervise_task(self, work: Coroutine[None, None, None], what: str) -> None:
        async def start() -> asyncio.Task[None]:
            return asyncio.create_task(work)

        task = self._loop.call(start(), timeout_s=DEADLINE_S)
        self._supervise(task.done, what)
        task.result()

    def _outcomes(self) -> Counter[str]:
        return Counter({name: sum(node.log.count(text) for node in self._all) for name, text in OUTCOMES.items()})


class Rounds(SupervisedCluster):
    """The rounds of `KINDS`, during which an application keeps publishing."""

    def __init__(self, kind: str, seed: int, stack: ExitStack, *, is_compressing: bool = False) -> None:
        super().__init__(kind, seed, stack, *["-file_compress"] * is_compressing)
        self._is_compressing = is_compressing
        self._application = Application(self._client, Random(seed), is_compressible=is_compressing)
        self._loop.call(self._application.start(), timeout_s=DEADLINE_S)
        self._settle()

    def run(self) -> Counter[str]:
        """Run one round, and count how the cluster healed. `fault` describes the damage."""
        before, self._exits = self._outcomes(), 0
        victims = {"one": self._damage_one, "all": self._damage_all, "power": self._cut_power}[self._kind]()
        if self._kind == "power":
            self._settle()
        else:
            self._heal(victims[0])
        self._check_clients()
        for node in self._all:
            assert "Traceback" not in node.log, f"{node.name} logged a traceback"
            assert self._kind != "power" or not ALARM.search(node.log), f"{node.name} raised a false alarm"
        return self._outcomes() - before + Counter(exits=self._exits)

    def finish(self, copies: Path) -> None:
        super().finish(copies)
        is_encrypted = bool(self._variables)
        if self._is_compressing and not is_encrypted:
            assert all(has_compressed_blocks(node.directory) for node in self._all), "a node has compressed nothing"

    # ---- faults

    def _damage_one(self) -> list[ClusterNode]:
        node = self._chance.choice(self._all)
        with self._in_any_state([node]):
            files = sorted(path for path in node.home.rglob("*") if path.is_file())
            weights = [{"data.mdb": 16}.get(file.name) or {".segment": 8}.get(file.suffix, 1) for file in files]
            (file,) = self._chance.choices(files, weights)
            ways = (damage.flip_bit, damage.flip_bit, damage.zero_page, damage.zero_page, damage.cut_off, damage.remove)
            way = self._chance.choice(ways) if file.stat().st_size else damage.remove
            self.fault += f" {node.name}: {way(file, self._chance)} in {file.parent.relative_to(node.home)}"
        return [node]

    def _damage_all(self) -> list[ClusterNode]:
        """Flip a bit in a stored block of another channel on each node, so that every message has two intact copies."""
        nodes = self._chance.sample(self._all, 3)
        with self._in_any_state(nodes):
            for channel_id, node in enumerate(nodes, 1):
                file = node.directory / "store/data.mdb"
                with open_handle(file, is_read_only=True) as handle:
                    with handle.begin(db=handle.open_db(layout.MESSAGES, create=False)) as view:
                        blocks = [
                            data for key, data in view.cursor() if layout.MESSAGE_KEY.unpack(key)[0] == channel_id
                        ]
                    data = self._chance.choice(blocks)
                at, mask = self._chance.randrange(block.HEADER.size, len(data)), 1 << self._chance.randrange(8)
                flip_in_block(file, data, at, mask)
                self.fault += f", {node.name}: byte {at} of a block of channel {channel_id}"
        return nodes

    def _cut_power(self) -> list[ClusterNode]:
        """Cut the power of some nodes, and sometimes again while they start."""
        nodes = self._chance.sample(self._all, self._chance.randint(1, 3))
        cuts = self._chance.choice((1, 1, 2))
        self.fault = f"{cuts} power cuts of {', '.join(node.name for node in nodes)}"
        for _ in range(cuts):
            time.sleep(self._chance.uniform(0, 0.5))
            for node in nodes:
                node.pause()  # a machine without power cannot report that its disk is gone
                self._disks[node].cut_power()
            for node in nodes:
                node.kill()
                self._disks[node].restore_power()
                node.spawn()
        return nodes

    # ---- the operator

    def _heal(self, victim: ClusterNode) -> None:
        if self._chance.random() < 0.5:  # a client meets the damage before a scrub does
            self._settle()
            self._admin("cluster", "transfer", victim.node_id, "--yes")
            self._check_clients()
        self._scrub()
        if self._kind == "one" and self.fault.startswith("running"):  # only a start reads the journal
            victim.stop()
            victim.spawn()
            self._settle()
        self._verify(victim)

    def _verify(self, node: ClusterNode) -> None:
        node.stop()
        done = in_process("verify", str(node.directory), **self._variables)
        assert done.status == 0, f"{node.name} is still damaged: {done}"
        node.spawn()
        self._settle()

    def _check_clients(self) -> None:
        self._supervise_task(self._application.check(), "the durables and a replay have every acknowledged message")

    async def _stop_client(self) -> None:
        await self._application.stop()
