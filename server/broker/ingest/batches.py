"""Collects messages and operations into batches, each of which becomes one log entry.

New input goes into the open batch, the one being filled. Full batches wait ahead of it in a queue. The messages and
PubAcks of the open batch are in `IngestParser.batch`, where the fast path adds them, until that batch is full or is
taken to be proposed to Raft. All batches that are not proposed yet form the *backlog*.

*Progress* is the record of which messages subscribers have been sent and have acked. It is not queued here: the
proposer collects it from the *dispatchers*, each of which delivers to one subscription or queue group. This module only
decides which entries carry it.
"""

import math
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Final, Protocol

from server.broker.ingest.backpressure import WAITING_MAX_BYTES
from server.broker.ingest.open_batch import ChannelMessages, LiveChannel, OpenBatch
from server.broker.ingest.parser import REQUEST_WORK, IngestParser
from server.broker.ingest.pub_acks import PubAcks
from server.broker.loading import after_load
from server.broker.shell import Cancellable, Shell
from server.protocol import responses
from stan_common.memory_budget import scaled
from store.entries.message import timestamp_ns
from store.entries.operations import CloseClient, ConnectClient, CreateChannel, Operation, ReceiveChannel, Subscribe
from store.errors import MessageLoad
from store.machine.state import Refusal, Result

PROGRESS_INTERVAL_S: Final = 0.02
"""The delay before progress is due for the log (B253). Acks of that time can be lost in a failover (R11)."""

EARLY_PROGRESS_MAX: Final = 8
"""The most dispatchers whose progress is logged before it is due. More would cost more than the entry that it saves."""

BATCH_MAX_BYTES: Final = min(scaled(12 * 1024 * 1024, at_least=256 * 1024), 4 * 1024 * 1024)
"""Size at which a batch is full. It bounds the latency and the memory use of one entry.

It shrinks less than the other buffers under a memory limit, because each entry costs an fsync.
"""

assert BATCH_MAX_BYTES <= WAITING_MAX_BYTES  # backpressure is updated only when the full batches change

CHANNELS_MAX: Final = 1024
"""The most channels that receive messages in one entry. Each adds to the time for which applying it blocks the loop."""

REQUESTS_MAX: Final = 125
"""The total cost of operations at which a batch is full. They have their own limit because they are slow to apply."""

OPERATION_BYTES: Final = 2048
"""The estimated size of a connect or subscribe operation. server/protocol/names.py bounds its inboxes and names."""

SMALL_OPERATION_BYTES: Final = 256
"""The size that most operations count as in a batch. It is low because a reload or expiry can add one per channel."""

REQUESTS_MAX_BYTES: Final = scaled(16 * 1024 * 1024, at_least=4 * 1024 * 1024)
"""The bytes by which the backlog may exceed its limit for publishes before connects and subscribes are refused too.
Other requests need no limit, because the number of existing clients and subscriptions bounds them."""

Done = Callable[[Result], None]
"""Receives an operation's result, exactly once. It is a Refusal if the operation is rejected or the leadership ends."""


Creation = CreateChannel | ReceiveChannel
"""An operation that adds a channel. Such operations precede the channel's messages and are in channel ID order."""


class LevelClaims(Protocol):
    """Decides whether the cluster's feature level allows an operation. `FeatureLevel` implements it."""

    @property
    def in_effect(self) -> int:
        """The highest level of the operations that may be proposed now."""

    def claim(self, level: int) -> bool:
        """Return whether operations of this feature level may be proposed from now on."""

    def refusal(self, level: int) -> str:
        """Return the error for a failed claim."""


@dataclass(slots=True)
class PendingOperation:
    """An operation that has not been proposed yet."""

    operation: Operation
    done: Done | None
    deadline: float
    """The monotonic time in seconds after which the operation is dropped instead of proposed."""
    note: str = ""


