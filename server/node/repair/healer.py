"""Acts on the damage that scrubs and reads find in a running node's file store (O911, O912).

The healer works in rounds, and `server.node.repair.healing` decides the stage of each. A server that is not clustered,
or has no file store, only reports the damage until it is gone.

A *scrub* is a background check of all data in the store. A *block* is consecutive messages of one channel that are
stored together, and a *patch* replaces damaged blocks with messages from another member.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import Future
from contextlib import suppress
from itertools import islice
from typing import Final

from raft.node import RaftNode
from server.clock import now_ns
from server.cluster.step_down import StepDown
from server.config.models.model import Options
from server.monitoring.node_status import ScrubStatus
from server.node.repair.healing import ClusterFacts, HealingStage, HealingState, Observation, next_state, obstacle
from server.storage.damage.files import delete_set_aside
from server.storage.damage.scrubbing import Scrubber
from server.storage.directory.location import find_set_aside
from server.storage.file_watch import FileLoss, FileWatch
from server.storage.opening import NodeStorage
from server.storage.space.disk_gauge import DiskGauge
from store.entries import block
from store.files.directory import STORE_DIRECTORY
from store.files.room import CATCH_UP_SHARE, room_on
from store.lmdb.reading.scrub import ACCOUNTING, Damage, ScrubPosition
from store.lmdb.writing.transaction import Patch
from store.machine.state import Channel
lazy from server.cluster.node import ClusterNode
lazy from server.cluster.repair_link import RepairLink
lazy from server.monitoring.status.facts import NodeFacts

logger = logging.getLogger(__name__)

ROUND_S: Final = 1.0
ROUND_PLACES: Final = 4
"""The number of known damaged places, and of unreadable messages, that one round examines."""

IN_SYNC_POLL_S: Final = 0.1
REWRITE_RETRY_S: Final = 60.0
PATCH_MAX_BYTES: Final = 1024 * 1024
RECENT_NS: Final = 24 * 3600 * 10**9
"""How long monitoring shows a repair."""


class Healer:
    """Runs a node's scrubber and its repairs. A node without a file store only supplies messages to the others."""

    def __init__(  # noqa: PLR0913  each is a separate collaborator
        self,
        data: NodeStorage,
        options: Options,
        raft: RaftNode,
        cluster: ClusterNode | None,
        step_down: StepDown,
        on_fatal: Callable[[BaseException], None],
        gauge: DiskGauge,
        *,
        refuse_publishes: Callable[[bool], None],
        facts: Callable[[], Mapping[str, NodeFacts]],
    ) -> None:
        self.state = HealingState()
        self.set_aside = ""
        """The directory with this node's damaged files, until it has been rebuilt."""
        if data.was_rebuilt and data.directory is not None:
            self.set_aside = ", ".join(map(str, find_set_aside(data.directory)))

        self._data = data
        self._compresses = options.file.compress
        self._gauge = gauge
        self._store = data.store
        self._examined_state = data.store.state
        """The store's state in the last round. Installing a snapshot replaces that object."""
        self._replacements = data.store.replacements
        self._raft = raft
        self._step_down = step_down
        self._on_fatal = on_fatal
        self._damage_found = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()
        self._facts = facts
        """Returns what each node has recently reported about itself, by node ID."""
        self._repairs = 0
        self._refuse_publishes = refuse_publishes
        self.files = FileWatch(data, raft, self)
        self._rewrite_at_s = float("-inf")

        self.scrubber: Scrubber | None = None
        if options.store == "FILE" and data.directory is not None:
            interval_ns = options.file.scrub_interval_ns
            self.scrubber = Scrubber(data.store, data.directory / STORE_DIRECTORY, interval_ns, self._damage_found.set)
        self._link = None
        if cluster is not None:
            self._link = RepairLink(cluster.link, raft, cluster.secret, data.store, self._start_scrub)

    def on_rewritten(self, text: str) -> None:
        self._remember_repair(text)

    def on_files_checked(self, loss: FileLoss) -> None:
        """Withdraw this node from publishes, replication and leadership while its store or journal is deleted."""
        has_lost_files = loss is not FileLoss.NONE
        self._refuse_publishes(has_lost_files)
        # A snapshot cannot make up for the journal, because a store without its journal cannot start.
        self._raft.set_withdrawn(has_lost_files, may_fetch=loss is not FileLoss.JOURNAL)

        # The transfer needs no backoff, because a withdrawn node is not elected again.
        if has_lost_files and (successor := self._step_down.current_member([self._successor()])):
            self._step_down.transfer_to(successor, "this node's files were deleted")

    def _successor(self) -> str:
        """Return a ready member that could take over, if this node is the leader."""
        facts = self._facts()
        ready = [name for name in self._step_down.candidates() if name in facts and not facts[name].unready]
        return ready[0] if ready and self._raft.is_serving else ""

    def start(self) -> None:
        self._store.watch_damage(self._damage_found.set)
        if self._store.state.recounts:
            self._store.resume_work()  # an idle follower applies no entry that would resume them

        self._spawn(self._run())
        self._spawn(self.files.run())
        if self.scrubber is not None:
            self._spawn(self.scrubber.run())
            if self._data.has_crashed or self.scrubber.damages:
                self.scrubber.request(from_start=self._data.has_crashed)

    async def stop(self) -> None:
        if self._link is not None:
            self._link.is_closed = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    @property
    def damage(self) -> str:
        """The damage that has been found and what the node is doing about it, or "" if there is none."""
        if self.files.damage:
            return self.files.damage

        damages = {} if self.scrubber is None else self.scrubber.damages
        found = damages[min(damages)].text if damages else ""
        if len(damages) > 1:
            found += f" (one of {len(damages)} places)"
        return "; ".join(filter(None, (found, self._outlook)))

    def status(self) -> ScrubStatus | None:
        if self.scrubber is None:
            return None
        history = self.scrubber.history
        return ScrubStatus(
            finished_ns=history.finished_ns,
            found=history.found,
            is_running=self.scrubber.position is not None,
            is_overdue=self.scrubber.is_overdue,
            error=self.scrubber.error,
            repairs=self._repairs,
            recent_repair=history.repair if now_ns() < history.repaired_ns + RECENT_NS else "",
        )

    @property
    def _outlook(self) -> str:
        """A text for operators if the node is replacing its store or waiting to do so, and otherwise ""."""
        if self.state.stage is HealingStage.REPLACING:
            return "this node is replacing its store with a snapshot"
        if self.state.stage is HealingStage.WAITING and self._can_replace:
            return f"this node cannot replace its store yet, because {self.state.obstacle}"
        return ""

    @property
    def _can_replace(self) -> bool:
        return self._link is not None and self.scrubber is not None

    def request_scrub(self) -> None:
        if self.scrubber is not None:
            self.scrubber.request()

    def may_mend(self) -> bool:
        """Return whether this node may accept a snapshot with damaged messages, and keep its own copies of them.

        A member that merely lags may, because it can be needed for a quorum. Other nodes wait for an intact snapshot.
        """
        if self.scrubber is None:  # only a file store can mend a snapshot
            return False
        return self._data.has_joined and not self.set_aside and not self._raft.is_replacing_store

    def _record_repair(self, text: str) -> None:
        """Log, count and remember a repair. `text` completes the words "this node has"."""
        logger.warning("this node has %s: its disk may be failing", text)
        self._remember_repair(text)

    def _remember_repair(self, text: str) -> None:
        self._repairs += 1
        self._raft.discard_snapshot()  # it may be a copy of the damage
        if self.scrubber is not None:
            self.scrubber.history.repaired_ns = now_ns()
            self.scrubber.history.repair = text
            self._spawn(self.scrubber.save())

    def scrub_all(self, done: Callable[[dict[str, str]], None]) -> None:
        """Start a scrub on every member. `done` receives each node's reason for refusing, or "", by node ID."""

        async def request() -> None:
            link = self._link
            if link is None:
                done({"": self._start_scrub()})
                return

            own = {self._raft.member.node_id: self._start_scrub()}
            others = link.others
            refusals = await asyncio.gather(*map(link.request_scrub, others))
            done(own | dict(zip(others, refusals, strict=True)))

        self._spawn(request())

    def _start_scrub(self) -> str:
        """Start a scrub on this node. Return why that is impossible, or ""."""
        if self.scrubber is None:
            return "only a file store is scrubbed"
        self.scrubber.request(from_start=True)
        return ""

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        """Run `work` in a task that `stop` cancels. An error in it is fatal."""

        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            error = None if task.cancelled() else task.exception()
            if error is not None:
                self._on_fatal(error)

        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(ended)

    # ---- the rounds

    async def _run(self) -> None:
        has_repaired = False
        while True:
            rechecked = asyncio.Event()
            self._store.reads.recheck_unreadable(rechecked.set)
            await rechecked.wait()
            if self._store.state.is_incomplete:  # a catch-up is copying messages, and only it may change the store
                await asyncio.sleep(IN_SYNC_POLL_S)
                continue

            has_repaired |= self._notice_snapshot()
            seen = self._observe(has_repaired=has_repaired)
            self._enter(next_state(self.state, seen))
            has_repaired = await self._round(seen)

    def _notice_snapshot(self) -> bool:
        """Return whether a snapshot has replaced a damaged store since the last round."""
        is_replaced = self._replacements != self._store.replacements
        self._examined_state = self._store.state
        self._replacements = self._store.replacements
        was_damaged = self.state.stage not in (HealingStage.INTACT, HealingStage.REBUILDING)
        if not is_replaced or not was_damaged or self.scrubber is None:
            return False

        self.scrubber.damages.clear()
        self._record_repair("replaced its damaged store with a snapshot")
        self.scrubber.request(from_start=True)
        return True

    def _observe(self, *, has_repaired: bool) -> Observation:
        is_damaged = self._store.unreadable or (self.scrubber is not None and self.scrubber.damages)
        if not is_damaged:
            return Observation(has_set_aside=bool(self.set_aside))
        if not self._can_replace:
            return Observation(is_damaged=True, has_repaired=has_repaired, obstacle="it has no replicated file store")

        assert self._data.directory is not None
        raft = self._raft
        facts = self._facts()
        statistics = raft.statistics()
        up = [member.node_id for member in raft.up_members()]
        cluster = ClusterFacts(statistics.leader_id or "", statistics.members, up, facts)
        volume = self._gauge.reading.volumes[self._data.directory]
        room_bytes = None if raft.is_replacing_store else room_on(volume, CATCH_UP_SHARE)
        compressed_bytes = self._store.copy_bytes() if self._compresses else None
        return Observation(
            is_damaged=True,
            has_repaired=has_repaired,
            successor=self._successor(),
            obstacle=obstacle(raft.member.node_id, cluster, room_bytes, compressed_bytes),
        )

    def _enter(self, state: HealingState) -> None:
        former = self.state.stage
        outlook = self._outlook
        self.state = state
        if self._outlook not in ("", outlook):
            logger.warning("%s", self._outlook)

        if state.stage is HealingStage.REPLACING:
            self._raft.replace_store()
        elif former is HealingStage.REPLACING:
            self._raft.keep_store()
        if state.stage is HealingStage.INTACT and former is not HealingStage.INTACT and self._can_replace:
            self._step_down.reset_backoff()

    async def _round(self, seen: Observation) -> bool:
        """Do the work of the current stage, and return whether it has repaired anything."""
        stage = self.state.stage
        if stage is HealingStage.INTACT:
            await self._wait_for_damage()
            return False
        if stage is HealingStage.REBUILDING:
            await self._finish_rebuild()
            return False

        if stage is HealingStage.STEPPING_DOWN:
            self._step_down.begin("this node's store is damaged", seen.successor)

        # REPAIRING pauses only before it repeats a failed attempt. The later stages pause after each failed round.
        if stage is HealingStage.REPAIRING and self.state.failures:
            await asyncio.sleep(ROUND_S)
        if self.scrubber is not None and stage is not HealingStage.REPLACING and await self._repair_some(self.scrubber):
            return True
        if stage is not HealingStage.REPAIRING:
            await asyncio.sleep(ROUND_S)
        return False

    async def _wait_for_damage(self) -> None:
        self._damage_found.clear()
        await self._damage_found.wait()
        if self.scrubber is not None:
            self.scrubber.request()  # damage seldom comes alone

    async def _finish_rebuild(self) -> None:
        """Delete the files that were set aside, once this node is a member again and has all committed entries.

        The new store needs no check first, because a snapshot is verified before it is installed.
        """
        data = self._data
        configuration = self._raft.configuration
        statistics = self._raft.statistics()
        is_complete = data.has_joined and statistics.is_member and statistics.is_in_sync
        if configuration is None or not is_complete or self.files.damage:
            await asyncio.sleep(IN_SYNC_POLL_S)
            return

        assert data.directory is not None
        assert data.journal_directory is not None
        await asyncio.to_thread(delete_set_aside, data.directory, data.journal_directory, configuration)
        self.set_aside = ""
        self._record_repair("been rebuilt, because its files were damaged")

    # ---- repairing messages

    async def _repair_some(self, scrubber: Scrubber) -> bool:
        """Check some of the known damage again, and return whether any of it is gone."""
        known = set(scrubber.damages)
        has_repaired = False
        positions = [ScrubPosition.of_message(*place) for place in islice(self._store.unreadable.items(), ROUND_PLACES)]
        positions += islice((place for place in scrubber.damages if place.stage != ACCOUNTING), ROUND_PLACES)
        damages = [(await scrubber.check(position)).damage for position in positions]

        for damage in dict.fromkeys(damages):  # several positions can show the same damage
            if damage is not None and damage.seqs and await self._patch(damage):
                # Check again, or a disk that loses the repair would make the rounds repeat without a pause.
                has_repaired |= (await scrubber.check(damage.position)).damage != damage

        has_repaired |= scrubber.damages.keys() < known  # a limit may have removed damaged messages

        # The check of LMDB's counters and page usage is too slow for every round.
        if has_repaired and ScrubPosition(ACCOUNTING) in scrubber.damages:
            await scrubber.check(ScrubPosition(ACCOUNTING))
        return has_repaired

    async def _patch(self, damage: Damage) -> bool:
        """Replace damaged messages, or delete their block if none is retained. Return whether that may have helped."""
        channel = self._store.state.channels_by_id.get(damage.channel_id)
        blocks: list[tuple[int, bytes]] | None = []
        if channel is not None:
            blocks = await self._fetch(channel, damage.seqs)
            if blocks is None:
                blocks = await self._fetch_end(channel, damage.seqs)
        if blocks is None:
            return False

        # Meanwhile, a snapshot may have replaced the store, or a catch-up may have begun.
        if self._examined_state is not self._store.state or self._examined_state.is_incomplete:
            return False
        if damage.is_bad_page:  # LMDB cannot delete a block whose first page is damaged
            self._rewrite_file()
            return False

        written: Future[bool] = Future()
        written.set_running_or_notify_cancel()  # the writer sets the result even if this task is cancelled
        self._store.require_maintenance().patch(Patch(damage.channel_id, damage.seqs, blocks, written.set_result))
        if not await asyncio.wrap_future(written):
            return not blocks  # the removal itself may have deleted the block

        if channel is not None and blocks:
            first, _ = blocks[0]
            last_block_seq, last_block = blocks[-1]
            last = last_block_seq + block.count(last_block) - 1
            self._record_repair(f'repaired the damaged messages {first} to {last} of channel "{channel.name}"')
        else:
            self._record_repair("removed a damaged block that it did not need")
        return True

    def _rewrite_file(self) -> None:
        """Compact the store, which turns a block with a damaged page into one that LMDB can replace.

        This is done only while no snapshot is available. A snapshot is preferred, because another node then serves.
        """
        assert self._data.directory is not None
        now_s = asyncio.get_running_loop().time()
        if self.state.stage is HealingStage.WAITING and now_s >= self._rewrite_at_s:
            self._rewrite_at_s = now_s + REWRITE_RETRY_S
            with suppress(OSError):
                self._store.require_maintenance().compact(
                    2 * self._gauge.reading.volumes[self._data.directory].reserve_bytes
                )

    async def _fetch(self, channel: Channel, seqs: range) -> list[tuple[int, bytes]] | None:
        """Fetch the first retained messages of `seqs` from other members, as pairs of first sequence and block.

        Return an empty list if the channel retains none of them, and None if no member supplies them.
        """
        blocks: list[tuple[int, bytes]] = []
        size = 0
        seq = seqs.start
        while size < PATCH_MAX_BYTES:
            seq = max(seq, channel.first_seq)
            last = min(seqs[-1], channel.last_seq)
            if seq > last:
                break

            reply = b"" if self._link is None else await self._link.fetch(channel.channel_id, seq, last)
            state = self._store.state
            if not reply or state.is_incomplete or channel is not state.channels_by_id.get(channel.channel_id):
                return blocks or None

            if isinstance(reply, int):
                # The member has removed these messages, and replies with its first sequence. This node cannot compute
                # that if `max_bytes` ends among the damaged messages, because it lacks their sizes.
                self._store.remove_before(channel, min(reply, last + 1))
            else:
                blocks.append((seq, reply))
                seq += block.count(reply)
                size += len(reply)
        return blocks

    async def _fetch_end(self, channel: Channel, seqs: range) -> list[tuple[int, bytes]] | None:
        """Like `_fetch`, but skip the messages at the start of `seqs` that no member supplies.

        The other members' damage can end earlier than this node's, because their blocks have other boundaries.
        """
        lacking = max(seqs.start, channel.first_seq)
        supplied = seqs[-1]
        if supplied <= lacking or not await self._fetch(channel, range(supplied, seqs.stop)):
            return None

        # Bisect for the first message that a member supplies.
        while lacking + 1 < supplied:
            middle = (lacking + supplied) // 2
            if await self._fetch(channel, range(middle, middle + 1)):
                supplied = middle
            else:
                lacking = middle
        return await self._fetch(channel, range(supplied, seqs.stop)) or None
