"""With partitioning, detects and repairs registrations that are out of date (O793, O794).

A server can miss a client's close and connect requests while another server answers them. A subscribe request names
only the client ID, so its subscription would then belong to the earlier connection, and end silently with that one. The
request therefore waits until the registered connection has answered a heartbeat. Meanwhile, a cluster group asks the
others for the client's current connection, which is called a *lookup*.

A server that does not know a connection fails its pings, which is how the client learns of lost subscriptions. A lookup
therefore never registers a connection whose subscriptions this cluster group may have lost (O786).
"""

from contextlib import suppress
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from server.broker.requests.client_merge import ClientMerge
from server.broker.requests.clients import Clients
from server.broker.requests.early_requests import REFUSED_KEY_MAX, Key
from server.broker.requests.marks import unproven_mark
from server.nats.reader import Message
from server.protocol import names
from store.machine import subscribers
from store.machine import subscribers_pb2 as pb
from store.machine.state import Client

FRESH_NS: Final = 1_000_000_000
"""How long after a connect or a heartbeat reply a client's subscribe requests need no new heartbeat. A broken route
between NATS servers, which could hide a reconnect of the client from this server, stays down at least this long."""

SILENCE_S: Final = 0.5
"""The time after which a client that has not answered the heartbeat is assumed to be busy, and still connected."""

LOOKUP_DELAY_S: Final = 0.2
"""Time that a request waits before other cluster groups are asked. Most connects are applied sooner."""

LOOKUP_TIMEOUT_S: Final = 4.0

AGE_MAX_DIGITS: Final = 20

LOOKUPS_MAX: Final = 1000
"""Maximum number of lookups that are started within `LOOKUP_DELAY_S`."""


