"""The leader's side of a snapshot transfer: creates a snapshot on request, and serves its chunks. Pure.

All members share one snapshot. The first request triggers its creation, and other members wait for it or reuse it.
Every request is answered with a chunk or with `SnapshotGone`, with one exception: while a member waits for the snapshot
to be created, only its latest request is kept.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Protocol

import google_crc32c

from raft.membership import Member
from raft.messages import SNAPSHOT_ID_BYTES, Message, SnapshotChunk, SnapshotGone, SnapshotRequest
from stan_common.rate_limit import RateLimit

logger = logging.getLogger(__name__)

CHUNK_MAX_BYTES: Final = 512 * 1024

REUSE_S: Final = 10.0
"""Age in seconds up to which a snapshot is reused for a new transfer even if no other member is fetching it."""

IDLE_S: Final = 30.0
"""Time in seconds for which a snapshot, and the log after it, are kept after the last request.

`LogHolds` keeps the log for longer if a connected member needs more time to load its snapshot.
"""

ABANDONED_S: Final = 3.0
"""Seconds without a request after which a snapshot may be deleted to free space. Fetching members retry sooner."""

LOG_INTERVAL_S: Final = 30.0
"""Minimum interval in seconds between log lines about failed snapshot creation. Members retry every second."""


class OpenSnapshot(Protocol):
    """A snapshot that is open for reading. Its owner must close it. `FileSnapshot` implements it."""

    @property
    def snapshot_id(self) -> bytes:
        """The snapshot's random ID, which is `SNAPSHOT_ID_BYTES` long."""

    @property
    def index(self) -> int:
        """Index of the last log entry that the snapshot includes."""

    @property
    def term(self) -> int:
        """Term of the last log entry that the snapshot includes."""

    @property
    def size(self) -> int:
        """Total size of the snapshot in bytes. Always positive."""

    @property
    def key(self) -> bytes:
        """The key needed to decrypt the snapshot. Empty if the snapshot is not encrypted."""

    def read(self, offset: int, length: int) -> bytes:
        """Return exactly `length` bytes from `offset`. The range must lie within the snapshot. Raises OSError."""

    def close(self) -> None:
        """Close the snapshot and remove its files."""


@dataclass(slots=True)
class _ServedSnapshot:
    snapshot: OpenSnapshot
    created_at: float
    requested_at: float
    fetching: dict[Member, float] = field(default_factory=dict)
    """Time of the last request of each member that has not yet requested the final chunk."""


