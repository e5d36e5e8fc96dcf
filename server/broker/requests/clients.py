"""Handles the connect, close and ping requests of clients (B40 to B77, B105, B345).

With partitioning, a client proceeds as soon as any server has answered its connect request. A *missed* request is one
that this leader may not have received. A separate NATS connection records those, and the leader replays them.

*Cluster groups* are clusters that divide the channels among them. They also learn of connections from each other, so a
connect request can arrive after its connection was registered, or even closed. They recognise a connection by its
*digest*, a hash of its heartbeat inbox and connection ID.
"""

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, NamedTuple, Protocol

from google.protobuf.message import DecodeError

from server.broker.delivery.clients.probes import Probes
from server.broker.heartbeats import HeartbeatSender
from server.broker.ingest.batches import Done
from server.broker.outgoing_requests import OutgoingRequests
from server.broker.refusal_log import RefusalLog
from server.broker.requests.arrival_order import ArrivalOrder
from server.broker.requests.disconnects import Disconnects
from server.broker.requests.early_requests import EarlyRequests
from server.broker.requests.marks import ClientMarks, doubtful_mark, unproven_mark
from server.broker.shell import Shell
from server.config.models.model import Options
from server.nats import reserved
from server.nats.reader import NO_SID, Message
from server.protocol import names, responses
from server.protocol.connect_response import connect_response
from server.protocol.stan_pb2 import (
    CloseRequest,
    CloseResponse,
    ConnectRequest,
    ConnectResponse,
    Ping,
    PingResponse,
)
from server.protocol.subjects import Subjects
from store.entries.operations import ConnectClient
from store.machine import refusals
from store.machine.closed_connections import digest
from store.machine.state import Client, Refusal, Result

logger = logging.getLogger(__name__)

DUPLICATE_PROBE_S: Final = 0.5
"""Time in which a registered client must reply when another client connects with its ID (B50), or to an operator."""

LATE_CONNECT_S: Final = 5.0
"""The delay before a heartbeat decides whether a close request meant the registered connection or an earlier one with
its client ID (O792). It gives a new connection's heartbeat subscription time to reach this server's NATS server."""


class _Reading(NamedTuple):
    """When and how a cluster group has read a connect request."""

    monotonic_ns: int
    is_replayed: bool


class MissedConnectSource(Protocol):
    """The missed connect requests, as (payload, reply subject) pairs. `MissedConnects` implements it."""

    def has(self, client_id: str) -> bool:
        """Return whether `client_id` has a missed connect request."""

    def take_one(self, client_id: str) -> tuple[bytes, bytes] | None:
        """Remove and return the missed connect request of `client_id`, if there is one."""

    def client_ids(self) -> list[str]:
        """Return the clients that have a missed connect request, oldest first."""

    def answered(self, client_id: str, reply: bytes) -> None:
        """Discard the recorded copy of a client's connect request, which needs no replay: this leader has replied."""


