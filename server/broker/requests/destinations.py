"""Decides where the server stores the messages that it publishes itself: dead letters, replays and copies."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from server.broker.requests.partition import Partition
from server.config.units import quote
from server.errors import RequestError


@dataclass(slots=True)
class Destinations:
    """Maps the channel for which a message is meant to the local channel to which it must be appended."""

    partition: Partition | None
    route: Callable[[str, int], str | None] | None = None
    """Replaces the default of `resolve`. An extension that reaches the channels of other servers sets it."""
    probe: Callable[[str], Awaitable[str]] | None = None
    """Replaces the default of `trouble`. It is set together with `route`."""

    async def trouble(self, name: str) -> str:
        """Return why messages cannot reach the channel `name` now, or "". This changes nothing."""
        return self._refusal(name) if self.probe is None else await self.probe(name)

    def _refusal(self, name: str) -> str:
        is_local = self.partition is None or self.partition.has(name)
        return "" if is_local else f"channel {quote(name)} belongs to another server"

    def resolve(self, name: str, reply: str, data: bytes) -> str | None:
        """Return the channel to append to without yielding, or None if the caller must ask again later.

        Raises RequestError if the message cannot reach the channel `name`.
        """
        if self.route is not None:
            return self.route(name, len(reply.encode()) + len(data))
        if refusal := self._refusal(name):
            raise RequestError(refusal, field="channel", value=name)
        return name