@dataclass(slots=True)
class EntryBatch:
    """A batch that takes no more input. Its messages are already numbered, so batches must be proposed in order."""

    size: int
    creations: list[Creation]
    messages: list[ChannelMessages]
    operations: list[PendingOperation]
    acks: list[bytes]


@dataclass(slots=True)
class Batches:
    """The open batch of a leadership, and the full batches that wait to be proposed."""

    parser: IngestParser
    shell: Shell
    feature_level: LevelClaims
    open: OpenBatch
    """The messages and PubAcks of the open batch, to which the parser adds too."""
    pub_acks: PubAcks
    _creations: list[Creation] = field(default_factory=list)
    _operations: list[PendingOperation] = field(default_factory=list)
    _cost: int = 0
    """The time needed to apply the open batch's creations and operations, measured in ordinary requests."""
    _loading: dict[Done, None] = field(default_factory=dict)
    """The continuations of the `add_sequentially` calls that wait for a read from the store, as an ordered set."""
    full: deque[EntryBatch] = field(default_factory=deque)
    """The full batches that wait to be proposed, oldest first. If there are none, the backlog is the open batch."""
    proposed: Sequence[ChannelMessages] = ()
    """The messages of the entry in flight. The proposer maintains it."""
    _progress_wanted: bool = False
    _progress_timer: Cancellable | None = None
    _deferred_timer: Cancellable | None = None
    """The timer of `defer_progress`. If `_progress_timer` runs too, the earlier one makes all progress due."""
    _early_progress_ns: float = 0
    """The monotonic time from which progress that is not due may share an entry again."""
    _confirmed_acks: int = 0
    """How many items at the start of the open batch's PubAck list are for publishes received under a valid lease."""
    is_stopped: bool = False
    is_failed: bool = False
    """Whether a fatal error has stopped batching. Operations are then dropped without a call of their callback."""

    # ---- adding

    def publish(self, channel: LiveChannel, reply: str, data: bytes) -> None:
        """Add a message that the server itself produced. No PubAck is sent. Does nothing once stopped.

        An operation that the caller adds in the same step (see `end_step`) follows the message in the same log entry.
        """
        if not self.is_stopped:
            head, body = channel.fields(reply, data)
            self.open.set_clock(self.shell.wall_ns())
            self.open.publish(channel, head, body, len(head) + len(body))
            self.shell.finish_soon()

    def append(self, channel: LiveChannel, messages: list[bytes]) -> None:
        """Add encoded messages that already have timestamps and the channel's next sequences. No PubAck is sent."""
        if not self.is_stopped:
            channel.timestamp_ns = max(channel.timestamp_ns, timestamp_ns(messages[-1]))
            self.open.append(channel, messages, sum(map(len, messages)))
            self.shell.finish_soon()

    def add(
        self,
        operation: Operation,
        done: Done | None = None,
        *,
        wait_max_s: float = math.inf,
        cost: int = 1,
        note: str = "",
    ) -> None:
        """Queue `operation` for the next log entry, after that entry's messages and earlier operations.

        `cost` is the time that it takes to apply, measured in ordinary requests. Every node logs `note` when it has
        applied the operation (`server.broker.removal_notes`).

        If the batch is not proposed within `wait_max_s`, the operation is dropped and `done` receives a Refusal. `done`
        receives a Refusal immediately if the batches are stopped, if the operation's feature level is not in effect, or
        if the operation is a connect or subscribe and the backlog is full.
        """
        if self.is_stopped:
            if done is not None and not self.is_failed:
                done(Refusal(responses.NOT_LEADER))
            return
        if not self.feature_level.claim(operation.level):
            if done is not None:
                done(Refusal(self.feature_level.refusal(operation.level)))
            return
        if (
            done is not None
            and isinstance(operation, (ConnectClient, Subscribe))
            and self.waiting_bytes >= WAITING_MAX_BYTES + REQUESTS_MAX_BYTES
        ):
            done(Refusal(responses.WAITED_TOO_LONG))
            return

        self._cost += cost
        self.open.size += _bytes_of(operation)
        self.parser.charge((cost - 1) * REQUEST_WORK)  # the parser itself charges for one ordinary request
        deadline = self.shell.monotonic_ns() / 1e9 + wait_max_s
        self._operations.append(PendingOperation(operation, done, deadline, note))
        self.shell.finish_soon()

    def add_sequentially(self, operations: Iterator[Operation | MessageLoad], done: Done, note: str = "") -> None:
        """Add each operation only after the previous one is applied, so that other work can run in between.

        `done` receives the last result, or the first Refusal. A MessageLoad among `operations` is a background read
        from the store, which must finish before the next item is taken. The first operation gets `note`, because the
        others may never follow.
        """

        def add_next(result: Result = None) -> None:
            nonlocal note
            self._loading.pop(add_next, None)
            operation = None if isinstance(result, Refusal) else next(operations, None)
            if operation is None:
                done(result)
            elif isinstance(operation, Operation):
                own_note = note
                note = ""
                self.add(operation, add_next, note=own_note)
            elif self.is_stopped:
                done(Refusal(responses.NOT_LEADER))
            else:
                self._loading[add_next] = None
                after_load(self.shell, operation, add_next)

        add_next()

    def refuse_loading(self) -> None:
        """Refuse the sequences of operations that wait for a load, because the leadership has ended."""
        for done in list(self._loading):
            done(Refusal(responses.NOT_LEADER))

    def keep(self, operation: Operation) -> None:
        """Prevent a queued operation from being dropped for waiting too long, because a later one depends on it."""
        for pending in chain(self._operations, *(batch.operations for batch in self.full)):
            if pending.operation is operation:
                pending.deadline = math.inf

    def create_channel(self, operation: Creation) -> None:
        """Add a channel creation to the next log entry, ahead of the channel's messages. Does nothing once stopped."""
        if self.is_stopped:
            return
        self._cost += 1
        self._creations.append(operation)
        self.shell.finish_soon()

    def end_step(self) -> None:
        """Close the open batch if it has reached its size, so that the next step cannot make its entry too large.

        A *step* adds what must share a log entry, such as messages and the operation that records them. Each callback
        and task step that the shell runs is one. Code that releases buffered messages in a loop must call this itself.
        """
        # During a suspension, `stop` expects the publishes that must not be answered in the open batch (B401).
        # Once stopped, the open batch may be that of the next leadership.
        if self.open.size >= BATCH_MAX_BYTES and not (self.shell.is_suspended or self.is_stopped):
            self.full.append(self._close())

    def want_progress(self, *, at_once: bool = False) -> None:
        """Have the subscriptions' progress become due within PROGRESS_INTERVAL_S, or immediately if `at_once`."""
        if at_once:
            self._progress_wanted = True
            self.shell.finish_soon()
        elif self._progress_timer is None:
            self._progress_timer = self.shell.call_later(PROGRESS_INTERVAL_S, self._progress_due)

    def defer_progress(self, delay_s: float) -> None:
        """Have the progress become due within `delay_s`, which gives another entry more time to carry it."""
        if self._deferred_timer is None:
            self._deferred_timer = self.shell.call_later(delay_s, self._deferred_due)

    # ---- backlog

    @property
    def waiting_bytes(self) -> int:
        """The size of the backlog."""
        if not self.full:
            return self.open.size
        return self.open.size + sum(batch.size for batch in self.full)

    def waiting(self, channel: LiveChannel) -> Iterator[tuple[int, list[bytes]]]:
        """Yield (first sequence, messages) for each unproposed batch with messages of `channel`, newest first."""
        if channel.messages:
            yield channel.seq + 1 - len(channel.messages), channel.messages
        for batch in reversed(self.full):
            for batched, first_seq, messages, _ in batch.messages:
                if batched is channel:
                    yield first_seq, messages

    def unapplied(self, channel: LiveChannel) -> Iterator[tuple[int, list[bytes]]]:
        """Yield the same as `waiting`, and then the messages of the entry in flight, which may be applied already."""
        yield from self.waiting(channel)
        for batched, first_seq, messages, _ in self.proposed:
            if batched is channel:
                yield first_seq, messages

    # ---- used by the proposer

    def close_if_full(self) -> bool:
        """If the batch being filled is full, queue it for proposal to Raft, start a new one, and return True."""
        is_full = (
            self.open.size >= BATCH_MAX_BYTES or len(self.open.channels) >= CHANNELS_MAX or self._cost >= REQUESTS_MAX
        )
        if is_full:
            self.full.append(self._close())
        return is_full

    @property
    def is_due(self) -> bool:
        """Whether there is anything to propose."""
        return bool(self.full or self.open.channels or self._operations or self._creations or self._progress_wanted)

    def take(self) -> EntryBatch:
        """Remove and return the oldest batch for proposing to Raft: a full one, or else the one still being filled."""
        return self.full.popleft() if self.full else self._close()

    def includes_progress(self, changed: int) -> bool:
        """Return whether the next entry carries progress, given that `changed` dispatchers have some to report.

        Progress that is due is always included, and is then no longer due. Progress that is not due yet may
        share the entry, to save one of its own, but at most twice per PROGRESS_INTERVAL_S.
        """
        if self._progress_wanted:
            self._progress_wanted = False
            return True
        return 0 < changed <= EARLY_PROGRESS_MAX and self.shell.monotonic_ns() >= self._early_progress_ns

    def note_all_progress_taken(self) -> None:
        """Cancel the progress timers, because no dispatcher has anything left to report."""
        self._early_progress_ns = self.shell.monotonic_ns() + PROGRESS_INTERVAL_S / 2 * 1e9
        if self._progress_timer is not None:
            self._progress_timer.cancel()
            self._progress_timer = None
        if self._deferred_timer is not None:
            self._deferred_timer.cancel()
            self._deferred_timer = None

    def confirm_received(self) -> None:
        """Record that all publishes received so far arrived while this leader's lease was valid.

        No other leader can have received them, so they get a PubAck or an error even if leadership is lost.
        """
        self._confirmed_acks = len(self.open.acks)

    def stop(self, *, is_failed: bool = False) -> list[EntryBatch]:
        """Stop accepting operations when leadership ends, and remove and return all batches not yet proposed.

        Operations that are added later are refused, or ignored if `is_failed`. If the lease has lapsed, the publishes
        that have arrived since then get no answer, because another leader may have received and accepted them (B401).
        """
        confirmed = self._confirmed_acks  # `_close` resets it
        batches = [*self.full, self._close()]
        if self.shell.is_suspended:
            del batches[-1].acks[confirmed:]

        self.full.clear()
        self.is_stopped = True
        self.is_failed = is_failed
        return batches

    def _close(self) -> EntryBatch:
        """Return the contents of the open batch, and leave it empty."""
        size = self.open.size
        messages, acks = self.open.take()
        if acks:
            self.pub_acks.unanswered.append(acks)
        batch = EntryBatch(size, self._creations, messages, self._operations, acks)

        self._creations = []
        self._operations = []
        self._cost = self._confirmed_acks = 0
        return batch

    # ---- scheduling

    def _progress_due(self) -> None:
        """Make an entry due. The shell runs `Proposer.kick` after every timer, which proposes it."""
        self._progress_timer = None
        self._progress_wanted = True

    def _deferred_due(self) -> None:
        self._deferred_timer = None
        self._progress_wanted = True


def _bytes_of(operation: Operation) -> int:
    """Estimate the size of `operation` in an entry. Client and connection IDs have no length limit (B60)."""
    size = OPERATION_BYTES if isinstance(operation, (ConnectClient, Subscribe)) else SMALL_OPERATION_BYTES
    if isinstance(operation, (ConnectClient, CloseClient, Subscribe)):
        size += len(operation.client_id)
    if isinstance(operation, ConnectClient):
        size += len(operation.conn_id)
    return size
