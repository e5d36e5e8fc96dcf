"""Keeps the bridge's own NATS connection, so that copying cannot slow the clients' connection."""

import asyncio
import logging
from collections.abc import Callable
from typing import Final, Unpack

from server.errors import NatsUnavailableError
from server.nats.connection import ConnectOptions
from server.nats.link import Link

logger = logging.getLogger(__name__)

CONNECT_RETRY_S: Final = 5.0


class JetStreamConnection:
    """The NATS connection to JetStream. It lives as long as the process, and each leadership uses it in turn."""

    def __init__(self, **dialling: Unpack[ConnectOptions]) -> None:
        self.link = Link(name="_NSS-jetstream", on_connected=self._connected, **dialling)
        self.observers: list[Callable[[], None]] = []
        """The functions to call each time the connection is established."""

    def _connected(self) -> None:
        for observer in self.observers:
            observer()

    async def connect(self) -> None:
        while True:
            try:
                await self.link.connect()
            except NatsUnavailableError as error:
                logger.error("JetStream is unreachable: %s", error)  # noqa: TRY400  a traceback adds nothing
                await asyncio.sleep(CONNECT_RETRY_S)
            else:
                return
