"""Schedules a node's work on the event loop: Raft processing, timeouts, network sends and journal writes.

A tick is one call of `Replica.tick`. There is no polling: the replica ticks when the journal has fsynced entries that
the leader is waiting for, when responses allow a commit, when committed entries remain to be applied, or when a timeout
expires. An idle standalone leader never wakes up.

A *step* does whatever is pending, in this order: it sends the responses that waited for a finished write, flushes the
links (sends the messages buffered for other nodes), starts a journal write, and ticks if that is useful. The followers'
disks therefore work in parallel with the leader's. Every event changes the state and then requests a step, which
decides from that state alone what to do. Only one step is scheduled and one write is in progress at a time.
"""

import asyncio
import math
from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final, Protocol

from raft.consensus.replica import Replica
from raft.engine import Role
from raft.journal.log import Log, WriteGroup
from raft.journal.writer import JournalWriter
from raft.membership import Member
from raft.messages import AppendResponse, Message, VoteRequest, VoteResponse
lazy from raft.peers.links import Carrier
lazy from raft.peers.peers import Peers
lazy from raft.snapshot.exchange import SnapshotExchange

from .follow_ups import FollowUps
from .spares import SMALL_BYTES, SpareBatcher
from .wakeup import CallScheduler, Wakeup

GATED = (AppendResponse, VoteRequest, VoteResponse)
"""The message types that report this node's log or vote, and so are sent only after the journal's fsync."""

UNAPPLIED_MAX: Final = 32
"""The number of small committed entries that a busy follower applies together."""


class FsyncGate:
    """Holds outgoing Raft messages back until the state that they report has been fsynced. Pure.

    Votes, vote requests and append responses are sent only after the journal has fsynced every record produced before
    them (Raft paper, section 5.1; R8). Later messages to the same member queue behind them, to preserve the order. The
    other messages promise nothing about this node's disk, so the leader and its followers can write in parallel.
    """

    def __init__(self, log: Log) -> None:
        self._log = log
        self.waiting: dict[Member, deque[tuple[int, Message]]] = {}
        """The held messages by recipient, each with the count of journal records that must be fsynced first."""

    def hold(self, member: Member, message: Message) -> bool:
        """Queue `message` and return True if it must wait. Otherwise return False, and the caller sends it."""
        records_needed = self._log.lsn if isinstance(message, GATED) else 0
        if member not in self.waiting:
            if records_needed <= self._log.synced:
                return False
            self.waiting[member] = deque()
        self.waiting[member].append((records_needed, message))
        return True

    def release(self) -> Iterator[tuple[Member, Message]]:
        """Remove and yield the messages that may now be sent. Call this after each fsync of the journal."""
        for member in list(self.waiting):
            waiting = self.waiting[member]
            while waiting and waiting[0][0] <= self._log.synced:
                _, message = waiting.popleft()
                yield member, message
            if not waiting:
                del self.waiting[member]

    def drop(self, member: Member) -> None:
        """Discard the messages queued for a member whose link is down. They would be stale when it reconnects."""
        self.waiting.pop(member, None)


class DriverOwner(Protocol):
    """What `Driver` needs from its node. `raft.node.node.RaftNode` implements it."""

    def send_now(self, member: Member, message: Message) -> None: ...
    def fail(self, error: BaseException) -> None: ...
    def on_timer(self) -> None:
        """Called just before an expired timer causes a tick."""


