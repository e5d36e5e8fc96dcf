"""A cluster in the selected environment keeps serving through leader kills and restarts, and loses nothing.

The cluster's own timeouts are the defaults, so a busy machine causes further leader changes. The clients tolerate those
as applications must: they repeat requests that were not answered, and accept redeliveries.
"""

import asyncio
import itertools
import math
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from typing import Final

import pytest

from server.protocol import stan_pb2 as pb
from tests.support import environments
from tests.support.clients.ledger_clients import DEADLINE_S, Channel, answered, raise_if_refused
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.cluster import capabilities
from tests.support.cluster.capabilities import Capability
from tests.support.cluster.client_loop import ClientLoop
from tests.support.cluster.cluster import NODES, Cluster
from tests.support.cluster.disks import PlainDisk
from tests.support.cluster.node import SIGTERM_STATUS, Node, NodeSettings
from tests.support.disks.hosts import empty_page_cache
from tests.support.stores.compression import has_compressed_blocks

pytestmark = [pytest.mark.campaign, pytest.mark.timeout(1200)]

LINK_DELAY_MS: Final = 40
"""The delay of each node's link in each direction. A round trip between two nodes passes four of them."""

MAX_AGES_S: Final = [max(10, number - 140) for number in range(300)]
"""Half of the channels expire from the start. The others follow one by one, so that expiry outlasts DEADLINE_S even
while no leader accepts messages."""

LAG_S: Final = 2.0
"""The time that a lagging subscriber needs for a message. Its channel gets one every second."""

RESTARTS: Final = 8
JOBS: Final = 40
BACKLOG: Final = 24_000
READERS: Final = 300
STEPS: Final = 20
READ_MAX_BYTES: Final = 150_000
"""What the nodes may read for each delivery from a backlog: the message's block of 64 KiB, and the one after it."""


