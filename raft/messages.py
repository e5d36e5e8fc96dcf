"""The messages that cluster members exchange, as plain values. `raft.peers.wire` encodes and decodes them.

`round` is a number that increases with each append or snapshot offer that a leader sends within a term. The response
echoes it, so that the leader can tell which message is being answered and when that message was sent.

`history` is the sender's encoded history (`raft.history`).
"""

from dataclasses import dataclass, field
from typing import Final

from raft.journal.log import LogEntry

SNAPSHOT_ID_BYTES: Final = 16

SNAPSHOT_KEY_MAX_BYTES: Final = 64 * 1024


@dataclass(slots=True)
class AppendEntries:
    """The leader's entries that follow the entry (`previous_index`, `previous_term`) (Raft paper, section 5.3).

    A message without entries is a heartbeat.
    """

    term: int
    commit_index: int
    previous_index: int
    previous_term: int
    round: int
    entries: list[LogEntry]
    leadership: int = 0
    """The leader's leadership ID, or 0 if it has none."""
    history: bytes = b""
    """The leader's history. It is sent only while the leader is searching for the point at which the logs match."""
    is_patient: bool = False
    """Whether the follower responds slowly, and should stretch its timeouts (`raft.consensus.lease`)."""


@dataclass(slots=True)
class AppendResponse:
    """A follower's response to `AppendEntries` or `SnapshotOffer`.

    With `is_success`, all entries below `next_index` are durable on the follower and match the leader's. With
    `is_rejection`, the logs do not match, and the leader should retry from `next_index`. With neither, the response is
    only a keepalive.
    """

    term: int
    next_index: int
    round: int
    is_success: bool
    is_rejection: bool
    is_patient: bool = False
    """Whether the follower has stretched its timeouts, so that the leader may stretch its lease."""


@dataclass(frozen=True, slots=True)
class VoteRequest:
    """A candidate's request for a vote.

    `is_forced` is set during a leadership transfer: the receiver then votes even if it has recently heard from a
    leader.
    """

    term: int
    last_index: int
    last_term: int
    is_forced: bool
    history: bytes = b""


@dataclass(frozen=True, slots=True)
class VoteResponse:
    """A vote granted in `term`. A node that refuses its vote does not send this message."""

    term: int


@dataclass(frozen=True, slots=True)
class PreVoteRequest:
    """Asks whether the receiver would vote for the sender (Raft dissertation, section 9.6).

    `term` is the sender's current term. The request changes no state on either node.
    """

    term: int
    last_index: int
    last_term: int
    history: bytes = b""


@dataclass(frozen=True, slots=True)
class PreVoteResponse:
    """A granted pre-vote: the sender would vote for the receiver in the term after `term`."""

    term: int


@dataclass(frozen=True, slots=True)
class TermNotice:
    """The reply to a message from an outdated term. `term` is the sender's current term."""

    term: int


@dataclass(frozen=True, slots=True)
class TimeoutNow:
    """The leader's request that an up-to-date follower start an election at once (Raft dissertation, section 3.10)."""

    term: int


@dataclass(frozen=True, slots=True)
class SnapshotOffer:
    """Directs a follower to fetch a snapshot, because the leader has trimmed the entries that the follower needs.

    The leader can send only the entries after (`base_index`, `base_term`).
    """

    term: int
    round: int
    base_index: int
    base_term: int
    leadership: int = 0
    history: bytes = b""


@dataclass(frozen=True, slots=True)
class Dispute:
    """A node's reply to a leader whose history lacks an entry that the node has committed."""

    leadership: int


@dataclass(frozen=True, slots=True)
class Overruled:
    """The leader's reply to `Dispute` once a quorum has followed it in spite of the dispute."""

    leadership: int


@dataclass(frozen=True, slots=True)
class SnapshotRequest:
    """A request for `length` bytes of a snapshot, starting at `offset`.

    An empty `snapshot_id` lets the leader choose the snapshot, and the response carries its ID.
    """

    snapshot_id: bytes
    offset: int
    length: int


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """One chunk of a snapshot. The snapshot ends with entry (`index`, `term`), and has `size` bytes in total."""

    snapshot_id: bytes
    index: int
    term: int
    size: int
    offset: int
    checksum: int
    """The CRC-32C of `data`."""
    data: bytes | memoryview
    key: bytes = field(default=b"", repr=False)
    """The key that decrypts the snapshot, if any. It is sent in the first chunk only, and never stored on disk."""


@dataclass(frozen=True, slots=True)
class SnapshotGone:
    """The reply that the requested snapshot is not available, so the transfer must start again."""

    snapshot_id: bytes
    reason: str


@dataclass(frozen=True, slots=True)
class CatchUpRequest:
    """A lagging member's request for a part of the leader's store, with flow control.

    A *call* is one query, which `number` identifies and which can have many replies. Its first request carries the
    query in `body`. Each request permits the leader to send up to `wanted` replies, counted from the start of the call.

    `leadership` is the ID of the leadership whose history the member has checked. The member knows that entry
    (`index`, `term`) is committed, and cannot use an older store. With `holds_log`, it asks the leader not to trim the
    entries that follow the leader's store.
    """

    number: int
    wanted: int
    leadership: int
    body: bytes = b""
    index: int = 0
    term: int = 0
    holds_log: bool = False


@dataclass(frozen=True, slots=True)
class CatchUpReply:
    """A reply to the `CatchUpRequest` with this `number`.

    `position` is the count of earlier replies to that call. A reply without `data` only reports the count.
    """

    number: int
    position: int
    data: bytes = field(default=b"", repr=False)


SnapshotMessage = SnapshotRequest | SnapshotChunk | SnapshotGone | CatchUpRequest | CatchUpReply

Message = (
    AppendEntries
    | AppendResponse
    | VoteRequest
    | VoteResponse
    | PreVoteRequest
    | PreVoteResponse
    | TermNotice
    | TimeoutNow
    | SnapshotOffer
    | Dispute
    | Overruled
    | SnapshotMessage
)
