"""Detects another node that was also started with --cluster_bootstrap and would form a second cluster (O408)."""

import asyncio
from collections.abc import Callable
from typing import Final

from server.cluster.connection import RaftConnection
from server.errors import AnotherBootstrapError

INTERVAL_S: Final = 1.0
"""Interval between bootstrap announcements, in seconds (O408)."""

SERVER_ID_MAX_BYTES: Final = 64


class BootstrapProbe:
    """Announces every second that this server is bootstrapping. If another server does the same, both exit."""

    def __init__(
        self,
        connection: RaftConnection,
        server_id: str,
        loop: asyncio.AbstractEventLoop,
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self._connection = connection
        self._server_id = server_id
        self._loop = loop
        self._on_fatal = on_fatal
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Subscribe to the announcements of other servers, and start sending this server's."""
        self._connection.listen(self._connection.subjects.bootstrap, self._on_announcement)
        self._announce()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _announce(self) -> None:
        self._connection.publish(self._connection.subjects.bootstrap, self._server_id.encode())
        self._timer = self._loop.call_later(INTERVAL_S, self._announce)

    def _on_announcement(self, payload: bytes, _reply: bytes) -> None:
        other = payload[:SERVER_ID_MAX_BYTES].decode(errors="replace")
        if other != self._server_id and other.isalnum():
            self._connection.publish(self._connection.subjects.bootstrap, self._server_id.encode())
            self._on_fatal(AnotherBootstrapError(other))
