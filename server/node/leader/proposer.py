"""Proposes batches as log entries, and delivers and acknowledges their messages once they are applied.

At most one entry is in flight. Meanwhile the next batch fills, and full batches wait in order. When an entry is
applied, the next one is proposed before the results are distributed, so that disk I/O overlaps with delivery.

An entry contains, in this order: new channels, blocks of messages, progress, and the other operations in order of
arrival. Publishes and acks therefore take effect before a close that followed them (B126).

*Progress* records which messages subscribers have been sent and have acked. It comes from the *dispatchers*, each of
which delivers to one subscription or queue group. The leadership is *suspended* while its lease has lapsed.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from operator import attrgetter
from typing import Final

from raft.constants import ENTRY_MAX_BYTES
from raft.errors import NotLeaderError
from raft.node.proposals import Applied, Outcome
from server.broker.channels import Channels
from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.router import DeliveryRouter
from server.broker.delivery.scheduler import Scheduler
from server.broker.ingest.batches import (
    BATCH_MAX_BYTES,
    Batches,
    Creation,
    Done,
    EntryBatch,
    LevelClaims,
    PendingOperation,
)
from server.broker.ingest.open_batch import LiveChannel
from server.broker.ingest.pub_acks import PubAcks
from server.broker.retention.acked import AckedRemoval
from server.broker.retention.limit_warnings import LimitWarnings
from server.broker.retention.sweeper import Sweeper
from server.errors import InvariantError
from server.node.leader.flow_control import FlowControl
from server.node.leader.shell import LeaderShell
from server.protocol import responses
from stan_common.memory_budget import scaled
from store.entries import block as blocks
from store.entries import entry
from store.entries.operations import Append, GroupProgress, Operation, Progress
from store.machine import refusals
from store.machine.state import Refusal, Result, State
from store.store import Store

logger = logging.getLogger(__name__)

LARGE_ENTRY_CHANNELS: Final = 250
"""After an entry with messages for this many channels, the next proposal waits a loop iteration, to let I/O run."""

PROGRESS_MAX: Final = 250
"""The maximum number of dispatchers whose progress goes into one entry."""

MESSAGE_MAX_BYTES: Final = 48 * 1024 * 1024
"""The maximum size of a message, even if NATS allows more. It must fit into one entry with the rest of its batch."""

assert BATCH_MAX_BYTES + MESSAGE_MAX_BYTES + 8 * 1024 * 1024 < ENTRY_MAX_BYTES

_LEVEL: Final = attrgetter("level")


BEHIND_MAX: Final = 4
"""The most applied entries that may await delivery before proposals pause. They hold their messages in memory."""

CHANNELS_PER_STEP: Final = 64
"""When delivering an applied entry, the number of channels without subscriptions handled between two yields."""

STORE_PENDING_MAX_BYTES: Final = scaled(64 * 1024 * 1024)
"""Maximum size of applied data not yet written to the database before the leader pauses proposals."""


@dataclass(slots=True)
class AppliedBatch:
    """A summary of an applied log entry, from which the leader acknowledges publishes and delivers new messages."""

    creations: list[Creation]
    """The entry's operations that create channels, including those that were refused."""
    channels: list[LiveChannel]
    """The channels that have new messages."""
    acks: list[bytes]
    """Byte strings that concatenate to the NATS messages that acknowledge the batch's publishes (PubAcks)."""
    progress: list[Progress | GroupProgress]