class Clients:
    """Handles requests and heartbeats. It tracks the connects in progress; registered clients are in the store."""

    def __init__(
        self,
        *,
        options: Options,
        shell: Shell,
        probes: Probes,
        disconnects: Disconnects,
        requests: OutgoingRequests,
        subjects: Subjects,
        refusal_log: RefusalLog,
        missed: MissedConnectSource | None,
    ) -> None:
        self.disconnects = disconnects
        self.requests = requests
        self.subjects = subjects
        self.refusal_log = refusal_log
        self.missed = missed
        """The record of the connect requests that may have to be replayed, or None if this server keeps none."""
        self._is_grouped = disconnects.is_recording
        """Whether this server belongs to a cluster group."""
        self.batches = disconnects.batches
        self.unapplied = disconnects.unapplied
        self.state = disconnects.state
        self.shell = shell
        self.probes = probes
        self.output = shell.output
        self.heartbeat_sender = HeartbeatSender(
            self, self.state, self.unapplied, shell, disconnects.heartbeats, requests, options.hb_timeout_ns / 1e9
        )
        self.arrivals = ArrivalOrder()
        """The order of recent requests. It stays empty without partitioning."""
        self.connecting: dict[str, bytes] = {}
        """The reply subject of each connect request in progress, by client ID."""
        self.early_requests = EarlyRequests(shell, self.connecting) if options.partitioning else None
        self._probing: dict[str, bytes] = {}
        """The reply subjects of the connects that wait to learn whether their client ID's current owner is alive."""
        self.marks = ClientMarks(self.state, self.batches)
        self.shell.at_end(self._refuse_probing)

    def connect(self, message: Message) -> None:
        """Register a client, or reply with the first failed check (B40).

        If the client ID is in use, its current owner is first sent a heartbeat to see whether it is alive (B50).
        """
        reply = message.reply
        try:
            request = ConnectRequest.FromString(message.payload)
        except DecodeError:
            self._refuse_connect(reply, responses.INVALID_CONNECT, ConnectRequest())
            return

        if error := _connect_error(request):
            self._refuse_connect(reply, error, request)
            return

        client_id = request.clientID
        is_replayed = message.sid == NO_SID
        if self.early_requests is not None and not is_replayed:
            self.arrivals.note_connect(_digest(request))

        if self._was_closed(request):
            # A late request must not revive a closed connection, so it is ignored (O790).
            self._note_answered(client_id, reply)
            return
        if client_id in self.connecting:
            # A saved copy of this very request may have been replayed first. It is answered when that one completes.
            is_same_request = self.missed is not None and self.connecting[client_id] == reply
            if not is_same_request:
                self._connect_while_connecting(message, request)
            return

        client = self.unapplied.client(client_id)
        if client and self._is_grouped and client.digest == _digest(request):
            # This very connection is already registered, for example because another cluster group reported it.
            self.unapplied.unconfirmed.discard(client_id)
            self._accept(request, reply)
            return

        self.connecting[client_id] = reply
        reading = _Reading(self.shell.monotonic_ns(), is_replayed) if self._is_grouped else None
        if client is None:
            self._register(request, reply, reading)
            return

        self._probing[client_id] = reply
        self.unapplied.contested.add(client_id)
        self.probe(client, lambda is_answered: self._probed(client, request, reply, reading, is_answered=is_answered))

    def probe(self, client: Client, done: Callable[[bool], None]) -> None:
        """Send a heartbeat now. `done` receives whether the client has answered, unless the leadership ends first."""
        self.requests.send(client.heartbeat_inbox, b"", DUPLICATE_PROBE_S, lambda answer: done(answer is not None))

    def check_exited(self, client: Client, done: Callable[[bool], None]) -> None:
        """Send a heartbeat now. `done` receives whether NATS has reported that the client is not connected to it."""
        self.requests.check_no_responders(client.heartbeat_inbox, DUPLICATE_PROBE_S, done)

    def note_subscribe(self, client_id: str, inbox: str) -> None:
        """Record that a subscribe request has arrived, so that no later connection inherits it (O1095)."""
        is_missed = self.missed is not None and self.missed.has(client_id)
        if is_missed or client_id in self.connecting or self.unapplied.client(client_id) is not None:
            self.arrivals.note_subscribe(client_id, inbox)
        else:
            # No connection that could have sent it is known, so it may have overtaken its connect request (B143).
            self.arrivals.forget_subscribe(client_id, inbox)

    @property
    def has_waiting_requests(self) -> bool:
        """Whether a connect waits for the probe of a client with the same ID, or another request for its connect."""
        return bool(self._probing) or (self.early_requests is not None and self.early_requests.is_holding)

    def _was_closed(self, request: ConnectRequest) -> bool:
        return self._is_grouped and self.is_closed(_digest(request), request.clientID)

    def is_closed(self, connection: bytes, client_id: str) -> bool:
        """Return whether this cluster group has closed or is closing the connection with this hash (O790)."""
        if not self._is_grouped:
            return False
        state = self.state
        closing = None if self.unapplied.client(client_id) else state.clients.get(client_id)
        return connection in state.closed or (closing is not None and closing.digest == connection)

    def _connect_while_connecting(self, message: Message, request: ConnectRequest) -> None:
        """Handle a connect request whose client ID is that of a connect in progress.

        It is refused, except in a cluster group, where it waits: another cluster group may have closed the earlier one.
        """

        def refuse() -> None:
            self._refuse_connect(message.reply, responses.DUPLICATE_CLIENT_ID, request)

        def timed_out() -> None:
            if request.clientID in self.connecting:
                refuse()
            else:
                self.connect(message)

        if self.early_requests is None or not self._is_grouped:
            refuse()
        else:
            retry = partial(self.connect, message)
            self.early_requests.hold(
                request.clientID, len(message.payload), retry=retry, refuse=timed_out, always_waits=True
            )

    def register_known(self, client: Client, done: Done, *, may_predate_restore: bool) -> None:
        """Register a connection that another cluster group has accepted, in place of any with the same client ID.

        If its subscriptions here may be lost, for example in a restore from a backup, it is closed at its first ping so
        that the client notices. If its connect request arrives first, it had not subscribed yet, and stays open (O786).
        """
        client_id = client.client_id
        assert client_id not in self.connecting
        self.connecting[client_id] = b""  # there is no request to reply to
        began_ns = self.shell.monotonic_ns()
        if client.conn_id and (may_predate_restore or unproven_mark(client_id) in self.marks):
            self.marks.add(doubtful_mark(client.conn_id))

        def registered(result: Result) -> None:
            del self.connecting[client_id]
            if not isinstance(result, Refusal) and self.unapplied.client(client_id) is not None:
                self.unapplied.unconfirmed.add(client_id)
                self.note_heard(client_id, heard_ns=began_ns)
                self.heartbeat_sender.start(client_id)
                if self.early_requests is not None:
                    self.early_requests.registered(client_id, client.conn_id)
            done(result)

        if self.unapplied.client(client_id) is not None:
            self.disconnects.begin(client_id, lambda _result: None)
        operation = ConnectClient(
            client_id, client.conn_id, client.heartbeat_inbox, client.protocol, client.ping_interval_s,
            client.ping_max_out,
        )  # fmt: skip
        self.disconnects.connect_after_close(client_id, lambda: self.batches.add(operation, registered))

    def connect_missed(self) -> Iterator[None]:
        """Register the clients whose connect requests this leader has missed so far, one per step (O475)."""
        if self.missed is None:
            return
        for client_id in self.missed.client_ids():
            self.connect_if_missed(client_id)
            yield

    def connect_if_missed(self, client_id: str) -> None:
        """Replay the client's missed connect request, if any. It may have reconnected without this leader noticing."""
        connect = None if self.missed is None else self.missed.take_one(client_id)
        if connect is not None:
            payload, reply = connect
            self._replay_connect(Message(NO_SID, b"", reply, b"", payload))

    def _replay_connect(self, message: Message) -> None:
        """Handle a missed connect request, unless its connection is registered or the client is connecting.

        The request is also dropped if a subscription of the new connection may have been registered under the client's
        previous one. Replacing that connection would end the subscription without the client noticing (O786).
        """
        try:
            request = ConnectRequest.FromString(message.payload)
        except DecodeError:
            return

        client = self.unapplied.client(request.clientID)
        if client is not None and client.conn_id == request.connID and client.heartbeat_inbox == request.heartbeatInbox:
            return
        if request.clientID in self.connecting or unproven_mark(request.clientID) in self.marks:
            return
        self.connect(message)

    def close(self, message: Message, arrival: int | None = None) -> None:
        """Handle a close request (B105), which identifies the client only by its client ID (B55).

        `arrival` is its place in `arrivals`, if it had to wait.
        """
        reply = message.reply
        try:
            client_id = CloseRequest.FromString(message.payload).clientID
        except DecodeError:
            self._refuse_close(message, responses.INVALID_CLOSE)
            return

        client = self.unapplied.client(client_id)
        if client is None:
            refuse = partial(self._refuse_close, message, responses.UNKNOWN_CLIENT_ID)
            if self.early_requests is None:
                refuse()
                return
            # An immediate refusal could reach the client before the successful reply from another server.
            # This close applies only to a connect that was read before it. A later connect starts a new connection.
            is_connecting = client_id in self.connecting
            retry = partial(self.close, message, self.arrivals.latest if arrival is None else arrival)
            self.early_requests.hold(
                client_id,
                len(message.payload),
                retry=retry if is_connecting else refuse,
                refuse=refuse,
                always_waits=True,
            )
        elif arrival is not None and self.arrivals.connected_after(arrival, client.digest):
            # The replay of a later connect request has overtaken this close (O1095).
            self._refuse_close(message, responses.UNKNOWN_CLIENT_ID)
        elif client_id in self.unapplied.unconfirmed:
            # This connection was learned from another cluster group, so the request may be meant for an earlier one
            # with the same client ID. A heartbeat decides (O792).
            self._answer_close(reply, "")
            self.shell.call_later(LATE_CONNECT_S, partial(self._close_unless_alive, client))
        else:
            if self.early_requests is not None and client_id not in self.connecting:
                # Otherwise the client's next connection would inherit its waiting subscribe requests.
                self.early_requests.refuse(client_id)
            self.disconnects.begin(
                client_id,
                lambda result: self._answer_close(reply, result.text if isinstance(result, Refusal) else ""),
                is_clean=True,
            )

    def _close_unless_alive(self, client: Client) -> None:
        """Close a connection learned from another cluster group, unless it answers or its connect request arrives."""

        def replied(answer: bytes | None) -> None:
            is_unconfirmed = client.client_id in self.unapplied.unconfirmed
            if answer is None and is_unconfirmed and self.unapplied.client(client.client_id) is client:
                self.disconnects.begin(client.client_id, lambda _result: None, is_clean=True)

        self.requests.send(client.heartbeat_inbox, b"", self.heartbeat_sender.timeout_s, replied)

    def ping(self, message: Message) -> None:
        """Reply to a client's ping immediately, without a log entry (B70 to B76)."""
        if self.ping_if_registered(message):
            self.refuse_ping(message)

    def ping_if_registered(self, message: Message) -> bytes | None:
        """Answer a registered connection's ping, or ignore a malformed one, and return None.

        If the connection is unknown or must be closed, return its ID and leave the reply to the caller.
        """
        try:
            conn_id = Ping.FromString(message.payload).connID
        except DecodeError:
            return None
        if not conn_id:
            return None

        client = self.unapplied.client_of_connection(conn_id)
        if client is None:
            return conn_id
        if self._may_lack_subscriptions(client):
            # A failed ping is how the client learns that it has lost subscriptions (O786).
            self.disconnects.begin(client.client_id, lambda _result: None)
            return conn_id

        self.output.send(message.reply, b"")
        self.heartbeat_sender.expedite(client.client_id)
        return None

    def refuse_ping(self, message: Message) -> None:
        self.output.send(message.reply, PingResponse(error=responses.CLIENT_REPLACED).SerializeToString())

    def heartbeat_ended(self, client_id: str, *, is_answered: bool) -> None:
        self.probes.heartbeat_ended(client_id, is_answered=is_answered)
        if is_answered:
            self.note_heard(client_id)

    def time_out(self, client_id: str) -> None:
        """Close a client that has missed too many consecutive heartbeats (B341)."""
        if self.unapplied.client(client_id) is not None:
            logger.error("[Client:%s] Timed out on heartbeats", client_id)
            self.disconnects.begin(client_id, lambda _result: None)

    def _may_lack_subscriptions(self, client: Client) -> bool:
        """Return whether the client may believe that it has subscriptions which this server has lost."""
        is_from_backup = client.number < self.state.restored_clients
        return is_from_backup or (self._is_grouped and doubtful_mark(client.conn_id) in self.marks)

    def _refuse_probing(self) -> None:
        """Refuse all connect requests that wait for a duplicate client ID check, as this node stops leading (B400)."""
        for reply in self._probing.values():
            self._refuse_connect(reply, responses.NOT_LEADER, ConnectRequest())
        self._probing.clear()

    def _probed(
        self, old: Client, request: ConnectRequest, reply: bytes, reading: _Reading | None, *, is_answered: bool
    ) -> None:
        """Refuse the connect if the current owner of the client ID replied, and otherwise replace that client (B50)."""
        del self._probing[old.client_id]
        self.unapplied.contested.discard(old.client_id)

        if is_answered or self._was_closed(request):
            self.connecting.pop(request.clientID, None)
            self._refuse_connect(reply, responses.DUPLICATE_CLIENT_ID, request)
            if is_answered and self.unapplied.client(old.client_id) is old:
                self.note_heard(old.client_id)
            if self.early_requests is not None:
                # Retry the requests that have waited while two connections claimed the client ID.
                self.early_requests.registered(old.client_id, old.conn_id)
            return

        if self.unapplied.client(old.client_id) is old:
            self.disconnects.begin(old.client_id, lambda _result: None)
        self._register(request, reply, reading, "Replaced old client")

    def _register(
        self, request: ConnectRequest, reply: bytes, reading: _Reading | None, log_text: str = "Connected"
    ) -> None:
        """Propose the registration of a client. `log_text` describes the event in the debug log.

        `reading` is None without cluster groups.
        """
        assert request.clientID in self.connecting
        assert request.clientID not in self._probing
        operation = ConnectClient(
            client_id=request.clientID,
            conn_id=request.connID,
            heartbeat_inbox=request.heartbeatInbox,
            protocol=request.protocol,
            ping_interval_s=request.pingInterval,
            ping_max_out=request.pingMaxOut,
        )

        def propose() -> None:
            if self._was_closed(request):  # recorded while it waited for the close
                del self.connecting[request.clientID]
            else:
                self.batches.add(operation, lambda result: self._registered(request, reply, result, reading, log_text))

        self.disconnects.connect_after_close(request.clientID, propose)

    def _registered(
        self, request: ConnectRequest, reply: bytes, result: Result, reading: _Reading | None, log_text: str
    ) -> None:
        """Reply to a connect request, once Raft has applied or refused the client's registration (B42, B43)."""
        self.connecting.pop(request.clientID, None)
        if result == refusals.DUPLICATE_CLIENT_ID:
            # A channel has meanwhile moved here from another cluster group, and has brought along the client's previous
            # connection. Start over, so that `connect` treats that connection as the ID's current owner.
            self.connect(Message(NO_SID, b"", reply, b"", request.SerializeToString()))
            return
        if isinstance(result, Refusal):
            self.refusal_log.registration(request.clientID, result.text)
            self._refuse_connect(reply, result.text, request)
            return

        if self.unapplied.client(request.clientID) is not None:  # otherwise it is already closing or closed
            self.heartbeat_sender.start(request.clientID)
            if reading is not None and not reading.is_replayed:
                # The time of the first reading tells if a connection is newer than a restore (O786).
                self.unapplied.accepted_ns[request.clientID] = reading.monotonic_ns

        logger.debug("[Client:%s] %s (Inbox=%s)", request.clientID, log_text, request.heartbeatInbox)
        self._accept(request, reply, heard_ns=reading.monotonic_ns if reading else None)
        if self.early_requests is not None:
            self.early_requests.registered(request.clientID, request.connID)

    def _accept(self, request: ConnectRequest, reply: bytes, heard_ns: int | None = None) -> None:
        """Reply to a successful connect request with the subjects for the client's further requests."""
        self._note_answered(request.clientID, reply)
        self.note_heard(request.clientID, heard_ns=heard_ns)
        if self._is_grouped:
            self.marks.discard(doubtful_mark(request.connID))

        self.output.send(reply, connect_response(self.subjects, request))

    def note_heard(self, client_id: str, *, is_assumed: bool = False, heard_ns: int | None = None) -> None:
        """Record that the client is alive, so that its next subscribe requests need not wait for a heartbeat.

        `heard_ns` is when it was heard, if not now. A registration passes the time at which it began: while its log
        entry is committed, the client can give up and connect again, through another cluster group (O793).
        With `is_assumed`, it has not answered, so a cluster group also records that it may have reconnected (O786).
        """
        if self.early_requests is not None and self.unapplied.client(client_id) is not None:
            self.unapplied.heard_ns[client_id] = self.shell.monotonic_ns() if heard_ns is None else heard_ns
            if self._is_grouped:
                if is_assumed:
                    self.marks.add(unproven_mark(client_id))
                else:
                    self.marks.discard(unproven_mark(client_id))

    def _note_answered(self, client_id: str, reply: bytes) -> None:
        """Note that this leader has dealt with a connect request, so that it is not replayed as a missed one.

        If it were replayed later, it could replace a newer client with the same ID that is briefly unresponsive.
        """
        if self.missed is not None:
            self.missed.answered(client_id, reply)

    def _refuse_connect(self, reply: bytes, text: str, request: ConnectRequest) -> None:
        self.refusal_log.connect(request, text)
        if text == responses.DUPLICATE_CLIENT_ID:
            self._note_answered(request.clientID, reply)
        self.output.send(reply, ConnectResponse(error=text).SerializeToString())

    def _refuse_close(self, message: Message, text: str) -> None:
        self.refusal_log.close(message, text)
        self._answer_close(message.reply, text)

    def _answer_close(self, reply: bytes, text: str) -> None:
        self.output.send(reply, CloseResponse(error=text).SerializeToString())


def _connect_error(request: ConnectRequest) -> str:
    """Return the error for the first invalid field of a connect request, or ""."""
    if not names.is_inbox(request.heartbeatInbox) or reserved.refuses(request.heartbeatInbox):
        return responses.INVALID_CONNECT
    if not names.is_client_id(request.clientID):
        return responses.INVALID_CLIENT_ID
    if max(len(request.clientID), len(request.connID)) > names.ID_MAX_BYTES:
        return responses.LONG_ID
    return ""


def _digest(request: ConnectRequest) -> bytes:
    return digest(request.heartbeatInbox, request.connID)
