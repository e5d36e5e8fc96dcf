"""Runs the real broker as a leader on a real store, with a NATS connection and a Raft log that the test controls.

The log applies an entry only on the test's request, unless `is_applying_at_once` is set, so a test can inspect the
state between proposing and applying. The leader's output is parsed back into frames, in order.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from typing import NamedTuple

from google.protobuf.message import Message

from raft.errors import NotLeaderError
from raft.node.follow_ups import FollowUps
from raft.node.proposals import Applied, Outcome, Unknown
from server.broker.ingest.parser import IngestParser
from server.broker.retention.limit_warnings import LimitWarnings
from server.config.models.model import Options, StoreLimits
from server.errors import InvariantError, NatsUnavailableError
from server.monitoring.source import DeliveryStatistics
from server.node.extensions import build_extensions
from server.node.leader.components import NodeServices
from server.node.leader.leadership import Leadership
from server.protocol import stan_pb2 as pb
from store.entries import entry
from store.entries.operations import FEATURE_LEVEL, Operation
from store.errors import CorruptionError
from store.files.directory import DataDirectory
from store.lmdb.environment import StoreIdentity
from store.machine.state import Channel, Refusal, Subscription
from store.opening import open_store
from store.store import Callbacks, Store
from tests.support.clocks.moved_loop import NS, MovedLoop
from tests.support.disks.volumes import FakeDisk
from tests.support.leader.exact_delivery import exact_statistics
from tests.support.leader.probe_answers import answer_probes
from tests.support.network.nats_wire import Frame, encode_message, parse_frames, wildcard

CLUSTER_ID = "test-cluster"
EPOCH_NS = 1_700_000_000 * NS
MAX_PAYLOAD = 1024 * 1024


class LogEntry(NamedTuple):
    index: int  # type: ignore[assignment]  # hides tuple.index
    term: int
    data: memoryview
    is_configuration: bool = False
    encoded_from: object = None


class RecordingConnection:
    """A fake `NatsConnection` for the leader, which records subscriptions and writes, and routes nothing.

    While `is_answering` is false or reading is paused, barriers wait for `answer_barriers`, as if the PONG were late.
    """

    def __init__(self, events: list[str]) -> None:
        self.events = events
        self.is_connected = True
        self.is_writable = True
        self.uses_queue_groups = False
        self.max_payload = MAX_PAYLOAD
        self.is_reading = True
        self.is_answering = True
        self.subjects: dict[int, str] = {}
        self.ended: list[str] = []
        self.on_barrier: Callable[[], None] = lambda: None
        self.on_write: Callable[[], None] = lambda: None
        self.intercept: Callable[[bytes], bytes] = lambda data: data
        self.writes: list[bytes] = []
        self.barriers: list[asyncio.Future[None]] = []
        self._sids = 0

    def subscribe(self, subject: str, *, only_new: bool = False) -> int:
        self._sids += 1
        self.subjects[self._sids] = subject
        return self._sids

    def unsubscribe(self, sid: int) -> None:
        self.ended.append(self.subjects.pop(sid))

    async def barrier(self) -> None:
        self.on_barrier()
        if not self.is_connected:
            raise NatsUnavailableError("down")
        if not (self.is_answering and self.is_reading):
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self.barriers.append(waiter)
            await waiter

    def answer_barriers(self) -> None:
        """Deliver the PONGs that barriers are waiting for."""
        for waiter in self._waiting():
            waiter.set_result(None)

    def disconnect(self) -> None:
        """Drop the connection, including any data in flight."""
        self.is_connected = False
        for waiter in self._waiting():
            waiter.set_exception(NatsUnavailableError("down"))

    def _waiting(self) -> list[asyncio.Future[None]]:
        waiters, self.barriers = self.barriers, []
        return [waiter for waiter in waiters if not waiter.done()]

    def pause_reading(self) -> None:
        self.is_reading = False

    def resume_reading(self) -> None:
        self.is_reading = True

    def write(self, parts: Sequence[bytes]) -> bool:
        data = self.intercept(b"".join(parts)) if self.is_connected else None
        if data != b"":
            self.events.append("write")
            self.on_write()
        if data and self.is_connected:
            self.writes.append(data)
        return self.is_connected

    def sid_of(self, subject: str) -> int:
        """Return the ID of the subscription that matches `subject`, preferring an exact match to a wildcard."""
        for sid, pattern in sorted(self.subjects.items(), key=lambda one: one[1] != subject):
            if subject == pattern or ((matches := wildcard(pattern)) and matches(subject)):
                return sid
        raise AssertionError(f"nobody listens to {subject}: {self.subjects}")


class SentEntry(NamedTuple):
    """An entry that has been proposed but not applied."""

    data: bytes
    done: Callable[[Outcome], None]
    encoded_from: object

    @property
    def operations(self) -> list[Operation]:
        return entry.decode(memoryview(self.data)).operations


@dataclass(slots=True)
class FakeLog:
    """A fake Raft log, which keeps the proposed entries in order until `apply_next` commits the oldest."""

    loop: MovedLoop
    store: Store
    events: list[str]
    deliver: Callable[[], None] = lambda: None
    """Runs one time slice of the leader's scheduler."""
    term: int = 1
    is_applying_at_once: bool = True
    is_leader: bool = True
    proposed: list[SentEntry] = field(default_factory=list)
    applied: list[list[Operation]] = field(default_factory=list)

    def propose(self, parts: Sequence[bytes], done: Callable[[Outcome], None], encoded_from: object) -> int:
        if not self.is_leader:
            raise NotLeaderError(None)
        self.events.append("propose")
        self.proposed.append(SentEntry(b"".join(parts), done, encoded_from))
        if self.is_applying_at_once:
            self.loop.call_soon(self._apply_if_any)
        return 0

    def apply_next(self, *, runs: bool = True) -> None:
        """Apply the oldest entry and notify its proposer. With `runs`, also send its deliveries and replies."""
        sent = self.proposed.pop(0)
        sent.done(Applied(self._commit(sent)))
        if runs:
            self.deliver()

    def crash(self, *, committed: int) -> None:
        """Simulate a crash. The oldest `committed` entries reach the log without notification; the rest are lost."""
        for sent in self.proposed[:committed]:
            self._commit(sent)
        self.proposed.clear()

    def _commit(self, sent: SentEntry) -> object:
        assert sent.encoded_from in (None, sent.operations)  # what other nodes apply
        self.applied.append(sent.operations)
        one = LogEntry(
            self.store.last_applied()[0] + 1, self.term, memoryview(sent.data), encoded_from=sent.encoded_from
        )
        (results,) = self.store.apply([one])
        return results

    def lose_all(self, *, committed: int = 0) -> None:
        """End the leadership with unapplied entries' outcomes unknown. The oldest `committed` still reach the log."""
        lost, self.proposed[:] = list(self.proposed), []
        for sent in lost:
            sent.done(Unknown())
        for sent in lost[:committed]:
            self._commit(sent)

    def refuse_next(self, text: str) -> None:
        """Commit the oldest entry as if the state machine had refused all its operations with `text`."""
        sent = self.proposed.pop(0)
        sent.done(Applied([Refusal(text) for _ in sent.operations]))

    def _apply_if_any(self) -> None:
        if self.proposed and self.is_applying_at_once:
            self.apply_next(runs=False)