class RegistrationCheck:
    """Checks registrations for subscribe requests, and exchanges them with other cluster groups."""

    def __init__(self, clients: Clients, subject_prefix: str, group: str) -> None:
        assert clients.early_requests is not None
        self.early_requests = clients.early_requests
        self.clients = clients
        self._shell = clients.shell
        self._merge = ClientMerge(clients.state, self._shell, clients, is_move=False)
        self.subject_prefix = subject_prefix
        """The prefix of lookup subjects. The asking cluster group appends its name and, if it was restored from a
        backup, the milliseconds since then. The others then report only connections made after that restore."""
        self.group = group
        """The name of this cluster group. If it is empty, no lookups are sent."""
        self._probing: set[int] = set()
        """The `Client.number` of each connection whose heartbeat reply is awaited, so that it is sent only one."""
        self._wanted: set[Key] = set()
        """The client IDs and connection IDs whose lookup waits for `LOOKUP_DELAY_S` to pass."""

    def check_alive(self, client: Client) -> bool:
        """Return whether the registered connection was recently seen alive. If not, send it a heartbeat.

        The client's waiting requests are retried when it replies. They are also retried after SILENCE_S without a reply
        or a "no responders" status, provided that the client was seen since this leader last connected to NATS.
        """
        clients = self.clients
        shell = self._shell
        heard_ns = clients.unapplied.heard_ns.get(client.client_id)
        is_doubted = heard_ns is None or heard_ns < clients.probes.reconnected_ns
        if not is_doubted and shell.monotonic_ns() - (heard_ns or 0) < FRESH_NS:
            return True
        if client.number in self._probing:
            return False

        self._probing.add(client.number)
        is_failing = clients.probes.heartbeats.is_failing(client.client_id)
        silence_timer = None
        if not (is_doubted or is_failing):
            silence_timer = shell.set_timeout(SILENCE_S, partial(self._confirmed, client, is_assumed=True))

        def replied(answer: bytes | None) -> None:
            self._probing.discard(client.number)
            if silence_timer is not None:
                silence_timer.cancel()
            if answer is not None:
                self._confirmed(client)

        clients.requests.send(client.heartbeat_inbox, b"", clients.heartbeat_sender.timeout_s, replied)
        return False

    def _confirmed(self, client: Client, *, is_assumed: bool = False) -> None:
        """Treat the connection as alive, and retry its waiting requests, unless another one is replacing it.

        `is_assumed` means that it has not answered the heartbeat within SILENCE_S.
        """
        clients = self.clients
        self._probing.discard(client.number)
        if clients.unapplied.client(client.client_id) is client:
            clients.note_heard(client.client_id, is_assumed=is_assumed)
            if client.client_id not in clients.connecting:
                self.early_requests.registered(client.client_id, client.conn_id)

    def ping(self, message: Message) -> None:
        """Answer a client's ping. If its connection is unknown, the ping first waits for the connect or a lookup."""
        if conn_id := self.clients.ping_if_registered(message):
            self.look_up_soon(conn_id)
            refuse = partial(self.clients.refuse_ping, message)
            self.early_requests.hold(conn_id, len(message.payload), retry=partial(self.ping, message), refuse=refuse)

    # ---- lookups

    def look_up_soon(self, key: Key) -> None:
        """Start a lookup of a client ID or connection ID after LOOKUP_DELAY_S, unless its requests are served first."""
        if not self.group or key in self._wanted:
            return
        if len(key) > REFUSED_KEY_MAX or len(self._wanted) >= LOOKUPS_MAX:
            return
        self._wanted.add(key)
        self._shell.call_later(LOOKUP_DELAY_S, partial(self._look_up, key))

    def _look_up(self, key: Key) -> None:
        """Ask the other cluster groups for the client's connection, if its requests are still not served."""
        self._wanted.discard(key)
        if not self.early_requests.is_wanted(key):
            return

        question = pb.Client(client_id=key) if isinstance(key, str) else pb.Client(conn_id=key)
        subject = self.subject_prefix + self.group
        state = self.clients.state
        # A restore from a backup may have lost the subscriptions of older connections, so limit their age (O786).
        if state.is_restored:
            subject += ".0"
        elif state.reopened_ns:
            age_max_ms = max(self._shell.wall_ns() - state.reopened_ns, 0) // 1_000_000
            subject += f".{age_max_ms}"
        self.clients.requests.send(subject, question.SerializeToString(), LOOKUP_TIMEOUT_S, self._found, is_own=True)

    def _found(self, answer: bytes | None) -> None:
        """Register the connection that a lookup has returned, unless its subscriptions here may be lost (O786)."""
        with suppress(DecodeError):
            # The client has no serial number in this store yet. A missing answer decodes to an invalid client.
            client = subscribers.decode_client(number=0, content=answer or b"")
            is_valid = names.is_client_id(client.client_id) and names.is_inbox(client.heartbeat_inbox)
            if is_valid and unproven_mark(client.client_id) not in self.clients.marks:
                self._merge.settle(client, lambda _result: None)

    def answer(self, message: Message) -> None:
        """Answer another cluster group's lookup, if the connection is registered here and replies to a heartbeat."""
        try:
            question = pb.Client.FromString(message.payload)
        except DecodeError:
            return

        clients = self.clients
        unapplied = clients.unapplied
        client = unapplied.client(question.client_id) or unapplied.client_of_connection(question.conn_id)
        group, _, age_max_ms = message.subject.removeprefix(self.subject_prefix.encode()).partition(b".")
        if client is None or not message.reply or group == self.group.encode():
            return
        if age_max_ms and not self._is_younger(client, age_max_ms):
            return

        def replied(answer: bytes | None) -> None:
            if answer is not None:
                clients.output.send(message.reply, subscribers.encode_client(client))

        clients.requests.send(client.heartbeat_inbox, b"", LOOKUP_TIMEOUT_S, replied)

    def _is_younger(self, client: Client, age_ms: bytes) -> bool:
        """Return whether the client is known to have connected less than `age_ms`, a decimal number, ago."""
        accepted_ns = self.clients.unapplied.accepted_ns.get(client.client_id)
        if accepted_ns is None or not age_ms.isdigit() or len(age_ms) > AGE_MAX_DIGITS:
            return False
        return self._shell.monotonic_ns() - accepted_ns < int(age_ms) * 1_000_000
