"""Tracks the storage that mirrors will need once their streams get a size limit, so that steps leave it (O1300)."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from server.extensions.jetstream.api import STREAM_NOT_FOUND, JetStream, if_found, stream_info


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
    _has_limit: dict[str, bool] = field(default_factory=dict)
    """Whether each stream had `max_bytes` when it was last seen, keyed by its name."""

    def note(self, config: dict[str, Any]) -> None:
        self._has_limit[config["name"]] = config["max_bytes"] > 0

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
