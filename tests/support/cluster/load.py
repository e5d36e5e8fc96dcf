"""The clients that run during a round's faults: publishers, plain and durable subscribers, and a queue group.

The seed determines when clients join and leave. The network's behaviour is not repeatable, so the history is recorded.
All code in this module runs on the client loop.
"""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Coroutine, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from server.protocol import stan_pb2 as pb
from tests.support.checkers.history import EARLY_NS, History, Kind, Outcome, Recording
from tests.support.clients.load import read_channel
from tests.support.clients.raw_client import RawClient
from tests.support.cluster import churn
from tests.support.cluster.movers import Mover
from tests.support.cluster.publishers import Publisher
from tests.support.cluster.receivers import SECOND_NS, Member
from tests.support.cluster.sessions import FAILURES, REQUEST_TIMEOUT_S, Session
from tests.support.network.raw_nats import RawNats

CHANNELS: Final = ("faults.a", "faults.b", "faults.c")

ACK_WAIT_S: Final = 2
"""The AckWait of all subscriptions."""

DRAIN_S: Final = 2 * ACK_WAIT_S + 10
"""The time within which the number of missing messages must shrink, until all have arrived (R10)."""

STRAY_S: Final = ACK_WAIT_S + 0.5
"""The time after the last subscription ends in which a leaked redelivery timer would fire."""

STAY_S: Final = (1.0, 6.0)
"""The range of times for which a durable or queue member stays online. It stays offline for a tenth as long."""

LOOK_PAUSE_S: Final = 0.05

READ_AT_ONCE: Final = 100
"""The number of channels that are read back concurrently."""

GROUP: Final = "workers"
DURABLE: Final = "kept"


@dataclass(frozen=True, slots=True)
class LoadSettings:
    """The load of a round. `publishers` has the window and the messages per second of each publisher."""

    publishers: tuple[tuple[int, int], ...] = ((256, 250), (32, 150), (1, 50))
    withheld: float = 0.03
    """The fraction of messages that a manually acking subscriber acks only on redelivery."""


