"""Compares the messages of a channel with those of the stream that mirrors it. Pure.

The result is a list of consecutive ranges of channel sequences, each with one `Finding`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Self, TypeAlias

from server.extensions.jetstream.frames import mark_of
from server.extensions.jetstream.mirror_pb2 import StoredMessage
from server.nats.reader import header_value
from server.protocol.data_requests import Finding
from store.entries.message import timestamp_ns

OVERHEAD_MAX_BYTES: Final = 1024
"""Upper bound on what JetStream counts for a mirrored message beyond its size in the channel, in bytes."""

CLOCK_SKEW_MAX_NS: Final = 1_000_000_000
"""The difference between the clocks of two leaders that is allowed for in a message's age, in nanoseconds."""

_USUAL_HEADERS: Final = b"\r\nStan-Sequence: %d\r\nStan-Timestamp: %d\r\n"

Copy: TypeAlias = tuple[int, bytes, bytes]
"""A message of the stream: the channel sequence that its place corresponds to, its header block and its payload."""


class Range(NamedTuple):
    """The channel sequences `first` to `last`, for which the comparison has the same `finding`."""

    finding: Finding
    first: int
    last: int


@dataclass(frozen=True, slots=True)
class StreamState:
    """What a stream holds, and its limits. `first` and `last` are channel sequences. A limit below 1 is not set."""

    first: int
    last: int
    messages: int = 0
    size: int = 0
    max_messages: int = 0
    max_bytes: int = 0
    max_age_ns: int = 0

    @classmethod
    def parse(cls, info: Mapping[str, Any], offset: int) -> Self:
        """Convert JetStream's reply to a STREAM.INFO request."""
        state, config = info["state"], info["config"]
        counts = [limit for key in ("max_msgs", "max_msgs_per_subject") if (limit := config.get(key, 0)) > 0]
        return cls(
            first=(state["first_seq"] if state["messages"] else state["last_seq"] + 1) - offset,
            last=state["last_seq"] - offset,
            messages=state["messages"],
            size=state["bytes"],
            max_messages=min(counts, default=0),
            max_bytes=config["max_bytes"],
            max_age_ns=config["max_age"],
        )

    def limits_exclude(self, stored: bytes, now_ns: int) -> bool:
        """Return whether the limits leave no room for `stored`, the channel's message before the stream's first.

        If they do not, someone has purged the stream. A message is never older in the stream than in the channel.
        """
        return (
            0 < self.max_messages <= self.messages
            or 0 < self.max_bytes < self.size + len(stored) + OVERHEAD_MAX_BYTES
            or 0 < self.max_age_ns <= now_ns - timestamp_ns(stored) + CLOCK_SKEW_MAX_NS
        )


def compare(copies: Sequence[Copy], first: int, stored: Sequence[bytes]) -> list[Range]:
    """Compare the stream's messages with the channel's, and return the ranges that the stream has.

    `stored` holds the channel's messages from the sequence `first` up to the last of `copies`. The channel no longer
    has those before `first`.
    """
    return merged(
        (_compare(seq, headers, payload, stored[seq - first] if seq >= first else None), seq, seq)
        for seq, headers, payload in copies
    )


def _compare(seq: int, headers: bytes, payload: bytes, stored: bytes | None) -> Finding:
    message = None if stored is None else StoredMessage.FromString(stored)
    if message is not None and payload == message.data and _USUAL_HEADERS % (seq, message.timestamp) in headers:
        return "equal"
    mark = mark_of(headers)
    if header_value(headers, b"Stan-Lost") is not None:
        return "placeholder"
    if mark.sequence != seq:
        return "foreign" if mark.sequence is None else "misplaced"
    if message is None:
        return "stream_only"
    if payload != message.data:
        return "payload"
    # A message that is nearly as large as max_payload has no room for the timestamp.
    return "equal" if mark.timestamp_ns in (0, message.timestamp) else "timestamp"


def complete(
    found: Iterable[Range], first: int, last: int, *, channel_first: int, stream: StreamState, is_limited: bool
) -> list[Range]:
    """Return ranges that cover `first` to `last`: those `found` in the stream, and the gaps between them.

    `channel_first` and `stream` must be from after the stream was read, since limits may have removed messages
    meanwhile. `is_limited` is whether the stream's limits explain where it begins.
    """

    def gap(begin: int, end: int) -> Iterator[Range]:
        ends: tuple[tuple[Finding, int], ...] = (
            ("removed", min(channel_first, stream.first) - 1),
            ("channel_only" if is_limited else "purged", stream.first - 1),
            ("missing", stream.last),
            ("not_copied", end),
        )
        for finding, finding_end in ends:
            if begin <= (until := min(finding_end, end)):
                yield Range(finding, begin, until)
                begin = until + 1

    ranges: list[Range] = []
    for one in found:
        ranges += (*gap(first, one.first - 1), one)
        first = one.last + 1
    return merged((*ranges, *gap(first, last)))


def merged(ranges: Iterable[tuple[Finding, int, int]]) -> list[Range]:
    """Join adjacent ranges that have the same finding."""
    starts: list[tuple[Finding, int]] = []
    ends: list[int] = []
    for finding, first, last in ranges:
        if ends and first == ends[-1] + 1 and finding == starts[-1][0]:
            ends[-1] = last
        else:
            starts.append((finding, first))
            ends.append(last)
    return [Range(*start, end) for start, end in zip(starts, ends, strict=True)]
