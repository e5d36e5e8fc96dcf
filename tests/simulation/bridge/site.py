"""A JetStream model on the hub of a separate simulated NATS network, which the nodes reach through a leaf node."""

from typing import Final, Self

from server.nats.dial import DialError
from tests.simulation.host import EPOCH_NS, Process
from tests.simulation.network import Connection, Network, Socket
from tests.simulation.simulation import Simulation

from .model import Model, Packet

ROUTES: Final = (("leaf", "hub"), ("hub", "leaf"))


class _Payload(bytes):
    """A payload that carries its whole packet, because the simulated network does not support headers."""

    packet: Packet

    @classmethod
    def of(cls, packet: Packet) -> Self:
        payload = cls(packet.data)
        payload.packet = packet
        return payload


class _Socket(Socket):
    def handle(self, words: list[str], payload: bytes | None) -> None:
        if words[0] == "HPUB":
            _, subject, *replies, size, _ = words
            reply = "".join(replies)
            packet = Packet(subject, reply, payload[: int(size)], payload[int(size) :])
            self.network.publish(self, subject, reply, _Payload.of(packet))
        else:
            super().handle(words, payload)

    def arrive(self, sid: int, subject: str, reply: str, payload: bytes | None) -> None:
        subject, reply, headers, data = (
            payload.packet if isinstance(payload, _Payload) else (subject, reply, b"", payload)
        )
        if headers:
            line = " ".join(filter(None, map(str, (subject, sid, reply, len(headers), len(headers + data)))))
            self.receive(b"HMSG %b\r\n%b%b\r\n" % (line.encode(), headers, data))
        else:
            super().arrive(sid, subject, reply, data)


class Site(Connection):
    """A JetStream server and the network link that leads to it."""

    def __init__(self, world: Simulation) -> None:
        super().__init__(Network(world.time, world.random.random), "hub")
        self._world = world
        self._sockets: list[Socket] = []
        self.model = Model(world.time, EPOCH_NS, self._send)
        self.loss = 0.0
        """The probability that the link drops a message."""
        self.start()
        self.network.places |= {"leaf": 0.0, "hub": max(world.profile.places)}

    def start(self) -> None:
        """Start JetStream, unless it is running."""
        self._world.note("-- JetStream runs")
        self.is_up = True
        self.network.offline.clear()
        for sid, subject in enumerate(("$JS.>", "*")):
            self.network.subscribe(self, sid, subject)

    def crash(self, lost: int = 0, *, with_leaf: bool = True) -> None:
        """Stop JetStream, which loses its last `lost` messages. With `with_leaf`, the nodes are disconnected too."""
        self._world.note(f"-- JetStream crashes, and loses up to {lost} messages")
        self.model.crash(lost)
        self.disconnect()
        self.network.lose(*ROUTES[0])
        if with_leaf:
            self.network.offline.add("leaf")
            while self._sockets:
                self._sockets.pop().abort()

    def accept(self, process: Process) -> Socket:
        """Return a new connection of a node. Raises DialError."""
        if self.network.offline:
            raise DialError("connection refused", is_refused=True)
        self._sockets.append(_Socket(self.network, "leaf", process.loop, self._world.profile.max_payload))
        return self._sockets[-1]

    def arrive(self, _sid: int, subject: str, reply: str, payload: bytes | None) -> None:
        packet = payload.packet if isinstance(payload, _Payload) else Packet(subject, reply, data=payload)
        if self._passes("gets", packet):
            self.model.receive(packet)

    def _send(self, inbox: str, packet: Packet) -> None:
        if self._passes("sends", packet):
            self.network.publish(self, inbox, "", _Payload.of(packet))

    def _passes(self, verb: str, packet: Packet) -> bool:
        is_lost = self._world.random.random() < self.loss
        self._world.note(f"    JetStream {verb}{' (lost)' * is_lost} {packet.subject} {packet.headers + packet.data!r}")
        return not is_lost
