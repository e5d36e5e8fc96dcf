"""Translates between the sequences of a channel and those of its JetStream stream. Pure."""

from dataclasses import dataclass


class HasOffset:
    """The base class of everything that relates a channel to a stream by an offset."""

    __slots__ = ()

    offset: int
    """A message's stream sequence minus its channel sequence. It can be negative."""

    def in_stream(self, channel_seq: int) -> int:
        return channel_seq + self.offset

    def in_channel(self, stream_seq: int) -> int:
        return stream_seq - self.offset


@dataclass(frozen=True, slots=True)
class Offset(HasOffset):
    """An offset by itself, such as one from a request."""

    offset: int
