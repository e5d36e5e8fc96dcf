"""A simulated STAN client that behaves like the client libraries."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final

from google.protobuf.message import Message

from server.protocol import stan_pb2 as pb
from server.protocol.subjects import Subjects
from tests.simulation.clock import ProcessLoop, VirtualTime
from tests.simulation.moves.group import CLUSTER_ID
from tests.simulation.moves.ledger import Ledger
from tests.simulation.moves.profile import Profile
from tests.simulation.moves.wires import Nats, Wired

REQUEST_S: Final = 2.0
"""How long a client waits for an answer, seconds."""

PING_S: Final = 5.0
SUBJECTS: Final = Subjects(CLUSTER_ID)


@dataclass(slots=True)
class Phase:
    """The phase of the simulation, as far as clients need to know it."""

    is_last: bool = False
    """Subscribers no longer leave, and publishers stop."""


@dataclass(frozen=True, slots=True)
class World:
    """The state that all clients share."""

    time: VirtualTime
    loop: ProcessLoop
    nats: Nats
    random: Random
    ledger: Ledger
    profile: Profile
    phase: Phase
    links: "list[Link]" = field(default_factory=list)
    """Connections of clients and operators."""


class Link:
    """A NATS connection of a client."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.wire = world.nats.connect(name, self._arrived)
        world.links.append(self)
        self._handlers: dict[int, Callable[[Wired], None]] = {}
        self._sids = 0
        self._unsent: list[tuple[str, str, bytes]] = []

    def listen(self, subject: str, handler: Callable[[Wired], None]) -> int:
        """Pass the messages on `subject` to `handler`."""
        self._sids += 1
        self._handlers[self._sids] = handler
        self.world.nats.subscribe(self.wire, self._sids, subject)
        return self._sids

    def count(self) -> int:
        """The number of subscriptions so far, which makes inboxes unique."""
        return self._sids

    def forget(self, sid: int) -> None:
        """Listen no more."""
        self._handlers.pop(sid, None)
        self.wire.subjects.pop(sid, None)

    def send(self, subject: str, reply: str, payload: bytes) -> None:
        """Send now, or after reconnecting to NATS."""
        if self.wire.is_up:
            self.world.nats.publish(self.wire, subject, reply, payload)
        else:
            self._unsent.append((subject, reply, payload))

    def mended(self) -> None:
        """Handle a reconnect to NATS."""
        unsent, self._unsent = self._unsent, []
        for one in unsent:
            self.send(*one)

    async def ask(self, subject: str, payload: bytes, wait_s: float = REQUEST_S) -> bytes | None:
        """Send a request and return the first reply, or None."""
        answered: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()

        def take(answer: bytes | None) -> None:
            if not answered.done():
                answered.set_result(answer)

        inbox = f"_INBOX.{self.name}.{self._sids + 1}"
        sid = self.listen(inbox, lambda message: None if message.is_unheard else take(message.payload))
        self.send(subject, inbox, payload)
        timer = self.world.loop.call_later(wait_s, take, None)
        answer = await answered
        timer.cancel()
        self.forget(sid)
        return answer

    def _arrived(self, message: Wired) -> None:
        handler = self._handlers.get(message.sid)
        if handler is not None:
            handler(message)


