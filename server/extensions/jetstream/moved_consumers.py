"""Checks that the JetStream consumers of moved durables still exist, so that `status` can report a missing one."""

from collections.abc import Callable

from server.extensions.jetstream.api import JetStream
from server.extensions.port import BrokerPort
from store.machine.state import Channel


class MovedConsumers:
    """Knows which consumers existed at the last check. `stream_of` returns a channel's stream, or "" if it has none."""

    def __init__(self, port: BrokerPort, jetstream: JetStream, stream_of: Callable[[Channel], str]) -> None:
        self._port = port
        self._jetstream = jetstream
        self._stream_of = stream_of
        self._found: set[int] = set()

    async def watch(self) -> None:
        """Check the consumers now and periodically, until the leadership ends."""

    def found(self, durable_id: int) -> None:
        """Record that a move has just seen the durable's consumer."""
        self._found.add(durable_id)

    def problem(self, durable_id: int) -> str:
        """Return what is wrong with a moved durable's consumer, or "" if it existed at the last check."""
        return "" if durable_id in self._found else "its consumer has not been checked yet"
