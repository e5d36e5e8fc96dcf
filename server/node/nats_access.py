"""Tracks this node's NATS server, embedded or external, and all of the node's connections to it."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from server.config.models.model import Options
from server.nats.connection import ConnectOptions, NatsConnection
from server.nats.dial import Security
from server.nats.embedded.supervisor import Supervisor
from server.nats.link import Link
from server.node.component_options import security
from server.node.shutdown import Shutdown


class NatsAccess:
    """Supplies the settings for new NATS connections, and applies changes to all existing ones."""

    def __init__(self, options: Options, shutdown: Shutdown) -> None:
        self._options = options
        self._shutdown = shutdown
        self.connections: list[NatsConnection] = []
        self.child: Supervisor | None = None
        """The supervisor of the embedded NATS server, or None if the NATS server is external."""

    def dialling(self) -> ConnectOptions:
        """Return the settings for a new connection. The embedded NATS server, if there is one, must have started.

        Raises OptionError if a credentials, key or certificate file cannot be used.
        """
        dialling: ConnectOptions = {
            "servers": self._options.nats_urls if self.child is None else (self.child.url,),
            "security": security(self._options),
            "follows_announced": self.child is None,
            "on_closed": self._shutdown.connection_closed,
        }
        if self.child is not None:
            dialling["stops_with_nats"] = lambda: self._shutdown.is_requested
        return dialling

    @asynccontextmanager
    async def temporary_link(self) -> AsyncIterator[Link]:
        """Connect a cluster node to the others before it has opened its data. Raises NatsUnavailableError."""

        def on_closed(reason: str) -> None:
            if link.connection in self.connections:  # otherwise it was closed on purpose, below
                self._shutdown.connection_closed(reason)

        dialling = self.dialling()
        dialling["on_closed"] = on_closed
        link = Link(name=f"_NSS-{self._options.cluster_id}-raft", **dialling)
        self.connections.append(link.connection)
        try:
            await link.connect()
            yield link
        finally:
            self.connections.remove(link.connection)
            await link.close()

    @property
    def refusal(self) -> str:
        """The error with which the NATS server is rejecting one of the connections, or an empty string."""
        return next((connection.refusal for connection in self.connections if connection.refusal), "")

    def apply_reload(self, options: Options, identity: Security | None) -> None:
        """Use `options` for new connections, and `identity`, unless it is None, when the existing ones reconnect.

        A reload that changes the credentials makes the embedded NATS server close this node's connections too.
        """
        self._options = options
        if identity is not None:
            for connection in self.connections:
                connection.set_security(identity)

    def shorten_timeouts(self) -> None:
        """Shorten the timeouts of all connections, so that an unresponsive NATS server does not delay the shutdown."""
        for connection in self.connections:
            connection.shorten_timeouts()
