"""Runs a cluster whose nodes change between two releases, and an application that keeps a ledger of its messages."""

import asyncio
import itertools
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.cold_rows import Build
from benchmarks.rejoin_clusters import StreamingCluster
from benchmarks.systems import Streaming
from server.protocol import stan_pb2 as pb
from tests.support.checkers.ledger import Ledger, duplicated
from tests.support.clients.raw_client import RawClient
from tests.support.disks.hosts import Host
from tests.support.network.ports import HOST
from tests.support.servers.installations import installed_environment
from tests.support.servers.processes import wait_until

CHANNEL: Final = "orders"
PUBLISH_S: Final = 1 / 500
PAYLOAD_BYTES: Final = 1000
DEADLINE_S: Final = 900
POLL_S: Final = 0.5
BURST_COUNT: Final = 160
BURST_PAYLOAD: Final = bytes(2**19)
"""A burst exceeds the 64 MiB of the trailing log. Its channel keeps only a part, so that the volumes do not fill up."""


def server_in(commands: Path, limits: Path) -> Streaming:
    command = (str(commands / "nats-streaming-server"), "-cluster_allow_add_remove_node", "-sc", str(limits))
    return Streaming(command, {"PYTHONPATH": ""})


class MixedCluster(StreamingCluster):
    """`old` and `new` are the directories of the two releases' commands. The nodes first run the old one."""

    def __init__(self, old: Path, new: Path, hosts: Mapping[str, Host], stack: ExitStack) -> None:
        limits = Path(stack.enter_context(tempfile.TemporaryDirectory()), "limits.conf")
        limits.write_text("store_limits { channels { burst: { max_msgs: 40 } } }\n")
        self.old, self.new = server_in(old, limits), server_in(new, limits)
        super().__init__(Build(self.old), hosts, stack)
        self._admin = new / "stan-admin"

    def launch(self, server: Streaming, *names: str) -> None:
        """Stop those of the nodes that are running, empty their page caches, and start them as `server`."""
        for name in names:
            self.nodes[name].stop()
            self.hosts[name].reboot()
        self._server = server
        for name in names:
            self.spawn(name)

    def wait(self, condition: Callable[[], object], what: str) -> None:
        wait_until(lambda: time.sleep(POLL_S) or condition(), what, *self.nodes.values(), timeout_s=DEADLINE_S)

    def wait_ready(self) -> None:
        self.wait(lambda: all(map(self.is_ready, self.nodes)), "readiness")

    def leader_last(self) -> list[str]:
        leader = self.leader()
        return [*sorted(self.nodes.keys() - {leader}), leader]

    def transfer(self, name: str) -> None:
        if self.leader() != name:
            done = self.admin("cluster", "transfer", name, "--yes", "--server", self._nats.url)
            assert done.returncode == 0, done

    def admin(self, *words: str) -> subprocess.CompletedProcess[str]:
        monitors = ",".join(f"{HOST}:{port}" for port in self._monitoring.values())
        variables = installed_environment() | {"STAN_MONITOR": monitors}
        return subprocess.run([self._admin, *words], env=variables, capture_output=True, text=True, check=False)

    def message_count(self, name: str, channel: str) -> int:
        return int(self._document(name, f"/streaming/channelsz?channel={channel}")["msgs"])

    def _leads(self, name: str) -> bool:
        return self.nodes[name].is_running and super()._leads(name)


class Application:
    """Publishes numbered messages at a steady rate, without retries, and consumes them with one durable."""

    def __init__(self) -> None:
        self.ledger = Ledger()
        self.is_paused = False
        self.ack_times_s: list[float] = []

    async def start(self, port: int) -> None:
        self._client = await RawClient.connect(port, "application")
        self._durable = await self._client.subscribe(CHANNEL, durable_name="billing", ack_wait_s=5)
        self._publishing = asyncio.create_task(self._publish())

    async def burst(self) -> None:
        """Publish more than the trailing log holds. On a busy machine, the steady rate would take minutes for that."""
        acked = 0
        while acked < BURST_COUNT:
            acks = [self._client.publish_nowait("burst", BURST_PAYLOAD) for _ in range(4)]
            answered, _ = await asyncio.wait(acks, timeout=10)
            acked += sum(not ack.result().error for ack in answered)

    async def _publish(self) -> None:
        due_s = time.monotonic()
        for number in itertools.count():
            due_s += PUBLISH_S
            await asyncio.sleep(due_s - time.monotonic())
            if not self.is_paused:
                self.ledger.sent[number] = None
                ack = self._client.publish_nowait(CHANNEL, b"%*d" % (PAYLOAD_BYTES, number))
                ack.add_done_callback(partial(self._answered, number))

    def _answered(self, number: int, ack: asyncio.Future[pb.PubAck]) -> None:
        if not ack.result().error:
            self.ledger.owed.add(number)
            self.ack_times_s.append(time.monotonic())

    async def check(self, count: int) -> None:
        """Read the leader's `count` messages, and compare them with the ledger and with the durable's deliveries."""
        reader = await self._client.subscribe(CHANNEL, start=pb.First, ack_wait_s=DEADLINE_S)
        await reader.wait_count(count, timeout_s=DEADLINE_S)
        await self._client.unsubscribe(reader)
        stored = {message.sequence: int(message.data) for message in reader.received}
        found = [stored[seq] for seq in range(1, count + 1)]
        assert not self.ledger.lost(set(found)), "acknowledged messages are lost"
        assert not duplicated(found), "a message is stored twice"
        assert not self.ledger.reordered(found), "messages are out of order"
        delivered = {(message.sequence, int(message.data)) for message in self._durable.received}
        assert delivered == stored.items(), "the durable has not received exactly the stored messages"
