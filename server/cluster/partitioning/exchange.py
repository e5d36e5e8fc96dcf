"""Exchanges channel lists with the other servers that have this cluster ID, and detects conflicts (O467-O470).

The exchange has its own NATS connection (O242), because reading from the client connection pauses under backpressure,
and a server that starts at that time must still get a timely reply. The list is sent twice at startup. It is sent again
whenever a server that has not seen it may have become reachable: when new servers join the NATS cluster (O469), and
after every reconnect.

A *conflict* is a channel that two servers claim. During startup it makes `begin` fail, and later it is a fatal error.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final, Unpack

from server.clock import monotonic_ns
from server.config.units import quote
from server.errors import PartitioningError
from server.nats import control
from server.nats.connection import REPEAT_INTERVAL_NS, ConnectOptions
from server.nats.link import Link, new_inbox
from server.protocol.subjects import Subjects
from stan_common.rate_limit import RateLimit

from . import lists
from .missed_connects import MissedConnects
from .ownership import Ownership

logger = logging.getLogger(__name__)

CONFLICT_WAIT_S: Final = 1.0
"""Time that a starting server waits for other servers to report a conflict, in seconds (O467)."""

RESEND_DELAY_S: Final = 0.5
"""Delay before resending the channel list, in seconds, so that subscriptions reach new NATS servers first (O469)."""

STARTING: Final = ", starting"
"""Suffix that a cluster node adds to its server ID to signal that the channel list it sends may be out of date.

The receiver then does not report moved channels as conflicts. The suffix is used while the node starts, and when the
list is split over several messages.
"""

CLUSTER_GROUP: Final = "cluster group "
"""In this exchange, a cluster node's server ID is this prefix followed by the name of its cluster group."""

GROUPS_MAX: Final = 256

SHOWN_MAX: Final = 255
"""Maximum number of characters that are logged of a received channel name or server ID. No valid one is longer."""