class Client:
    """A manually driven STAN client. Each method immediately feeds one message to the server."""

    def __init__(self, leader: Leader, client_id: str, inbox: str = "") -> None:
        self.leader = leader
        self.client_id = client_id
        self.conn_id = f"conn-{client_id}{inbox}".encode()
        self.heartbeat_inbox = inbox or f"hb.{client_id}"

    def connect_bytes(self, **fields: object) -> bytes:
        request = pb.ConnectRequest(
            clientID=self.client_id, heartbeatInbox=self.heartbeat_inbox, connID=self.conn_id, protocol=1
        )
        for name, value in fields.items():
            setattr(request, name, value)
        return self.leader.message(f"_STAN.discover.{CLUSTER_ID}", request, f"r.connect.{self.client_id}")

    def publish_bytes(
        self, channel: str, data: bytes = b"data", guid: str = "g", reply: str = "acks", *, message_reply: str = ""
    ) -> bytes:
        message = pb.PubMsg(
            clientID=self.client_id, guid=guid, subject=channel, reply=message_reply, data=data, connID=self.conn_id
        )
        return self.leader.message(f"_STAN.pub.{CLUSTER_ID}.{channel}", message, reply)

    def subscribe_bytes(
        self,
        channel: str,
        inbox: str,
        *,
        durable: str = "",
        group: str = "",
        max_in_flight: int = 1024,
        ack_wait_s: int = 30,
        start: pb.StartPosition = pb.First,
        fields: Mapping[str, object] = frozendict(),
    ) -> bytes:
        request = pb.SubscriptionRequest(
            clientID=self.client_id,
            subject=channel,
            inbox=inbox,
            durableName=durable,
            qGroup=group,
            maxInFlight=max_in_flight,
            ackWaitInSecs=ack_wait_s,
            startPosition=start,
        )
        for name, value in fields.items():
            setattr(request, name, value)
        return self.leader.message(f"_STAN.sub.{CLUSTER_ID}", request, f"r.sub.{inbox}")

    def end_bytes(self, verb: str, channel: str, inbox: str) -> bytes:
        """Encode a request that ends a subscription. `verb` is unsub or subclose."""
        request = pb.UnsubscribeRequest(clientID=self.client_id, subject=channel, inbox=inbox)
        return self.leader.message(f"_STAN.{verb}.{CLUSTER_ID}", request, f"r.{verb}.{inbox[:100]}")

    def close_bytes(self) -> bytes:
        return self.leader.message(
            f"_STAN.close.{CLUSTER_ID}", pb.CloseRequest(clientID=self.client_id), f"r.close.{self.client_id}"
        )

    def ping_bytes(self) -> bytes:
        return self.leader.message(
            f"_STAN.discover.{CLUSTER_ID}.pings", pb.Ping(connID=self.conn_id), f"r.ping.{self.client_id}"
        )

    def ack_bytes(self, subscription: Subscription, *seqs: int) -> bytes:
        name = self.leader.store.state.channels_by_id[subscription.channel_id].name
        return b"".join(
            self.leader.message(subscription.ack_inbox, pb.Ack(subject=name, sequence=seq), "") for seq in seqs
        )

    # ---- the same requests, fed to the server at once

    def connect(self) -> pb.ConnectResponse:
        self.leader.feed(self.connect_bytes())
        return self.leader.answer(f"r.connect.{self.client_id}", pb.ConnectResponse)

    def publish(self, channel: str, count: int = 1, data: bytes = b"data") -> None:
        self.leader.feed(b"".join(self.publish_bytes(channel, data, f"g{i:06d}") for i in range(count)))

    def subscribe(self, channel: str, inbox: str, **options: object) -> Subscription:
        """Subscribe, assert that it succeeded, and return the replicated record of the subscription."""
        self.leader.feed(self.subscribe_bytes(channel, inbox, **options))  # type: ignore[arg-type]
        answer = self.leader.answer(f"r.sub.{inbox}", pb.SubscriptionResponse)
        assert not answer.error, answer.error
        return next(one for one in self.leader.store.state.subscriptions.values() if one.ack_inbox == answer.ackInbox)

    def ack(self, subscription: Subscription, *seqs: int) -> None:
        self.leader.feed(self.ack_bytes(subscription, *seqs))

    def end(self, verb: str, channel: str, inbox: str) -> pb.SubscriptionResponse:
        self.leader.feed(self.end_bytes(verb, channel, inbox))
        return self.leader.answer(f"r.{verb}.{inbox}", pb.SubscriptionResponse)

    def close(self) -> pb.CloseResponse:
        self.leader.feed(self.close_bytes())
        return self.leader.answer(f"r.close.{self.client_id}", pb.CloseResponse)


