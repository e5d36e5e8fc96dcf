"""Client for NATS Streaming (STAN) servers.

`connect` opens both a NATS connection and a streaming session. To use an existing NATS connection, create a
`stan.aio.client.Client` instead.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

from stan import _installation  # noqa: F401  must run before nats-py is used
from stan.aio.client import Client, Msg, Subscription
from stan.aio.connection import CONNECT_S, DEFAULT_URL, PING_INTERVAL_S, Connection
from stan.aio.errors import StanError

__all__ = ["Client", "Msg", "StanError", "Subscription", "connect"]


@asynccontextmanager
async def connect(
    cluster_id: str,
    client_id: str,
    servers: str | Sequence[str] = DEFAULT_URL,
    *,
    nats_ping_interval: float = PING_INTERVAL_S,
    **options: Any,
) -> AsyncIterator[Client]:
    """Connect to NATS and to the streaming server, and close both connections when the block exits.

        async with stan.connect("test-cluster", "my-client") as client:
            await client.publish("orders", b"hello")

    For a cluster, list all its NATS URLs in `servers`. `options` are passed to `Client.connect`. The NATS connection
    reconnects automatically. Raises ConnectionError if NATS is unreachable initially, and any error of
    `Client.connect`. Closing a subscription or the session does not cancel a running message callback.

    If a NATS server stops answering, the connection moves to another after three times `nats_ping_interval` seconds.
    """
    connection = Connection()
    await connection.open(servers, CONNECT_S, nats_ping_interval)
    try:
        async with Client() as client:
            client.cancels_callbacks = False
            await client.connect(cluster_id, client_id, nats=connection, **options)
            yield client
    finally:
        await connection.close_or_abort()
