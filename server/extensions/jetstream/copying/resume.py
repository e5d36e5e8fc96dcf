"""Decides where a mirror resumes, by comparing the end of the stream with the channel. Pure, except that it reads both.

The stream's last message is normally the channel's message at the same position. If it is not, the channel was
recreated or restored from a backup, or someone else wrote to the stream. The mirror then continues after the last
message that both have in common, with a new offset. Where the evidence is inconclusive, a message is written again
rather than skipped. A *stamp* is what a stream message's headers say about its sequence and timestamp in the channel.
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, replace
from typing import Final

from server.extensions.jetstream.copying.frames import HeaderStamp
from server.extensions.jetstream.records.binding import Binding

CLOCK_SLACK_NS: Final = 1_000_000_000
"""The clock skew between nodes that is tolerated when messages can be matched only by time, in nanoseconds."""


@dataclass(frozen=True, slots=True)
class StreamView:
    """The state of a stream. An empty stream's `first_seq` is above its `last_seq`."""

    name: str
    first_seq: int
    last_seq: int
    stored_ns: int
    """The time at which `last_seq` was stored, by this node's clock, even if it was removed since. 0 if unknown."""
    read: Callable[[int], Awaitable[HeaderStamp | None]]
    """Returns the stamp of the message at a stream sequence, or None if the stream no longer has that message."""

    async def stamp_of(self, seq: int) -> HeaderStamp | None:
        return await self.read(seq) if max(self.first_seq, 1) <= seq <= self.last_seq else None


@dataclass(frozen=True, slots=True)
class ChannelView:
    """The state of a channel, and what its mirror remembers."""

    last_seq: int
    timestamp_of: Callable[[int], int]
    """Returns the timestamp of a message, or 0 if the channel no longer has it."""
    written: int
    """The highest sequence that this mirror or an earlier one may have written to the stream."""
    sole_writer_ns: int = 0
    """The time at which this mirror took over the stream, or 0. A newer message from elsewhere is another writer's."""
    floors: Iterable[tuple[int, int]] = ()
    """Pairs of a channel sequence and a time, noted when mirrors started: later messages are newer than that time."""
    restored_ns: int = 0
    """The newest timestamp in the backup from which the store was last restored, or 0."""
    copied: int = 0
    """The stream sequence up to which a source had copied messages into a deleted channel of the same name."""

    def is_newer(self, seq: int, stored_ns: int) -> bool:
        """Return whether the channel's message `seq`, which was removed, was certainly published after `stored_ns`."""
        return any(after < seq and 0 < stored_ns < floor_ns - CLOCK_SLACK_NS for after, floor_ns in self.floors)


async def resume(binding: Binding, stream: StreamView, channel: ChannelView) -> Binding:
    """Return the binding under which the mirror continues, directly after the stream's last sequence.

    If its `blocked_at` is set, the stream ends with another publisher's message, and the mirror must not write.
    """
    last, stamp = stream.last_seq, await stream.stamp_of(stream.last_seq)
    seq, blocked_at = binding.in_channel(last), binding.blocked_at
    bound = replace(binding, stream=stream.name, is_new=False, blocked_at=0)
    is_copy = seq >= binding.start and _is_copy(binding, channel, seq, stamp, stream.stored_ns)
    if stamp is not None and not is_copy and _is_foreign(binding, channel, seq, stamp):
        if not blocked_at:
            blocked_at = await _last_common(binding, stream, channel, stamp) + 1
        return replace(bound, blocked_at=blocked_at)
    if last and not binding.stream:
        bound = replace(bound, origin=stream.first_seq)
    if seq < max(binding.start, blocked_at) or (is_copy and not (blocked_at and stamp is None)):
        return bound
    common = blocked_at - 1 if blocked_at else await _last_common(binding, stream, channel, stamp)
    return replace(bound, offset=last - common, start=common + 1)


