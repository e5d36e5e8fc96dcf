"""Switches a large cluster of the original to this server, and then pipes a backup of a follower into a restore.

    TEST_ORIGINAL_SERVER=PATH tools/soak large [--gb 10]

Each node of this server shares 256 MiB of memory with its tools. A service publishes and consumes throughout, and its
ledger is checked on the cluster and on the restored server. The replicas differ in one message in the middle of a
channel. The run needs root, cgroup v1, and disk space for four times the messages: the replicas share their full files.
"""

import argparse
import asyncio
import os
import shlex
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count, pairwise
from pathlib import Path

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.disks.hosts import command_in, empty_page_cache, missing_prerequisite, new_cgroup
from tests.support.monitoring.pages import page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.original.rounds.site import VARIABLE
from tests.support.original.store import OriginalStore
from tests.support.servers.processes import LoggedProcess, wait_until

SERVER = (sys.executable, "-m", "server")
ADMIN = (sys.executable, "-m", "server.admin")
MEMORY_BYTES = 256 << 20
CHANNELS = [f"old.{number}" for number in range(4)]
PAYLOAD = os.urandom(4000)
SLICE_MESSAGES = 12_500
PUBLISH_S = 1 / 200
TIMEOUT_S = 1800


class Node(LoggedProcess):
    def __init__(self, home: Path, url: str, stack: ExitStack) -> None:
        super().__init__(home.name)
        self.home, self.directory, self._port = home, home / "store", free_port()
        self.options = ["-a", HOST, "-m", str(self._port), "-ns", url, "-mm", "0", "-mb", "0"]
        self.options += ["-st", "FILE", "-dir", str(self.directory)]
        self._cgroup = stack.enter_context(new_cgroup("memory"))
        (self._cgroup / "memory.limit_in_bytes").write_text(str(MEMORY_BYTES))
        stack.callback(self.kill)

    def limited(self, *words: str | Path) -> list[str]:
        return command_in([self._cgroup], list(map(str, words)))

    def counts(self) -> list[int]:
        return [page(f"http://{HOST}:{self._port}/streaming/channelsz?channel={name}")["msgs"] for name in CHANNELS]


class Ledger:
    """A service that publishes numbered messages at a steady rate, and records the answers."""

    def __init__(self) -> None:
        self.acked: dict[int, float] = {}
        self.refusals: list[str] = []

    async def publish(self, client: RawClient) -> None:
        def record(number: int, answer: asyncio.Future[pb.PubAck]) -> None:
            if answer.cancelled() or answer.exception():
                return
            if error := answer.result().error:
                self.refusals.append(error)
            else:
                self.acked[number] = time.monotonic()

        for number in count():
            answer = client.publish_nowait("ledger", b"%1000d" % number)
            answer.add_done_callback(lambda done, number=number: record(number, done))
            await asyncio.sleep(PUBLISH_S)

    async def wait_served(self) -> None:
        enough = len(self.acked) + 500
        await asyncio.to_thread(wait_until, lambda: len(self.acked) > enough, "PubAcks", timeout_s=TIMEOUT_S)

    @contextmanager
    def phase(self, title: str, *, may_refuse: bool = False) -> Iterator[None]:
        begin_s = time.monotonic()
        self.refusals.clear()
        yield
        times = [begin_s, *(one for one in self.acked.values() if one > begin_s), time.monotonic()]
        pause_s = max(later - earlier for earlier, later in pairwise(times))
        print(f"{title}: {times[-1] - begin_s:.0f} s, longest time without a PubAck: {pause_s:.1f} s", flush=True)
        assert may_refuse or not self.refusals, self.refusals[:3]


def start_original(nodes: list[Node]) -> None:
    for node in nodes:
        node.execute([os.environ[VARIABLE], *node.options])
    promotion = "finished leader promotion"
    wait_until(
        lambda: any(promotion in line for node in nodes for line in node.lines), "a leader", *nodes, timeout_s=TIMEOUT_S
    )