class SnapshotServer:
    """Answers members' snapshot requests. It keeps at most one snapshot, and creates at most one at a time."""

    def __init__(
        self,
        *,
        create: Callable[[Callable[[OpenSnapshot | BaseException], None]], None],
        send: Callable[[Member, Message], None],
        clock: Callable[[], float],
    ) -> None:
        """`create` starts to make a snapshot, and calls its argument with the snapshot or with the error."""
        self._create = create
        self._send = send
        self._clock = clock

        self._current: _ServedSnapshot | None = None
        self._is_creating = False
        self._waiting: dict[Member, SnapshotRequest] = {}
        """The latest request of each member that waits for the snapshot that is being created."""
        self._lowest_end_index = 1
        """The lowest index at which a snapshot may end, so that the log has the entries that follow it."""
        self._removed_index = 0
        """The index of the snapshot that `remove_unused` deleted last."""
        self._removed_hold_until = float("-inf")
        """The clock time until which the log after `_removed_index` is kept."""
        self._failure_log = RateLimit(round(LOG_INTERVAL_S * 1e9))
        self._is_closed = False

    def handle(self, member: Member, request: SnapshotRequest) -> None:
        """Answer `request` immediately, or as soon as a new snapshot has been created for it."""
        if self._is_closed:
            return
        if len(request.snapshot_id) not in (0, SNAPSHOT_ID_BYTES) or not 0 < request.length <= CHUNK_MAX_BYTES:
            self._refuse_invalid(member, request)
            return

        # A request with an ID continues a transfer, and one without an ID starts a new one.
        current = self._current
        if request.snapshot_id:
            if current is None or current.snapshot.snapshot_id != request.snapshot_id:
                self._refuse(member, request, "there is no such snapshot here")
            else:
                self._answer(member, request, current)
        elif current is not None and not self._is_creating and self._is_reusable(current, member):
            self._answer(member, request, current)
        else:
            self._waiting[member] = request
            if not self._is_creating:
                self._is_creating = True
                self._create(self._created)

    def lowest_index(self) -> int | None:
        """Return the index after which log entries must not be trimmed, or None if no snapshot transfer needs them.

        A member that fetches a snapshot needs the entries that follow it. While the snapshot is still being created its
        index is unknown, so the start of the log is used.
        """
        indexes = [] if self._current is None else [self._current.snapshot.index]
        if self._is_creating:
            indexes.append(self._lowest_end_index)
        if self._clock() < self._removed_hold_until:
            indexes.append(self._removed_index)
        return min(indexes, default=None)

    def set_log_start(self, index: int) -> None:
        """Record that the log was trimmed up to `index`. A snapshot that ends before it is useless, and is removed."""
        self._lowest_end_index = max(index, 1)  # a snapshot of the empty state is useless
        if self._current is not None and self._current.snapshot.index < index:
            logger.info(
                "removing an outdated snapshot: the log entries that follow it were trimmed index=%d log_start=%d",
                self._current.snapshot.index,
                index,
            )
            self.drop()

    def remove_unused(self) -> None:
        """Delete the snapshot to free disk space, unless a member is fetching it (O608).

        The log entries after the snapshot are still retained, because a member may be loading a snapshot that it has
        fetched.
        """
        current = self._current
        if current is not None and current.requested_at + ABANDONED_S <= self._clock():
            logger.info("removing an unused snapshot, disk space is low: size=%d", current.snapshot.size)
            self._removed_index = current.snapshot.index
            self._removed_hold_until = current.requested_at + IDLE_S
            self.drop()

    def tick(self) -> None:
        deadline = self.next_deadline()
        if deadline is not None and deadline <= self._clock():
            self.drop()

    def next_deadline(self) -> float | None:
        """Return the clock time at which `tick` must next be called, or None if there is no snapshot."""
        return None if self._current is None else self._current.requested_at + IDLE_S

    def close(self) -> None:
        """Stop answering requests and remove the snapshot. One that is being created is removed when it is ready."""
        self._is_closed = True
        self._waiting.clear()
        self.drop()

    def _is_reusable(self, current: _ServedSnapshot, member: Member) -> bool:
        """Return whether `member` may start a transfer with the current snapshot instead of a new one.

        It may if the snapshot is recent or another member is fetching it. The member's own earlier transfer does not
        count, because starting over shows that the snapshot did not help it.
        """
        now = self._clock()
        is_fetched = any(other != member and at > now - IDLE_S for other, at in current.fetching.items())
        return is_fetched or now - current.created_at < REUSE_S

    def _created(self, result: OpenSnapshot | BaseException) -> None:
        """Answer the waiting members, now that the creation of a snapshot has succeeded or failed."""
        self._is_creating = False
        if self._is_closed:
            if not isinstance(result, BaseException):
                result.close()
            return

        waiting = self._waiting
        self._waiting = {}
        if isinstance(result, BaseException):
            if self._failure_log.admit("create", round(self._clock() * 1e9)) is not None:
                trace = None if isinstance(result, OSError) else result
                logger.error("failed to create a snapshot: %s", result, exc_info=trace)
            self._refuse_all(waiting, f"it could not be made: {result}")
        elif result.index < self._lowest_end_index:
            logger.warning(
                "discarding a new snapshot: the log entries that follow it were already trimmed index=%d first=%d",
                result.index,
                self._lowest_end_index,
            )
            result.close()
            self._refuse_all(waiting, "it was too old when it was made")
        else:
            assert len(result.snapshot_id) == SNAPSHOT_ID_BYTES
            assert result.size > 0
            self.drop()
            now = self._clock()
            current = _ServedSnapshot(result, created_at=now, requested_at=now)
            self._current = current
            logger.info("created a snapshot index=%d term=%d size=%d", result.index, result.term, result.size)

            for member, request in waiting.items():
                if self._current is not current:  # a read error has removed the snapshot
                    self._refuse(member, request, "it could not be read")
                else:
                    self._answer(member, request, current)

    def _answer(self, member: Member, request: SnapshotRequest, current: _ServedSnapshot) -> None:
        snapshot = current.snapshot
        offset = request.offset
        if not 0 <= offset < snapshot.size:
            self._refuse_invalid(member, request)
            return

        length = min(request.length, snapshot.size - offset)
        current.requested_at = self._clock()
        if offset + length < snapshot.size:
            current.fetching[member] = current.requested_at
        else:
            current.fetching.pop(member, None)

        try:
            data = snapshot.read(offset, length)
        except OSError as error:
            logger.error("failed to read a snapshot: %s", error)  # noqa: TRY400  # a traceback adds nothing
            self.drop()
            self._refuse(member, request, f"it could not be read: {error}")
            return
        assert len(data) == length

        chunk = SnapshotChunk(
            snapshot_id=snapshot.snapshot_id,
            index=snapshot.index,
            term=snapshot.term,
            size=snapshot.size,
            offset=offset,
            checksum=int(google_crc32c.value(data)),
            data=data,
            key=snapshot.key if offset == 0 else b"",
        )
        self._send(member, chunk)

    def _refuse_invalid(self, member: Member, request: SnapshotRequest) -> None:
        logger.debug("invalid snapshot request member=%s request=%s", member.key, request)
        self._refuse(member, request, f"no such piece: offset {request.offset}, length {request.length}")

    def _refuse_all(self, waiting: dict[Member, SnapshotRequest], reason: str) -> None:
        for member, request in waiting.items():
            self._refuse(member, request, reason)

    def _refuse(self, member: Member, request: SnapshotRequest, reason: str) -> None:
        self._send(member, SnapshotGone(request.snapshot_id, reason))

    def drop(self) -> None:
        """Remove the current snapshot. Members that are fetching it must start over."""
        if self._current is not None:
            current = self._current
            self._current = None
            current.snapshot.close()
