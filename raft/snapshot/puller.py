"""The follower's side of a snapshot transfer: fetches the snapshot in chunks, and resumes after interruptions. Pure.

A few chunks are requested at a time, and a request is repeated if it times out. A chunk is accepted only if it was
requested and all its fields match the snapshot being fetched. A transfer can only be resumed with the same leader,
because no other node has a snapshot with that ID.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from raft.membership import Member
from raft.messages import SNAPSHOT_ID_BYTES, Message, SnapshotChunk, SnapshotGone, SnapshotRequest

from .server import CHUNK_MAX_BYTES

logger = logging.getLogger(__name__)

CHUNK_BYTES: Final = 256 * 1024
"""Size of a requested snapshot chunk in bytes. The last chunk may be shorter."""

PIPELINE: Final = 4
"""Maximum number of outstanding chunk requests."""

CHUNK_TIMEOUT_S: Final = 2.0

RETRY_S: Final = 1.0
"""Delay in seconds before requesting another snapshot when the leader has none, or its snapshot is too old."""

STALL_S: Final = 30.0
"""Time in seconds without a valid chunk after which a transfer starts over.

All chunks are checked against the first one, so a faulty first chunk would otherwise block the transfer forever.
"""

DISK_RETRY_S: Final = 5.0
"""Initial delay in seconds before fetching a snapshot again after a disk error."""
DISK_RETRY_MAX_S: Final = 60.0
"""The cap on the doubling retry delay after a disk error. Each retry makes the leader create a snapshot."""

assert CHUNK_BYTES <= CHUNK_MAX_BYTES


class Sink(Protocol):
    """The destination of an incoming snapshot. `FileSink` implements it. `write` and `finish` raise OSError."""

    def write(self, offset: int, data: bytes | memoryview) -> None:
        """Write `data` at `offset`."""

    def finish(self) -> Path:
        """Fsync the completely received snapshot and return its directory. The caller must remove the directory."""

    def discard(self) -> None:
        """Remove the data written so far. Never raises."""


@dataclass(slots=True)
class _Transfer:
    """The state of a snapshot transfer whose first chunk has arrived.

    Invariant: all bytes below `next_offset` are in the sink, except for the chunks in `outstanding`.
    """

    snapshot_id: bytes
    index: int
    term: int
    size: int
    sink: Sink
    began_at: float
    progress_at: float
    """Clock time at which the last chunk was accepted."""
    key: bytes = field(repr=False)
    next_offset: int = 0
    outstanding: dict[int, float] = field(default_factory=dict)
    """The chunks that were requested and have not arrived, as a map from offset to retry deadline."""

    def length_at(self, offset: int) -> int:
        return min(CHUNK_BYTES, self.size - offset)

    @property
    def received_bytes(self) -> int:
        return self.next_offset - sum(map(self.length_at, self.outstanding))

    def matches(self, chunk: SnapshotChunk) -> bool:
        """Return whether `chunk` belongs to this snapshot and has the expected length."""
        return (
            chunk.snapshot_id == self.snapshot_id
            and chunk.index == self.index
            and chunk.term == self.term
            and chunk.size == self.size
            and len(chunk.data) == self.length_at(chunk.offset)
        )


class SnapshotPuller:
    """Fetches snapshots from the leader, one at a time."""

    def __init__(
        self,
        *,
        open_sink: Callable[[int], Sink],
        send: Callable[[Member, Message], None],
        clock: Callable[[], float],
        complete: Callable[[Path, int, int, bytes], None],
    ) -> None:
        """Create an idle puller.

        `complete` is called with the directory, index, term and encryption key of a fetched snapshot, and is
        responsible for removing the directory. The puller is then idle until the next `start`.
        """
        self._open_sink = open_sink
        self._send = send
        self._clock = clock
        self._complete = complete

        self._leader: Member | None = None
        """The member from which a snapshot is wanted, or None if the puller is idle."""
        self._required_index = 0
        """The index of the entry that the snapshot must include."""
        self._transfer: _Transfer | None = None
        self._request_at = 0.0
        """Clock time at which to repeat the request for a snapshot's first chunk, if that chunk has not arrived."""
        self._refusal = ""
        """The leader's last reason for refusing a snapshot. Only a change is logged, as refusals can last hours."""
        self._disk_error = ""
        """The disk error that ended the last fetch, shown to operators until the leader answers a new request."""
        self._disk_failed_until = 0.0
        self._disk_retry_s = DISK_RETRY_S

    @property
    def status(self) -> str:
        """The progress of the transfer or what prevents it, for operators. Empty if no snapshot is wanted."""
        if self._transfer is not None:
            return f"it has fetched {self._transfer.received_bytes} of the {self._transfer.size} bytes of a snapshot"
        if self._disk_error:
            return f"it cannot write a snapshot: {self._disk_error}"
        if self._leader is None:
            return ""
        waiting = f'it is waiting for a snapshot from node "{self._leader.node_id}"'
        return f"{waiting}, which answers: {self._refusal}" if self._refusal else waiting

    def start(self, leader: Member, *, at_least: int) -> None:
        """Start fetching a snapshot that includes entry `at_least` from `leader`.

        Does nothing if such a transfer is already under way, or while a retry is being delayed after a disk error.
        """
        if self._clock() < self._disk_failed_until:
            return

        is_new_leader = self._leader != leader
        is_too_old = self._transfer is not None and self._transfer.index < at_least
        self._leader = leader
        self._required_index = at_least
        if is_new_leader or is_too_old:
            self._discard()
            self._request_first_chunk()

    def close(self) -> None:
        """Stop fetching, and remove any partly fetched snapshot."""
        self._leader = None
        self._discard()

    def handle(self, member: Member, message: SnapshotChunk | SnapshotGone) -> None:
        """Process a chunk or a refusal from the leader. Unsolicited responses are dropped."""
        if member != self._leader:
            return
        if isinstance(message, SnapshotGone):
            self._handle_refusal(message)
        elif self._transfer is not None:
            self._handle_chunk(self._transfer, message)
        else:
            self._handle_first_chunk(member, message)

    def tick(self) -> None:
        """Repeat the requests that have timed out, or restart a transfer that has stalled."""
        deadline = self.next_deadline()
        if deadline is None or deadline > self._clock():
            return

        # A stalled transfer is not resumed, because a faulty first chunk would make all others appear invalid.
        transfer = self._transfer
        if transfer is not None and self._clock() >= transfer.progress_at + STALL_S:
            logger.warning(
                "snapshot transfer stalled, restarting bytes=%d size=%d", transfer.received_bytes, transfer.size
            )
            self._discard()
            transfer = None

        if transfer is None:
            self._request_first_chunk()
        else:
            self._request_chunks(transfer)

    def next_deadline(self) -> float | None:
        """Return the clock time at which `tick` must next be called, or None if the puller is idle."""
        if self._leader is None:
            return None
        if self._transfer is None:
            return self._request_at
        return min(self._transfer.outstanding.values())

    def _handle_refusal(self, message: SnapshotGone) -> None:
        # A refusal repeats the ID from the request, which is empty for the first chunk.
        expected = b"" if self._transfer is None else self._transfer.snapshot_id
        if message.snapshot_id == expected:
            self._disk_error = ""
            if message.reason != self._refusal:
                self._refusal = message.reason
                logger.info("the leader did not provide a snapshot, retrying: %s", message.reason)
            self._discard()
            self._request_at = self._clock() + RETRY_S

    def _handle_first_chunk(self, leader: Member, chunk: SnapshotChunk) -> None:
        """Start a transfer from its first chunk, which determines the snapshot's ID, index and size."""
        if chunk.index < self._required_index:
            logger.info(
                "the leader's snapshot is too old to catch up from, retrying index=%d at_least=%d",
                chunk.index,
                self._required_index,
            )
            self._request_at = self._clock() + RETRY_S
            return
        if len(chunk.snapshot_id) != SNAPSHOT_ID_BYTES or chunk.offset or chunk.size <= 0:
            logger.debug("dropped a chunk that is not the start of a snapshot: %s", _describe_chunk(chunk))
            return

        now = self._clock()
        self._refusal = ""
        self._disk_error = ""
        try:
            sink = self._open_sink(chunk.size)
        except OSError as error:
            self._fail(error)
            return

        logger.info("snapshot transfer started leader=%s size=%d index=%d", leader.node_id, chunk.size, chunk.index)
        self._transfer = _Transfer(
            chunk.snapshot_id, chunk.index, chunk.term, chunk.size, sink, began_at=now, progress_at=now, key=chunk.key
        )

        # Record the first chunk as requested, so that it is handled like any other.
        self._transfer.outstanding[0] = now + CHUNK_TIMEOUT_S
        self._transfer.next_offset = self._transfer.length_at(0)
        self._handle_chunk(self._transfer, chunk)

    def _handle_chunk(self, transfer: _Transfer, chunk: SnapshotChunk) -> None:
        if chunk.offset not in transfer.outstanding or not transfer.matches(chunk):
            logger.debug("dropped a chunk that was not requested: %s", _describe_chunk(chunk))
        else:
            try:
                transfer.sink.write(chunk.offset, chunk.data)
            except OSError as error:
                self._fail(error)
                return
            del transfer.outstanding[chunk.offset]
            transfer.progress_at = self._clock()

        if transfer.outstanding or transfer.next_offset < transfer.size:
            self._request_chunks(transfer)
        else:
            self._finish(transfer)

    def _finish(self, transfer: _Transfer) -> None:
        try:
            directory = transfer.sink.finish()
        except OSError as error:
            self._fail(error)
            return

        seconds = self._clock() - transfer.began_at
        logger.info("snapshot transfer finished bytes=%d seconds=%.3f index=%d", transfer.size, seconds, transfer.index)
        self._leader = None
        self._transfer = None
        self._disk_retry_s = DISK_RETRY_S
        self._complete(directory, transfer.index, transfer.term, transfer.key)

    def _fail(self, error: OSError) -> None:
        logger.error("failed to write a snapshot, will fetch it again later: %s", error)
        self._disk_error = str(error)
        self._disk_failed_until = self._clock() + self._disk_retry_s
        self._disk_retry_s = min(2 * self._disk_retry_s, DISK_RETRY_MAX_S)
        self._leader = None
        self._discard()

    def _request_first_chunk(self) -> None:
        assert self._leader is not None
        self._request_at = self._clock() + CHUNK_TIMEOUT_S
        self._send(self._leader, SnapshotRequest(snapshot_id=b"", offset=0, length=CHUNK_BYTES))

    def _request_chunks(self, transfer: _Transfer) -> None:
        """Repeat the requests that have timed out, and request further chunks until `PIPELINE` are outstanding."""
        assert self._leader is not None
        now = self._clock()
        offsets = [offset for offset, deadline in transfer.outstanding.items() if deadline <= now]
        while len(transfer.outstanding) < PIPELINE and transfer.next_offset < transfer.size:
            offset = transfer.next_offset
            offsets.append(offset)
            transfer.outstanding[offset] = now
            transfer.next_offset += transfer.length_at(offset)

        for offset in offsets:
            transfer.outstanding[offset] = now + CHUNK_TIMEOUT_S
        for offset in offsets:
            self._send(self._leader, SnapshotRequest(transfer.snapshot_id, offset, transfer.length_at(offset)))

    def _discard(self) -> None:
        if self._transfer is not None:
            transfer = self._transfer
            self._transfer = None
            transfer.sink.discard()


def _describe_chunk(chunk: SnapshotChunk) -> str:
    return (
        f"id={chunk.snapshot_id.hex()} index={chunk.index} term={chunk.term} size={chunk.size} offset={chunk.offset}"
        f" length={len(chunk.data)}"
    )