@dataclass(slots=True)
class Client:
    """A client with one client ID. It reconnects when it loses the server."""

    world: World
    client_id: str
    link: Link = field(init=False)
    is_connected: bool = False
    is_closed: bool = True
    """In order."""
    lives: int = 0
    _open: dict[str, tuple[bytes, Callable[[], None]]] = field(default_factory=dict)
    """The unacknowledged publishes and their callbacks, by GUID."""
    _sent: dict[str, bytes] = field(default_factory=dict)
    _heartbeats: int = 0

    def __post_init__(self) -> None:
        self.link = Link(self.world, self.client_id)
        self.link.listen(f"acks.{self.client_id}", self._pub_ack)

    # ---- connection

    @property
    def conn_id(self) -> bytes:
        """The ID of the current connection."""
        return f"conn-{self.client_id}-{self.lives}".encode()

    async def connect(self) -> None:
        """Connect, retrying until it succeeds."""
        while not self.is_connected:
            self.lives += 1
            inbox = f"hb.{self.client_id}.{self.lives}"
            self._heartbeats = self.link.listen(inbox, lambda message: self.link.send(message.reply, "", b""))
            request = pb.ConnectRequest(
                clientID=self.client_id,
                heartbeatInbox=inbox,
                protocol=1,
                connID=self.conn_id,
                pingInterval=int(PING_S),
                pingMaxOut=3,
            )
            answer = await self._asked("connect", SUBJECTS.connect, request)
            error = "no answer" if answer is None else pb.ConnectResponse.FromString(answer).error
            if error:
                self.world.ledger.refused(self.client_id, f"connect: {error}")
                self.link.forget(self._heartbeats)
                await asyncio.sleep(0.5)
                continue
            self.is_connected, self.is_closed = True, False
            self.world.ledger.note(f"{self.client_id} is connected")
            self.world.loop.call_later(PING_S, self._ping, self.lives)

    async def close(self) -> None:
        """Close the current connection."""
        self.is_connected, self.is_closed = False, True
        answer = await self._asked("close", SUBJECTS.close, pb.CloseRequest(clientID=self.client_id))
        error = "no answer" if answer is None else pb.CloseResponse.FromString(answer).error
        if error:
            self.world.ledger.refused(self.client_id, f"close: {error}")
        self.link.forget(self._heartbeats)

    async def ensure(self) -> None:
        """Make sure that the client is connected, reconnecting after an error."""
        if not (self.is_connected or self.is_closed):
            await self.close()
        await self.connect()

    def _ping(self, life: int) -> None:
        if life == self.lives and self.is_connected:
            self.world.loop.run(self._pinged(life))

    async def _pinged(self, life: int) -> None:
        answer = await self.link.ask(SUBJECTS.ping, pb.Ping(connID=self.conn_id).SerializeToString())
        if life != self.lives or not self.is_connected:
            return
        if answer:
            self.world.ledger.refused(self.client_id, f"ping: {pb.PingResponse.FromString(answer).error}")
            self.is_connected = False
        self.world.loop.call_later(PING_S, self._ping, life)

    async def _asked(self, kind: str, subject: str, request: Message) -> bytes | None:
        self.world.ledger.note(f"{self.client_id} asks: {kind}")
        return await self.link.ask(subject, request.SerializeToString())

    # ---- publishing

    @property
    def open_count(self) -> int:
        """Publishes that wait for their PubAck."""
        return len(self._open)

    def publish(self, channel: str, data: bytes, wake: Callable[[], None]) -> None:
        """Send a message; `wake` is called when it is acknowledged, refused or given up."""
        guid = data.partition(b" ")[0].decode()
        self._sent[guid] = data
        self._open[guid] = (data, wake)
        message = pb.PubMsg(clientID=self.client_id, guid=guid, subject=channel, data=data, connID=self.conn_id)
        self.link.send(f"{SUBJECTS.publish_prefix}.{channel}", f"acks.{self.client_id}", message.SerializeToString())
        self.world.loop.call_later(2 * REQUEST_S, self._given_up, guid)

    def _pub_ack(self, message: Wired) -> None:
        if message.is_unheard:
            return
        ack = pb.PubAck.FromString(message.payload)
        _, wake = self._open.pop(ack.guid, (b"", lambda: None))
        if ack.error:
            self.world.ledger.refused(self.client_id, f"publish of {ack.guid}: {ack.error}")
            if "invalid publish" in ack.error:
                self.is_connected = False
        else:
            self.world.ledger.acked(self._sent[ack.guid])
        wake()

    def _given_up(self, guid: str) -> None:
        known = self._open.pop(guid, None)
        if known is not None:
            self.world.ledger.refused(self.client_id, f"publish of {guid}: no answer")
            known[1]()

    # ---- subscribing

    async def subscribe(
        self, channel: str, inbox: str, *, durable: str, group: str, max_in_flight: int, ack_wait_s: int
    ) -> str:
        """Subscribe and return the ack inbox, which is empty if the request was refused or timed out."""
        request = pb.SubscriptionRequest(
            clientID=self.client_id,
            subject=channel,
            inbox=inbox,
            durableName=durable,
            qGroup=group,
            maxInFlight=max_in_flight,
            ackWaitInSecs=ack_wait_s,
            startPosition=pb.First,
        )
        answer = await self._asked(f"subscribe to {channel} on {inbox}", SUBJECTS.subscribe, request)
        if answer is None:
            self.world.ledger.refused(self.client_id, f"subscribe to {channel}: no answer")
            return ""
        found = pb.SubscriptionResponse.FromString(answer)
        if found.error:
            self.world.ledger.refused(self.client_id, f"subscribe to {channel}: {found.error}")
        return found.ackInbox

    async def end(self, channel: str, ack_inbox: str, durable: str, *, is_for_good: bool) -> bool:
        """Unsubscribe or close, and return whether it succeeded."""
        subject = SUBJECTS.unsubscribe if is_for_good else SUBJECTS.close_subscription
        request = pb.UnsubscribeRequest(clientID=self.client_id, subject=channel, inbox=ack_inbox, durableName=durable)
        kind = "unsubscribe" if is_for_good else "subclose"
        answer = await self._asked(f"{kind} {channel}", subject, request)
        error = "no answer" if answer is None else pb.SubscriptionResponse.FromString(answer).error
        if error:
            self.world.ledger.refused(self.client_id, f"{kind} {channel}: {error}")
        return not error
