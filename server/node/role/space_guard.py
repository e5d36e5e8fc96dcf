"""Reacts to low disk space on this node or other cluster members.

Depending on which nodes are affected, it refuses publishes, transfers leadership, pauses replication or shrinks the
Raft log and the store.

The *reserve* is the disk space that publishes may not use, so that acks and deletes can still be written. A node's
level is LOW when only the reserve is left, and FULL when half of that is used. *Headroom* is the free space above the
reserve. Nodes report it in MiB, where 0 stands for plenty.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from raft.engine import Role
from raft.membership import Member
from raft.node import RaftNode
from raft.space import (
    PLENTY_MIB,
    SpaceLevel,
    TransferBackoff,
    can_commit_without_full_members,
    members_blocking_publishes,
    quorum_headroom_mib,
    reported_room_bytes,
    room_mib,
    successors_with_room,
)
from server.cluster.step_down import StepDown
from server.config.embedded.nats_jetstream import mirrors_to_embedded
from server.config.units import quote
from server.node.reload.reloader import Reloader
from server.node.role.routing import ClientRouter
from server.node.stream_storage import current_directory
from server.protocol import responses
from server.runtime.timer import RepeatingTimer, aligned_delay
from server.storage.opening import NodeStorage
from server.storage.space.compaction import compactor
from server.storage.space.disk_gauge import DiskGauge, Written
from server.storage.space.disk_watch import COPIES, MEASURE_INTERVAL_S, DiskSpace, DiskWatch, StorageSpace
from server.storage.streams.usage import StreamSize, describe_streams, measure_streams
from store.files.room import STEP_BYTES, shortage
lazy from raft.peers.frame import NodeInfo
lazy from server.monitoring.status.facts import NodeFacts
lazy from server.storage.archive.setup import Archiving

logger = logging.getLogger(__name__)

IDLE_ROUNDS: Final = 10
"""Number of consecutive free-space checks with no write to the Raft log after which its unused files are deleted."""

ARCHIVE_RESTART_S: Final = 10.0
"""The delay in seconds before the task that archives messages on a nearly full disk is restarted after an error."""

STREAMS_INTERVAL_S: Final = 60.0
"""The interval in seconds between measurements of JetStream's streams while there is enough disk space."""

UNAPPLIED_COUNTED_MAX: Final = 4096
"""The most unapplied log entries whose sizes a free-space check adds up, so that it stays fast during a catch-up."""

QUORUM_RESERVE_BYTES: Final = 16 * 1024 * 1024
"""The disk reserve that the leader assumes for its followers, which do not report theirs.

It affects only how often the leader checks their space, and how much they must free before publishes resume.
"""