class ChannelListExchange:
    """This server's side of the channel list exchange. `on_fatal` is called for each conflict found after startup.

    `server_id` is the same for all servers of an FT group and for all nodes of a cluster, so that they ignore each
    other's lists and replies.

    In a cluster, each node sends the list when it starts, although it may not know of all channel moves yet. After
    that, only the leader sends and replies. A cluster node passes `clients`, the subjects for client requests, so that
    it can record the clients that connect before it becomes the leader.
    """

    def __init__(
        self,
        channels: Ownership,
        *,
        cluster_id: str,
        server_id: str,
        loop: asyncio.AbstractEventLoop,
        on_fatal: Callable[[PartitioningError], None],
        may_send: Callable[[], bool],
        clients: Subjects | None = None,
        **dialling: Unpack[ConnectOptions],
    ) -> None:
        self._channels = channels
        self._server_id = server_id
        self._is_clustered = clients is not None
        self._loop = loop
        self._on_fatal = on_fatal
        self._may_send = may_send
        self._subject = f"{lists.PREFIX}.{cluster_id}"
        self._inbox = new_inbox()
        self._link = Link(
            name=f"_NSS-{cluster_id}-pc",
            on_connected=self.send_again_soon,
            on_control=self._note_servers,
            **dialling,
        )
        self.connection = self._link.connection
        self._link.listen(self._subject, partial(self._handle, is_request=True))
        self._link.listen(self._inbox, partial(self._handle, is_request=False))
        self.missed = MissedConnects(monotonic_ns)
        if clients is not None:
            self._link.listen(clients.connect, self.missed.connect)
            self._link.listen(clients.close, self.missed.close)
        self.groups: set[str] = set()
        """The names of the other cluster groups that have sent a list or a reply."""
        self._is_started = False
        """Whether the channel list has been sent and the exchange is not closed."""
        self._startup_failure: asyncio.Future[None] | None = None
        """While `begin` waits for conflicts, the future that fails if one is reported. Otherwise None."""
        self._timer: asyncio.TimerHandle | None = None
        self._known_urls: frozenset[str] = frozenset()
        self._log_limit = RateLimit(REPEAT_INTERVAL_NS)

    async def begin(self) -> None:
        """Connect, send the channel list, and wait `CONFLICT_WAIT_S` for conflicts.

        Raises:
            PartitioningError: Another server has one of this server's channels, or a name is too long to be sent.
            NatsUnavailableError: No NATS server is reachable.

        """
        await self.connection.connect()
        self._send_list()
        self._is_started = True
        self._startup_failure = self._loop.create_future()
        self.send_again_soon()  # the subscription of a server that is also starting may not have propagated yet
        try:
            async with asyncio.timeout(CONFLICT_WAIT_S):
                await self._startup_failure
        except TimeoutError:
            logger.debug("No other server claims any of this server's channels")
        finally:
            self._startup_failure = None

    async def close(self) -> None:
        self._is_started = False
        if self._timer is not None:
            self._timer.cancel()
        await self.connection.close()

    # ---- sending the channel list

    def _send_list(self) -> None:
        """Publish the channel list, in several messages if needed. Raises PartitioningError if a name does not fit."""
        is_starting = not self._is_started or self._startup_failure is not None
        channels, max_payload = self._channels, self.connection.max_payload
        part = lists.CONFIGURED if channels.is_group else lists.WHOLE
        requests = tuple(lists.requests(self._server_id, channels.configured(), max_payload, part))
        server_id = self._server_id
        if self._is_clustered and (is_starting or len(requests) > 1):
            server_id += STARTING
            requests = tuple(lists.requests(server_id, channels.configured(), max_payload, part))
        if moved := channels.moved_here():
            requests += tuple(lists.requests(server_id, moved, max_payload, lists.MOVED))
        for request in requests:
            self._link.publish(self._subject, request, self._inbox)

    def send_again_soon(self) -> None:
        """Schedule a resend of the channel list, because a server may have missed it."""
        if self._is_started and self._timer is None:
            self._timer = self._loop.call_later(RESEND_DELAY_S, self._send_again)

    def _send_again(self) -> None:
        self._timer = None
        if self._startup_failure is None and not self._may_send():
            return
        try:
            self._send_list()
        except PartitioningError as error:
            self._fail(error)

    def _fail(self, error: PartitioningError) -> None:
        if self._startup_failure is not None:
            if not self._startup_failure.done():
                self._startup_failure.set_exception(error)
        elif self._is_started:
            self._on_fatal(PartitioningError(f"Partitioning error: {error}"))

    # ---- incoming messages

    def _note_servers(self, line: bytes) -> None:
        """Resend the channel list if an INFO line announces new NATS servers. Each INFO lists all servers."""
        if control.verb(line) is not control.Verb.INFO:
            return
        urls = control.info(line).get("connect_urls")
        known = self._known_urls
        self._known_urls = frozenset(map(str, urls if isinstance(urls, list) else ()))
        if self._known_urls - known:
            self.send_again_soon()

    def _handle(self, payload: bytes, reply: bytes, *, is_request: bool) -> None:
        if not payload:
            return
        try:
            server_id, data = lists.decode(payload)
            if server_id.removesuffix(STARTING) == self._server_id:
                return
            if server_id.startswith(CLUSTER_GROUP) and len(self.groups) < GROUPS_MAX:
                self.groups.add(server_id.removeprefix(CLUSTER_GROUP).removesuffix(STARTING)[:SHOWN_MAX])
            if is_request:
                self._answer(server_id, lists.decode_channels(data), reply, lists.part_of(payload))
            elif data:
                self._on_conflict(server_id, data.decode())
        except ValueError as error:
            if self._log_limit.admit("request", monotonic_ns()) is not None:
                logger.error("Error processing partitioning request: %s", error)  # noqa: TRY400  bad input

    def _answer(self, server_id: str, channels: list[str], reply: bytes, part: int) -> None:
        # Between cluster groups that both have ownership epochs, those decide who owns a moved channel.
        have_epochs = self._channels.is_group and part != lists.WHOLE
        if not self._may_send() or (have_epochs and part == lists.MOVED):
            return

        common = self._channels.common_with(channels, may_lag=have_epochs or server_id.endswith(STARTING))
        if common is not None and self._log_limit.admit(server_id, monotonic_ns()) is not None:
            logger.warning(
                "Server %s must exit: its channel %s belongs to this server", _shown(server_id), _shown(common)
            )
        self._link.publish(reply, lists.answer(self._server_id, common))

    def _on_conflict(self, server_id: str, channel: str) -> None:
        if self._channels.common_with([channel]) is None:
            raise ValueError(
                f"ignoring a conflict reported for channel {_shown(channel)}, which this server does not have"
            )
        if server_id.startswith(CLUSTER_GROUP) and self._channels.has_moved_here(channel):
            # That group's copy is stale, as after a restore. It exits when this one objects to its own list.
            raise ValueError(f"server {_shown(server_id)} does not know that channel {_shown(channel)} has moved here")
        text = f"channel {_shown(channel)} causes conflict with channels on server {_shown(server_id)}"
        self._fail(PartitioningError(text))


def _shown(name: str) -> str:
    """Quote and truncate a name for the log. It comes from the network and can be as long as a message."""
    return quote(name[:SHOWN_MAX])
