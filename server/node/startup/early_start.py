"""The first stage of startup, which runs before most of the code is imported: signals, reloads and ports (O610)."""

import asyncio
import logging
import secrets
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from server.clock import now_ns
from server.config.embedded.nats_jetstream import NatsJetStream
from server.config.models.model import Options
from server.monitoring.http.listener import MonitoringPort, tls_context
from server.nats.address import parse
from server.nats.embedded import binary
from server.nats.embedded.command import join
from server.node import banner, stream_storage
from server.node.component_options import check_target_for, child_config, lobby
from server.node.listeners import HOLD_MAX_S, Listeners
from server.node.nats_access import NatsAccess
from server.node.reload.reloader import ConfigReader, Reloader
from server.node.shutdown import Shutdown
from server.protocol.tokens import new_token
from server.runtime import signals
from server.runtime.background import start_in_thread
from server.runtime.logs import output
from server.runtime.notifications import Notifications
from server.version import COMMIT
from stan_common.memory_budget import find_limit

logger = logging.getLogger(__name__)


class EarlyStart:
    """Starts signal handling, reloads and the ports before the rest of the server is imported.

    It also holds the stack of stop callbacks, to which `Server` adds those of the other components.
    """

    listeners: Listeners
    """The client port and the monitoring port. Set by `open`, unless a shutdown interrupts it."""

    def __init__(self, options: Options, read_config: ConfigReader, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.server_id = new_token()
        self.started_ns = now_ns()
        self.shutdown = Shutdown(loop, options)
        self.notifications = Notifications(
            loop, ports_file_dir=options.ports_file_dir, is_healthy=lambda: not self.shutdown.is_fatal
        )
        self.nats = NatsAccess(options, self.shutdown)
        self.reloader = Reloader(read_config, options, self.nats, self.notifications)
        self.stops = AsyncExitStack()
        self.slow_stops = AsyncExitStack()
        """Stop callbacks that may take a long time. They run after the embedded NATS server has stopped."""

    async def open(self, head_start: Listeners | None = None) -> None:
        """Install the signal handlers and open the ports, or take over the ports that `head_start` has opened.

        `head_start` is given if the ports were opened before the options were fully parsed. Raises the error that
        prevents startup (O255).
        """
        options = self.reloader.options
        signals.install(self._loop, self.shutdown.request, output.reopen, self.reloader.request)
        self._publish_check_target(options)
        self.stops.callback(self.notifications.close)
        self.notifications.starting()
        self.stops.push_async_exit(self.slow_stops)

        for line in banner.opening_lines(options.cluster_id, self.server_id, COMMIT):
            logger.info("%s", line)
        enforced_bytes = find_limit({})  # the environment variable only sizes the buffers
        runs_jetstream = NatsJetStream.of(options).is_enabled
        for line in banner.memory_warnings(options, enforced_bytes, runs_jetstream=runs_jetstream):
            logger.warning("%s", line)

        listeners = head_start
        if listeners is None:
            if not await self._prepare_streams(options):
                return
            listeners = Listeners(lobby(options), await _bind_monitoring(options))
        self.listeners = listeners
        self.stops.push_async_callback(listeners.stop)
        listeners.attach(self.shutdown.status, self.shutdown.fail)

        if head_start is None:
            if options.nats_urls:
                listeners.use_external(secrets.choice([parse(url) for url in options.nats_urls]))
            else:
                config = child_config(self.reloader.options, self.reloader.stream_storage)
                listeners.start_child(config, binary.find(options.nats_server_binary))
        self.reloader.monitoring = listeners.monitoring
        self.nats.child = listeners.child

        if head_start is None:
            await listeners.opened(HOLD_MAX_S)  # JetStream may recover for minutes before the port opens
        listeners.report()
        monitoring_url = None if listeners.monitoring is None else listeners.monitoring.local_url
        logger.info("%s", banner.console_line(monitoring_url))

    def _publish_check_target(self, options: Options) -> None:
        """Write the server's address to the file in which the container's health check looks it up."""
        file = self.reloader.target_file
        self.stops.callback(file.close)
        try:
            file.create(check_target_for(options))
        except OSError as error:
            file.close()
            logger.info("The container health check is unavailable: %s", error)

    async def _prepare_streams(self, options: Options) -> bool:
        """Prepare the embedded JetStream's files. Return False if a shutdown is requested before that is done."""
        if not options.encryption.key:
            self.reloader.stream_storage = stream_storage.prepare(options)
            return True

        # Encrypting the streams may take minutes, and is safe to interrupt.
        preparing = asyncio.wrap_future(start_in_thread(partial(stream_storage.prepare, options)))
        outcomes: list[asyncio.Future[Any]] = [preparing, self.shutdown.status]
        await asyncio.wait(outcomes, return_when=asyncio.FIRST_COMPLETED)
        if preparing.done():
            self.reloader.stream_storage = preparing.result()
        return preparing.done()

    async def nats_started(self) -> None:
        """Wait until NATS accepts connections or a shutdown has been requested. Raises ChildStartError."""
        await self.listeners.started()
        child = self.listeners.child
        monitoring = self.listeners.monitoring
        if child is not None and not self.shutdown.is_requested:
            stream_storage.record_accounts(self.reloader.options, self.reloader.stream_storage)
            url = f"nats://{join(self.reloader.options.host, child.port)}"
            self.notifications.listening(nats=[url], monitoring=[] if monitoring is None else [monitoring.url])

    async def begin_stop(self) -> None:
        """Begin a shutdown: notify systemd, shorten the NATS timeouts and cancel any configuration reload.

        The caller completes the shutdown by closing `stops`, the stack of stop callbacks.
        """
        self.shutdown.is_stopping = True
        self.notifications.stopping()
        self.nats.shorten_timeouts()
        await self.reloader.stop()


async def _bind_monitoring(options: Options) -> MonitoringPort | None:
    port = options.https_port or options.http_port
    if not port:
        return None
    context = tls_context(options.https_cert, options.https_key) if options.https_port else None
    return await MonitoringPort.bind(options.http_host or options.host, port, context)
