"""The binding and the other replicated records of a mirror. Pure, except that it logs.

They are extension state, so they are restored and moved with the channel. They change rarely, because the mirror's
position is read from the stream. An operator can *reverse* a mirror, which replaces it with a source from the same
stream, and can later switch back.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Any, Final

from server.extensions.jetstream.client.names import candidates
from server.extensions.jetstream.records import mirror_pb2 as pb
from server.extensions.jetstream.records.position import position_in
from server.extensions.jetstream.records.status import BINDING_KEY, SHOWN_RANGES_MAX, Losses, count_of, ranges_of
from server.protocol.bridge_status import BridgeStatus, Ranges
from store.entries.stream_offset import HasOffset
from store.machine.extension_state import KEPT_PREFIX
from store.machine.state import Channel

logger = logging.getLogger(__name__)

CHECKPOINT_KEY: Final = "jetstream.checkpoint"
REMAINS_KEY: Final = KEPT_PREFIX + BINDING_KEY
RECREATIONS_KEY: Final = "jetstream.recreations"

_SCALARS: Final = tuple(set(pb.Binding.DESCRIPTOR.fields_by_name) - {"lost", "lost_ranges", "unmirrored"})


@dataclass(frozen=True, slots=True)
class Binding(HasOffset):
    """Maps a channel's sequences to those of its stream. A mirror commits it before it writes any message."""

    stream: str = ""
    """The stream's name, or "" if the mirror has not reached JetStream yet."""
    offset: int = 0
    """A message's stream sequence minus its channel sequence. It can be negative if the mirror was once reversed."""
    start: int = 1
    """The first channel sequence to which `offset` applies, 1 or more. Earlier messages had another offset."""
    origin: int = 1
    """The first stream sequence whose absence is a loss. Earlier messages were gone before mirroring began."""
    is_new: bool = False
    """Whether the channel is known to have no message in any stream. It is False once `stream` is set."""
    blocked_at: int = 0
    """The channel sequence at which mirroring is blocked because another publisher wrote to the stream, or 0.

    It is never below `start`. A reversal leaves it set, so it describes the present only while `reversed_at` is 0.
    """
    losses: Losses = field(default_factory=Losses)
    """The messages that the stream lacks, by stream sequence. The ranges ascend, and do not overlap."""
    copied_to: int = 0
    """The source's `copied_to` that `offset` allows for. A higher one in the source's position calls for a new offset.

    It is below `start`, so that the mirror does not write those messages back, unless the stream was recreated.
    """
    reversed_at: int = 0
    """The first channel sequence that was not mirrored at the reversal, `start` or more. It is 0 while mirroring."""
    unmirrored: Ranges = ()
    """The channel sequences that the stream lacked, or had lost, at a change of direction. `losses` omits them."""
    is_first: bool = False
    """Whether it is certain that this cluster has never mirrored another channel with this name."""

    def with_loss(self, first: int, last: int) -> Binding:
        """Return this binding with the stream sequences `first` to `last` recorded as lost.

        Sequences that are already recorded are not counted again, since a retry can report the same loss twice.
        """
        count, others = self.losses.count + last - first + 1, []
        low, high = first, last
        for begin, end in self.losses.ranges:
            if begin <= last + 1 and first <= end + 1:
                count -= min(last, end) - max(first, begin) + 1
                low, high = min(low, begin), max(high, end)
            else:
                others.append((begin, end))
        return replace(self, losses=Losses(count, tuple(sorted([*others, (low, high)])[-SHOWN_RANGES_MAX:])))

    def ended(self, first: int, last: int) -> Binding:
        """Return this binding marked as reversed, with the channel sequences `first` to `last` never mirrored."""
        unmirrored = (self.unmirrored + ((first, last),) * (first <= last))[-SHOWN_RANGES_MAX:]
        return replace(self, reversed_at=first, unmirrored=unmirrored, losses=self.losses.before(self.in_stream(first)))

    def mirrored_to(self, stream: str) -> int | None:
        """Return the last mirrored stream sequence if the mirror to `stream` has been reversed, or else None."""
        return self.in_stream(self.reversed_at - 1) if self.reversed_at and self.stream == stream else None

    def status(self, values: Mapping[str, bytes], channel: str, stream: str, **progress: Any) -> BridgeStatus:
        """Return a mirror's or source's status, with all losses in this binding and in the extension state `values`.

        That includes losses from before a reversal, and those of deleted channels of the same name.
        """
        status = BridgeStatus(channel=channel, stream=stream, **progress)
        if status.direction == "to" and not (self.losses.count or values.keys() - {BINDING_KEY, CHECKPOINT_KEY}):
            return status  # the usual case, which metrics request for every channel
        mirrored, copied, deleted = self.losses, position_in(values, status.stream).losses, remains_of(values)
        own, opposite = (mirrored, copied) if status.direction == "to" else (copied, mirrored)
        recreations = recreations_of(values, stream)
        status.lost = own.count + opposite.count + count_of(self.unmirrored) + deleted.lost + recreations.count
        status.recreated_after = tuple(recreations.after)
        status.lost_sequences = own.ranges
        status.opposite_sequences = opposite.ranges
        status.unmirrored = self.unmirrored
        status.deleted_sequences = ranges_of(deleted.lost_ranges)[-SHOWN_RANGES_MAX:]
        return status

    def confirmed_to(self, values: Mapping[str, bytes]) -> int:
        """Return the stream sequence after which a mirror continues, judging by the checkpoint in `values`."""
        return self.in_stream(max(checkpoint_of(values).confirmed, self.start - 1))

    def first_uncopied(self, values: Mapping[str, bytes], stream: str, acked: int) -> int:
        """Return the first channel sequence that belongs in `stream` and follows its confirmed sequence `acked`."""
        copied_to = position_in(values, stream).copied_to
        start = copied_to + 1 if copied_to > self.copied_to else self.start
        return max(self.in_channel(acked + 1), start, 1 if self.stream else self.origin)

    def remains(
        self, values: Mapping[str, bytes], stream: str, first: int, last: int, *, end: int, time_ns: int
    ) -> pb.Remains:
        """Return the record of losses that outlives the deletion of a channel with the extension state `values`.

        The channel sequences `first` to `last`, which JetStream has not confirmed, count as lost too. `end` and
        `time_ns` are fields of the record.
        """
        remains, position = remains_of(values), position_in(values, stream)
        known, unconfirmed = self.losses.before(self.in_stream(first)), ((first, max(last, first - 1)),)
        shifted = ((max(self.in_channel(low), self.start), self.in_channel(high)) for low, high in known.ranges)
        remains.lost += known.count + count_of(self.unmirrored + unconfirmed)
        for low, high in (*self.unmirrored, *shifted, *unconfirmed):
            remains.lost_ranges.extend((low, high) if low <= high else ())
        del remains.lost_ranges[: -2 * SHOWN_RANGES_MAX]
        remains.lost += position.losses.count + recreations_of(values, stream).count
        remains.copied = position.passed or remains.copied
        if self.stream or not remains.stream:
            remains.stream = stream
            remains.offset = self.offset
            remains.start = self.start
            remains.end = end
            remains.time_ns = time_ns
            remains.is_first = self.is_first and not self.stream
        return remains

    def encode(self) -> bytes:
        record = pb.Binding(lost=self.losses.count, **{name: getattr(self, name) for name in _SCALARS})
        record.lost_ranges.extend(chain.from_iterable(self.losses.ranges))
        record.unmirrored.extend(chain.from_iterable(self.unmirrored))
        return record.SerializeToString()