class SpaceGuard:
    """Protects a node from a full disk: refuses publishes, pauses replication or shrinks the Raft log (O600-O603)."""

    def __init__(
        self,
        data: NodeStorage,
        raft: RaftNode,
        router: ClientRouter,
        loop: asyncio.AbstractEventLoop,
        reloader: Reloader,
        step_down: StepDown,
        facts: Callable[[], Mapping[str, NodeFacts]],
    ) -> None:
        self._step_down = step_down
        self._transfer_backoff = TransferBackoff()
        self._facts = facts
        """Returns what each node has recently reported about itself, by node ID."""
        self._reloader = reloader
        self._data = data
        self._raft = raft
        self._router = router
        self._loop = loop

        self._timer = RepeatingTimer(loop, MEASURE_INTERVAL_S, self._tick)
        self._is_first_round_over = False
        """False until the first periodic check. Until then, members that have not reported count as having space."""
        self._is_paused = False
        """Whether this follower declines entries, because it is full and the others can commit without it."""
        self._blocking: list[str] = []
        """The IDs of the other cluster members whose low disk space makes this leader refuse publishes."""
        self._last_lsn = data.log.lsn
        """The log's write counter at the last periodic check. If it has not changed by the next, the log is idle."""
        self._idle_rounds = 0
        self._stream_bytes = 0
        """The total bytes of backlog that mirrors have sent to JetStream."""

        store_directory = None if reloader.options.store == "SQL" else data.directory
        self.gauge = DiskGauge(
            data_directory=data.directory,
            journal_directory=data.journal_directory,
            data_file=None if store_directory is None else Path(data.store.place),
            journal=data.writer,
            written=self._written,
            loop=loop,
        )
        self._storage_space = StorageSpace(
            store_directory=store_directory,
            journal_directory=data.journal_directory,
            store=data.store,
            gauge=self.gauge,
            user=self,
            loop=loop,
        )
        # Only a leader acts on the space of the quorum.
        self._quorum = DiskWatch(
            self._quorum_space, loop, lambda _before, _space: self.update(), is_follower=lambda: False
        )

        self._compact_if_due = compactor(data.store, reloader.options.file, self._storage_space)
        self._tasks: list[asyncio.Task[None]] = []
        self.stream_sizes: list[StreamSize] = []
        """The sizes of the embedded JetStream's streams, largest first. Empty if they use little of the node's disk."""
        self._stream_advice = ""
        """Advice for operators that names the JetStream streams that fill a nearly full volume, or "" if none."""

    def start(self) -> None:
        """Measure free disk space now, and then periodically. Call this before the Raft node starts."""
        self._storage_space.start()
        self._quorum.timer.run_now()
        if (archiving := self._data.archiving) is not None:
            self._tasks.append(self._loop.create_task(self._watch_archive(archiving)))
        self._tasks.append(self._loop.create_task(self._watch_streams()))
        self._timer.start()

    async def _watch_archive(self, archiving: Archiving) -> None:
        while True:
            try:
                await archiving.watch(self._data.store, self._storage_space)
            except Exception:  # top level of the task; the node can serve clients without it
                logger.exception("the archive watch failed, retrying in %gs", ARCHIVE_RESTART_S)
            await asyncio.sleep(ARCHIVE_RESTART_S)

    async def _watch_streams(self) -> None:
        """Periodically measure JetStream's streams, and warn if they are filling a nearly full volume (O614)."""
        space = self._storage_space
        due_s = 0.0
        while True:
            start_s = self._loop.time()
            low = space.directories(SpaceLevel.LOW)
            if low or start_s >= due_s:
                # While space is low, measure in every round, and once more afterwards to withdraw the advice.
                due_s = 0.0 if low else start_s + STREAMS_INTERVAL_S
                try:
                    sizes = await asyncio.to_thread(self._measure_streams, low or space.directories())
                except (OSError, RuntimeError) as error:  # the latter if no thread can be started
                    logger.debug("JetStream's streams cannot be measured: %s", error)
                    sizes = []

                advice = describe_streams(sizes) if low else ""
                if advice and not self._stream_advice:
                    logger.warning("disk space is low, and %s", advice)
                self.stream_sizes = sizes
                self._stream_advice = advice
                self.update()

            # With many streams, measuring takes at most a tenth of the time.
            now_s = self._loop.time()
            await asyncio.sleep(max(aligned_delay(now_s, MEASURE_INTERVAL_S), 9 * (now_s - start_s)))

    def _measure_streams(self, volumes: list[Path]) -> list[StreamSize]:
        """Return the sizes of the streams. Even finding their directory can block."""
        directory = current_directory(self._reloader.options, self._reloader.stream_storage)
        return [] if directory is None else measure_streams(directory, volumes)

    def stop(self) -> None:
        self.gauge.stop()
        self._storage_space.stop()
        self._quorum.timer.stop()
        self._timer.stop()
        for task in self._tasks:
            task.cancel()

    def leading(self) -> None:
        """Check the followers' free disk space before this newly elected leader accepts its first publish."""
        self._quorum.timer.run_now()
        self.update()

    def update(self) -> None:
        """Decide whether to refuse publishes or pause replication.

        Call this when a member's free space, the set of reachable members or this node's role may have changed.
        """
        raft = self._raft
        own = self._storage_space
        configuration = raft.configuration
        is_leader = raft.role is Role.LEADER
        levels = {member: info.space for member, info in self._infos().items()}
        levels[raft.member] = own.level

        blocking: list[str] = []
        is_paused = False
        if configuration is not None and is_leader and own.level is SpaceLevel.OK:
            # A leader with space still refuses publishes unless a quorum has space, because deleting needs one too.
            if self._quorum.level is not SpaceLevel.OK:
                # The waiting publishes will use up the quorum's headroom, so members with no more count as low already.
                headrooms = self._headrooms()
                quorum_mib = quorum_headroom_mib(configuration, headrooms)
                levels |= {member: SpaceLevel.LOW for member, mib in headrooms.items() if 0 < mib <= quorum_mib}
            blocking = members_blocking_publishes(configuration, levels)
        elif configuration is not None and not is_leader and own.level is SpaceLevel.FULL:
            # A full follower pauses replication only while the other members can commit without it (O603).
            if not self._is_first_round_over:
                levels = dict.fromkeys(configuration.members, SpaceLevel.OK) | levels
            is_paused = can_commit_without_full_members(configuration, levels)

        self._log_changes(blocking, is_paused=is_paused, is_accepting=is_leader and not own.refusal)
        self._blocking = blocking
        self._is_paused = is_paused

        self._data.store.set_space_tight(is_tight=own.is_tight)
        raft.set_space(own.level, own.headroom_mib, room_mib(own.spare_bytes()))
        refusal = responses.LOW_DISK_SPACE if blocking else own.refusal
        self._router.refuse_publishes(refusal, self._shortage(is_leader=is_leader))

    def store_shortage(self, task: str, size: int) -> str:
        """Describe the reachable member that lacks the most room for `size` bytes of messages, or return "".

        How well the messages compress is not known in advance. A member that compresses therefore needs room only for
        the next step of `task`, which checks again before each one.
        """
        raft = self._raft
        unsent = COPIES * self.waiting_bytes()  # the followers' reports do not include these publishes yet
        rooms = {raft.member: self._storage_space.spare_bytes(is_fresh=True)}
        for member, info in raft.peer_infos().items():
            room = reported_room_bytes(info.room_mib)
            if room is not None and raft.configuration is not None and member in raft.configuration.members:
                rooms[member] = max(room - unsent, 0)

        options = self._reloader.options
        compressing = {node_id for node_id, node in self._facts().items() if node.compresses}
        if options.store == "FILE" and options.file.compress:
            compressing.add(raft.member.node_id)
        needs = {member: min(size, STEP_BYTES) if member.node_id in compressing else size for member in rooms}

        fullest = min(rooms, key=lambda member: rooms[member] - needs[member])
        place = "for the store" if options.cluster is None else f"on node {quote(fullest.node_id)}"
        return shortage(place, task, needs[fullest], rooms[fullest])

    def stream_shortage(self, task: str, size: int, backlog_bytes: int) -> str:
        """Describe the lack of space if `task` cannot add `size` bytes to the embedded streams, or return "" (O618).

        A shortage is reported only if the mirror's `backlog_bytes` do not fit above the reserve either.
        """
        options = self._reloader.options
        if not mirrors_to_embedded(options):
            return ""
        directory = current_directory(options, self._reloader.stream_storage)
        if directory is None:
            return ""

        space = self._storage_space.space_for_streams(directory)
        # Publishes continue down to the reserve, and limits would remove the messages for which a mirror waits.
        if space is None or backlog_bytes <= space.available_bytes - space.reserve_bytes:
            return ""
        return shortage(f"in {quote(str(directory))}", task, size, space.spare_bytes)

    def count_stream_write(self, size: int) -> None:
        """Deduct `size` bytes from the room for streams until the volume has been measured again."""
        self._stream_bytes += size

    def claim_space(self, size: int) -> bool:
        """Return whether this follower may append `size` bytes of entries, and if so reserve the space."""
        return not self._is_paused and self._storage_space.claim(size)

    def _shortage(self, *, is_leader: bool) -> str:
        """Describe for operators where disk space is low and with what effect, or return "" if there is enough."""
        own = self._storage_space.shortage
        if self._blocking:
            return f"publishes are refused: no quorum has free space, disk space is low on {_quoted(self._blocking)}"
        if not own:
            return ""

        if self._stream_advice:
            own += f". {self._stream_advice}"
        if self._is_paused:
            return f"replication to this node is paused: {own}"
        if is_leader:
            return f"publishes are refused: {own}"
        return f"publishes are refused if this node becomes leader: {own}"

    def _log_changes(self, blocking: list[str], *, is_paused: bool, is_accepting: bool) -> None:
        if blocking and not self._blocking:
            logger.error("no quorum has free space, publishes are refused: disk space is low on %s", _quoted(blocking))
        elif self._blocking and not blocking and is_accepting:
            logger.info("a quorum of nodes has free disk space again, publishes are accepted")

        if is_paused and not self._is_paused:
            logger.error("replication to this node is paused: %s", self._storage_space.shortage)
        elif self._is_paused and not is_paused:
            logger.info("replication to this node resumes: the pause for low disk space has ended")

    def _tick(self) -> None:
        """Run the periodic check: free what space can be freed, and transfer leadership if that is due."""
        self._is_first_round_over = True
        self.update()

        log = self._data.log
        if log.lsn == self._last_lsn:
            self._idle_rounds += 1
        else:
            self._idle_rounds = 0

        # The journal deletes its obsolete and spare files if space is short or nothing is being written (O601).
        own = self._storage_space
        is_short = own.level is not SpaceLevel.OK or not own.spare_bytes()
        if is_short or self._idle_rounds >= IDLE_ROUNDS:
            self._raft.write_trim()
            self._data.writer.shrink()
        self._last_lsn = log.lsn
        self._compact_if_due(self._loop.time())

        successor = self._successor()
        if self._transfer_backoff.count_check(is_needed=bool(successor)):
            self._step_down.transfer_to(successor, f"{own.shortage}, and node {quote(successor)} has room")

    def _successor(self) -> str:
        """Return the ID of a member that should lead because this leader is short of space (O962), or ""."""
        configuration = self._raft.configuration
        if configuration is None or self._storage_space.level is SpaceLevel.OK or not self._raft.is_serving:
            return ""

        headrooms = {member: info.headroom_mib for member, info in self._infos().items() if info.space is SpaceLevel.OK}
        roomy = successors_with_room(configuration, headrooms, COPIES * self.waiting_bytes())
        unready = {node_id for node_id, node in self._facts().items() if node.unready}
        return self._step_down.current_member(set(roomy) - unready)

    def _infos(self) -> dict[Member, NodeInfo]:
        """Return the status, including free disk space, that each reachable cluster member has reported.

        A member that needs a snapshot is omitted if it reports enough space. The snapshot may never fit on its disk, so
        it must not count towards a quorum with free space.
        """
        behind = {peer.node_id for peer in self._raft.statistics().peers if peer.needs_snapshot}
        return {
            member: info
            for member, info in self._raft.peer_infos().items()
            if member.node_id not in behind or info.space is not SpaceLevel.OK
        }

    def _headrooms(self) -> dict[Member, int]:
        """Return each reachable member's headroom in MiB. This node is checked separately, and counts as 0 (plenty)."""
        return {member: info.headroom_mib for member, info in self._infos().items()} | {self._raft.member: 0}

    def _quorum_space(self) -> DiskSpace:
        """Estimate the disk space that a quorum of nodes will have left once the waiting publishes are written.

        The followers' reports do not include these publishes, because they have not received them yet.
        """
        configuration = self._raft.configuration
        headroom_mib = PLENTY_MIB
        if configuration is not None and self._raft.role is Role.LEADER:
            headroom_mib = quorum_headroom_mib(configuration, self._headrooms())

        headroom_bytes = (headroom_mib << 20) - COPIES * self.waiting_bytes()
        return DiskSpace(QUORUM_RESERVE_BYTES + headroom_bytes, QUORUM_RESERVE_BYTES)

    def waiting_bytes(self) -> int:
        """Return the size of the publishes that this leader has accepted, but not yet put into a log entry."""
        leadership = self._router.leadership
        return 0 if leadership is None else leadership.waiting_bytes

    def message_max_bytes(self) -> int:
        return self._router.parser.max_payload

    def is_follower(self) -> bool:
        return self._raft.role is not Role.LEADER

    def unjournaled_bytes(self) -> int:
        """Return the size of the entries that this follower has accepted, but not yet written to the journal."""
        return self._bytes_after(self._data.log.durable_index) if self.is_follower() else 0

    def unstored_bytes(self) -> int:
        """Return the size of the entries that the store has yet to apply or to write."""
        store = self._data.store
        applied_index = store.last_applied()[0]
        return store.pending_bytes + self._bytes_after(applied_index)

    def _written(self) -> Written:
        """Return running totals of the bytes that have reached the journal, the store and the streams."""
        journaled = self._data.writer.totals().record_bytes
        logged = journaled + self._bytes_after(self._data.log.durable_index)
        stored = logged - self.unstored_bytes()
        return Written(journal_bytes=journaled, store_bytes=stored, stream_bytes=self._stream_bytes)

    def _bytes_after(self, index: int) -> int:
        """Return the size of the log entries after `index`, counting at most `UNAPPLIED_COUNTED_MAX` of them."""
        log = self._data.log
        first = max(index + 1 - log.first_index, 0)
        return sum(len(entry.command) for entry in log[first : first + UNAPPLIED_COUNTED_MAX])


def _quoted(node_ids: list[str]) -> str:
    return ", ".join(map(quote, node_ids))
