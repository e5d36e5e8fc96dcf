"""Manages this server's role in its FT group, first as a standby and then as the active server.

Heartbeats have their own NATS connection (O242, O452), because they must still be received while backpressure pauses
reading from the client connection.
"""

import asyncio
import logging
import os
import random
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Final, Unpack

from google.protobuf.message import DecodeError

from server.clock import Clock
from server.cluster import cluster_pb2
from server.cluster.ft.active import Active
from server.cluster.ft.election import Heartbeat
from server.cluster.ft.standby import Standby
from server.config.models.model import Options
from server.errors import FtGroupError
from server.nats.connection import ConnectOptions
from server.nats.link import Link
from server.runtime.logs import output
from server.storage.lock import StoreLock, store_lock

logger = logging.getLogger(__name__)


STANDBY_LINE: Final = "Starting in standby mode"
ACTIVE_LINE: Final = "Server is active"
"""The log line for becoming the active server. It must match the original's exactly (O205)."""

Serve = Callable[[StoreLock], Awaitable[None]]
"""Callback that receives the acquired store lock, opens the store and starts serving clients."""

EXIT_LOST: Final = 1
"""Exit status of a server that has lost the store lock (O233)."""


class FtGroup:
    """This server's membership in an FT group.

    Call `join` first, and `opened` once the store is open. To shut down, call `stop_standby` and `stop_heartbeats`,
    close the store, and call `leave`.
    """

    def __init__(
        self,
        options: Options,
        *,
        server_id: str,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        on_fatal: Callable[[BaseException], None],
        **dialling: Unpack[ConnectOptions],
    ) -> None:
        self._lock = store_lock(options)
        self._clock = clock
        self._loop = loop
        self._server_id = server_id
        self._on_fatal = on_fatal
        self._link = Link(name=f"_NSS-{options.cluster_id}-ft", on_connected=self._connected, **dialling)
        self._subject = group_subject(options.cluster_id, options.ft_group)
        self._link.listen(self._subject, self._on_heartbeat)
        self.connection = self._link.connection
        self._standby = Standby(self._lock, clock, random.random, self.connection)
        self._active: Active | None = None
        self._serving: asyncio.Task[None] | None = None

    @property
    def has_active(self) -> bool:
        """Whether this server is active or is receiving heartbeats from an active server."""
        return self._active is not None or self._standby.has_active

    @property
    def has_other_store(self) -> bool:
        """Whether this server is a standby that does not see the active server's store."""
        return self._active is None and self._standby.has_other_store

    @property
    def is_certain(self) -> bool:
        """Whether this server is active and sure that no standby has taken the store lock. This check is cheap."""
        return self._active is not None and self._active.is_certain

    async def join(self, serve: Serve) -> None:
        """Connect and start as a standby, without waiting to become active. Raises NatsUnavailableError.

        `serve` is called with the store lock once this server has acquired it.
        """
        await self._link.connect()
        logger.info(STANDBY_LINE)
        self._serving = self._loop.create_task(self._run(serve))

    def opened(self, store_id: str) -> None:
        """Announce the ID of the opened store, so that standbys can check that they see the same store."""
        assert self._active is not None
        self._active.serve(store_id)

    async def stop_standby(self) -> None:
        """Stop trying to become active. If the store is being opened, wait, so that the caller can close it."""
        self._standby.cancel()
        if self._serving is not None:
            await asyncio.wait([self._serving])

    def stop_heartbeats(self) -> None:
        """Stop heartbeats and lock renewals. Call this before closing the store."""
        if self._active is not None:
            self._active.stop_heartbeats()

    async def leave(self) -> None:
        """Notify the standbys that they can take over at once, and disconnect. Call this after closing the store."""
        if self._active is not None:
            self._active.leave()
        await self._link.close()

    async def _run(self, serve: Serve) -> None:
        """Wait as a standby until this server acquires the store lock, and then serve clients as the active server.

        The store is not opened before then, so a standby does not detect errors in it (O451).
        """
        try:
            if not await self._standby.acquire_lock():
                return
            self._active = Active(
                self._lock, self._clock, random.random, self._loop, server_id=self._server_id, group=self
            )
            self._active.beat()
            logger.info(ACTIVE_LINE)
            await serve(self._lock)
        except Exception as error:  # noqa: BLE001  top level of the task: any error stops the node
            self._on_fatal(error)

    def send(self, heartbeat: Heartbeat) -> bool:
        return self._link.publish(self._subject, cluster_pb2.Heartbeat(**asdict(heartbeat)).SerializeToString())

    def abort(self, error: FtGroupError) -> None:
        logger.critical("%s", error)
        output.tear_down()
        os._exit(EXIT_LOST)

    def _on_heartbeat(self, payload: bytes, _reply: bytes) -> None:
        (self._active or self._standby).on_heartbeat(decode(payload))

    def _connected(self) -> None:
        self._standby.connected()


def group_subject(cluster_id: str, group: str) -> str:
    return f"_STAN.ft.{cluster_id}.{group}"


def decode(payload: bytes) -> Heartbeat | None:
    """Decode a heartbeat. Return None if `payload` is malformed or has no server ID."""
    try:
        decoded = cluster_pb2.Heartbeat.FromString(payload)
    except DecodeError:
        return None
    if not decoded.server_id:
        return None
    return Heartbeat(
        server_id=decoded.server_id,
        activated_ns=decoded.activated_ns,
        store_id=decoded.store_id,
        is_last=decoded.is_last,
        rival_id=decoded.rival_id,
    )
