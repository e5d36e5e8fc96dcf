"""A STAN client that survives its NATS connection, keeping its IDs and inboxes as the client libraries do.

`RawClient` implements the protocol, and a session gives it a new NATS connection whenever the old one is lost or stops
responding. The outcome of an unanswered request is unknown, so the caller decides whether to retry.
"""

import asyncio
import random
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from tests.support.clients.raw_client import ClientIdentity, RawClient
from tests.support.network.raw_nats import ConnectionLostError, Handler, NoRespondersError, RawNats

REQUEST_TIMEOUT_S: Final = 2.0
"""The timeout of one attempt of a request, in seconds."""

CONNECT_TIMEOUT_S: Final = 1.5
PING_PAUSE_S: Final = 0.5
PING_TIMEOUT_S: Final = 2.0
"""A NATS server that does not answer a ping within this time is given up for another one."""

STREAMING_PING_PAUSE_S: Final = 5.0
"""The ping interval of the client libraries.

A client that missed a heartbeat during a network partition gets redeliveries again after its next ping (B74).
"""

RETRY_PAUSE_S: Final = 0.1

FAILURES: Final = (TimeoutError, OSError, ConnectionLostError, NoRespondersError, ValueError)
"""The exceptions that a connect or request may raise during a fault. A truncated greeting raises ValueError."""


class Session:
    """A STAN client that reconnects.

    Call `open`, use `client` while `is_connected`, and end with `close` or `crash`.
    """

    def __init__(self, urls: Sequence[str], client_id: str, cluster_id: str, chance: random.Random) -> None:
        self.client_id = client_id
        self._urls = list(urls)
        chance.shuffle(self._urls)
        self._cluster_id = cluster_id
        self._client: RawClient | None = None
        self._connected = asyncio.Event()
        self._inboxes: dict[str, Handler] = {}
        self._keeping: asyncio.Task[None] | None = None
        self.connections = 0
        """The number of NATS connections so far."""
        self.interruptions: list[tuple[int, int]] = []
        """The periods without a NATS connection, in monotonic nanoseconds."""

    @property
    def is_connected(self) -> bool:
        """Whether there is a NATS connection, as far as is known."""
        return self._connected.is_set()

    @property
    def client(self) -> RawClient:
        """The client on the current, or last, NATS connection."""
        assert self._client is not None, "open the session first"
        return self._client

    async def open(self) -> None:
        """Register the client, retrying until it is accepted. The caller applies the timeout."""
        while self._client is None:
            try:
                # Each attempt is a new connection. A half-registered earlier one times out and is replaced (B404).
                self._client = await RawClient.connect(
                    self._next_url(), self.client_id, cluster_id=self._cluster_id, timeout_s=REQUEST_TIMEOUT_S
                )
            except FAILURES:
                await asyncio.sleep(RETRY_PAUSE_S)
        self.connections += 1
        self._connected.set()
        self._keeping = asyncio.create_task(self._keep_connected())

    async def close(self) -> None:
        """Close the client gracefully, if the server responds, and then close the connection."""
        await self.stop_keeping()
        if self._client is not None:
            with suppress(*FAILURES):
                await self._client.close(timeout_s=REQUEST_TIMEOUT_S)
            _abort(self._client.nats)

    async def crash(self) -> None:
        """Drop the connection without closing the client (F15)."""
        await self.stop_keeping()
        if self._client is not None:
            _abort(self._client.nats)

    def drop_connection(self) -> None:
        """Abort the NATS connection, after which the session reconnects."""
        if self._client is not None:
            _abort(self._client.nats)

    async def wait_connected(self) -> RawClient:
        """Wait for a NATS connection, and return the client."""
        await self._connected.wait()
        return self.client

    def listen(self, inbox: str, handler: Handler) -> None:
        """Call `handler` for each message to an inbox, on the current and all later connections."""
        self._inboxes[inbox] = handler
        if self.is_connected:
            self.client.nats.subscribe(inbox, handler)

    async def _keep_connected(self) -> None:
        while True:
            await self._watch(self.client.nats)
            self._connected.clear()
            lost_ns = time.monotonic_ns()
            _abort(self.client.nats)
            self._client = await self._reconnect(self.client)
            self.connections += 1
            self.interruptions.append((lost_ns, time.monotonic_ns()))
            self._connected.set()

    async def _watch(self, nats: RawNats) -> None:
        """Wait until the connection is lost or stops responding."""
        pinged_s = time.monotonic()
        with suppress(*FAILURES):
            while not nats.is_lost:
                await nats.flush(timeout_s=PING_TIMEOUT_S)
                if time.monotonic() - pinged_s >= STREAMING_PING_PAUSE_S:
                    pinged_s = time.monotonic()
                    with suppress(TimeoutError, NoRespondersError):
                        await self.client.ping(timeout_s=REQUEST_TIMEOUT_S)
                with suppress(TimeoutError):
                    await nats.wait_lost(timeout_s=PING_PAUSE_S)

    async def _reconnect(self, old: RawClient) -> RawClient:
        identity: ClientIdentity = old.identity
        while True:
            try:
                nats = await RawNats.connect(self._next_url(), timeout_s=CONNECT_TIMEOUT_S, name=self.client_id)
            except FAILURES:
                await asyncio.sleep(RETRY_PAUSE_S)
                continue
            client = RawClient(nats, identity, self._cluster_id)
            client.subjects = old.subjects
            for inbox, handler in self._inboxes.items():
                nats.subscribe(inbox, handler)
            return client

    async def stop_keeping(self) -> None:
        if self._keeping is not None:
            self._keeping.cancel()
            await asyncio.gather(self._keeping, return_exceptions=True)
            self._keeping = None

    def _next_url(self) -> str:
        self._urls.append(self._urls.pop(0))
        return self._urls[-1]


def _abort(nats: RawNats) -> None:
    """Close the socket without flushing, because a dead link would never accept the buffered data."""
    nats._writer.transport.abort()