@dataclass(slots=True, kw_only=True)
class AppliedEntries:
    """Delivers the messages of each applied entry, in log order, and then sends the entry's PubAcks (B212).

    One entry may have messages for a hundred thousand subscriptions. The scheduler spends as many time slices on them
    as it needs, and later entries wait.
    """

    shell: LeaderShell
    pub_acks: PubAcks
    store: Store
    state: State
    scheduler: Scheduler[Dispatcher]
    delivery: DeliveryRouter
    context: DeliveryContext
    sweeper: Sweeper
    acked_removal: AckedRemoval
    limit_warnings: LimitWarnings
    observers: list[Callable[[int], None]]
    """The extensions' callbacks that receive the ID of each channel with new messages."""
    _entries: deque[AppliedBatch] = field(default_factory=deque)
    """The applied entries whose delivery has not finished, oldest first."""

    def __post_init__(self) -> None:
        self.shell.at_end(self.acknowledge_all)

    def add(self, batch: AppliedBatch) -> None:
        """Queue a newly applied log entry, so that its messages are delivered and then acknowledged to publishers."""
        self._entries.append(batch)
        self.scheduler.submit(self._deliver_and_answer(batch))
        if self.shell.is_suspended or self.shell.is_ended:
            self.acknowledge_all()

    def is_behind(self) -> bool:
        """Return whether proposing should pause because delivery or the store's backend is lagging."""
        return len(self._entries) > BEHIND_MAX or self.store.pending_bytes > STORE_PENDING_MAX_BYTES

    def refuse(self, acks: list[bytes], text: str) -> None:
        """Send error PubAcks with `text` for publishes that the end of the leadership left unresolved.

        These publishes were either never proposed (B400), or it is unknown whether they are in the log (B402).
        """
        self.pub_acks.fail(acks, text, self.context.max_payload)
        self.shell.answer()

    def acknowledge_all(self) -> None:
        """Send the outstanding PubAcks without waiting for the deliveries, which are suspended or have ended.

        Their log entries are committed, so the messages are stored (B401).
        """
        for batch in self._entries:
            self.pub_acks.acknowledge(batch.acks, self.context.trace)
        self.shell.answer()

    def _deliver_and_answer(self, batch: AppliedBatch) -> Iterator[None]:
        """Deliver the oldest entry's messages, one dispatcher per step, and then write its PubAcks."""
        try:
            for operation in batch.creations:
                self.sweeper.inactivity.note_activity(operation.channel_id)

            channels = self.state.channels_by_id
            for number, live in enumerate(batch.channels, 1):
                channel = channels.get(live.channel_id)
                has_subscriptions = channel is not None and channel.subscription_ids
                if has_subscriptions:
                    yield from self.delivery.deliver_channel(live.channel_id)
                self._note_appended(live)
                if has_subscriptions or number % CHANNELS_PER_STEP == 0:
                    yield

            if batch.progress:
                self.delivery.progress_applied(batch.progress)
                if not self.acked_removal.checks.is_empty:
                    self.acked_removal.note_progress(batch.progress)

            # `confirm` checks the lease. `acknowledge` empties the list, so no PubAck is sent twice.
            # If the lease has lapsed, the deliveries are withheld, and `acknowledge_all` has sent the PubAcks.
            if self.shell.confirm():
                self.pub_acks.acknowledge(batch.acks, self.context.trace)
                self.shell.answer()
            self._entries.popleft()
        except Exception as error:  # noqa: BLE001  the scheduler would only log it, but publishers are waiting
            self.shell.on_fatal(error)

    def _note_appended(self, live: LiveChannel) -> None:
        """Report a channel's new messages to retention and to extensions, and warn if its limits begin to drop some.

        A channel that is still moving here is reported only to retention: its older messages were not dropped here.
        """
        state = self.state
        channel_id = live.channel_id
        channel = state.channels_by_id.get(channel_id)
        if channel is None:
            return
        self.sweeper.note_messages(channel_id)
        if channel.name in state.arriving:
            return

        for observer in self.observers:
            observer(channel_id)

        # Messages that are missing although the leader has not proposed their removal were dropped by a limit.
        if channel.first_seq > live.kept_from:
            self.context.channels.note_removed(channel_id)
            warning = self.limit_warnings.appended(channel)
            if warning is not None:
                logger.warning("%s", warning)


@dataclass(slots=True)
class _SealedBatch:
    """A batch whose operations are in their final order, with the callbacks that wait for their results."""

    operations: list[Operation]
    blocks: list[bytes]
    """The batch's encoded message blocks, in pieces that are concatenated into the log entry."""
    waiters: list[tuple[int, Done]]
    """The result callbacks, each with the index of its operation."""
    notes: list[tuple[int, str]]
    """The texts that every node logs when it applies an operation, each with the index of that operation."""
    batch: AppliedBatch


