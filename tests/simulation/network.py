"""The NATS cluster of the simulation and of conformance tests in virtual time, and the sockets that connect to it.

Each node has its own NATS server, which is named after it, and clients connect to further servers. Each direction
of a route carries messages and changes of subscriptions in order, or not at all. A message is sent to the servers that
are known to have a subscriber, and is matched to subscriptions when it arrives. A member of a queue group receives it
only if the sender's server knew that queue group. Only the Raft connections may also suffer random loss, duplication
and reordering, which NATS itself never causes.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Container
from dataclasses import dataclass
from typing import Final, NamedTuple

from server.nats.address import Address
from tests.support.clocks.moved_loop import NS, Clock, MovedLoop
from tests.support.network.nats_wire import NO_RESPONDERS, encode_message, split, wildcard

from .violation import ViolationError

LOCAL_S: Final = 0.0001
"""The latency between a process and its NATS server, in seconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkFaults:
    """The random misbehaviour of the network, in probabilities and seconds."""

    spike: float = 0.0
    """The probability that a Raft frame is delayed by up to `spike_s`."""
    spike_s: float = 0.0
    loss: float = 0.0
    duplicate: float = 0.0
    is_fifo: bool = True
    client_spike: float = 0.0
    """The probability that any other message, and those that follow it, are delayed by up to `client_spike_s`."""
    client_spike_s: float = 0.0


class Connection:
    """A connection to the NATS server `server`. Subclasses implement `arrive`."""

    is_raft = False

    def __init__(self, network: Network, server: str) -> None:
        self.network = network
        self.server = server
        self.is_up = True
        self.subjects: dict[int, str] = {}
        self.arrivals: dict[str, float] = {}
        """The arrival time of this connection's last Raft frame at each server."""

    def arrive(self, sid: int, subject: str, reply: str, payload: bytes | None) -> None:
        """Receive a message. A payload of None is a "no responders" reply."""
        raise NotImplementedError

    def disconnect(self) -> None:
        """Break the connection, and drop its subscriptions."""
        self.is_up = False
        for sid in list(self.subjects):
            self.network.unsubscribe(self, sid)


class _Message(NamedTuple):
    subject: str
    reply: str
    payload: bytes | None
    sent_ns: int
    queues: Container[str] = ("",)
    """The queue groups that the sender's server knew, and "" for ordinary subscriptions."""


@dataclass(slots=True)
class _Interest:
    """A subscription, with the times at which the other servers learn of its beginning and its end."""

    connection: Connection
    server: str
    sid: int
    queue: str
    since: dict[str, float]
    until: dict[str, float] | None = None

    def is_known(self, server: str, now: float) -> bool:
        return self.since.get(server, 0.0) <= now and (self.until is None or now < self.until.get(server, 0.0))