class Leader:
    """The broker of a leader node, in virtual time. Tests `feed` it bytes and `take` the frames that it sends."""

    def __init__(
        self,
        *,
        limits: StoreLimits | None = None,
        loop: MovedLoop | None = None,
        directory: Path | None = None,
        **options: object,
    ) -> None:
        self.loop = loop or MovedLoop()
        self.events: list[str] = []
        """Each `propose` to the log and `write` to NATS, in order."""
        self.nats = RecordingConnection(self.events)
        self.nats.intercept = partial(answer_probes, self)
        self.probes: list[Frame] = []
        """Every probe sent (`take` omits them). Each is answered at once unless the client fails its heartbeats."""
        self.absent: set[str] = set()
        """Inboxes for which NATS reports no responders. Deliveries to them are still recorded."""
        self.silent: set[str] = set()
        """Heartbeat inboxes of clients that ignore probes."""
        self.options = Options(
            cluster_id=CLUSTER_ID,
            limits=limits or StoreLimits(),
            **options,  # type: ignore[arg-type]
        )
        self.fatal: list[BaseException] = []
        self.wall_offset_ns = EPOCH_NS
        self.refusal = ""
        self.disk = FakeDisk()
        self.is_clustered = False
        self.is_confirmed = True
        self.are_limits_confirmed = True
        self.are_limits_disputed = False
        self.may_tighten_limits = True
        self.confirm_count = 0
        """The number of times that this node's permission to send was checked."""
        self.posted: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self.store = open_store(
            directory and DataDirectory(directory),
            StoreIdentity(CLUSTER_ID, "a", "0011223344556677"),
            Callbacks(
                post=self.posted.put,
                on_durable=lambda index: self.leadership.finish_iteration(),
                on_fatal=self.fatal.append,
            ),
        )
        self.parser = IngestParser(MAX_PAYLOAD)
        self.log = FakeLog(self.loop, self.store, self.events, self._deliver)
        self.frames_read: list[Frame] = []
        self.leadership: Leadership
        self.unreadable: list[int] = []
        """The times at which the store failed to read a message."""

    def begin(self) -> Leader:
        """Build a leadership, and run its startup until it serves clients."""
        self.build()
        self.loop.run_task(self.leadership.begin())
        return self

    def build(self) -> Leadership:
        """Apply the new leader's no-op entry, and create the `Leadership` without starting it."""
        self.store.apply([LogEntry(self.store.last_applied()[0] + 1, self.log.term, memoryview(b""))])
        feature_level = SimpleNamespace(claim=lambda _level: True, in_effect=FEATURE_LEVEL)
        feature_level.refusal = lambda level: "" if feature_level.claim(level) else "waiting"
        self.leadership = Leadership(
            NodeServices(
                start_scrub=lambda done: done({"": ""}),
                member_releases=dict,
                disk=self.disk,
                options=self.options,
                parser=self.parser,
                store=self.store,
                connection=self.nats,  # type: ignore[arg-type]
                loop=self.loop,
                follow_ups=FollowUps(self.loop),
                raft=self.log,
                wall_ns=self.wall_ns,
                monotonic_ns=self.monotonic_ns,
                on_fatal=self._fail,
                on_unreadable=lambda _: self.unreadable.append(self.loop.now_ns),
                extensions=build_extensions,
                refusal=self.refusal,
                is_clustered=self.is_clustered,
                limit_agreement=SimpleNamespace(
                    is_confirmed=lambda: self.are_limits_confirmed,
                    may_tighten=lambda: self.may_tighten_limits,
                    has_mistyped_limit=lambda: False,
                    is_disputed=lambda: self.are_limits_disputed,
                ),
                lease=self,
                memory=None,
                follower_memory=tuple,
                missed=None,
                lobby=None,
                held=None,
                limit_warnings=LimitWarnings(),
                cluster_tag=lambda: "",
                feature_level=feature_level,
            )
        )

        return self.leadership

    def lose(self, *, committed: int = 0, is_told_first: bool = True) -> None:
        """Lose leadership. With `is_told_first`, the broker is notified before its proposals fail, or else after.

        The oldest `committed` entries in flight turn out to be in the log.
        """
        if is_told_first:
            self.leadership.end()
        self.log.lose_all(committed=committed)
        self.leadership.end()

    def regain(self) -> None:
        """Begin the next leadership in the same process."""
        self.log.term += 1
        self.log.is_leader = True
        self.begin()

    def begun(self) -> asyncio.Task[None]:
        """Start a new leadership, run it up to its first wait, and return its task."""
        task = asyncio.Task(self.build().begin(), loop=self.loop)
        self.loop.run()
        return task

    def crash(self) -> None:
        """Simulate a crash of the process, which loses everything uncommitted."""
        self.leadership.end()
        self.log.crash(committed=0)
        self.loop.run()
        self.take()

    def restart(self) -> None:
        """Begin the next leadership from the applied state, as a new process would."""
        self.log.term += 1
        self.nats.subjects.clear()
        self.parser = IngestParser(self.nats.max_payload)
        self.begin()

    def other_node(self) -> tuple[IngestParser, RecordingConnection]:
        """Create the parser and NATS connection of another node, which shares this node's store and log."""
        nats = RecordingConnection(self.events)
        return IngestParser(MAX_PAYLOAD), nats

    def swap(self, other: tuple[IngestParser, RecordingConnection]) -> tuple[IngestParser, RecordingConnection]:
        """Switch to another node's parser and NATS connection, and return the previous ones."""
        mine = (self.parser, self.nats)
        self.parser, self.nats = other
        return mine

    def stop(self) -> None:
        """Shut down gracefully."""
        self.loop.run_task(self.leadership.stop())

    def let_store_write(self) -> None:
        """Make all applied state durable. Until this call it is only in memory."""
        while self.store.durable_index() < self.store.last_applied()[0]:
            self.posted.get()()
        self.loop.run()

    def _deliver(self) -> None:
        self.leadership.shell.run(self.leadership.components.scheduler.run)

    def _fail(self, error: BaseException) -> None:
        self.fatal.append(error)
        if not isinstance(error, InvariantError):  # some tests provoke these
            self.loop.errors.append({"exception": error})

    def check_lease(self) -> bool:
        self.confirm_count += 1
        return self.is_confirmed

    def monotonic_ns(self) -> int:
        """Return the loop's time. A test can make it advance on every read, to simulate a slow machine."""
        return self.loop.now_ns

    def wall_ns(self) -> int:
        """Return the simulated wall-clock time, which advances with the loop."""
        return self.wall_offset_ns + self.loop.now_ns

    # ---- bytes in

    def message(self, subject: str, payload: Message | bytes, reply: str) -> bytes:
        """Encode a NATS message as the server would read it from its socket."""
        data = payload if isinstance(payload, bytes) else payload.SerializeToString()
        return encode_message(subject, self.nats.sid_of(subject), reply, data)

    def feed(self, data: bytes, *, runs: bool = True) -> None:
        """Feed one socket read and run its immediate effects. A long read continues in later loop iterations."""
        self.feed_once(data)
        if runs:
            self.loop.run()
        if self.parser.work_left <= 0:
            self.feed(b"", runs=runs)

    def feed_once(self, data: bytes) -> None:
        """Feed as much of one socket read as fits into one loop iteration."""
        self.parser.feed(data, self.wall_ns())
        self.leadership.finish_iteration()

    def answer_request(self, frame: Frame, payload: bytes = b"", *, status: str = "") -> None:
        """Simulate a client's reply to a server request, or a no-responders status from NATS."""
        if status:
            headers = f"NATS/1.0 {status}\r\n\r\n".encode()
            self.feed(encode_message(frame.reply, self.nats.sid_of(frame.reply), "", headers, is_header=True))
        else:
            self.feed(self.message(frame.reply, payload, ""))

    # ---- frames out

    def take(self, subject: str = "") -> list[Frame]:
        """Remove and return the frames sent since the last call: all of them, or only those to `subject`."""
        written, self.nats.writes = self.nats.writes, []
        self.frames_read += parse_frames(b"".join(written))
        if not subject:
            taken, self.frames_read = self.frames_read, []
            return taken
        taken = [frame for frame in self.frames_read if frame.subject == subject]
        self.frames_read = [frame for frame in self.frames_read if frame.subject != subject]
        return taken

    def answer[M: Message](self, subject: str, kind: type[M]) -> M:
        """Assert that exactly one frame was sent to `subject`, and return it decoded as `kind`."""
        frames = self.take(subject)
        assert len(frames) == 1, (subject, frames)
        return kind.FromString(frames[0].payload)

    def received(self, inbox: str) -> list[pb.MsgProto]:
        """Return the messages delivered to `inbox` since the last call."""
        return [pb.MsgProto.FromString(frame.payload) for frame in self.take(inbox)]

    def seqs(self, inbox: str) -> list[int | str]:
        """Return the sequences delivered to `inbox` since the last call. `3r2` is the second redelivery of 3."""
        return [
            f"{one.sequence}r{one.redeliveryCount}" if one.redelivered else one.sequence for one in self.received(inbox)
        ]

    def pub_acks(self, subject: str = "acks") -> list[pb.PubAck]:
        """Return the PubAcks sent since the last call."""
        return [pb.PubAck.FromString(frame.payload) for frame in self.take(subject)]

    # ---- inspecting the state

    def client(self, client_id: str = "me") -> Client:
        client = Client(self, client_id)
        answer = client.connect()
        assert not answer.error, answer.error
        return client

    def channel(self, name: str) -> Channel:
        """Return the store's record of a channel."""
        return self.store.state.channels[name]

    def delivery(self) -> DeliveryStatistics:
        return exact_statistics(self.leadership.components.delivery)


