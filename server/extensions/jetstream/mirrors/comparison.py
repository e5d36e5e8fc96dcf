"""Compares the messages of a channel with those of the stream that mirrors it. Pure.

The result is a list of consecutive ranges of channel sequences, each with a *finding* such as `equal` or `missing`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from server.extensions.jetstream.copying.frames import stamp_of
from server.extensions.jetstream.copying.resume import CLOCK_SLACK_NS
from server.extensions.jetstream.records.mirror_pb2 import StoredMessage
from server.nats.reader import header_value
from server.protocol.data_requests import Finding
from store.entries.message import timestamp_ns

OVERHEAD_MAX_BYTES: Final = 1024
"""Upper bound on what JetStream counts for a mirrored message beyond its size in the channel, in bytes."""

_USUAL_HEADERS: Final = b"\r\nStan-Sequence: %d\r\nStan-Timestamp: %d\r\n"

type Copy = tuple[int, bytes, bytes]
"""A message read from the stream: its stream sequence minus the mirror's offset, its headers and its payload."""

type Range = tuple[Finding, int, int]
"""A finding, and the first and last of the consecutive channel sequences that have it."""


def limits_exclude(info: Mapping[str, Any], stored: bytes, now_ns: int) -> bool:
    """Return whether the limits of the stream `info` explain why it lacks `stored`, the message just before its first.

    If they do not, someone has purged the stream. The message's age in the channel bounds its age in the stream.
    """
    state, config = info["state"], info["config"]
    return (
        any(0 < config.get(key, 0) <= state["messages"] for key in ("max_msgs", "max_msgs_per_subject"))
        or 0 < config["max_bytes"] < state["bytes"] + len(stored) + OVERHEAD_MAX_BYTES
        or 0 < config["max_age"] <= now_ns - timestamp_ns(stored) + CLOCK_SLACK_NS
    )


def compare(copies: Sequence[Copy], first: int, stored: Sequence[bytes]) -> list[Range]:
    """Compare the stream's messages `copies` with the channel's, and return the findings for their sequences.

    `stored` holds the channel's messages from the sequence `first` up to the last of `copies`. The channel no longer
    has those before `first`.
    """
    return merged(
        (finding_of(seq, headers, payload, stored[seq - first] if seq >= first else None), seq, seq)
        for seq, headers, payload in copies
    )


def finding_of(seq: int, headers: bytes, payload: bytes, stored: bytes | None) -> Finding:
    """Compare a message of the stream with the channel's message `seq`, which is None if it has been removed."""
    message = None if stored is None else StoredMessage.FromString(stored)
    if message is not None and payload == message.data and _USUAL_HEADERS % (seq, message.timestamp) in headers:
        return "equal"
    stamp = stamp_of(headers)
    if header_value(headers, b"Stan-Lost") is not None:
        return "placeholder"
    if stamp.sequence != seq:
        return "foreign" if stamp.sequence is None else "misplaced"
    if message is None:
        return "stream_only"
    if payload != message.data:
        return "payload"
    # A message that is nearly as large as max_payload has no room for the timestamp.
    return "equal" if stamp.timestamp_ns in (0, message.timestamp) else "timestamp"


def complete(
    compared: Iterable[Range], first: int, last: int, *, channel_first: int, stream: range, is_limited: bool
) -> list[Range]:
    """Return the `compared` ranges, plus findings for the sequences from `first` to `last` that the stream lacks.

    `channel_first` is the channel's first sequence, and `stream` the channel sequences that the stream spans. Read both
    after comparing, as limits may remove messages. `is_limited` means that limits, not a purge, cut the stream's start.
    """
    gap_ends: tuple[tuple[Finding, int], ...] = (
        ("removed", min(channel_first, stream.start) - 1),
        ("channel_only" if is_limited else "purged", stream.start - 1),
        ("missing", stream.stop - 1),
        ("not_copied", last),
    )

    def gap(begin: int, end: int) -> Iterator[Range]:
        for finding, gap_end in gap_ends:
            if begin <= (until := min(gap_end, end)):
                yield finding, begin, until
                begin = until + 1

    ranges: list[Range] = []
    for finding, begin, end in compared:
        ranges += (*gap(first, begin - 1), (finding, begin, end))
        first = end + 1
    return merged((*ranges, *gap(first, last)))


def merged(ranges: Iterable[Range]) -> list[Range]:
    joined: list[Range] = []
    for finding, first, last in ranges:
        continues = joined and joined[-1][0] == finding and joined[-1][2] == first - 1
        joined.append((finding, joined.pop()[1] if continues else first, last))
    return joined