def add_old_messages(nodes: list[Node], scratch: Path, slices: int) -> int:
    """Give the stopped nodes their old channels. Return the sequence whose payload differs on each node."""
    planted_seq = slices // 2 * SLICE_MESSAGES + 1
    for name in CHANNELS:
        channel = OriginalStore(scratch).channel(name)
        for number in range(slices):
            seqs = range(number * SLICE_MESSAGES + 1, (number + 1) * SLICE_MESSAGES + 1)
            channel.slice(number + 1, seqs=seqs, data=PAYLOAD)
        (channel.directory / "subs.dat").unlink()
        for node in nodes:
            shutil.copytree(channel.directory, node.directory / name, copy_function=os.link)
    for node in nodes:
        shutil.rmtree(scratch)
        channel, seqs = OriginalStore(scratch).channel(CHANNELS[0]), range(planted_seq, planted_seq + SLICE_MESSAGES)
        channel.slice(slices // 2 + 1, seqs=seqs[:1], data=node.name.encode())
        channel.slice(slices // 2 + 1, seqs=seqs[1:], data=PAYLOAD)
        for file in channel.directory.glob("msgs.*"):
            file.replace(node.directory / CHANNELS[0] / file.name)
    return planted_seq


async def pipe(*commands: list[str]) -> None:
    line = " | ".join(map(shlex.join, commands))
    process = await asyncio.create_subprocess_exec("bash", "-o", "pipefail", "-c", line)
    assert not await process.wait(), f"failed: {line}"


async def check_served(url: str, acked: set[int], planted_seq: int, payload: bytes) -> None:
    async with await RawClient.connect(url, "auditor", timeout_s=60) as client:
        assert not (await client.publish("ledger", b"-1", timeout_s=60)).error
        replay, stored = await client.subscribe("ledger", start=pb.First, ack_wait_s=TIMEOUT_S), []
        while (number := int((await replay.next(timeout_s=60)).data)) >= 0:
            stored.append(number)
        assert stored == sorted(set(stored)), "messages are duplicated or reordered"
        assert not (lost := acked - set(stored)), f"{len(lost)} acknowledged messages are lost"
        old = await client.subscribe(
            CHANNELS[0], start=pb.SequenceStart, start_sequence=planted_seq - 500, max_in_flight=1001, auto_ack=False
        )
        assert [one.data for one in await old.take(1001, timeout_s=60)] == [PAYLOAD] * 500 + [payload] + [PAYLOAD] * 500
    print(f"the ledger's {len(acked)} acknowledged messages are stored once, in order", flush=True)


async def switch(nodes: list[Node], ledger: Ledger) -> Node:
    """Replace all nodes together, and return the one whose replica was imported."""
    with ledger.phase("import ahead", may_refuse=True):
        for node in nodes:
            await pipe(node.limited(*SERVER, "import", "stan-file", node.directory, "--ahead"))
    await asyncio.to_thread(empty_page_cache, nodes[0].home.parent)
    with ledger.phase("switch", may_refuse=True):  # the original refuses publishes when it loses its quorum
        await asyncio.gather(*(asyncio.to_thread(node.stop) for node in nodes))
        for node in nodes:
            node.execute(node.limited(*SERVER, *node.options))
        await ledger.wait_served()
    (winner,) = (node for node in nodes if "Imported " in node.log)
    for node in nodes:
        if node is not winner:
            await asyncio.to_thread(node.wait_for_log, "done restoring from snapshot", timeout_s=TIMEOUT_S)
            print(f"node {node.name}: {node.wait_for_log('copied the missing messages')}", flush=True)
        assert "migrate undo" not in node.log
    return winner


async def run(url: str, nodes: list[Node], restored: Node, planted_seq: int, logged_bytes: int) -> None:
    ledger = Ledger()
    async with await RawClient.connect(url, "service", timeout_s=60) as client:
        for _ in range(logged_bytes // len(PAYLOAD) // 100):
            await asyncio.gather(*(client.publish("logged", PAYLOAD, timeout_s=60) for _ in range(100)))
        consumer = await client.subscribe("ledger", durable_name="d", ack_wait_s=5, timeout_s=60)
        publishing = asyncio.create_task(ledger.publish(client))
        counts, winner = nodes[0].counts(), await switch(nodes, ledger)
        for node in nodes:
            await pipe(node.limited(*ADMIN, "migrate", "finish", "--dir", node.directory, "--yes"))
        follower, backed_up = next(node for node in nodes if node is not winner), set(ledger.acked)
        await ledger.wait_served()
        with ledger.phase("backup and restore"):
            await pipe(
                follower.limited(*ADMIN, "backup", "--dir", follower.directory, "-"),
                restored.limited(*ADMIN, "restore", "-", "--dir", restored.directory),
            )
        publishing.cancel()
        undelivered = set(ledger.acked)
        while undelivered:
            undelivered.discard(int((await consumer.next(timeout_s=60)).data))
    await check_served(url, set(ledger.acked), planted_seq, winner.name.encode())
    assert all(node.counts() == counts for node in nodes)
    for node in nodes:
        node.stop()
    restored.execute(restored.limited(*SERVER, *restored.options))
    restored.wait_for_log("Streaming Server is ready", timeout_s=TIMEOUT_S)
    await check_served(url, backed_up, planted_seq, winner.name.encode())
    assert restored.counts() == counts


def main() -> None:
    parser = argparse.ArgumentParser(prog="tools/soak large", description=__doc__)
    parser.add_argument("--gb", type=int, default=10, help="old messages on each node (default: 10)")
    parser.add_argument("--logged-mb", type=int, default=50, help="messages in the original's Raft log (default: 50)")
    parser.add_argument("--logs", action="store_true", help="print the nodes' logs even if the run passes")
    options = parser.parse_args()
    if options.gb < 1 or options.logged_mb < 0:
        parser.error(f"--gb {options.gb} --logged-mb {options.logged_mb}: the lowest allowed values are 1 and 0")
    if reason := missing_prerequisite(["memory"]) or ("" if os.environ.get(VARIABLE) else f"{VARIABLE} is not set"):
        parser.error(reason)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="large-")))
        url = stack.enter_context(NatsProcess()).url
        *nodes, restored = (Node(directory / name, url, stack) for name in ("a", "b", "c", "restored"))
        stack.push(lambda failure, *_: print(*(node.log for node in nodes if failure or options.logs), sep="\n\n"))
        for node in nodes:
            node.options += ["-clustered", "-cluster_node_id", node.name, "-cluster_peers", "a,b,c"]
            node.options += ["-cluster_log_path", str(node.home / "log")]
        start_original(nodes)
        for node in nodes:
            node.stop()
        slices = options.gb * 10**9 // (len(CHANNELS) * SLICE_MESSAGES * len(PAYLOAD))
        planted_seq = add_old_messages(nodes, directory / "scratch", slices)
        empty_page_cache(directory)
        start_original(nodes)
        asyncio.run(run(url, nodes, restored, planted_seq, options.logged_mb * 10**6))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the cgroups would outlive the process
    main()