class Campaign:
    """The clients of a cluster. The coroutines run on a `ClientLoop`."""

    def __init__(self, cluster: Cluster, channels: list[Channel]) -> None:
        self._cluster = cluster
        self._channels = channels
        self._backlog, self._jobs = Channel("backlog"), Channel("jobs")
        self._names = (f"name-{number}" for number in itertools.count())
        self._lag_s = LAG_S
        self._violations: list[str] = []
        self._started_s = time.monotonic()

    async def run(self, *, is_distant: bool) -> None:
        async with AsyncExitStack() as self._connections:
            await self._run_phases(is_distant=is_distant)

    async def _run_phases(self, *, is_distant: bool) -> None:
        self._client = await answered(self._connect)
        await self._fill(self._backlog, BACKLOG, 1000)
        await self._fill(self._jobs, JOBS, 40_000)
        await self._resume_cold_durable()
        if is_distant:  # not earlier, because a delayed link in user space is too slow for bulk data
            for name in self._cluster.nodes:
                await asyncio.to_thread(self._cluster.links.delay, name, LINK_DELAY_MS, 0)
        await self._read_backlog()
        async with asyncio.TaskGroup() as group:
            subscriptions = await asyncio.gather(
                *(self._subscribe(self._client, one.name, is_durable=True) for one in self._channels)
            )
            tasks = [
                group.create_task(work)
                for work in (self._publish(), *map(self._lag, self._channels, subscriptions, strict=True))
            ]
            await self._inject_faults()
            self._lag_s = 0
            ends = [len(one.sent_s) for one in self._channels]
            await self._each_channel("the subscribers catch up", lambda one: one.newest, ends)
            for task in tasks:
                task.cancel()
        await asyncio.to_thread(self._cluster.links.heal)
        await self._read_whole_backlog()
        for channel in (*self._channels, self._backlog):
            channel.check()
        self._note(f"checked {sum(len(one.ledger.owed) for one in (*self._channels, self._backlog))} acked messages")
        assert not self._violations

    # ---- phases

    async def _fill(self, channel: Channel, count: int, size: int) -> None:
        async def publish_batch() -> None:
            acks = [channel.publish(self._client, size) for _ in range(min(count, 500))]
            if not any(not ack.result().error for ack in (await asyncio.wait(acks, timeout=10))[0]):
                raise TimeoutError

        while len(channel.ledger.owed) < count:
            await answered(publish_batch)
        self._note(f"filled {channel.name}")

    async def _resume_cold_durable(self) -> None:
        """B284, B455: pending messages that only the disk has arrive in order, also after failed attempts."""

        async def work(*, is_finishing: bool) -> list[int]:
            async with await RawClient.connect(self._cluster.urls[0], "worker") as worker:
                jobs = await worker.subscribe(
                    "jobs", start=pb.First, durable_name="d", max_in_flight=JOBS // 2, auto_ack=is_finishing
                )
                raise_if_refused(jobs)
                await jobs.wait_until(lambda: len(set(jobs.sequences)) >= (JOBS if is_finishing else 1), timeout_s=None)
                return list(dict.fromkeys(jobs.sequences))

        for _ in range(2):
            await answered(lambda: work(is_finishing=False))
        await asyncio.to_thread(self._reboot)
        leader = await asyncio.to_thread(self._cluster.wait_leader, timeout_s=DEADLINE_S)
        term = leader.leads_in
        sequences = await answered(lambda: work(is_finishing=True))
        if sequences != sorted(sequences) and leader.leads_in == term:  # a leader change may reorder deliveries
            self._violate(f"the resumed durable received {sequences}")
        self._note("resumed the durable")

    async def _read_backlog(self) -> None:
        """Subscribers at different places of a backlog all advance, and do not evict each other's blocks."""

        async def work(start: int, subscription: RawSubscription) -> None:
            for sequence in range(start, start + STEPS):
                await subscription.wait_until(lambda s=sequence: s in subscription.sequences, timeout_s=None)
                subscription.ack(sequence)

        starts = range(1, BACKLOG - STEPS, BACKLOG // READERS)
        reader = await answered(self._connect)
        subscriptions = await asyncio.gather(*(self._subscribe(reader, "backlog", start) for start in starts))
        before = self._read_bytes()
        try:
            await asyncio.wait_for(asyncio.gather(*map(work, starts, subscriptions, strict=True)), DEADLINE_S)
        except TimeoutError:
            self._violate(f"not within {DEADLINE_S} s: {STEPS} messages for each reader of the backlog")
        count = sum(len(one.received) for one in subscriptions)
        each = (self._read_bytes() - before) // max(count, 1)
        self._note(f"delivered {count} messages of the backlog, and read {each} bytes for each")
        if each > READ_MAX_BYTES:
            self._violate(f"{each} bytes were read for each delivery, allowed: {READ_MAX_BYTES}")
        await answered(reader.close)

    async def _read_whole_backlog(self) -> None:
        subscription = await self._subscribe(self._client, "backlog", max_in_flight=256, auto_ack=True)
        sequences, last, end = set[int](), max(self._backlog.ledger.owed), math.inf
        while len(sequences) < end:
            self._backlog.note(message := await subscription.next(timeout_s=DEADLINE_S))
            if message.sequence <= end:
                sequences.add(message.sequence)
            if self._backlog.newest == last:
                sequences, end = {one for one in sequences if one <= message.sequence}, message.sequence
        self._backlog.received.sort()  # after a leader change, messages that were in flight can arrive late

    async def _inject_faults(self) -> None:
        await self._until("the traffic is steady", lambda: min(len(one.ledger.owed) for one in self._channels) > 12)
        for _ in range(2):
            leader = await asyncio.to_thread(self._cluster.wait_leader, timeout_s=DEADLINE_S)
            await asyncio.to_thread(leader.kill)
            await self._await_service(f"the kill of leader {leader.name}")
            await asyncio.to_thread(leader.start)
        follower = (await asyncio.to_thread(self._cluster.followers))[0]
        for number in range(RESTARTS):
            await asyncio.to_thread(stop if number % 2 else Node.kill, follower)
            await asyncio.to_thread(follower.start)
        leader = await asyncio.to_thread(self._cluster.wait_leader, timeout_s=DEADLINE_S)
        await asyncio.to_thread(stop, leader)
        await self._await_service(f"{RESTARTS} restarts of {follower.name}, and the shutdown of leader {leader.name}")
        await asyncio.to_thread(leader.start)

    async def _await_service(self, fault: str) -> None:
        sent = [len(one.sent_s) for one in self._channels]
        await self._each_channel(f"publishes are acked after {fault}", lambda one: max(one.ledger.owed), sent)
        following = [one.newest + 1 for one in self._channels]
        await self._each_channel("the lagging subscribers advance", lambda one: one.newest, following)

    # ---- nodes

    def _reboot(self) -> None:
        """Restart all nodes without their pages in the page cache."""
        for node in self._cluster.nodes.values():
            stop(node)
            empty_page_cache(node.data_directory)
        self._cluster.start()

    def _read_bytes(self) -> int:
        """Return what the nodes have read with system calls, whether or not it was in the page cache."""
        files = (Path(f"/proc/{node.server.pid}/io") for node in self._cluster.nodes.values())
        return sum(int(file.read_text().split()[1]) for file in files)

    # ---- clients

    async def _connect(self) -> RawClient:
        client = await RawClient.connect(self._cluster.urls[0], next(self._names))
        self._connections.push_async_callback(client.nats.close)
        return client

    async def _subscribe(
        self,
        client: RawClient,
        channel: str,
        start: int = 1,
        *,
        is_durable: bool = False,
        max_in_flight: int = 1,
        auto_ack: bool = False,
    ) -> RawSubscription:
        async def subscribe() -> RawSubscription:
            subscription = await client.subscribe(
                channel,
                start=pb.SequenceStart,
                start_sequence=start,
                max_in_flight=max_in_flight,
                ack_wait_s=5,
                durable_name=next(self._names) if is_durable else "",
                auto_ack=auto_ack,
            )
            raise_if_refused(subscription)
            return subscription

        return await answered(subscribe)

    async def _publish(self) -> None:
        """Publish to each channel about once a second, whether or not there is a leader."""
        while True:
            for tenth in range(10):
                for channel in self._channels[tenth::10]:
                    channel.publish(self._client)
                await asyncio.sleep(0.1)

    async def _lag(self, channel: Channel, subscription: RawSubscription) -> None:
        while True:
            message = await subscription.next(timeout_s=None)
            channel.note(message)
            await asyncio.sleep(0 if message.redelivered else self._lag_s)
            subscription.ack(message.sequence)

    async def _each_channel(self, what: str, measure: Callable[[Channel], int], targets: list[int]) -> None:
        await self._until(
            what, lambda: all(measure(one) >= at for one, at in zip(self._channels, targets, strict=True))
        )

    async def _until(self, what: str, condition: Callable[[], bool]) -> None:
        deadline_s = time.monotonic() + DEADLINE_S
        while not condition():
            assert not self._cluster.unexpected_ends()
            assert time.monotonic() < deadline_s, f"not within {DEADLINE_S} s: {what}"
            await asyncio.sleep(0.2)
        self._note(what)

    def _violate(self, text: str) -> None:
        """Record a failure that does not keep the later phases from running."""
        self._violations.append(text)
        self._note(f"VIOLATION: {text}")

    def _note(self, text: str) -> None:
        print(f"{time.monotonic() - self._started_s:5.1f} s: {text}")


def stop(node: Node) -> None:
    assert node.server.stop() == SIGTERM_STATUS


def print_logs(cluster: Cluster) -> None:
    """Print what explains a failure. Each expiring channel reports its limit, which would hide the other lines."""
    for node in cluster.nodes.values():
        lines = [line for line in node.server.log.splitlines() if "Reached limits for store" not in line]
        print(f"--- {node.name}", *lines[-100:], sep="\n")
    print(*cluster.unexpected_ends(), sep="\n")


def test_service_returns_after_each_fault_and_no_acked_message_is_lost() -> None:
    environment = environments.selected()
    if reason := environment.missing_prerequisite():
        pytest.skip(reason)
    capabilities.require(Capability.FIREWALL, *[Capability.DELAYED_LINKS] * ("distant" in environment))
    ages_s = MAX_AGES_S if "expiry" in environment else [math.inf] * 10
    channels = [Channel(f"events.{number}", age_s) for number, age_s in enumerate(ages_s)]
    limits = [f'"{one.name}": {{ max_age: "{one.max_age_s}s" }}' for one in channels if one.max_age_s < math.inf]
    limits.append('"jobs": { max_deliveries: 100 }')
    with ExitStack() as stack:
        file = Path(stack.enter_context(tempfile.TemporaryDirectory()), "limits.conf")
        file.write_text(f"store_limits {{ max_channels: 0, channels {{ {', '.join(limits)} }} }}")
        disks = {name: PlainDisk(environment.mount_volume(stack) / name) for name in NODES}
        cluster = stack.enter_context(Cluster(settings=NodeSettings(options=("-sc", str(file))), own_disks=disks))
        stack.callback(print_logs, cluster)
        stack.callback(cluster.links.heal)
        loop = ClientLoop(cluster.network.clients_namespace)
        stack.callback(loop.close)
        loop.call(Campaign(cluster, channels).run(is_distant="distant" in environment), timeout_s=None)
        assert not cluster.unexpected_ends()
        assert not [node.name for node in cluster.nodes.values() if "Traceback" in node.server.log]
        if "compression" in environment:
            for node in cluster.nodes.values():
                node.kill()
                assert has_compressed_blocks(node.data_directory), node.name