class Load:
    """All clients of a round.

    Call `start`, and after the faults `finish_publishing`, `read_back`, `drain` and `close`.
    """

    def __init__(
        self,
        urls: Sequence[str],
        cluster_id: str,
        seed: str,
        settings: LoadSettings | None = None,
        groups: Sequence[str] = (),
    ) -> None:
        self.history = History()
        self.recordings = self.history.recordings
        """The deliveries to each subscription."""
        self._urls = urls
        self._cluster_id = cluster_id
        self._settings = settings or LoadSettings()
        self._chance = random.Random(seed)
        self._sessions: list[Session] = []
        self._publishers: list[Publisher] = []
        self._members: list[Member] = []
        self._coming_and_going: list[asyncio.Task[None]] = []
        self._publishing: list[asyncio.Task[None]] = []
        self._watching: asyncio.Task[None] | None = None
        self._standstills: list[tuple[int, int]] = []
        self._is_quiet = asyncio.Event()
        self._names: Counter[str] = Counter()
        self.movers = [
            Mover(urls, cluster_id, channel, groups, random.Random(f"{seed} {channel}"))
            for channel in CHANNELS
            if groups
        ]
        """One operator per channel, who moves it between cluster groups. Empty without partitioning."""

    @property
    def interruptions(self) -> list[tuple[int, int]]:
        """The periods in which any client was disconnected or all clients stalled, in monotonic nanoseconds."""
        return [*self._standstills, *(span for session in self._sessions for span in session.interruptions)]

    def errors(self) -> Counter[str]:
        """Count the error messages of refused publishes and subscribe requests."""
        found: Counter[str] = Counter()
        for publisher in self._publishers:
            found.update(publisher.errors)
        for member in self._members:
            found.update(member.refusals)
        return found

    # ---- the phases of a round

    async def start(self) -> None:
        """Wait until all clients are connected and subscribed, and publishing has begun."""
        self._watching = asyncio.create_task(self._note_standstills())
        for window, rate in self._settings.publishers:
            await self._add_publisher(CHANNELS, window, rate)
        first, second = await self._open_session("subscriber"), await self._open_session("subscriber")
        await self._start_plain(first, second)
        await self._start_durable(first)
        await self._start_group(first, second)
        self._publishing = [asyncio.create_task(publisher.run()) for publisher in self._publishers]
        for mover in self.movers:
            self._come_and_go(mover.run(self._is_quiet))

    async def publish_to(self, channels: Sequence[str], rate_per_s: int) -> None:
        """Start another publisher, which cycles through these channels."""
        publisher = await self._add_publisher(channels, rate_per_s, rate_per_s)
        self._publishing.append(asyncio.create_task(publisher.run()))

    async def start_churn(self, groups: Sequence[str]) -> None:
        """Start the client that keeps the stores of these cluster groups compacting."""
        self._come_and_go(churn.run(await self._open_session("churn"), groups, self._is_quiet))

    async def wait_acked(self, since_ns: int, channels: Sequence[str] = ()) -> None:
        """Wait until a publish sent after `since_ns` is acked, including one to each of `channels` (R19).

        The caller applies the timeout.
        """
        while True:
            acked = {
                publish.channel
                for publish in list(self.history.publishes.values())[-2000:]
                if publish.outcome is Outcome.OK and publish.invoked_ns >= since_ns
            }
            if acked and acked.issuperset(channels):
                return
            await asyncio.sleep(LOOK_PAUSE_S)

    async def finish_publishing(self) -> None:
        """Wait until every publish has been answered or has timed out, and every subscriber is permanently online."""
        for publisher in self._publishers:
            publisher.stop()
        await asyncio.gather(*self._publishing)
        for publisher in self._publishers:
            await publisher.finish()
        self._is_quiet.set()
        await asyncio.gather(*self._coming_and_going)
        for member in self._members:
            await member.close_forsaken()

    async def read_back(self) -> dict[str, list[tuple[int, str]]]:
        """Read every channel from its first message, with a new client."""
        name = self._new_name("reader")
        read = {}
        channels = self.history.channels()
        async with await RawClient.connect(self._urls[0], name, cluster_id=self._cluster_id) as reader:
            for start in range(0, len(channels), READ_AT_ONCE):
                some = channels[start : start + READ_AT_ONCE]
                reading = (read_channel(reader, channel, self.history, f"{name}-{channel}", 1) for channel in some)
                read.update(zip(some, await asyncio.gather(*reading), strict=True))
        return read

    async def drain(self, last_sequences: Mapping[str, int], timeout_s: float = DRAIN_S) -> None:
        """Wait until all messages have arrived, or none has for `timeout_s`.

        There is no overall timeout: a subscriber that takes one message at a time needs a round trip for each missing
        message, and the duration of that depends on the machine.
        """

        def lacking() -> int:
            return sum(len(one.missing(last_sequences[one.channel])) for one in self.recordings)

        missing, deadline = lacking(), time.monotonic() + timeout_s
        while missing and time.monotonic() < deadline:
            await asyncio.sleep(LOOK_PAUSE_S)
            if (still := lacking()) < missing:
                missing, deadline = still, time.monotonic() + timeout_s

    async def end_subscriptions(self) -> None:
        """End all subscriptions, and wait for deliveries that should not arrive any more (R15)."""
        for number, member in enumerate(self._members):
            if member.inbox is not None:
                await member.end(unsubscribe=number % 2 == 0)
        await asyncio.sleep(STRAY_S)

    async def close(self) -> None:
        tasks = [*self._publishing, *self._coming_and_going, *([self._watching] if self._watching else [])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.gather(*(session.close() for session in self._sessions))

    async def _note_standstills(self) -> None:
        """Record stalls of the client loop. On a busy machine, late reads make delivery times meaningless."""
        while True:
            before_ns = time.monotonic_ns()
            await asyncio.sleep(LOOK_PAUSE_S)
            if (now_ns := time.monotonic_ns()) - before_ns > EARLY_NS:
                self._standstills.append((before_ns, now_ns))

    # ---- faults of clients (F15), and administration (F14)

    async def drop_all_connections(self) -> None:
        """Drop the NATS connections of all clients at the same moment."""
        for session in self._sessions:
            session.drop_connection()

    async def crash_clients(self, count: int) -> None:
        """Run `count` new clients that connect, subscribe, publish and disappear without closing."""
        for _ in range(count):
            session = await self._open_session("crashing", is_kept=False)
            member = Member(
                session, self._recording("crashing", CHANNELS[0], Kind.PLAIN, is_checked=False), 0.5, self._chance
            )
            await member.open()
            publisher = Publisher(session, CHANNELS, 16, 1000, self.history)
            publishing = asyncio.create_task(publisher.run())
            await asyncio.sleep(LOOK_PAUSE_S)
            publisher.stop()
            await session.crash()
            await publishing
            member.abandon()

    async def flood(self, count: int) -> None:
        """Publish this many messages as fast as possible, and disconnect when all are answered or have timed out."""
        session = await self._open_session("flooding", is_kept=False)
        publisher = Publisher(session, CHANNELS, 4096, 100_000, self.history)
        publishing = asyncio.create_task(publisher.run())
        while publisher.number < count:
            await asyncio.sleep(LOOK_PAUSE_S)
        publisher.stop()
        await publishing
        await publisher.finish()
        await session.close()

    async def request(self, subject: str, payload: bytes) -> bytes:
        """Send one plain NATS request. Raises TimeoutError if no reply arrives in time."""
        last: Exception = TimeoutError("no NATS server")
        for url in self._urls:
            try:
                async with await RawNats.connect(url, timeout_s=REQUEST_TIMEOUT_S) as nats:
                    return (await nats.request(subject, payload)).data
            except FAILURES as error:
                last = error
        raise TimeoutError(f"{subject}: {last!r}") from last

    # ---- the subscribers

    async def _start_plain(self, first: Session, second: Session) -> None:
        """Start three plain subscribers: one acks at once, one takes one message at a time, and one joins later."""
        quick = Member(first, self._recording("plain", CHANNELS[0], Kind.PLAIN), 0, self._chance)
        single = Member(
            second, self._recording("one by one", CHANNELS[2], Kind.PLAIN, max_in_flight=1), 0, self._chance
        )
        self._members += [quick, single]
        await quick.open()
        await single.open()
        self._come_and_go(self._come_later(second, self._chance.uniform(*STAY_S)))

    async def _come_later(self, session: Session, wait_s: float) -> None:
        """Subscribe later, from a sequence number that is known to exist from the count of acked publishes."""
        await self._stay(wait_s)
        channel = CHANNELS[1]
        acked = sum(p.outcome is Outcome.OK and p.channel == channel for p in self.history.publishes.values())
        recording = self._recording("late", channel, Kind.PLAIN, start_sequence=max(1, acked // 2))
        member = Member(session, recording, self._settings.withheld, self._chance, start=pb.SequenceStart)
        self._members.append(member)
        await member.open()

    async def _start_durable(self, session: Session) -> None:
        recording = self._recording("durable", CHANNELS[0], Kind.DURABLE, max_in_flight=128)
        member = Member(session, recording, self._settings.withheld, self._chance, durable_name=DURABLE)
        await self._add_guest(member)

    async def _start_group(self, first: Session, second: Session) -> None:
        """Start a durable queue group with one permanent member, and two that repeatedly leave and rejoin."""
        recording = self._recording("group", CHANNELS[1], Kind.GROUP, max_in_flight=64)
        for session, is_guest in ((first, False), (second, True), (second, True)):
            member = Member(
                session, recording, self._settings.withheld, self._chance, durable_name=DURABLE, queue_group=GROUP
            )
            if is_guest:
                await self._add_guest(member)
            else:
                self._members.append(member)
                await member.open()

    async def _add_guest(self, member: Member) -> None:
        """Open a subscription, which then repeatedly closes and resumes."""
        self._members.append(member)
        await member.open()
        self._come_and_go(self._visit(member, random.Random(self._chance.random())))

    async def _visit(self, member: Member, chance: random.Random) -> None:
        """Repeatedly close and resume a subscription until the faults are over."""
        while not self._is_quiet.is_set():
            stay_s = chance.uniform(*STAY_S)
            await self._stay(stay_s)
            if not self._is_quiet.is_set():
                await member.end()
                await self._stay(stay_s / 10)
                await member.open()

    async def _stay(self, seconds: float) -> None:
        """Wait for `seconds`, or until the faults are over."""
        try:
            async with asyncio.timeout(seconds):
                await self._is_quiet.wait()
        except TimeoutError:
            return

    def _come_and_go(self, work: Coroutine[object, object, None]) -> None:
        self._coming_and_going.append(asyncio.create_task(work))

    # ---- creating clients

    async def _add_publisher(self, channels: Sequence[str], window: int, rate_per_s: int) -> Publisher:
        publisher = Publisher(await self._open_session("publisher"), channels, window, rate_per_s, self.history)
        self._publishers.append(publisher)
        return publisher

    async def _open_session(self, role: str, *, is_kept: bool = True) -> Session:
        session = Session(self._urls, self._new_name(role), self._cluster_id, self._chance)
        await session.open()
        if is_kept:
            self._sessions.append(session)
        return session

    def _new_name(self, role: str) -> str:
        self._names[role] += 1
        return f"{role}-{self._names[role]}"

    def _recording(
        self,
        name: str,
        channel: str,
        kind: Kind,
        *,
        max_in_flight: int = 1024,
        start_sequence: int = 1,
        is_checked: bool = True,
    ) -> Recording:
        recording = Recording(name, channel, kind, max_in_flight, ACK_WAIT_S * SECOND_NS, start_sequence)
        if is_checked:
            self.recordings.append(recording)
        return recording