class Driver:
    """Schedules one node's Raft ticks, outgoing messages and journal writes. After `close` it schedules nothing."""

    def __init__(  # noqa: PLR0913  # keyword-only collaborators
        self,
        *,
        node: DriverOwner,
        replica: Replica,
        log: Log,
        writer: JournalWriter,
        gate: FsyncGate,
        peers: Peers | None,
        carrier: Carrier | None,
        exchange: SnapshotExchange | None,
        loop: CallScheduler,
        follow_ups: FollowUps,
    ) -> None:
        self._node = node
        self._replica = replica
        self._consensus = replica.consensus
        self._log = log
        self._writer = writer
        self._gate = gate
        self._peers = peers
        self._carrier = carrier
        self._exchange = exchange
        self._loop = loop
        self._follow_ups = follow_ups

        self._wakeup = Wakeup(loop, self._on_timer)
        self._spares = SpareBatcher(replica, log, loop)
        self._timer_role = Role.FOLLOWER
        """The Raft role that this node had when the timer was last set. Each role has different deadlines."""
        self._is_step_pending = False
        """Whether a step is scheduled, is running, or will follow the frames that are being received.

        While it is true, no other step is scheduled. Only `_step` clears it, when it leaves no work.
        """
        self._is_tick_forced = False
        """Whether the next step must tick and set the timer, even if there is nothing to commit or apply."""
        self._became_idle: asyncio.Event | None = None
        """The event for which `wait_idle` waits, or None if nothing is waiting."""
        self.is_closed = False
        """Whether the node has been closed or has failed."""
        self.ticks = 0
        self.writes = 0

    async def wait_idle(self) -> None:
        """Wait until no journal write is in progress and the entries that the writes committed are applied.

        Frames are dropped meanwhile, because a busy leader would never let a follower become idle.
        """
        if not self.is_closed and (self._is_step_pending or self._log.in_flight is not None):
            self._became_idle = self._became_idle or asyncio.Event()
            await self._became_idle.wait()

    def close(self) -> None:
        """Cancel the timer, and ignore all further requests for work."""
        self.is_closed = True
        self._wakeup.set(None)
        self._spares.close()
        if self._became_idle is not None:
            self._became_idle.set()

    def receive(self, frames: Iterable[bytes | memoryview]) -> None:
        """Process `frames` from other nodes, then send, write and tick once for the whole batch."""
        if self._peers is not None and not self.is_closed and self._became_idle is None:
            self._follow_ups.run(partial(self._receive, self._peers, frames))

    def _receive(self, peers: Peers, frames: Iterable[bytes | memoryview]) -> None:
        # If a step is already scheduled, leave the tick to it. It may be applying a backlog, and one loop iteration
        # must not run two time slices of that.
        was_step_pending = self._is_step_pending
        self._is_step_pending = True  # the handlers of these frames need not schedule a step
        try:
            for frame in frames:
                peers.receive(frame)
        finally:
            if was_step_pending:
                self.write()
            else:
                self._step()

    def tick(self) -> None:
        """Force a tick and reschedule the timer for Raft's timeouts: now, or in the next step if one is scheduled."""
        self._is_tick_forced = True
        if not self._is_step_pending:
            self._step()

    def tick_soon(self) -> None:
        """Schedule a step that ticks even if there is nothing to commit or apply."""
        self._is_tick_forced = True
        self.step_soon()

    def step_soon(self) -> None:
        """Schedule one step, to run as soon as the current event has been handled."""
        if not self._is_step_pending and not self.is_closed:
            self._is_step_pending = True
            self._follow_ups.add(self._step)

    def flush_links(self) -> None:
        if self._carrier is not None:
            self._carrier.flush()

    def replicate(self) -> None:
        """Send newly proposed entries to the followers, and start writing them to the journal."""
        if self._peers is not None:
            # The spares, which are the followers that the quorum does not need, may get small entries later.
            self._spares.send_proposed()
        self.write()
        if self._log.in_flight is None:  # a log without a journal has no write to wait for
            self.step_soon()

    def set_timer(self) -> None:
        """Schedule a wakeup for the earliest timeout of Raft, the links to other nodes and the snapshot transfers."""
        if self.is_closed:
            return
        self._timer_role = self._consensus.role

        deadline = self._replica.next_deadline_s
        if self._peers is not None:
            deadline = min(deadline, self._peers.next_deadline())
        if self._exchange is not None:
            deadline = min(deadline, self._exchange.next_deadline())
        self._wakeup.set(None if deadline == math.inf else deadline)

    def write(self) -> None:
        """Send the buffered messages, then start writing pending journal records unless a write is in progress."""
        if self.is_closed:
            return
        if self._carrier is not None:
            self._carrier.flush()

        log = self._log
        if log.synced == log.lsn or log.in_flight is not None:
            return
        group = log.take()
        if group is not None:
            self.writes += 1
            self._writer.submit(group, self._on_written)

    def _on_written(self, group: WriteGroup) -> None:
        if not self.is_closed:
            if self._peers is not None:
                self._spares.note_written()
            self._log.done(group)
            if not self._is_step_pending:
                self._follow_ups.run(self._step)

    def _step(self) -> None:
        """Send, write, commit and apply, and schedule another step if that leaves work."""
        self._is_step_pending = True
        is_forced = self._is_tick_forced
        self._is_tick_forced = False
        has_backlog = False

        try:
            if self._gate.waiting and not self.is_closed:
                for member, message in self._gate.release():
                    self._node.send_now(member, message)
            self.write()  # the disk writes the next records while the tick applies these

            if not self.is_closed and (is_forced or self._should_tick()):
                self.ticks += 1
                self._replica.tick()
                self.write()
                has_backlog = self._should_tick()

            # A commit makes no deadline earlier, so an ordinary step leaves the timer as it is.
            if is_forced or self._consensus.role is not self._timer_role:
                self.set_timer()
        except Exception as error:  # noqa: BLE001  # any error stops the node, and `fail` reports it
            self._node.fail(error)

        if (has_backlog or self._is_tick_forced) and not self.is_closed:
            self._follow_ups.postpone(self._step)  # the sockets are read between two time slices
            return

        self._is_step_pending = False
        if self._became_idle is not None and self._log.in_flight is None:
            self._became_idle.set()
            self._became_idle = None

    def _should_tick(self) -> bool:
        """Return whether there are entries that should be committed or applied now."""
        consensus = self._consensus
        last = self._log[-1]
        if consensus.applied_index >= last.index:
            return False
        if consensus.is_leader:
            return consensus.can_commit() or consensus.has_committed_unapplied

        # A follower applies small entries in batches. While its newest entry is uncommitted, it can wait, because the
        # leader will send another message.
        batch_end = min(last.index, consensus.applied_index + UNAPPLIED_MAX)
        if consensus.commit_index < batch_end and len(last.command) < SMALL_BYTES:
            return False
        return consensus.has_committed_unapplied

    def _on_timer(self) -> None:
        now = self._loop.time()
        if self._peers is not None and self._peers.next_deadline() <= now:
            self._peers.tick()
        if self._exchange is not None and self._exchange.next_deadline() <= now:
            self._exchange.tick()
        self._node.on_timer()
        self.tick()