class Network:
    """All NATS servers and the routes between them. `disturb` is called for each delay that clients may notice.

    `chance` draws numbers from 0 to 1. By default, all messages and PONGs within a server have the same latency.
    """

    def __init__(
        self,
        time: Clock,
        chance: Callable[[], float] = lambda: 0.0,
        disturb: Callable[[float, float], None] | None = None,
    ) -> None:
        self.time = time
        self.faults = NetworkFaults()
        self.places: dict[str, float] = defaultdict(float)
        """The position of each server on a line, in seconds, so that no detour is faster than the direct route."""
        self.shared: dict[str, str] = {}
        """The nodes whose connections, apart from Raft's, go to another node's server."""
        self.offline: set[str] = set()
        """The servers that accept no connections."""
        self.watch: Callable[[Connection, str, str, bytes | None], None] | None = None
        """Called with the connection, subject, reply subject and payload of each message that arrives."""
        self.frames = 0
        """The number of messages that nodes have sent on their Raft connections."""
        self.taps: dict[str, Callable[[bytes], None]] = {}
        """For some subjects, a function that sees each payload when it is sent, whether or not it will arrive."""
        self.sent_ns = 0
        """When the message that is arriving was sent."""
        self._chance = chance
        self._disturb = disturb
        self._by_subject: dict[str, dict[object, _Interest]] = defaultdict(dict)
        self._arrivals: dict[tuple[str, str], float] = {}
        """The last arrival time on each direction of a route, apart from Raft frames."""
        self._wildcards: dict[str, Callable[[str], object]] = {}
        self._cuts: Counter[tuple[str, str]] = Counter()
        self._slow_s: dict[tuple[str, str], float] = {}
        self._epochs: Counter[tuple[str, str]] = Counter()

    # ---- faults

    def cut(self, pairs: list[tuple[str, str]]) -> Callable[[], None]:
        """Block the routes from the first to the second server of each pair, until the returned function is called."""
        cuts = self._cuts
        cuts.update(pairs)
        return lambda: cuts.subtract(pairs)

    def slow(self, source: str, destination: str, seconds: float) -> None:
        """Set the extra delay of one direction of a route. 0 removes it."""
        self._slow_s[source, destination] = seconds

    def lose(self, first: str, second: str) -> None:
        """Drop all messages in flight between two servers."""
        self._epochs.update(((first, second), (second, first)))

    def heal(self) -> None:
        """End all faults."""
        self._cuts = Counter()
        self._slow_s.clear()
        self.offline.clear()
        self.faults = NetworkFaults()

    # ---- messages

    def subscribe(self, connection: Connection, sid: int, subject: str, queue: str = "") -> None:
        """Subscribe. Other servers route messages to the subscription once they have learned of it."""
        if sid in connection.subjects:
            return
        connection.subjects[sid] = subject
        self._by_subject[subject][connection, sid] = _Interest(
            connection, connection.server, sid, queue, self._announce(connection)
        )
        if matches := wildcard(subject):
            self._wildcards[subject] = matches

    def unsubscribe(self, connection: Connection, sid: int) -> None:
        """End a subscription. Other servers route messages to its server until they have learned of that."""
        subject = connection.subjects.pop(sid)
        interests, key = self._by_subject[subject], object()
        interests[key] = interest = interests.pop((connection, sid))
        interest.until = self._announce(connection)
        self.time.at(max(interest.until.values(), default=self.time.now), self._forget, subject, key)

    def _forget(self, subject: str, key: object) -> None:
        del self._by_subject[subject][key]
        if not self._by_subject[subject]:
            del self._by_subject[subject]
            self._wildcards.pop(subject, None)

    def _announce(self, connection: Connection) -> dict[str, float]:
        """Return when each other server learns of a change of subscriptions. Raft's subscriptions are known at once."""
        source, others = connection.server, () if connection.is_raft else self.places
        return {other: self._queue((source, other), 0.0) for other in others if other != source}

    def _queue(self, route: tuple[str, str], extra_s: float) -> float:
        """Return the arrival time of something that is sent over a route now, after all that was sent before."""
        delay_s = abs(self.places[route[0]] - self.places[route[1]]) + self._slow_s.get(route, 0.0) + extra_s
        when = (self.time.now_ns + round(delay_s * NS)) / NS  # exactly what `now` will be then
        when = self._arrivals[route] = max(when, self._arrivals.get(route, 0.0))
        return when

    def _interests(self, subject: str) -> list[_Interest]:
        patterns = [subject, *(pattern for pattern, matches in self._wildcards.items() if matches(subject))]
        return [one for pattern in patterns for one in self._by_subject.get(pattern, {}).values()]

    def publish(self, sender: Connection, subject: str, reply: str, payload: bytes) -> None:
        """Send a message to all servers that are known to have subscribers."""
        faults, chance, now = self.faults, self._chance, self.time.now
        self.frames += sender.is_raft
        if subject in self.taps:
            self.taps[subject](payload)
        known = [one for one in self._interests(subject) if one.is_known(sender.server, now)]
        message = _Message(subject, reply, payload, self.time.now_ns, {"", *(one.queue for one in known)})
        for server in dict.fromkeys(one.server for one in known):
            if not (sender.is_raft and chance() < faults.loss):
                for _ in range(1 + (sender.is_raft and chance() < faults.duplicate)):
                    self._carry(sender, server, message)
        if reply and not known:
            self.time.later(LOCAL_S, self._deliver, sender.server, _Message(reply, "", None, self.time.now_ns), sender)

    def _carry(self, sender: Connection, server: str, message: _Message) -> None:
        route, faults, chance = (sender.server, server), self.faults, self._chance
        if self._cuts.get(route):
            return
        if sender.is_raft:
            when = self.time.now + self._slow_s.get(route, 0.0)
            when += 0.0003 + 0.0014 * chance() + (chance() * faults.spike_s if chance() < faults.spike else 0.0)
            if faults.is_fifo:
                when = sender.arrivals[server] = max(when, sender.arrivals.get(server, 0.0))
        else:
            spike_s = chance() * faults.client_spike_s if chance() < faults.client_spike else 0.0
            when = self._queue(route, 2 * LOCAL_S * (1 + chance()) + spike_s)
            if spike_s:
                self._disturb(self.time.now, when)
        self.time.at(when, self._arrive, route, self._epochs.get(route, 0), message)

    def _arrive(self, route: tuple[str, str], epoch: int, message: _Message) -> None:
        if self._epochs.get(route, 0) == epoch and not self._cuts.get(route):
            self._deliver(route[1], message)

    def _deliver(self, server: str, message: _Message, only: Connection | None = None) -> None:
        """Pass a message to the subscriptions that a server has now, including those made since it was sent."""
        self.sent_ns = message.sent_ns
        for interest in self._interests(message.subject):
            receiver, is_wanted = interest.connection, interest.until is None and interest.queue in message.queues
            if interest.server == server and is_wanted and only in (None, receiver):
                if self.watch is not None:
                    self.watch(receiver, *message[:3])
                receiver.arrive(interest.sid, *message[:3])


