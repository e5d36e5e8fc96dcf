"""A source's position in its stream, and the decisions that move it. Pure.

A sequence alone does not identify a message: JetStream reuses sequences after it has lost the end of a stream, and a
recreated stream starts again at 1. A position therefore has an *anchor*, the sequence and timestamp of a message that
needs no copying. If the stream still has the anchor, the source continues after it. Otherwise timestamps separate the
*old* messages, which the source has already *taken* (processed), from the *new* ones.
"""

import struct
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from server.extensions.jetstream.records.status import Losses
from server.nats.reader import header_value
lazy from server.extensions.jetstream.client.reading import StreamMessage

type Anchor = tuple[int, int]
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
        # All holes may lie after `sequence`, but work remains until the source has passed the last sequence.
        at_least = 1 if self.last > sequence else 0
        return max(self.last - sequence - self.holes, at_least)


@dataclass(frozen=True, slots=True)
class SourcePosition:
    """How far a stream has been copied into a channel. It is committed together with the messages."""

    stream: str
    anchor: Anchor = NO_ANCHOR
    """The message after which copying continues."""
    passed: int = 0
    """The sequence up to which every message is copied, skipped or counted as lost.

    It falls only if the stream has lost its end, or has been recreated or replaced with another.
    """
    highest: int = 0
    """The highest sequence ever taken from the stream. It stays when `passed` falls, and so can be above it."""
    newest_ns: int = 0
    """The highest timestamp ever taken from the stream, or the stream's creation time before that. It never falls."""
    is_exact: bool = False
    """Whether the anchor is the last message taken. Otherwise it was searched for, and old messages may follow it."""
    holes: int = 0
    """How many missing messages ahead do not count as lost, as they were deleted before the source first started."""
    holes_to: int = 0
    """The stream's last sequence when the source first started. No later message counts among `holes`."""
    losses: Losses = field(default_factory=Losses)
    """The messages that were not copied, by stream sequence. The ranges can overlap if sequences were reused."""
    copied_to: int = 0
    """The channel sequence of the last message that was copied or appended. A mirror continues after it."""

    def has_taken(self, message: StreamMessage) -> bool:
        """Return whether the message is old, judging by its sequence and timestamp. Used when the anchor is gone."""
        return message.sequence <= self.highest and message.timestamp_ns <= self.newest_ns

    def encode(self) -> bytes:
        header = _FIXED.pack(
            *self.anchor,
            self.passed,
            self.highest,
            self.newest_ns,
            self.holes,
            self.holes_to,
            self.copied_to,
            self.losses.count,
            self.is_exact,
            len(self.losses.ranges),
        )
        ranges = b"".join(_RANGE.pack(*span) for span in self.losses.ranges)
        return header + ranges + self.stream.encode()


def decode(record: bytes) -> SourcePosition:
    header = _FIXED.unpack_from(record)
    seq, time_ns, passed, highest, newest_ns, holes, holes_to, copied_to, lost_count, is_exact, range_count = header
    ranges_end = _FIXED.size + range_count * _RANGE.size
    return SourcePosition(
        stream=record[ranges_end:].decode(),
        anchor=(seq, time_ns),
        passed=passed,
        highest=highest,
        newest_ns=newest_ns,
        is_exact=is_exact,
        holes=holes,
        holes_to=holes_to,
        losses=Losses(lost_count, tuple(_RANGE.iter_unpack(record[_FIXED.size : ranges_end]))),
        copied_to=copied_to,
    )


def position_in(values: Mapping[str, bytes], stream: str) -> SourcePosition:
    """Return the position in a channel's extension state if `stream` was its last source, or else an empty one."""
    record = values.get(POSITION_KEY)
    if record:
        position = decode(record)
        if position.stream == stream:
            return position
    return SourcePosition(stream)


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
    new_sequence, _ = new
    has_shrunk = state.last < position.passed
    has_reused_sequence = 0 < new_sequence <= position.passed
    return has_shrunk or has_reused_sequence


def is_recreated(position: SourcePosition, state: StreamState, last_old: Anchor, first_new: Anchor) -> bool:
    """Return whether a stream that lacks the anchor is another one than that in which `position` was reached."""
    if not _may_be_recreated(position, state, last_old):
        return False
    if is_renumbered(position, state, first_new):
        return True

    # The sequences fit the former stream too, so only the creation time can decide. A restored stream also has a new
    # creation time, but its messages are older than that.
    _, first_new_ns = first_new
    written_ns = first_new_ns or state.last_ns
    is_restored = 0 < written_ns < state.created_ns
    return state.is_created_exact and not is_restored


