"""Finds the jobs of a work queue that its stream lacks, and that no consumer can have finished (O1302). Pure.

All sequences here are channel sequences, unless their names say otherwise.
"""

from server.broker.channels import Uncopied
from server.extensions.jetstream.records.binding import Binding, binding_of, checkpoint_of, recreations_of
from server.extensions.jetstream.records.crossing import Crossing
from server.extensions.jetstream.records.position import position_in
from server.extensions.jetstream.records.states import is_switched, open_crossing
from server.extensions.jetstream.records.status import count_of
from store.entries.operations import MoveMark
from store.machine.state import Channel


def uncopied_behind_source(channel: Channel, stream: str) -> Uncopied:
    """Return what the stream of a channel's source is still owed from the time when it was mirrored (O1324)."""
    binding = binding_of(channel)
    if binding is None or binding.stream != stream:
        return Uncopied()
    if not binding.reversed_at:  # until the mirror's end is recorded, only its checkpoint is certain
        values = channel.extension_state
        return Uncopied(
            stream, binding.first_uncopied(values, stream, binding.in_stream(checkpoint_of(values).confirmed))
        )

    if (crossing := open_crossing(channel, stream)) is None:
        return Uncopied()
    return Uncopied(stream, crossing.remaining[0][0] if crossing.remaining else channel.last_seq + 1)


def surplus_behind_source(channel: Channel, mark: MoveMark) -> int:
    """Return by how many messages a channel has outgrown its source's position since the move.

    The stream lacks that many: it was recreated or has lost its end, or clients have published to the channel.
    """
    passed = position_in(channel.extension_state, mark.stream).passed
    return max(mark.in_stream(channel.last_seq) - passed, 0)


def lasting_surplus(channel: Channel, mark: MoveMark) -> int:
    """Return `surplus_behind_source`, or 0 while the source is still taking over from a mirror.

    It is also 0 if the stream was recreated after the move, because the mark's offset does not apply to the new one.
    """
    if recreations_of(channel.extension_state, mark.stream).created_ns > mark.stream_time_ns:
        return 0
    if open_crossing(channel, mark.stream):
        return 0
    binding = binding_of(channel)
    if binding is not None and binding.stream == mark.stream:
        end = binding.mirrored_to(mark.stream)
        if end is None or position_in(channel.extension_state, mark.stream).passed < end:
            return 0
    return surplus_behind_source(channel, mark)


def copied_in_crossing(channel: Channel, mark: MoveMark, binding: Binding, crossing: Crossing) -> int:
    """Return the sequence up to which the stream has a moved durable's jobs while a crossing is open, or 0.

    The crossing finishes only after the source has copied all that precedes the appended jobs. A full queue must
    therefore release those, and the copied ones, before that (O1324).
    """
    end = max(crossing.owed[-1][1], crossing.reversed_at - 1)
    if surplus_behind_source(channel, mark) > end + 1 - crossing.owed[0][0]:  # more than the crossing explains
        return 0

    if crossing.remaining:
        last = crossing.remaining[0][0] - 1
    elif is_switched(channel):
        last = channel.last_seq
    else:  # behind a `source` entry, a client may have published the later jobs
        last = end
    return before_losses(last, crossing.without_owed(binding), mark, channel.first_seq)


def before_losses(last: int, binding: Binding, mark: MoveMark, first_stored: int) -> int:
    """Return `last`, or the sequence before the first job of a moved durable that the stream is known to lack.

    A loss does not count if it precedes the consumer's start, was accepted, or is no longer in the channel either.
    """
    ignored_to = max(mark.in_channel(mark.stream_seq - 1), mark.accepted_to, first_stored - 1)

    lost = []
    for stream_first, stream_last in binding.losses.ranges:
        # Messages before the binding's start were mirrored with an earlier offset.
        offset = binding if stream_first >= binding.in_stream(binding.start) else mark
        lost.append((offset.in_channel(stream_first), offset.in_channel(stream_last)))
    # Only the latest ranges are listed, so any earlier message may be lost too.
    if lost and binding.losses.count > count_of(binding.losses.ranges):
        lost.append((1, lost[0][0] - 1))

    firsts = [max(low, ignored_to + 1) for low, high in (*lost, *binding.unmirrored) if high > ignored_to]
    return min(last, min(firsts, default=last + 1) - 1)