def _is_copy(binding: Binding, channel: ChannelView, seq: int, stamp: HeaderStamp | None, stored_ns: int) -> bool:
    """Return whether the stream message with `stamp` is a copy of the channel's message `seq`.

    `stamp` is None if the stream has removed the message. Its storage time, `stored_ns`, is then compared instead.
    """
    if seq > (channel.written if stamp is None else channel.last_seq) or (stamp is not None and stamp.sequence != seq):
        return False
    own_ns = channel.timestamp_of(seq)
    if stamp is not None and stamp.timestamp_ns and own_ns:
        return stamp.timestamp_ns == own_ns
    stored_ns = stored_ns if stamp is None else stamp.stored_ns
    if binding.is_new or (not own_ns and channel.is_newer(seq, stored_ns)):
        return False
    if not (own_ns and stored_ns):
        return not own_ns or bool(binding.stream)
    return own_ns <= stored_ns + CLOCK_SLACK_NS  # a copy cannot be older than its original


def _is_foreign(binding: Binding, channel: ChannelView, seq: int, stamp: HeaderStamp) -> bool:
    """Return whether a stream message that does not match the channel is another writer's, and so blocks the mirror."""
    if 0 < binding.copied_to < binding.start and seq <= binding.copied_to:  # a source has copied it to the channel
        return False
    if stamp.sequence is None:
        return not stamp.is_marker and binding.in_stream(seq) != channel.copied
    if binding.blocked_at:
        return seq >= binding.blocked_at
    return 0 < channel.sole_writer_ns < stamp.timestamp_ns - CLOCK_SLACK_NS


async def restored_offset(stream: StreamView, channel: ChannelView) -> int | None:
    """Return the offset with which the stream has a restored channel's messages, or None if it shows none of them."""
    if channel.restored_ns:
        seq, stamp = await _last_in_backup(stream, channel)
        if stamp and stamp.sequence and 0 < channel.timestamp_of(stamp.sequence) == stamp.timestamp_ns:
            return seq - stamp.sequence
    return None


async def _last_in_backup(stream: StreamView, channel: ChannelView) -> tuple[int, HeaderStamp | None]:
    """Return the sequence and the stamp of the last stream message that is not newer than the restored backup."""

    async def is_in_backup(seq: int) -> bool:
        if (stamp := await stream.stamp_of(seq)) and stamp.sequence is not None and not stamp.timestamp_ns:
            return stamp.sequence <= channel.last_seq
        return stamp is None or (stamp.timestamp_ns or stamp.stored_ns) <= channel.restored_ns

    seq = await _bisect(stream.first_seq, stream.last_seq, is_in_backup)
    return seq, await stream.stamp_of(seq)


async def _last_common(binding: Binding, stream: StreamView, channel: ChannelView, last: HeaderStamp | None) -> int:
    """Return the last channel sequence that a diverged stream also has. `last` is the stamp of its last message."""
    newest = [(stream.last_seq, last)]
    if channel.restored_ns:
        newest.append(await _last_in_backup(stream, channel))
    for seq, stamp in newest:  # the binding may have been restored from before a change of the offset
        own = stamp.sequence if stamp and stamp.sequence and stamp.sequence <= channel.last_seq else 0
        is_elsewhere = binding.start <= own != binding.in_channel(seq)
        if stamp and is_elsewhere and 0 < channel.timestamp_of(own) == stamp.timestamp_ns:
            return own
    was_mirrored = bool(binding.stream) or (not binding.is_new and last is not None and last.sequence is not None)
    horizon_ns = (last is not None and last.timestamp_ns) or stream.stored_ns

    async def is_common(seq: int) -> bool:
        if (stamp := await stream.stamp_of(binding.in_stream(seq))) is not None:
            return _is_copy(binding, channel, seq, stamp, 0)
        own_ns = channel.timestamp_of(seq)
        is_older = own_ns <= horizon_ns if own_ns else not channel.is_newer(seq, stream.stored_ns)
        return was_mirrored and seq <= channel.written and is_older

    # The common messages precede all others. The part that the stream still has is better evidence, so it comes first.
    end, kept = min(channel.last_seq, binding.in_channel(stream.last_seq - 1)), binding.in_channel(stream.first_seq)
    for first, top in ((max(binding.start, kept), end), (binding.start, min(end, kept - 1))):
        if (common := await _bisect(first, top, is_common)) >= first:
            return common
    return binding.start - 1


async def _bisect(first: int, high: int, holds: Callable[[int], Awaitable[bool]]) -> int:
    """Return the last sequence from `first` to `high` for which `holds` is true, or else `first - 1`."""
    low = first - 1
    while low < high:
        middle = (low + high + 1) // 2
        low, high = (middle, high) if await holds(middle) else (low, middle - 1)
    return low
