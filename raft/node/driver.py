"""Schedules a node's work on the event loop: Raft processing, timeouts, network sends and journal writes.

A *tick* is one run of the Raft logic (the core). There is no polling: the core ticks when the journal has fsynced
entries that the leader is waiting for, when responses allow a commit, when committed entries remain to be applied, or
when a timeout expires. An idle standalone leader never wakes up.

A *step* ticks the core if a tick is due, flushes the links (sends the messages buffered for other nodes), and starts a
journal write. Only one write is in progress at a time. The links are flushed before the write starts, so that the
followers' disks work in parallel with this one.
"""

import asyncio
import math
from collections.abc import Callable, Iterable

from raft.consensus.core import RaftCore
from raft.engine import Role
from raft.journal.log import Log, WriteGroup
from raft.journal.writer import JournalWriter
from raft.peers.outbox import SyncedOutbox
from raft.peers.peers import Peers
from raft.snapshot.exchange import SnapshotExchange

from .lease_keeper import LeaseKeeper
from .wakeup import Scheduler, Wakeup


class Driver:
    """Schedules one node's Raft ticks, outgoing messages and journal writes. After `close` it schedules nothing."""

    def __init__(  # noqa: PLR0913  # keyword-only collaborators
        self,
        *,
        core: RaftCore,
        log: Log,
        writer: JournalWriter,
        outbox: SyncedOutbox,
        lease: LeaseKeeper,
        peers: Peers | None,
        exchange: SnapshotExchange | None,
        loop: Scheduler,
        flush_links: Callable[[], None],
        timer_fired: Callable[[], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        """Create the scheduler for one Raft node's work.

        `timer_fired` is called just before the timer triggers a tick (one run of the Raft logic). `fail` is called with
        any exception that a tick raises.
        """
        self._core = core
        self._consensus = core.consensus
        self._log = log
        self._writer = writer
        self._outbox = outbox
        self._lease = lease
        self._peers = peers
        self._exchange = exchange
        self._loop = loop
        self.flush_links = flush_links
        """Transmits the messages that the links have buffered."""
        self._timer_fired = timer_fired
        self._fail = fail
        self._wakeup = Wakeup(loop, self._on_timer)
        self._is_writing = False
        self._step_is_due = False
        self._tick_is_due = False
        self._is_about_to_flush = False
        """Whether `write` follows in this call, so that buffered messages need no step of their own."""
        self._idle = asyncio.Event()
        self._idle.set()
        self.is_closed = False
        """Whether the node has been closed or has failed."""
        self.ticks = self.writes = 0

    async def wait_idle(self) -> None:
        """Wait until no journal write is in progress and the entries that the writes committed are applied."""
        await self._idle.wait()

    def close(self) -> None:
        """Cancel the timer, and ignore all further requests for work."""
        self.is_closed = True
        self._wakeup.set(None)
        self._idle.set()

    def receive(self, frames: Iterable[bytes | memoryview]) -> None:
        """Process `frames` from other nodes, then run any due Raft tick, send and write once for the whole batch."""
        if self._peers is not None and not self.is_closed:
            has_backlog = self._step_is_due and self._consensus.has_committed_unapplied
            self._step_is_due = True
            try:
                for frame in frames:
                    self._peers.receive(frame)
            finally:
                # A short step costs no more than another loop iteration, so it runs now. With a backlog of entries to
                # apply, the other nodes must get their responses first, and the step that is already scheduled ticks.
                (self.write if has_backlog else self._step)()

    def tick(self) -> None:
        """Run the Raft logic now, then send the buffered messages, start a journal write and set the timer."""
        self._tick_is_due = False
        if self.is_closed:
            return
        self.ticks += 1
        try:
            self._core.tick()
        except Exception as error:  # noqa: BLE001  # any error stops the node, and `fail` reports it
            self._fail(error)
            return
        self.write()
        if self._consensus.has_committed_unapplied:
            self.tick_soon()
        elif not self._is_writing:
            self._idle.set()
        self.set_timer()

    def tick_soon(self) -> None:
        """Schedule a tick of the Raft logic, followed by sending the buffered messages and writing the journal."""
        self._tick_is_due = True
        self.step_soon()

    def step_soon(self) -> None:
        """Schedule the node's pending work to run once, after all other events of this loop iteration.

        The work consists of a Raft tick if one is due, sending the buffered messages, and starting a journal write.
        """
        if not self._step_is_due and not self.is_closed:
            self._step_is_due = True
            self._loop.call_soon(self._step)

    def flush_soon(self) -> None:
        """Make sure that a message that was just buffered is sent by the end of the next loop iteration."""
        if not self._is_about_to_flush:
            self.step_soon()

    def replicate(self) -> None:
        """Send newly proposed entries to the followers, and start writing them to the journal."""
        self._is_about_to_flush = True
        self._core.flush()
        self.write()

    def set_timer(self) -> None:
        """Set the timer to the earliest deadline of the core, the links and the snapshot transfers."""
        if self.is_closed:
            return
        deadline = self._core.next_deadline_s
        if self._peers is not None:
            deadline = min(deadline, self._peers.next_deadline())
        if self._exchange is not None:
            deadline = min(deadline, self._exchange.next_deadline())
        self._wakeup.set(None if deadline == math.inf else deadline)

    def write(self) -> None:
        """Send the buffered messages, then start writing pending journal records unless a write is in progress."""
        self._is_about_to_flush = False
        if self.is_closed:
            return
        if self._peers is not None:
            self.flush_links()
        group = None if self._is_writing or self._log.synced == self._log.lsn else self._log.take()
        if group is not None:
            self._is_writing = True
            self.writes += 1
            self._idle.clear()
            # A cluster leader must not block its event loop, or its queued deliveries would be sent late (R16).
            is_idle = self._consensus.role is Role.FOLLOWER and self._lease.is_drained
            self._writer.submit(group, self._written, may_block=is_idle or self._peers is None)

    def _written(self, group: WriteGroup) -> None:
        """After a batch of journal records is fsynced, send the messages that waited, then commit and apply."""
        self._is_writing = False
        self._log.done(group)
        self._is_about_to_flush = True
        self._outbox.flush()
        self.write()  # the disk writes the next records while these are applied
        if self._consensus.can_advance:
            self.tick()
        elif not self._is_writing:
            self._idle.set()

    def _step(self) -> None:
        self._step_is_due = False
        if self.is_closed:
            return
        if self._tick_is_due:
            self.tick()
        else:
            self.write()

    def _on_timer(self) -> None:
        now = self._loop.time()
        if self._peers is not None and self._peers.next_deadline() <= now:
            self._peers.tick()
        if self._exchange is not None and self._exchange.next_deadline() <= now:
            self._exchange.tick()
        self._timer_fired()
        self.tick()