def binding_of(channel: Channel) -> Binding | None:
    """Return the channel's committed binding, or None if it was never mirrored with feature level 4 in effect."""
    if (value := channel.extension_state.get(BINDING_KEY)) is None:
        return None
    record = pb.Binding.FromString(value)
    scalars = {name: getattr(record, name) for name in _SCALARS}
    losses = Losses(record.lost, ranges_of(record.lost_ranges)[-SHOWN_RANGES_MAX:])
    return Binding(losses=losses, unmirrored=ranges_of(record.unmirrored)[-SHOWN_RANGES_MAX:], **scalars)


def checkpoint_of(values: Mapping[str, bytes]) -> pb.Checkpoint:
    return pb.Checkpoint.FromString(values.get(CHECKPOINT_KEY, b""))


def remains_of(values: Mapping[str, bytes]) -> pb.Remains:
    return pb.Remains.FromString(values.get(REMAINS_KEY, b""))


def recreations_of(values: Mapping[str, bytes], stream: str) -> pb.Recreations:
    record = pb.Recreations.FromString(values.get(RECREATIONS_KEY, b""))
    return record if record.stream == stream else pb.Recreations(stream=stream)


def abandoned(channel: Channel, last: int, time_ns: int) -> pb.Remains | None:
    """Log and return what the deletion of `channel` loses if its mirror is no longer configured.

    `last` is the channel's last sequence. The result is None if the mirror was replaced with a source, or if there is
    nothing to record.
    """
    binding, values = binding_of(channel), channel.extension_state
    if binding is None or binding.reversed_at:
        return None
    stream = binding.stream or candidates(channel.name)[0]
    first = binding.first_uncopied(values, stream, binding.confirmed_to(values))
    if first <= last:
        logger.warning(
            'Channel "%s" was deleted while its mirror was not configured: stream "%s" may lack its messages %d to %d',
            channel.name, stream, first, last,
        )  # fmt: skip
    remains = binding.remains(values, stream, first, last, end=0, time_ns=time_ns)
    return remains if remains.lost or remains.copied else None
