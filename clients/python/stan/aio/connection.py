"""Opens and closes the NATS connection for programs that do not supply their own."""

from __future__ import annotations

import asyncio
import logging
import re
import ssl
from collections.abc import Sequence
from contextlib import suppress

from nats.aio.client import Client as NatsClient
from nats.errors import Error as NatsError

logger = logging.getLogger("stan")

DEFAULT_URL = "nats://127.0.0.1:4222"
CONNECT_S = 5
"""Timeout in seconds for the initial connection to a NATS server."""
PING_INTERVAL_S = 120
"""nats-py's default interval between pings to the NATS server, in seconds."""
CLOSE_S = 2
"""Seconds for which closing a connection waits for NATS to read the buffered data."""


class Connection(NatsClient):  # type: ignore[misc]  # nats-py is not typed here
    """A NATS connection that reconnects indefinitely, and logs its errors."""

    @property
    def ssl_context(self) -> ssl.SSLContext:
        """A context that accepts a CA created with plain `openssl req -x509`, as Python did before 3.13.

        Passing an SSL context to `connect` instead would make TLS mandatory in recent versions of nats-py.
        """
        context: ssl.SSLContext = super().ssl_context
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context

    async def open(
        self, servers: str | Sequence[str], timeout_s: float, ping_interval_s: float = PING_INTERVAL_S
    ) -> None:
        """Connect to one of `servers`, or raise a ConnectionError that names them without their credentials."""
        urls = [servers] if isinstance(servers, str) else list(servers)
        try:
            connecting = self.connect(
                urls, max_reconnect_attempts=-1, ping_interval=ping_interval_s, error_cb=_log_error
            )
            await asyncio.wait_for(connecting, timeout_s)
        except (asyncio.TimeoutError, NatsError, OSError) as error:
            error.__suppress_context__ = True  # the URL parser's own error may quote a part of the password
            places = ", ".join(re.sub(r"(?s)^(\w+://)?.*@", r"\1", url) for url in urls)
            raise ConnectionError(f"no NATS server at {places}") from error

    async def close_or_abort(self) -> None:
        """Close the connection. Unlike `close`, this returns even if NATS has stopped reading."""
        with suppress(asyncio.TimeoutError, OSError):
            await asyncio.wait_for(self.close(), CLOSE_S)
            return
        with suppress(AttributeError):  # nats-py has no public way to discard unsent data
            self._transport._io_writer.transport.abort()  # noqa: SLF001


async def _log_error(error: Exception) -> None:
    logger.warning("nats: %s", str(error) or type(error).__name__)
