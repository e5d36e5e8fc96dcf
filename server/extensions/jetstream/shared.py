"""The connection, the slots and the knowledge that all mirrors of one leadership share."""

import asyncio
from dataclasses import dataclass, field
from typing import Final

from server.extensions.jetstream.api import JetStream
from server.extensions.port import BrokerPort
from store.machine.state import Channel

SLOTS: Final = 16
"""Number of mirrors that may have messages in flight at once, about 1 MiB each. As many may check their streams."""


@dataclass(slots=True)
class Shared:
    """What all mirrors of one leadership have in common."""

    port: BrokerPort
    jetstream: JetStream
    connection_number: int = 1
    """Increases with each NATS connection. A check is valid only for the connection on which it began."""
    sending: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(SLOTS))
    checking: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(SLOTS))
    creating: set[str] = field(default_factory=set)
    """The names of the streams that are being created."""
    unverified_ends: dict[str, int] = field(default_factory=dict)
    """The last confirmed sequence of each stream whose channel was deleted while the stream could not be checked."""

    def serves(self, channel: Channel) -> bool:
        """Return whether `channel` exists and is served here, unlike the second copy during a channel move."""
        state, name = self.port.store.state, channel.name
        return state.channels.get(name) is channel and name not in state.arriving and self.port.serves(name)
