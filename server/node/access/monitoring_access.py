"""Builds a node's monitoring when it is first needed: for its port, for its local socket, or for a follower (O1193).

Monitoring is slow to import, and samples rates in the background. A server without a monitoring port therefore pays for
neither until somebody asks. Until then it only counts lost messages, because their time cannot be found out later.
"""

import asyncio
import logging
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from typing import Final

from server.monitoring.http.binding import BACKLOG
from server.monitoring.http.listener import MonitoringPort
from server.monitoring.status.loss_watch import LossWatch
from server.node.access.local_requests import admits
from server.node.access.monitoring_source import NodeMonitoringSource
from server.node.reload.reloader import STOPPING
from server.node.startup import imports
from server.node.startup.early_start import EarlyStart
from server.protocol.local_socket import MONITORING_PREFIX, ReloadResult
lazy from raft.node import RaftNode
lazy from server.cluster.node import ClusterNode
lazy from server.cluster.query_link import NoAnswerError, QueryLink
lazy from server.monitoring.service import Monitoring
lazy from server.monitoring.status.watch import StatusWatch
lazy from server.node.reload.certificate_inventory import CertificateInventory

logger = logging.getLogger(__name__)

CERTIFICATES_MAX_S: Final = 2.0
"""How long the first request waits for certificate files to be read, which a stalled volume could delay forever."""

IMPORT_RETRY_S: Final = 1.0


class LocalPort(MonitoringPort):
    """The abstract Unix socket that serves the monitoring endpoints to those who may use the data socket."""

    @property
    def number(self) -> int:
        return 0

    def admits(self, accepted: socket.socket) -> bool:
        return admits(accepted)


class MonitoringAccess:
    """Owns the status watch and the monitoring service. Each is built once, and registers its own stop callback."""

    def __init__(self, early: EarlyStart, source: NodeMonitoringSource) -> None:
        self._early = early
        self._source = source
        self._stops = early.stops
        self.watch: StatusWatch | None = None
        self._loss_watch = LossWatch(source)
        self._monitoring: Monitoring | None = None
        self._queries: QueryLink | None = None

    def start(self, accepting: asyncio.Event) -> None:
        """Start early, so that monitoring responds while the NATS server or the store is recovering (O310)."""
        port = self._early.listeners.monitoring
        if port is not None:
            self._build().serve(port, accepting)
        if sys.platform == "linux":
            self._open_local_port(socket.AF_UNIX)

    def connect(self, cluster: ClusterNode, raft: RaftNode) -> None:
        """Begin to exchange reports and queries with the other nodes."""
        watch = self._start_watch()
        watch.connect(cluster.link, cluster.secret)
        watch.view.is_queryable = True
        self._queries = QueryLink(cluster.link, raft, cluster.secret, self._answer, self._is_serving)
        self._stops.callback(self._queries.close)

    def on_leadership_gained(self) -> None:
        (self.watch or self._loss_watch).on_leadership_gained()

    def _is_serving(self) -> bool:
        return self._source.status().is_serving

    async def _answer(self, query: bytes) -> Iterator[bytes]:
        monitoring = await self._on_demand()
        if monitoring is None:
            raise NoAnswerError("this node is shutting down")
        return monitoring.leader_responses.answer(query)

    def _open_local_port(self, family: socket.AddressFamily) -> None:
        try:
            listener = socket.create_server(
                f"\0{MONITORING_PREFIX}{os.getpid()}.{self._early.server_id}", family=family, backlog=BACKLOG
            )
        except OSError as error:  # a sandbox may lack Unix sockets
            logger.info("The local monitoring socket for stan-admin is unavailable: %s", error)
            return
        listener.setblocking(False)
        task = asyncio.create_task(self._serve_once_asked(listener), name="local monitoring")

        async def close() -> None:
            task.cancel()
            await asyncio.wait((task,))
            if task.cancelled() or not task.result():
                listener.close()

        self._stops.push_async_callback(close)

        if self.watch is None and self._early.reloader.options.cluster is None:  # a cluster node gets a watch anyway
            self._stops.push_async_callback(self._loss_watch.stop)
            self._loss_watch.start()

    async def _serve_once_asked(self, listener: socket.socket) -> bool:
        """Wait for the first connection, which stays in the socket's backlog until monitoring accepts it.

        Return whether monitoring has taken the socket over, and so closes it when it stops.
        """
        loop = asyncio.get_running_loop()
        is_asked = asyncio.Event()
        loop.add_reader(listener, is_asked.set)
        try:
            await is_asked.wait()
        finally:
            loop.remove_reader(listener)

        try:
            await _import_patiently()
            if (monitoring := await self._on_demand()) is not None:
                monitoring.serve(LocalPort("", listener, None), is_asked, self._reload)
                return True
        except ImportError as error:
            logger.warning("The installation has changed, so restart the server to use stan-admin locally: %s", error)
            listener.close()  # `--signal reload` then sends SIGHUP (O1236)
        except Exception:  # top level of the task; the node can serve clients without it
            logger.exception("monitoring over the local socket failed to start")
            listener.close()
        return False

    async def _reload(self) -> ReloadResult:
        shutdown = self._early.shutdown
        if shutdown.is_requested or shutdown.is_stopping:
            return STOPPING
        return await self._early.reloader.reload()

    async def _on_demand(self) -> Monitoring | None:
        """Return the monitoring service, or None if it is too late to build it."""
        if self._monitoring is None:
            await imports.import_in_thread(imports.MONITORING)
        if self.watch is None and not self._early.shutdown.is_requested:
            await self._start_watch_late()
        if self._monitoring is None and not self._early.shutdown.is_requested:
            self._build()
        return self._monitoring

    async def _start_watch_late(self) -> None:
        """Start the watch with what it would already know if it had run from the start."""
        self._start_watch().view.begin_late(self._loss_watch.current)
        await self._loss_watch.stop()

        certificates = self._source.stages.certificates
        assert certificates is not None
        with suppress(TimeoutError):
            async with asyncio.timeout(CERTIFICATES_MAX_S):
                await certificates.read()

    def _build(self) -> Monitoring:
        view = self._start_watch().view
        options, child = self._early.reloader.options, self._early.nats.child
        monitoring = Monitoring(options, self._source, child, view, lambda: self._queries)
        self._monitoring = monitoring
        self._stops.push_async_callback(monitoring.stop)
        monitoring.start()
        return monitoring

    def _start_watch(self) -> StatusWatch:
        """Return the task that gathers the node's status."""
        if self.watch is None:
            certificates = CertificateInventory(self._early.reloader)
            self._source.stages.certificates = certificates
            self._stops.push_async_callback(certificates.stop)
            certificates.start()

            self.watch = StatusWatch(self._source)
            self._stops.push_async_callback(self.watch.stop)
            self.watch.start()
        return self.watch


async def _import_patiently() -> None:
    """Import monitoring as soon as possible. Without a free file descriptor, its socket could not accept either.

    Raises ImportError if the installation has been deleted or replaced, which no retry can repair.
    """
    for attempt in count():
        try:
            await imports.import_in_thread(imports.MONITORING)
        except (OSError, ImportError) as error:
            if _is_code_missing(error):
                raise
            if attempt == 0:
                logger.warning("Monitoring over the local socket cannot start yet, retrying: %s", error)
            await asyncio.sleep(IMPORT_RETRY_S)
        else:
            return


def _is_code_missing(error: Exception) -> bool:
    """Return whether a module or one of its names is missing. Failing to open a C module also raises ImportError."""
    if isinstance(error, ModuleNotFoundError):
        return True
    return isinstance(error, ImportError) and error.name_from is not None