@dataclass(slots=True, kw_only=True)
class Proposer:
    """Turns the batches of one leadership into log entries, one entry at a time."""

    shell: LeaderShell
    batches: Batches
    feature_level: LevelClaims
    channels: Channels
    delivery: DeliveryRouter
    applied_entries: AppliedEntries
    flow_control: FlowControl
    _in_flight: AppliedBatch | None = None
    """The entry that has been proposed, and whose outcome Raft has not reported yet."""
    _waiting: list[Callable[[None], None]] = field(default_factory=list)
    """The tasks to wake when the entry in flight is applied, or when there is nothing to propose."""
    _full_count: int = 0
    """The number of full batches when backpressure was last updated here. Others may close a batch too."""

    def __post_init__(self) -> None:
        self.shell.at_end(self._stop)
        self.shell.between_steps(self.batches.end_step)

    def kick(self) -> None:
        """Propose the next batch, if there is one and no entry is in flight.

        Nothing is proposed during a suspension, so that the waiting operations can be refused if the leadership ends.
        """
        if self.batches.is_stopped or self.shell.is_suspended:
            return
        if not (self.batches.is_due or self._waiting):
            return  # the common case after a timer or a time slice

        # The open batch alone stays below the backlog's limit, so backpressure changes only with the full batches.
        self.batches.close_if_full()
        is_backlog_changed = len(self.batches.full) != self._full_count
        if not self._in_flight:
            is_backlog_changed = bool(self.batches.full)
            self._propose_next()
        if is_backlog_changed:
            self._full_count = len(self.batches.full)
            self.flow_control.update()

    def _propose_next(self) -> None:
        """Propose the oldest waiting batch that is not empty, unless the store or delivery must catch up first."""
        while self.batches.is_due:
            if self.applied_entries.is_behind():
                return  # `kick` runs again after each write of the store, and each time slice of delivery
            sealed = self._seal(self.batches.take())
            if sealed.operations:
                self._propose(sealed)
                return
        self._wake()

    def _propose(self, sealed: _SealedBatch) -> None:
        """Encode a batch as a log entry, and pass it to Raft, which reports the outcome to `_finished`."""
        # A node cannot apply an operation above its feature level. `Batches.add` checks the level too, but not every
        # operation passes through it.
        level = max(map(_LEVEL, sealed.operations))
        if not self.feature_level.claim(level):
            refusal = self.feature_level.refusal(level)
            self._fail(InvariantError(f"an entry would have stopped a cluster member: {refusal}"))
            return

        parts = entry.encode(sealed.operations, sealed.blocks, self.shell.wall_ns(), sealed.notes)
        # Passing the operations saves the store from decoding the entry, but it finds notes only by decoding.
        operations = None if sealed.notes else sealed.operations
        self._in_flight = sealed.batch
        try:
            self.shell.propose(parts, partial(self._finished, sealed), operations)
        except NotLeaderError:
            self._in_flight = None
            self.shell.end()
            waiting = [done for _, done in sealed.waiters]
            self._refuse(sealed.batch.creations, waiting, sealed.batch.acks, responses.NOT_LEADER)

    async def barrier(self) -> None:
        """Wait until everything that is queued now is applied, or the proposer stops. Later input does not count."""
        entry_count = len(self.batches.full) + 1  # the full batches and the open one
        if self._in_flight:
            entry_count += 1
        await self._wait_for(range(entry_count))

    async def drain(self) -> None:
        """Wait until nothing is left to apply, including progress and what callbacks add, or the proposer stops.

        Traffic, timers and deliveries must have stopped, because each of them can keep the proposer busy forever.
        """
        self.batches.want_progress(at_once=True)
        await self._wait_for(count())

    async def _wait_for(self, entries: Iterable[int]) -> None:
        """Wait for one log entry per item of `entries`, but no longer than there is anything to apply."""
        for _ in entries:
            if self.batches.is_stopped or not (self._in_flight or self.batches.is_due):
                return
            await self.shell.wait(self._waiting.append)

    def _wake(self) -> None:
        while self._waiting:
            self._waiting.pop()(None)

    def _stop(self) -> None:
        """Stop proposing because the leadership has ended, and refuse everything that was not proposed (B400)."""
        if self.batches.is_failed:
            return
        batches = self.batches.stop()
        self._wake()

        creations = [creation for batch in batches for creation in batch.creations]
        waiting = [pending.done for batch in batches for pending in batch.operations if pending.done is not None]
        self._refuse(creations, waiting, [], responses.NOT_LEADER)
        self.batches.refuse_loading()

        for batch in batches:
            self.applied_entries.refuse(batch.acks, responses.NOT_LEADER)
        if self._in_flight and self.batches.pub_acks.has_waiting_errors:
            # The errors must not overtake this entry's answers, and a stalled log may never report its outcome (B216).
            self.applied_entries.refuse(self._in_flight.acks, responses.OUTCOME_UNKNOWN)

    # ---- sealing

    def _seal(self, batch: EntryBatch) -> _SealedBatch:
        """Encode the messages of `batch`, add any progress, and put all operations in their order in the entry."""
        self.batches.proposed = batch.messages
        operations: list[Operation] = [*batch.creations]
        waiters: list[tuple[int, Done]] = []
        notes: list[tuple[int, str]] = []
        encoded: list[bytes] = []
        channels: list[LiveChannel] = []

        # Each block of messages gets one Append. Messages that do not fit a small block may need several blocks.
        for channel, first_seq, messages, timestamp_ns in batch.messages:
            channels.append(channel)
            small = blocks.encode_small(messages)
            if small:
                encoded.append(small)
                operations.append(
                    Append(channel.channel_id, first_seq, len(messages), len(small), timestamp_ns, messages)
                )
                continue
            seq = first_seq
            for run in blocks.fill(messages):
                size = blocks.encode_into(encoded, run)
                operations.append(Append(channel.channel_id, seq, len(run), size, timestamp_ns, run))
                seq += len(run)

        progress: list[Progress | GroupProgress] = []
        if self.batches.includes_progress(self.delivery.progress_count):
            progress = self.delivery.take_progress(PROGRESS_MAX)
            operations += progress

        # The queued operations come last, so that a close follows the publishes and acks that preceded it (B126).
        queued = self._drop_expired(batch.operations) if batch.operations else ()
        for pending in queued:
            if pending.done is not None:
                waiters.append((len(operations), pending.done))
            if pending.note:
                notes.append((len(operations), pending.note))
            operation = pending.operation
            operations.append(operation)
            if isinstance(operation, (Progress, GroupProgress)):
                progress.append(operation)

        applied = AppliedBatch(creations=batch.creations, channels=channels, acks=batch.acks, progress=progress)
        return _SealedBatch(operations, encoded, waiters, notes, applied)

    def _drop_expired(self, operations: list[PendingOperation]) -> list[PendingOperation]:
        """Refuse the operations whose deadline has passed (B81), and return the others."""
        now = self.shell.monotonic_ns() / 1e9
        for pending in operations:
            if pending.deadline < now and pending.done is not None:
                pending.done(Refusal(responses.WAITED_TOO_LONG))
        return [pending for pending in operations if pending.deadline >= now]

    # ---- results

    def _finished(self, sealed: _SealedBatch, outcome: Outcome) -> None:
        """Handle an entry that was applied or whose outcome is unknown. Raft calls this in log order while applying."""
        self._in_flight = None
        self.batches.proposed = ()
        if not isinstance(outcome, Applied):
            self.shell.end()
            waiting = [done for _, done in sealed.waiters]
            self._refuse(sealed.batch.creations, waiting, sealed.batch.acks, responses.OUTCOME_UNKNOWN)
            return

        results: list[Result] = outcome.result
        if Refusal in map(type, results):
            violation = _invariant_violation(sealed, results)
            if violation is not None:
                self._fail(InvariantError(violation))
                return

        # Propose the next entry first, so that its disk I/O overlaps with the delivery of this one.
        if len(sealed.batch.channels) < LARGE_ENTRY_CHANNELS:
            self.kick()
        else:
            self.shell.finish_soon()

        if sealed.batch.creations:
            self.channels.created(sealed.batch.creations, results[: len(sealed.batch.creations)])
        for index, done in sealed.waiters:
            done(results[index])
        self.applied_entries.add(sealed.batch)
        if self._waiting:
            self._wake()

    def _fail(self, error: InvariantError) -> None:
        """Stop proposing and stop the node, without answering the waiting requests, because `error` reveals a bug."""
        self.batches.stop(is_failed=True)
        self._wake()
        self.shell.on_fatal(error)

    def _refuse(self, creations: list[Creation], waiting: list[Done], acks: list[bytes], text: str) -> None:
        """Fail the given channel creations, operations and publishes with the error `text` (B400, B402)."""
        refusal = Refusal(text)
        self.channels.created(creations, [refusal] * len(creations))
        for done in waiting:
            done(refusal)
        self.applied_entries.refuse(acks, text)


def _invariant_violation(sealed: _SealedBatch, results: list[Result]) -> str | None:
    """Describe the first block or progress operation that the state machine refused in an entry, or return None.

    Only a bug can cause such a refusal, and it would lose messages or acks. Removed subscriptions are ignored.
    """
    for operation, result in zip(sealed.operations, results, strict=True):
        if not isinstance(result, Refusal) or result == refusals.INVALID_SUBSCRIPTION:
            continue
        if isinstance(operation, Append):
            name = next(channel.name for channel in sealed.batch.channels if channel.channel_id == operation.channel_id)
            return f"a block was refused: channel={name} result={result}"
        if isinstance(operation, Progress):
            return f"progress was refused: subscription={operation.subscription_id} result={result.text}"
        if isinstance(operation, GroupProgress):
            return f"progress was refused: group={operation.group_id} result={result.text}"
    return None
