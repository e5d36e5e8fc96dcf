"""Passes client traffic to the broker while this node is the leader, and reports NATS reconnects and writability."""

import logging
from collections.abc import Callable
from dataclasses import replace

from server.broker.ingest.parser import IngestParser
from server.clock import clock_functions
from server.config.nats_urls import QueueGroupMode
from server.monitoring.source import NodeTraffic
from server.nats.connection import DEFAULT_MAX_PAYLOAD, ConnectOptions, NatsConnection
from server.node.leader.leadership import Leadership
from server.protocol import responses

logger = logging.getLogger(__name__)


class ClientRouter:
    """Owns the NATS connection for client traffic, which stays open whether or not this node is the leader."""

    def __init__(
        self,
        dialling: ConnectOptions,
        *,
        cluster_id: str,
        server_id: str,
        on_fatal: Callable[[BaseException], None],
        queue_groups: QueueGroupMode,
    ) -> None:
        """Create the NATS connection for client traffic, without connecting.

        `on_fatal` must also stop the Raft node, because a node that cannot serve must not remain the leader.
        """
        self._on_fatal = on_fatal
        self._wall_ns, _ = clock_functions()
        self.leadership: Leadership | None = None
        """The components that serve clients while this node is the leader, or None if it is not the leader."""

        self.refusal = ""
        """The error with which publishes are refused while they cannot be stored. Otherwise empty."""
        self._space_refusal = ""
        self._is_store_deleted = False
        self.shortage = ""
        """The description, for operators, of the lack of storage space that is affecting this node. Otherwise empty."""

        self.connects = 0
        """How often the connection has been established, including the first time."""
        self._earlier_traffic = NodeTraffic()
        """The client traffic counters accumulated during this process's earlier terms as leader."""
        self._earlier_stuck_count = 0

        self.parser = IngestParser(DEFAULT_MAX_PAYLOAD)
        self.connection = NatsConnection(
            name=f"_NSS-{cluster_id}-general",
            receiver=self,
            on_connected=self._connected,
            on_disconnected=lambda _reason: None,
            on_writable=self._writable,
            reply_probe_subject=f"_INBOX.{server_id}",
            queue_groups=queue_groups,
            **dialling,
        )

    def begin_leadership(self, leadership: Leadership) -> None:
        """Pass client traffic to `leadership` until `end_leadership` is called."""
        self.leadership = leadership

    def end_leadership(self) -> None:
        """Stop serving clients as the leader, if this node was, and add that term's traffic counters to the totals."""
        if self.leadership is not None:
            self.leadership.end()
            self._earlier_traffic = self.traffic()
            self._earlier_stuck_count = self.silent_subscriptions
            self.leadership = None

    def refuse_publishes(self, refusal: str, shortage: str) -> None:
        """Refuse all publishes with the error `refusal` because storage is nearly full, or accept them if it is empty.

        The setting persists across leader changes. `shortage` describes the lack of storage space for operators.
        """
        self._space_refusal = refusal
        self.shortage = shortage
        self._update_refusal()

    def set_store_deleted(self, is_deleted: bool) -> None:
        """Refuse all publishes while the store or the journal is deleted, because a restart would lose them."""
        self._is_store_deleted = is_deleted
        self._update_refusal()

    def _update_refusal(self) -> None:
        self.refusal = responses.DELETED_STORE if self._is_store_deleted else self._space_refusal
        if self.leadership is not None:
            self.leadership.refuse_publishes(self.refusal)

    def is_confirmed_leader(self) -> bool:
        """Return whether this node is the leader and holds its lease. A leader without one may have stale state."""
        return self.leadership is not None and self.leadership.shell.confirm()

    @property
    def silent_subscriptions(self) -> int:
        """The number of times that delivery to a subscription was found stuck (a bug) since the process started."""
        return self._earlier_stuck_count + (0 if self.leadership is None else self.leadership.stuck_count)

    def traffic(self) -> NodeTraffic:
        """Return the client messages and bytes received and sent during all of this process's terms as leader."""
        # The parser outlives each leadership, so its counters are already totals.
        past = replace(
            self._earlier_traffic,
            in_msgs=self.parser.received_count,
            in_bytes=self.parser.received_bytes,
            refused=dict(self.parser.refused_counts),
        )
        if self.leadership is None:
            return past

        components = self.leadership.components
        sent = components.delivery_context.totals
        return replace(
            past,
            out_msgs=past.out_msgs + sent.delivered + sent.redelivered,
            out_bytes=past.out_bytes + sent.sent_bytes,
            redelivered_msgs=past.redelivered_msgs + sent.redelivered,
            lost_msgs=past.lost_msgs + sent.lost + components.refusal_log.lost_dead_letters,
            dead_letters=past.dead_letters + sent.dead_letters,
            dropped_msgs=past.dropped_msgs + sent.dropped,
        )

    def on_data(self, data: bytes) -> bool:
        """Parse bytes from NATS, adding publishes to the open batch. Return True to be called again for remaining work.

        On the leader, `finish_iteration` then proposes the batch as a log entry, unless one is in flight, and flushes
        the output. A ProtocolError propagates to the connection, which then reconnects.
        """
        parser = self.parser
        parser.feed(data, self._wall_ns())
        may_have_input = parser.work_left <= 0
        if parser.control:
            for line in parser.take_control():
                self.connection.on_control(line)

        if self.leadership is None:
            return may_have_input

        shell = self.leadership.shell
        try:
            shell.follow_ups.run(shell.finish_iteration)
        except Exception as error:
            logger.exception("failed to process client traffic")
            self._on_fatal(error)
        return may_have_input or shell.is_catching_up

    def _connected(self) -> None:
        self.connects += 1
        self.parser.reset_connection()
        if self.leadership is not None:
            self.leadership.on_connected()

    def _writable(self) -> None:
        if self.leadership is not None:
            self.leadership.on_writable()
