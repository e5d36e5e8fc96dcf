"""Reboots and replaces nodes whose volumes are 80 % full, and interrupts them while they copy their missing messages.

Every channel is at its limit, so each publish removes old messages. Each round ends by comparing all three stores with
the ledger, because a later replacement would hide a wrong copy.
"""

import asyncio
import itertools
import re
import shutil
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from typing import Final

from server.protocol import stan_pb2 as pb
from store.machine.state import Channel
from store.store import Store
from tests.support.checkers.ledger import Ledger, duplicated
from tests.support.cluster.agreement import all_follow
from tests.support.cluster.damage_rounds import ALARM, DEADLINE_S, SupervisedCluster
from tests.support.cluster.disks import run_directory
from tests.support.cluster.offline import StoppedNode, compare, read_entries
from tests.support.commands.admin_process import in_process
from tests.support.disks.volumes import MIB
from tests.support.monitoring.pages import fetch
from tests.support.servers.three_nodes import ClusterNode
from tests.support.stores.store_digest import READ_MAX_BYTES, READ_MAX_COUNT, digest

FULL_SHARE: Final = 0.8
MAX_MSGS: Final = 400
MAX_BYTES: Final = 6 * MIB
SIZES: Final = (10, 300, 3000, 9000, 70_000)
"""The payload sizes. MAX_MSGS such messages take about MAX_BYTES."""

NOISE: Final = Random(0).randbytes(2 * max(SIZES))
BATCH: Final = 50
ACK_WAIT_S: Final = 3.0
KEY_VARIABLE: Final = "NATS_STREAMING_ENCRYPTION_KEY"

BEGUN_TEXT: Final = "copying missing messages from node"
COPIED_TEXT: Final = "copied the missing messages"
INSTALLED_TEXT: Final = "done restoring from snapshot"
FORBIDDEN: Final = re.compile(f"{ALARM.pattern}|Traceback|snapshot transfer started|differs from the leader's")

ENDINGS: Final = ("shutdown", "kill", "power cut")
INTERRUPTIONS: Final = ("member", "member", "leader", "leader", "both", "deletion")


def payload_of(number: int) -> bytes:
    start = number % max(SIZES)
    return b"%d " % number + NOISE[start : start + SIZES[NOISE[start] % len(SIZES)]]


def check_channel(store: Store, channel: Channel, ledger: Ledger) -> None:
    """Check that a channel has the newest messages of its ledger, and as many of them as its limit allows."""
    name, found = channel.name, []
    while (seq := channel.first_seq + len(found)) <= channel.last_seq:
        first, messages = store.reads.read_messages(channel, seq, READ_MAX_COUNT, READ_MAX_BYTES)
        assert (first, bool(messages)) == (seq, True), f"{name}:{seq} is missing"
        for at, message in enumerate(map(pb.MsgProto.FromString, messages), seq):
            found.append(int(message.data.partition(b" ")[0]))
            assert (message.sequence, message.data) == (at, payload_of(found[-1])), f"{name}:{at} has changed"
    assert not ledger.invented(found), f"{name} has messages of another channel, or of a deleted one"
    assert not duplicated(found), f"{name} has a message twice"
    assert not ledger.reordered(found), f"{name} is out of order"
    removed = ledger.lost(set(found))
    assert len(removed) < channel.first_seq, f"{name} lacks more messages than it has removed"
    assert all(number < found[0] for number in removed), f"{name} lacks acknowledged messages"
    is_full = len(found) == MAX_MSGS if name.startswith("msgs.") else channel.total_bytes > MAX_BYTES - 2 * max(SIZES)
    assert is_full or channel.first_seq == 1, f"{name} has removed more than its limit requires"


def is_copying(node: ClusterNode) -> bool:
    """Return whether the node's latest process has begun a copy, and has not installed it."""
    events = [line for line in node.lines if BEGUN_TEXT in line or INSTALLED_TEXT in line]
    return bool(events) and BEGUN_TEXT in events[-1]


