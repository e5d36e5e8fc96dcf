"""A channel's *counterpart* is the stream that has the same messages: that of its mirror, or that of its source."""

from collections.abc import Callable
from typing import Protocol

from server.config.units import quote
from server.errors import ServerError
from server.extensions.jetstream.consumer_plans import DurablePosition
from server.extensions.jetstream.mirror import Mirror
from server.extensions.jetstream.mirrors import Mirrors
from server.extensions.jetstream.source_match import SourceMatch
from server.extensions.jetstream.streams import Info
from server.protocol.bridge_status import Ranges
from store.machine.state import Channel


class Counterpart(Protocol):
    """Relates a channel's sequences to its stream's, for one request. The methods raise ServerError."""

    subject: str
    """The subject of the stream's messages that the channel has, or "" for all."""
    notes: list[str]
    """What the operator must know before a durable is replaced."""
    compared: int
    """The number of messages that the last `examine` or `align` had to compare, even if it ran out of time."""

    @property
    def stream(self) -> str: ...

    @property
    def offset(self) -> int:
        """A message's stream sequence minus its channel sequence. It is valid after `examine` or `align`."""

    @property
    def start(self) -> int:
        """The first channel sequence to which `offset` may apply."""

    @property
    def lost(self) -> Ranges:
        """The ranges of stream sequences that do not hold the channel's messages."""

    async def refresh(self) -> None:
        """Make sure that `stream` is current."""

    async def examine(self, first: int, *, time_max_ns: int = 0) -> None:
        """Find the offset of the channel's messages from `first` on. With a time limit, it is only a preview."""

    async def align(self, position: DurablePosition) -> int:
        """Find the offset for a consumer at `position`, and return the channel sequence at which that can start."""

    def check_stream(self, info: Info) -> None:
        """Refuse a stream other than the one for which the offset was found."""

    def change_since(self, offset: int) -> str:
        """Return why a consumer that was created with `offset` may miss messages of the channel, or ""."""


def counterpart_of(mirrors: Mirrors, channel: Channel, report: Callable[[int, int], None]) -> Counterpart:
    """Return the channel's counterpart, or raise RequestError. A comparison calls `report` with its progress."""
    if channel.name in mirrors.port.feeds:
        return SourceMatch(mirrors.port, mirrors.jetstream, mirrors.source_of(channel), channel, report)
    return _Mirrored(mirrors.mirror_of(channel), channel)


class _Mirrored:
    """The counterpart of a mirrored channel. It compares nothing, because the mirror records its offset and losses."""

    def __init__(self, mirror: Mirror, channel: Channel) -> None:
        self._mirror = mirror
        self._channel = channel
        self.subject = ""
        self.notes: list[str] = []
        self.compared = 0

    @property
    def stream(self) -> str:
        return self._mirror.stream

    @property
    def offset(self) -> int:
        return self._mirror.offset

    @property
    def start(self) -> int:
        return self._mirror.start

    @property
    def lost(self) -> Ranges:
        return self._mirror.bridge_status().lost_sequences

    async def refresh(self) -> None:
        await self._mirror.refresh()

    async def examine(self, first: int, *, time_max_ns: int = 0) -> None:  # noqa: ARG002
        await self._mirror.refresh()
        self._check_mirror()

    async def align(self, position: DurablePosition) -> int:
        await self._mirror.wait_for_sequence(position.last_acked)  # JetStream may lower a start beyond its end
        self._check_mirror()
        return position.first

    def check_stream(self, info: Info) -> None:
        """Accept any stream, because the mirror checks it continually."""

    def change_since(self, offset: int) -> str:
        return "" if offset == self.offset else "the stream's sequences changed in the meantime"

    def _check_mirror(self) -> None:
        if trouble := self._mirror.bridge_status().trouble:
            raise ServerError(f"channel {quote(self._channel.name)} is not being mirrored: {trouble}")