class Socket(Connection):
    """A connection that uses the NATS protocol, in place of an asyncio transport.

    Only a Raft connection has `on_publish`, which is called with the subject and payload of each outgoing message.
    """

    def __init__(
        self,
        network: Network,
        server: str,
        loop: MovedLoop,
        max_payload: int,
        on_publish: Callable[[str, bytes], None] | None = None,
    ) -> None:
        super().__init__(network, server if on_publish else network.shared.get(server, server))
        self._max_payload = max_payload
        self.is_raft = on_publish is not None
        self._on_publish = on_publish
        self._loop = loop
        self.protocol = asyncio.Protocol()
        self._unread: list[bytes] = []
        self._unfinished = b""
        self._is_reading = True
        self._is_read_scheduled = False

    def arrive(self, sid: int, subject: str, reply: str, payload: bytes | None) -> None:
        if payload is None:
            self.receive(encode_message(subject, sid, "", NO_RESPONDERS, is_header=True))
        else:
            self.receive(encode_message(subject, sid, reply, payload))

    def receive(self, data: bytes) -> None:
        """Pass bytes from the NATS server to the protocol, with its next read."""
        self._unread.append(data)
        self._read_soon()

    def _read_soon(self) -> None:
        if self._is_reading and self._unread and not self._is_read_scheduled:
            self._is_read_scheduled = True
            self._loop.call_soon(self._read)

    def _read(self) -> None:
        self._is_read_scheduled = False
        if self._is_reading and self.is_up:
            data, self._unread = b"".join(self._unread), []
            self.protocol.data_received(data)

    def write(self, written: bytes | memoryview) -> None:
        """Execute the protocol frames that are now complete. A write may end within a payload."""
        lines, self._unfinished = split(self._unfinished + written)
        for line, payload in lines:
            if not self.is_up:
                return
            self.handle(line.decode().split(), payload)

    def handle(self, words: list[str], payload: bytes | None) -> None:
        match words:
            case ["PUB", subject, *reply, size] if int(size) <= self._max_payload:
                if self._on_publish is not None:
                    self._on_publish(subject, payload)
                self.network.publish(self, subject, "".join(reply), payload)
            case ["SUB", subject, *queue, sid]:
                self.network.subscribe(self, int(sid), subject, *queue)
            case ["UNSUB", sid]:
                self.network.unsubscribe(self, int(sid))
            case ["PING"]:
                self.network.time.later(2 * LOCAL_S, self.receive, b"PONG\r\n")
            case ["CONNECT", *_]:
                pass
            case _:
                self._loop.fail(ViolationError("wire", f"NATS would refuse {words} from {self.server}"))

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._read_soon()

    def abort(self) -> None:
        """Break the connection, and notify the node."""
        if self.is_up:
            self.disconnect()
            self._loop.call_soon(self.protocol.connection_lost, None)

    close = abort

    def is_closing(self) -> bool:
        return not self.is_up

    def get_extra_info(self, _name: str) -> None:
        """Return None, because there is no real socket."""

    def get_write_buffer_size(self) -> int:
        """Return 0, because NATS reads everything at once."""
        return 0

    def set_write_buffer_limits(self, high: int) -> None:
        """Do nothing, because there is no write buffer."""


@dataclass(slots=True)
class Dialled:
    """Replaces the `DialResult` of a connection whose handshake is complete."""

    transport: Socket
    address: Address
    info: dict[str, int]

    async def take_over(self, protocol: asyncio.Protocol) -> bytes:
        """Attach `protocol` to the socket."""
        self.transport.protocol = protocol
        return b""

    async def close(self) -> None:
        self.transport.close()
