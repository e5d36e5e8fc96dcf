"""Client for NATS Streaming (STAN) servers.

`connect` opens both a NATS connection and a streaming session. To use an existing NATS connection, create a
`stan.aio.client.Client` instead.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

from nats.aio.client import Client as NatsClient
from nats.errors import Error as NatsError

from stan.aio.client import Client, Msg, Subscription
from stan.aio.errors import StanError

__all__ = ["Client", "Msg", "StanError", "Subscription", "connect"]

logger = logging.getLogger(__name__)

CONNECT_S = 5
"""Timeout in seconds for the initial connection to a NATS server."""


class _Connection(NatsClient):  # type: ignore[misc]  # nats-py is not typed here
    """A NATS client that accepts a CA created with plain `openssl req -x509`, as Python did before 3.13.

    Passing an SSL context to `connect` instead would make TLS mandatory in recent versions of nats-py.
    """

    @property
    def ssl_context(self) -> ssl.SSLContext:
        context: ssl.SSLContext = super().ssl_context
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context


@asynccontextmanager
async def connect(
    cluster_id: str, client_id: str, servers: str | Sequence[str] = "nats://127.0.0.1:4222", **options: Any
) -> AsyncIterator[Client]:
    """Connect to NATS and to the streaming server, and close both connections when the block exits.

        async with stan.connect("test-cluster", "my-client") as client:
            await client.publish("orders", b"hello")

    For a cluster, list all its NATS URLs in `servers`. `options` are passed to `Client.connect`. The NATS connection
    reconnects automatically. Raises ConnectionError if NATS is unreachable initially, and any error of
    `Client.connect`.
    """

    async def log_error(error: Exception) -> None:
        logger.warning("nats: %s", error or type(error).__name__)

    connection = _Connection()
    connecting = connection.connect(
        [servers] if isinstance(servers, str) else list(servers), max_reconnect_attempts=-1, error_cb=log_error
    )
    try:
        await asyncio.wait_for(connecting, CONNECT_S)
    except (asyncio.TimeoutError, NatsError, OSError) as error:
        raise ConnectionError(f"no NATS server at {servers}") from error
    try:
        async with Client() as client:
            await client.connect(cluster_id, client_id, nats=connection, **options)
            yield client
    finally:
        await connection.close()