def damage(leader: Leader, seqs: Sequence[int] = (1,), name: str = "foo") -> tuple[list[int], Callable[[], None]]:
    """Make store reads of these sequences fail. Return a list that records all reads, and a repair function."""
    read, calls = leader.store.reads.read_messages, list[int]()

    def read_messages(channel: Channel, seq: int, max_count: int, *rest: object) -> tuple[int, list[bytes]]:
        calls.append(seq)
        first = max(seq, channel.first_seq)
        good = min([bad - first for bad in seqs if channel.name == name and bad >= first], default=max_count)
        if not good:
            raise CorruptionError(f"channel {channel.name}, sequence {seq}", "a block", "none")
        return read(channel, seq, min(good, max_count), *rest)

    leader.store.reads.read_messages = read_messages  # type: ignore[method-assign]
    return calls, lambda: setattr(leader.store.reads, "read_messages", read)


def assert_ended(leader: Leader) -> None:
    """Assert that a leadership left no NATS subscription, timer or waiter, and reading is resumed (B395, B396)."""
    parser = leader.parser
    assert leader.nats.subjects == {}
    assert leader.loop.timers() == []
    assert leader.loop.errors == []
    assert leader.nats.is_reading
    assert not any(
        (parser._publish_sids, parser._ack_sids, parser.ack_subjects, parser._publishers, *parser._routes[:3])
    )
    assert (parser.batch.channels, parser.batch.acks, parser.batch.size) == ([], [], 0)
    assert (parser.replies, parser.touched, parser._is_traced) == ([], {}, False)
    assert leader.leadership.shell.output.parts == []


@contextmanager
def leading(*, limits: StoreLimits | None = None, **options: object) -> Iterator[Leader]:
    """Provide a serving leader, and check at the end that no callback has failed."""
    leader = Leader(limits=limits, **options)
    try:
        leader.begin().take()
        yield leader
        assert leader.loop.errors == []
        assert leader.leadership.components.watchdog.found == 0, "a subscription was silent"
    finally:
        leader.store.close()
