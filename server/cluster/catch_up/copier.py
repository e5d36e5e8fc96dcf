"""Connects both sides of a copy to the Raft node, and follows changes of the leader.

`rounds` describes the procedure, and what a crash leaves.
"""

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from raft.membership import Member
from raft.messages import CatchUpReply, CatchUpRequest
from raft.node import RaftNode
from server.cluster.catch_up.calls import Caller, ObstacleError
from server.cluster.catch_up.progress import CatchUpMeter, CatchUpProgress
from server.cluster.catch_up.rounds import Rounds
from server.cluster.catch_up.supplier import Supplier
from server.cluster.catch_up.target import CatchUpTarget, Replacement
from server.cluster.snapshots import Snapshots
from server.config.units import quote
from stan_common.rate_limit import RateLimit
from store.errors import StoreError
from store.store import Store

logger = logging.getLogger(__name__)

RETRY_S: Final = 0.1
RETRY_MAX_S: Final = 1.6
"""The cap on the doubling delay after an obstacle. One that lasts until then is logged."""

LOG_INTERVAL_NS: Final = 60 * 10**9


class MessageCopier:
    """Implements Raft's `CatchUpCopier` for a file store. Call `start` before the node receives messages."""

    _raft: RaftNode

    def __init__(self, store: Store, directory: Path, snapshots: Snapshots) -> None:
        self._store = store
        self._directory = directory
        self._snapshots = snapshots
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="copy")
        self._supplier: Supplier | None = None
        self._target: CatchUpTarget | None = None
        """The store being filled. It outlives a change of leader, so a `Replacement` keeps its messages."""
        self._caller: Caller | None = None
        self._task: asyncio.Task[None] | None = None
        """The copy from the leadership that `_caller` calls. Invariant: both are None, or neither is."""
        self._meter = CatchUpMeter()
        self._obstacle_log = RateLimit(LOG_INTERVAL_NS)

    def start(self, raft: RaftNode) -> None:
        self._raft = raft
        self._supplier = Supplier(self._store, raft, self._thread, self._snapshots.request_scrub)

    def close(self) -> None:
        self.stop_fetching()
        if self._supplier is not None:
            self._supplier.close()
        self._thread.shutdown()

    @property
    def is_incomplete(self) -> bool:
        """Whether the store is flagged, or can be flagged at any moment by a copy that has begun."""
        return self._store.state.is_incomplete or (self._target is not None and self._target.store is self._store)

    def progress(self) -> CatchUpProgress | None:
        """Return None unless this node is copying messages."""
        return None if self._task is None else self._meter.progress(self._task.get_loop().time())

    def handle(self, member: Member, message: CatchUpRequest | CatchUpReply) -> None:
        if isinstance(message, CatchUpRequest):
            assert self._supplier is not None
            self._supplier.handle(member, message)
        elif self._caller is not None:
            self._caller.handle(member, message)

    def fetch(self, leader: Member) -> bool:
        raft = self._raft
        if self._caller is not None and (self._caller.leader, self._caller.leadership) == (leader, raft.leadership):
            return True

        info = raft.peer_infos().get(leader)
        if info is None or not info.copies_messages:
            # A leader with an SQL store supplies only whole snapshots.
            self.stop_fetching()
            return False

        if self._task is not None:
            self._task.cancel()
        if self._target is None and not raft.is_replacing_store:
            # This makes `is_incomplete` true before the task runs, so that Raft applies no entry during the copy.
            self._target = CatchUpTarget(self._store, self._directory)
        logger.info("copying missing messages from node %s", quote(leader.node_id))
        self._caller = Caller(raft, leader)
        self._meter = CatchUpMeter()
        self._task = asyncio.create_task(self._run(self._caller))
        return True

    def stop_fetching(self) -> None:
        if self._task is not None:
            self._task.cancel()
        if self._target is not None:
            self._target.discard()
        self._task = self._caller = self._target = None

    async def _run(self, caller: Caller) -> None:
        try:
            await self._copy(caller)
        except Exception as error:  # noqa: BLE001  top level of the task: any error stops the node
            self._raft.fail(error)
        self.stop_fetching()  # if the node has rejected the snapshot, the leader's next message starts another copy

    async def _copy(self, caller: Caller) -> None:
        """Run the rounds until they succeed, with a backoff after each obstacle, and then install the result."""
        clock = asyncio.get_running_loop().time
        began_s, retry_s = clock(), RETRY_S
        rounds = None
        while True:
            try:
                self._target = self._target or Replacement(self._store, self._snapshots.files.incoming_path())
                rounds = rounds or Rounds(caller, self._target, self._meter, self._thread)
                rounds.accepts_damage = self._target.store is self._store and self._snapshots.may_mend()
                prepared = self._target.prepare(await rounds.run())
                break
            except (ObstacleError, StoreError, OSError) as error:
                self._meter.obstacle = str(error)

            if retry_s == RETRY_MAX_S and self._obstacle_log.admit("", round(clock() * 1e9)) is not None:
                logger.warning("this node cannot copy the missing messages yet, because %s", self._meter.obstacle)
            if self._target is not None and self._target.failure:
                # This store cannot be written. Without a target, the next attempt creates a `Replacement`.
                self._target.discard()
                self._target = rounds = None
            await asyncio.sleep(retry_s)
            retry_s = min(2 * retry_s, RETRY_MAX_S)

        logger.info("copied the missing messages bytes=%d seconds=%.3f", self._meter.copied_bytes, clock() - began_s)
        self._raft.install_snapshot(prepared)