def _may_be_recreated(position: SourcePosition, state: StreamState, last_old: Anchor) -> bool:
    """Return whether the stream has no old message, and reports a creation after all that the source has taken."""
    return last_old == NO_ANCHOR and state.created_ns > position.newest_ns


def relocated(position: SourcePosition, state: StreamState, last_old: Anchor, first_new: Anchor) -> SourcePosition:
    """Return the position in a stream that lacks the anchor, given its last old and its first new message, if any."""
    last_old_sequence, _ = last_old
    moved = replace(position, anchor=last_old, is_exact=False)
    if not is_renumbered(position, state, first_new):
        # The anchor was only deleted or has expired, so the sequences keep their meaning.
        return replace(moved, passed=max(position.passed, last_old_sequence))

    has_nothing_new = first_new == NO_ANCHOR and state.last_ns <= position.newest_ns
    if _may_be_recreated(position, state, last_old):
        passed = 0  # the stream was recreated, so whatever it has already removed is lost
    elif has_nothing_new:
        passed = state.last  # the stream has lost its end, and the source has taken all the rest
    else:
        # New messages reuse sequences. Those that the stream has removed from its start may all have been old ones.
        passed = max(last_old_sequence, state.removed_to)
    return replace(moved, passed=passed, holes=0)  # the holes were counted in the former numbering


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

        # Only the number of the holes that preceded the source is known, so the first missing messages use them up.
        position = self.position
        preceding_source = max(min(last, position.holes_to) - first + 1, 0)
        excused = min(position.holes, preceding_source)
        self.position = replace(position, passed=last, holes=position.holes - excused)

        first_lost = first + excused
        if first_lost <= last:
            self.removed.append((first_lost, last))
            self.count_lost(first_lost, last)

    def count_lost(self, first: int, last: int) -> None:
        self.position = replace(self.position, losses=self.position.losses.plus(first, last))


def take(
    position: SourcePosition,
    messages: Sequence[StreamMessage],
    max_bytes: int,
    is_mirrored: Callable[[StreamMessage], bool],
    is_selected: Callable[[bytes], bool] | None = None,
    is_appended: Callable[[StreamMessage], bool] | None = None,
) -> SourceStep:
    """Return which of the stream's next `messages` to append to the channel, and the position after them.

    A payload above `max_bytes` counts as lost. Messages that came from the channel itself (`is_mirrored`) are skipped
    wherever they are, because they can be interleaved with those of other publishers. So are those whose subject fails
    `is_selected`, and those that the source itself has appended (`is_appended`). These two kinds move the position as
    if they had been copied.
    """
    step = SourceStep(position)
    # These fields change with every message, so they are written to the frozen position only once, at the end.
    is_exact = position.is_exact
    passed = position.passed
    highest = position.highest
    newest_ns = position.newest_ns

    for message in messages:
        sequence, timestamp_ns, subject, headers, payload = message
        is_old = not is_exact and position.has_taken(message)
        if is_old or (headers and is_mirrored(message)):
            passed = max(passed, sequence)
            continue

        step.pass_missing(passed + 1, sequence - 1)
        passed = sequence
        highest = max(highest, sequence)
        newest_ns = max(newest_ns, timestamp_ns)
        if not payload and _is_delete_marker(headers):
            continue

        is_exact = True  # every message after a new one is new too, whatever its timestamp
        if is_selected is not None and not is_selected(subject):
            continue
        if headers and is_appended is not None and is_appended(message):
            continue

        is_mirror_placeholder = not payload and header_value(headers, b"Stan-Lost") is not None
        if is_mirror_placeholder:
            step.removed.append((sequence, sequence))
            step.count_lost(sequence, sequence)
        elif len(payload) <= max_bytes:
            step.payloads.append(payload)
        else:
            step.too_large.append(sequence)
            step.count_lost(sequence, sequence)

    step.position = replace(
        step.position,
        anchor=anchor_of(messages[-1]),
        is_exact=is_exact,
        passed=passed,
        highest=highest,
        newest_ns=newest_ns,
    )
    return step


def is_marker(message: StreamMessage) -> bool:
    """Return whether `take` skips the message because it only stands for one that was lost or removed."""
    headers = message.headers
    return not message.payload and (_is_delete_marker(headers) or header_value(headers, b"Stan-Lost") is not None)


def _is_delete_marker(headers: bytes) -> bool:
    """Return whether an empty message only records that a subject's messages, or a key of a bucket, were removed."""
    is_key_removed = header_value(headers, b"KV-Operation") in (b"DEL", b"PURGE")
    return is_key_removed or header_value(headers, b"Nats-Marker-Reason") is not None