class CopyRounds(SupervisedCluster):
    """One cluster goes through all rounds, so nodes also copy from stores that were themselves copied."""

    POLL_S = 0.0
    DISK_BYTES = 384 * MIB

    def __init__(self, seed: int, stack: ExitStack) -> None:
        self._scratch = run_directory()
        stack.callback(shutil.rmtree, self._scratch)
        file = self._scratch / "limits.conf"
        channels = f'"msgs.*": {{ max_msgs: {MAX_MSGS} }}, "bytes.*": {{ max_bytes: {MAX_BYTES} }}'
        file.write_text(f"store_limits {{ max_channels: 0, channels {{ {channels} }} }}\n")
        super().__init__("power", seed, stack, "-sc", str(file))
        self._ledgers: dict[str, Ledger] = {}
        self._numbers, self._channel_numbers = itertools.count(), itertools.count()
        self._traffic_chance = Random(seed)
        """Makes the choices whose number depends on timing, so that a seed repeats the faults."""
        self._counts = Counter[str]()
        self._settle()

    def run(self) -> Counter[str]:
        """Run one round, and count what has really happened. `fault` describes the round."""
        before, chance = self._outcomes(), self._chance
        self.fault = "filling"
        while max(self._used_shares()) < FULL_SHARE:
            self._create()
        self.fault = f"{'/'.join(f'{100 * share:.0f}' for share in self._used_shares())} % full"
        member, is_replaced = chance.choice(self._all), chance.random() < 0.35
        with self._traffic():
            self._end(member, chance.choice(ENDINGS))
            if is_replaced:
                self._replace(member)
            self._outrun_log()
            member.spawn()
            for _ in range(chance.choice((0, 1, 1, 2, 3))):
                self._interrupt(member, is_replaced=is_replaced)
            self._settle()
            if chance.random() < 0.5:
                self._admin("cluster", "transfer", member.node_id, "--yes")
        self._check()
        return self._outcomes() - before

    def verify_stores(self) -> None:
        """Stop the cluster, and verify its files. A scrub paces itself, and can take minutes on a busy machine."""
        for node in self._all:
            node.stop()
        for node in self._all:
            variables = {name: node.environment[name] for name in self._variables}
            done = in_process("verify", str(node.directory), **variables)
            assert done.status == 0, f"{node.name} is damaged: {done}"

    def _used_shares(self) -> list[float]:
        usages = [shutil.disk_usage(disk.path) for disk in self._disks.values()]
        return [usage.used / (usage.used + usage.free) for usage in usages]

    def _outcomes(self) -> Counter[str]:
        texts = {"copies begun": BEGUN_TEXT, "copies finished": COPIED_TEXT}
        return self._counts + Counter({name: sum(one.log.count(texts[name]) for one in self._all) for name in texts})

    # ---- faults

    def _end(self, node: ClusterNode, ending: str) -> None:
        assert node.is_running, f"{node.name} has exited"
        self.fault += f", {ending} of {'leader ' * bool(node.leads_in)}{node.name}"
        if ending == "power cut":
            node.pause()  # a machine without power cannot report that its disk is gone
            self._disks[node].cut_power()
        node.stop() if ending == "shutdown" else node.kill()
        if ending == "power cut":
            self._disks[node].restore_power()

    def _replace(self, node: ClusterNode) -> None:
        self.fault += " (replaced)"
        self._counts["replacements"] += 1
        for directory in (node.directory, node.log_path):
            shutil.rmtree(directory)
        if KEY_VARIABLE in self._variables:
            node.environment = {**node.environment, KEY_VARIABLE: f"key {self._chance.random()}"}

    def _outrun_log(self) -> None:
        """Publish more than the trailing log holds (O601). Some channels lose a few old messages, and others all."""
        self._recreate()
        missed_bytes = self.DISK_BYTES * self._chance.uniform(0.08, 0.2)
        while missed_bytes > 0:
            count = self._traffic_chance.randint(1, MAX_MSGS * 5 // 4)
            self._store(self._any_channel(), count)
            missed_bytes -= count * sum(SIZES) / len(SIZES)

    def _interrupt(self, member: ClusterNode, *, is_replaced: bool) -> None:
        """Inject a fault soon after a copy has begun. It is counted only if the copy had not finished by then."""
        kind, ending = self._chance.choice(INTERRUPTIONS), self._chance.choice(ENDINGS[1:])
        delay_s = self._chance.uniform(0, 1.5 if is_replaced else 0.25)
        stays_down = self._chance.random() < 0.4 and not is_replaced  # a replacement has no vote yet
        self._supervise(lambda: is_copying(member) or self._is_settled(), "a copy begins")
        # The role is enough, and the copy could finish during a wait for a quorum.
        leader = self.nodes.find_leader() or self.nodes.wait_leader(timeout_s=DEADLINE_S)
        time.sleep(delay_s)
        if not is_copying(member):
            return
        member.pause()
        victims = {"member": [member], "leader": [leader], "both": [leader, member], "deletion": []}[kind]
        for node in victims:
            self._end(node, ending)
        if not victims:
            self.fault += ", deletion"
            self._recreate()
        if is_copying(member):
            self.fault += " in mid-copy"
            self._counts[f"mid-copy kills ({kind})" if victims else "mid-copy deletions"] += 1
        member.spawn() if member in victims else member.resume()
        if leader in victims:
            if stays_down:
                self.fault += f", {leader.name} stays down"
                self._store(self._any_channel(), 1)
                self._counts["recoveries without the old leader"] += 1
            leader.spawn()

    # ---- clients

    def _any_channel(self) -> str:
        return self._traffic_chance.choice(list(self._ledgers))

    def _create(self, name: str = "") -> None:
        name = name or f"{self._traffic_chance.choice(('msgs', 'bytes'))}.{next(self._channel_numbers)}"
        self._ledgers[name] = Ledger()
        self._store(name, MAX_MSGS)

    def _recreate(self) -> None:
        """Delete a channel, and fill a new one, which may have the same name."""

        def is_deleted() -> bool:
            leader = self.nodes.wait_leader(timeout_s=DEADLINE_S)
            self._admin("channels", "delete", name, "--yes")
            return fetch(f"{leader.monitoring_url}/streaming/channelsz?channel={name}").status == 404

        name = self._any_channel()
        del self._ledgers[name]
        self._store(self._any_channel(), 1)  # after this, no publish can arrive that would recreate the channel
        self.nodes.wait_until(is_deleted, f"{name} is deleted", timeout_s=DEADLINE_S)
        self._counts["deleted channels"] += 1
        self._create(self._traffic_chance.choice((name, "")))

    def _store(self, name: str, count: int) -> None:
        """Publish until `count` messages are acknowledged."""
        deadline_s = time.monotonic() + DEADLINE_S
        while count:
            assert time.monotonic() < deadline_s, f"the cluster does not accept messages for {name}"
            count -= self._loop.call(self._publish(name, min(count, BATCH)), timeout_s=DEADLINE_S)

    async def _publish(self, name: str, count: int) -> int:
        """Return how many of the messages were acknowledged. A leader change can lose some."""
        if (ledger := self._ledgers.get(name)) is None:
            return 0
        numbers = list(itertools.islice(self._numbers, count))
        ledger.sent.update(dict.fromkeys(numbers))
        acks = {self._client.publish_nowait(name, payload_of(number)): number for number in numbers}
        answered, _ = await asyncio.wait(acks, timeout=ACK_WAIT_S if self.nodes.find_leader() else 0.3)
        acked = [acks[ack] for ack in answered if not ack.result().error]
        ledger.owed.update(acked)
        self._counts.update({"acked": len(acked), "refused": len(answered) - len(acked)})
        if not acked:
            await asyncio.sleep(0.1)
        return len(acked)

    @contextmanager
    def _traffic(self) -> Iterator[None]:
        async def publish() -> None:
            while not is_done:
                await self._publish(self._any_channel(), 3)
                await asyncio.sleep(0.02)

        async def start() -> asyncio.Task[None]:
            return asyncio.create_task(publish())

        is_done = False
        task = self._loop.call(start(), timeout_s=DEADLINE_S)
        yield
        is_done = True
        self._loop.call(asyncio.wait_for(task, None), timeout_s=DEADLINE_S)

    # ---- checks

    def _check(self) -> None:
        """Compare copies of the stores. The nodes are only paused, so that they keep the state of their last copy."""
        self._store(self._any_channel(), 1)
        self._settle()
        self._loop.call(all_follow(self.nodes, self._client.nats), timeout_s=DEADLINE_S)
        paused = {}
        for node in self._all:
            node.pause()
            key = node.environment.get(KEY_VARIABLE, "")
            paused[node.name] = StoppedNode(node.directory, node.log_path, encryption_key=key)
        committed = min(read_entries(one.log_directory, one.operator_key())[-1][1:] for one in paused.values())
        with tempfile.TemporaryDirectory(dir=self._scratch) as copies:
            compared = compare(paused, Path(copies), digest=self._checked_digest, committed=committed)
        assert not compared.violations, compared
        for node in self._all:
            node.resume()
            for line in node.log.splitlines():
                assert not FORBIDDEN.search(line), f"{node.name}: {line}"
        self._settle()

    def _checked_digest(self, store: Store) -> str:
        assert not store.state.is_incomplete, "a ready node's store is flagged as incomplete"
        assert not (names := store.state.channels.keys() ^ self._ledgers.keys()), f"missing or undeleted: {names}"
        for name, ledger in self._ledgers.items():
            check_channel(store, store.state.channels[name], ledger)
        return digest(store)
