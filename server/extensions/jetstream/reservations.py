"""Lets the channels' own size limits take precedence over the steps by which streams exceed them (O1300, O1500).

A step leaves the storage that the known mirrors will need once their streams get a size limit. That cannot cover the
channels that are created later, or a smaller server of a NATS cluster, whose refusal may arrive after the stream
leader's confirmation. The steps are therefore given back if a mirror lacks storage after all.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from server.config.units import quote
from server.extensions.jetstream.api import STREAM_NOT_FOUND, JetStream, JetStreamError, if_found, stream_info

# JetStream's error codes.
NO_SUITABLE_SERVERS: Final = 10005
INSUFFICIENT_STORAGE: Final = 10047
STORAGE_USED_UP: Final = (10002, 10023)
"""The codes with which a full account and a full server refuse a write."""


def is_storage_reserved(error: JetStreamError) -> bool:
    """Return whether JetStream has refused a stream or a size limit because it cannot reserve the storage."""
    is_unplaced = error.code == NO_SUITABLE_SERVERS and "insufficient storage" in str(error)
    return is_unplaced or error.code == INSUFFICIENT_STORAGE


class Mirrored(NamedTuple):
    """A channel that is mirrored, or will be once it exists."""

    channel: str
    stream: str
    """The name of its stream, or "" if it has none yet."""
    max_bytes: int


@dataclass(slots=True)
class StreamReservations:
    """What the mirrors of one leadership know about each other's size limits."""

    mirrored: Callable[[], Iterable[Mirrored]] = tuple
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while a limit rises, because one stream's trial limit would falsify the result of another's."""
    shortage: str = ""
    """The reason why mirrors may have no steps, or "". It lasts, because new steps would cause the next shortage."""
    _has_limit: dict[str, bool] = field(default_factory=dict)
    """Whether each stream had `max_bytes` when it was last seen, keyed by its name."""

    def note(self, config: dict[str, Any]) -> None:
        self._has_limit[config["name"]] = config["max_bytes"] > 0

    def begin_shortage(self, channel: str) -> None:
        """Record that the mirror of `channel` is stuck because JetStream lacks storage."""
        if not self.shortage:
            self.shortage = f"channel {quote(channel)} needs that storage: restart this server once there is more"

    async def outstanding(self, jetstream: JetStream, asking: str) -> int:
        """Sum the `max_bytes` of the channels, other than `asking`, whose streams have no limit yet."""
        total = 0
        for channel, stream, max_bytes in tuple(self.mirrored()):
            if channel == asking or not max_bytes:
                continue
            if stream and stream not in self._has_limit:  # its mirror has not been checked in this leadership
                info = await if_found(stream_info(jetstream, stream), STREAM_NOT_FOUND)
                self._has_limit[stream] = bool(info) and info["config"]["max_bytes"] > 0
            if not self._has_limit.get(stream):
                total += max_bytes
        return total
