"""Serves snapshots to other members and fetches them for this node, connecting both sides to the state machine."""

import logging
import math
from collections.abc import Callable
from pathlib import Path
from typing import Final, Protocol

from raft.membership import Member
from raft.messages import (
    CatchUpReply,
    CatchUpRequest,
    Message,
    SnapshotChunk,
    SnapshotGone,
    SnapshotMessage,
    SnapshotRequest,
)
from raft.state_machine import PreparedSnapshot

from .holds import LogHolds
from .puller import Sink, SnapshotPuller
from .server import OpenSnapshot, SnapshotServer

logger = logging.getLogger(__name__)

UNUSABLE_RETRY_S: Final = 1.0
"""Initial delay in seconds before fetching another snapshot after one turned out to be unusable."""
UNUSABLE_RETRY_MAX_S: Final = 30.0
"""The cap on the doubling retry delay after an unusable snapshot. The leader's next one may be no better."""

MEMBER_IS_FULL: Final = "the disk of the requesting node is too full for it"


class SnapshotPorts(Protocol):
    """Creates and installs snapshots of the store. `server.cluster.snapshots.Snapshots` implements it.

    Blocking work runs in a thread, and `done` receives its result or its error on the event loop.
    """

    def create(self, done: Callable[[OpenSnapshot | BaseException], None]) -> None:
        """Start creating a snapshot of the durable state."""

    def open_sink(self, size: int) -> Sink:
        """Open the destination for an incoming snapshot of `size` bytes. Raises OSError."""

    def prepare(self, directory: Path, key: bytes, done: Callable[[PreparedSnapshot | BaseException], None]) -> None:
        """Start verifying and loading the fetched snapshot in `directory`, which `key` decrypts."""

    def install(self, prepared: PreparedSnapshot) -> None:
        """Replace the store's state with the snapshot, synchronously."""

    def is_small(self) -> bool:
        """Return whether a snapshot created now might be small enough for a member whose disk is nearly full."""


class CatchUpCopier(Protocol):
    """Catches up by copying only the missing messages, and supplies them. `server.cluster.catch_up` implements it."""

    @property
    def is_incomplete(self) -> bool:
        """Whether the store is marked as partly copied, or is about to be.

        It can then apply no entry until a snapshot is installed.
        """

    def fetch(self, leader: Member) -> bool:
        """Start or continue copying from `leader`, and call the node's `install_snapshot` at the end.

        Return False if the leader cannot supply such a copy, so that a whole snapshot is needed.
        """

    def stop_fetching(self) -> None: ...
    def handle(self, member: Member, message: CatchUpRequest | CatchUpReply) -> None: ...


class ExchangeOwner(Protocol):
    """What `SnapshotExchange` needs from its node. `raft.node.node.RaftNode` implements it."""

    def send_now(self, member: Member, message: Message) -> None: ...
    def is_full(self, member: Member) -> bool: ...
    def match_index(self, member: Member) -> int | None: ...
    def install_snapshot(self, prepared: PreparedSnapshot) -> None: ...


class SnapshotExchange:
    """Combines a node's two roles in snapshot transfer: serving snapshots, and fetching and installing them."""

    def __init__(
        self, ports: SnapshotPorts, node: ExchangeOwner, clock: Callable[[], float], copier: CatchUpCopier | None
    ) -> None:
        self.ports = ports
        self.holds = LogHolds(node.match_index, clock)
        self._copier = copier
        self._node = node
        self._clock = clock

        self._is_preparing = False
        """Whether `ports.prepare` is verifying and loading a fetched snapshot."""
        self._next_fetch_at = 0.0
        """The clock time before which no snapshot is fetched, because the last one was unusable."""
        self._retry_delay_s = UNUSABLE_RETRY_S
        self._is_closed = False

        self.server = SnapshotServer(create=ports.create, send=self._send_chunk, clock=clock)
        self._puller = SnapshotPuller(
            open_sink=ports.open_sink, send=node.send_now, clock=clock, complete=self._complete
        )

    @property
    def status(self) -> str:
        """The state of this node's attempt to get a snapshot, for operators. Empty if there is none."""
        if self._is_preparing:
            return "it is loading a snapshot"
        if self._clock() < self._next_fetch_at:
            return "the last snapshot was unusable"
        return self._puller.status

    def fetch_snapshot(self, leader: Member, at_least: int) -> None:
        """Start fetching a snapshot that includes entry `at_least` from `leader`, unless that is already under way.

        The call is ignored while a fetched snapshot is being loaded, and during the delay after an unusable one.
        """
        if self._is_preparing or self._is_closed:
            return

        # A whole snapshot is fetched only if the missing messages cannot be copied.
        if self._copier is not None and self._copier.fetch(leader):
            self._puller.close()
        elif self._clock() >= self._next_fetch_at:
            self._puller.start(leader, at_least=at_least)

    def stop_fetching(self) -> None:
        self._puller.close()
        if self._copier is not None:
            self._copier.stop_fetching()

    def trim_limit(self, index: int, log_start: int) -> int:
        """Return the index up to which the log may be trimmed: `index`, unless a snapshot needs earlier entries."""
        snapshot_index = self.server.lowest_index()
        limit = self.holds.limit(index, log_start)
        if snapshot_index is None:
            return limit
        return min(limit, snapshot_index)

    def _send_chunk(self, member: Member, message: Message) -> None:
        """Send a chunk or a refusal. A member that gets a chunk will also need the entries after that snapshot."""
        if isinstance(message, SnapshotChunk):
            self.holds.add(member, message.index)
        self._node.send_now(member, message)

    def handle(self, member: Member, message: SnapshotMessage) -> None:
        if isinstance(message, CatchUpRequest | CatchUpReply):
            if self._copier is not None:
                self._copier.handle(member, message)
        elif not isinstance(message, SnapshotRequest):
            self._puller.handle(member, message)
        elif not message.snapshot_id and self._node.is_full(member) and not self.ports.is_small():
            # A full member may not start a transfer, which a request without an ID does. A small snapshot is still
            # served: after a delete, it is the only way to replace the member's large store (O608).
            self._node.send_now(member, SnapshotGone(b"", MEMBER_IS_FULL))
        else:
            self.server.handle(member, message)

    def next_deadline(self) -> float:
        """Return the clock time at which `tick` must next be called, or infinity if nothing is scheduled."""
        serving = self.server.next_deadline()
        pulling = self._puller.next_deadline()
        if serving is None:
            serving = math.inf
        if pulling is None:
            pulling = math.inf
        return min(serving, pulling)

    def tick(self) -> None:
        self.server.tick()
        self._puller.tick()

    def close(self) -> None:
        self._is_closed = True
        self.stop_fetching()
        self.server.close()

    def _complete(self, directory: Path, index: int, term: int, key: bytes) -> None:
        logger.debug("snapshot fetched index=%d term=%d", index, term)
        self._is_preparing = True
        self.ports.prepare(directory, key, self._prepared)

    def _prepared(self, result: PreparedSnapshot | BaseException) -> None:
        self._is_preparing = False
        if isinstance(result, BaseException):
            logger.error("the fetched snapshot is unusable, will fetch another later: %s", result)
            self._next_fetch_at = self._clock() + self._retry_delay_s
            self._retry_delay_s = min(2 * self._retry_delay_s, UNUSABLE_RETRY_MAX_S)
        elif self._is_closed:
            result.discard()
        else:
            self._retry_delay_s = UNUSABLE_RETRY_S
            self._node.install_snapshot(result)
