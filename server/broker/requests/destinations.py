"""Decides where the server stores the messages that it publishes itself: dead letters, replays and copies."""

from collections.abc import Callable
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

    def resolve(self, name: str, reply: str, data: bytes) -> str | None:
        """Return the channel to append to without yielding, or None if the caller must ask again later.

        Raises RequestError if the message cannot reach the channel `name`.
        """
        if self.route is not None:
            return self.route(name, len(reply.encode()) + len(data))
        if self.partition is not None and not self.partition.has(name):
            raise RequestError(f"channel {quote(name)} belongs to another server", field="channel", value=name)
        return name
