"""A source's position in its stream, and the decisions that move it. Pure.

A sequence alone does not identify a message: JetStream reuses sequences after it has lost the end of a stream, and a
recreated stream starts again at 1. A position therefore has an *anchor*, the sequence and timestamp of a message that
needs no copying. If the stream still has the anchor, the source continues after it. Otherwise timestamps separate the
*old* messages, which the source has already *taken* (processed), from the *new* ones.
"""

import struct
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias

from server.extensions.jetstream.reading import StreamMessage
from server.extensions.jetstream.status import Losses
from server.nats.reader import header_value

Anchor: TypeAlias = tuple[int, int]
"""The sequence and the timestamp of a message, which together identify it."""

NO_ANCHOR: Final = (0, 0)

POSITION_KEY: Final = "jetstream.source"

_FIXED: Final = struct.Struct("<9q?B")
"""The fixed-size header of an encoded position. It is followed by the ranges of lost sequences and the stream name."""

_RANGE: Final = struct.Struct("<2q")


@dataclass(frozen=True, slots=True)
class StreamState:
    """What JetStream reports about a stream."""

    first: int = 0
    last: int = 0
    count: int = 0
    last_ns: int = 0
    """The timestamp of the last message written to the stream, even if that message has been removed."""
    created_ns: int = 0
    """The creation time. NATS before 2.15 also changes it after an edit and a restart, so it is only a hint."""
    owner: str = ""
    """The ID of the cluster whose mirror writes or wrote to the stream, if the stream records one."""
    is_created_exact: bool = False
    """Whether the NATS server is new enough for `created_ns` to change only when the stream is recreated."""

    @property
    def removed_to(self) -> int:
        """The sequence before the first message that the stream has, or will have."""
        return self.first - 1 if self.count else self.last

    @property
    def holes(self) -> int:
        """The number of messages that were removed after the first remaining one."""
        return self.last - self.removed_to - self.count

    def count_after(self, sequence: int) -> int:
        """Return how many messages after `sequence` remain to be copied or counted as lost, as a lower bound."""
        return max(self.last - sequence - self.holes, int(self.last > sequence))


@dataclass(frozen=True, slots=True)
class SourcePosition:
    """How far a stream has been copied into a channel. It is committed together with the messages."""

    stream: str
    anchor: Anchor = NO_ANCHOR
    """The message after which copying continues."""
    passed: int = 0
    """The sequence up to which every message is copied, skipped or counted as lost."""
    highest: int = 0
    """The highest sequence ever taken from the stream."""
    newest_ns: int = 0
    """The highest timestamp ever taken from the stream, or the stream's creation time before that."""
    is_exact: bool = False
    """Whether the anchor is the last message taken. Otherwise it was searched for, and old messages may follow it."""
    holes: int = 0
    """How many missing messages ahead do not count as lost, as they were deleted before the source first started."""
    holes_to: int = 0
    """The stream's last sequence when the source first started."""
    losses: Losses = field(default_factory=Losses)
    copied_to: int = 0
    """The channel sequence of the last message that was copied. A mirror continues after it."""

    def has_taken(self, message: StreamMessage) -> bool:
        """Return whether the message is old, judging by its sequence and timestamp. Used when the anchor is gone."""
        return message.sequence <= self.highest and message.timestamp_ns <= self.newest_ns

    def encode(self) -> bytes:
        numbers = (*self.anchor, self.passed, self.highest, self.newest_ns, self.holes, self.holes_to)
        fixed = _FIXED.pack(*numbers, self.copied_to, self.losses.count, self.is_exact, len(self.losses.ranges))
        return b"".join((fixed, *(_RANGE.pack(*span) for span in self.losses.ranges), self.stream.encode()))


def decode(record: bytes) -> SourcePosition:
    seq, time_ns, passed, highest, newest, holes, holes_to, copied_to, lost, is_exact, count = _FIXED.unpack_from(
        record
    )
    end = _FIXED.size + count * _RANGE.size
    stream, losses = record[end:].decode(), Losses(lost, tuple(_RANGE.iter_unpack(record[_FIXED.size : end])))
    return SourcePosition(stream, (seq, time_ns), passed, highest, newest, is_exact, holes, holes_to, losses, copied_to)


def position_in(values: Mapping[str, bytes], stream: str) -> SourcePosition:
    """Return the position in a channel's extension state if `stream` was its last source, or else an empty one."""
    record = values.get(POSITION_KEY)
    return position if record and (position := decode(record)).stream == stream else SourcePosition(stream)


def anchor_of(message: StreamMessage | None) -> Anchor:
    return NO_ANCHOR if message is None else (message.sequence, message.timestamp_ns)


# ---- finding the place


