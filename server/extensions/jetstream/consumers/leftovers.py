"""Finds the consumers that unfinished moves have left paused, for `status`. No durable's mark names them."""

import asyncio
from typing import Final

from server.config.units import quote
from server.extensions.jetstream.client.api import STREAM_NOT_FOUND, JetStreamError, if_found
from server.extensions.jetstream.consumers.creation import list_other_consumers
from server.extensions.jetstream.consumers.descriptions import is_finished
from server.extensions.jetstream.consumers.watch import MovedConsumers
from server.extensions.jetstream.copying.runner import Shared

CHECK_INTERVAL_S: Final = 5.0


class Leftovers:
    """Checks a channel once per leadership and after a move, and then until it has no such consumer."""

    def __init__(self, shared: Shared, moved: MovedConsumers) -> None:
        self._shared = shared
        self._moved = moved
        self._due = set(shared.port.state.channels)
        """The names of the channels to check. An earlier leader may have stopped during a move on any of them."""
        self.warnings: dict[str, str] = {}
        """The warning of each channel that had such a consumer at its last check."""

    def note_move(self, name: str) -> None:
        self.warnings.pop(name, None)
        self._due.add(name)

    async def watch(self) -> None:
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            for name in self._due | self.warnings.keys():
                await asyncio.sleep(0)  # most channels need no request, and there may be very many
                self._due.discard(name)
                try:
                    if warning := await self._check(name):
                        self.warnings[name] = warning
                    else:
                        self.warnings.pop(name, None)
                except JetStreamError:
                    self._due.add(name)

    async def _check(self, name: str) -> str:
        channel = self._shared.port.state.channels.get(name)
        if channel is None or not (channel.subscription_ids or channel.group_ids):
            return ""
        stream = self._moved.stream_of(channel)
        if not (stream and self._shared.serves(channel)):
            return ""

        marked = {mark.consumer for mark in self._moved.marks_of(channel, stream)}  # `MovedConsumers` checks those
        others = await if_found(list_other_consumers(self._shared.jetstream, stream, marked), STREAM_NOT_FOUND)
        unfinished = [key for key, consumer in others.items() if not is_finished(consumer)]
        if not unfinished:
            return ""
        more = f" and {len(unfinished) - 1} more" if len(unfinished) > 1 else ""
        return (
            f"an unfinished move has left consumer {quote(min(unfinished))}{more} of stream {quote(stream)} paused:"
            " repeat `move-durable`, or delete the consumer"
        )