def beginning(stream: str, state: StreamState) -> SourcePosition:
    """Return the position of a source that is new to a stream. Messages removed before now do not count as lost."""
    return SourcePosition(
        stream, passed=state.removed_to, newest_ns=state.created_ns, holes=state.holes, holes_to=state.last
    )


def is_renumbered(position: SourcePosition, state: StreamState, new: Anchor) -> bool:
    """Return whether the stream lost its newest messages or was recreated. `new` is a new message, or NO_ANCHOR."""
    return state.last < position.passed or 0 < new[0] <= position.passed


def is_recreated(position: SourcePosition, state: StreamState, last_old: Anchor, first_new: Anchor) -> bool:
    """Return whether a stream that lacks the anchor is another one than that in which `position` was reached."""
    if last_old != NO_ANCHOR or state.created_ns <= position.newest_ns:
        return False
    was_written_earlier = 0 < (first_new[1] or state.last_ns) < state.created_ns  # as in a restored stream
    return is_renumbered(position, state, first_new) or (state.is_created_exact and not was_written_earlier)


def relocated(position: SourcePosition, state: StreamState, last_old: Anchor, first_new: Anchor) -> SourcePosition:
    """Return the position in a stream that lacks the anchor, given its last old and its first new message, if any."""
    moved = replace(position, anchor=last_old, is_exact=False)
    if not is_renumbered(position, state, first_new):
        return replace(moved, passed=max(position.passed, last_old[0]))
    if last_old == NO_ANCHOR and state.created_ns > position.newest_ns:
        passed = 0  # the stream was recreated, so whatever it has already removed is lost
    elif first_new == NO_ANCHOR and state.last_ns <= position.newest_ns:
        passed = state.last
    else:
        passed = max(last_old[0], state.removed_to)
    return replace(moved, passed=passed, holes=0)


# ---- moving forward


@dataclass(slots=True)
class SourceStep:
    """The messages to append to the channel, and the position to commit with them."""

    position: SourcePosition
    payloads: list[bytes] = field(default_factory=list)
    removed: list[tuple[int, int]] = field(default_factory=list)
    """The ranges of sequences that were removed from the stream before they could be read."""
    too_large: list[int] = field(default_factory=list)

    def pass_missing(self, first: int, last: int) -> None:
        """Move the position past messages that the stream no longer has, if `first` to `last` is not empty."""
        if first > last:
            return
        position = self.position
        excused = min(position.holes, max(min(last, position.holes_to) - first + 1, 0))
        losses = position.losses
        if first + excused <= last:
            self.removed.append((first + excused, last))
            losses = losses.plus(first + excused, last)
        self.position = replace(position, passed=last, holes=position.holes - excused, losses=losses)


def take(
    position: SourcePosition,
    messages: Sequence[StreamMessage],
    max_bytes: int,
    is_mirrored: Callable[[StreamMessage], bool],
    is_selected: Callable[[bytes], bool] | None = None,
) -> SourceStep:
    """Return which of the stream's next `messages` to append to the channel, and the position after them.

    A payload above `max_bytes` counts as lost. Messages that came from the channel itself (`is_mirrored`) are skipped
    wherever they are, because they can be interleaved with those of other publishers. So are those whose subject fails
    `is_selected`, which move the position as if they had been copied.
    """
    step, is_exact = SourceStep(position), position.is_exact
    passed, highest, newest_ns = position.passed, position.highest, position.newest_ns
    for message in messages:
        sequence, timestamp_ns, subject, headers, payload = message
        if (not is_exact and position.has_taken(message)) or (headers and is_mirrored(message)):
            passed = max(passed, sequence)
            continue
        step.pass_missing(passed + 1, sequence - 1)
        passed, highest, newest_ns = sequence, max(highest, sequence), max(newest_ns, timestamp_ns)
        if not payload and _is_delete_marker(headers):
            continue
        is_exact = True
        if is_selected is not None and not is_selected(subject):
            continue
        if not payload and header_value(headers, b"Stan-Lost") is not None:  # a mirror's placeholder
            step.removed.append((sequence, sequence))
            step.position = replace(step.position, losses=step.position.losses.plus(sequence, sequence))
        elif len(payload) <= max_bytes:
            step.payloads.append(payload)
        else:
            step.too_large.append(sequence)
            step.position = replace(step.position, losses=step.position.losses.plus(sequence, sequence))
    anchored = replace(step.position, anchor=anchor_of(messages[-1]), is_exact=is_exact)
    step.position = replace(anchored, passed=passed, highest=highest, newest_ns=newest_ns)
    return step


def _is_delete_marker(headers: bytes) -> bool:
    """Return whether an empty message only records that a subject's messages, or a key of a bucket, were removed."""
    is_key_removed = header_value(headers, b"KV-Operation") in (b"DEL", b"PURGE")
    return is_key_removed or header_value(headers, b"Nats-Marker-Reason") is not None
