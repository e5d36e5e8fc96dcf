"""A simulated STAN client that behaves like the client libraries, and records what it observes in the history."""

import asyncio
import json
import re
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import Message

from server.protocol import stan_pb2 as pb
from server.protocol.responses import FULL_CHANNEL
from server.protocol.subjects import Subjects
from tests.support.checkers.history import Acked, Ended, Kind, Leaving, Opened, Outcome, Received, Recording

from .network import Connection
from .ordering import ResumeOrder, Sent
from .profile import CLUSTER_ID, JUDGED
from .violation import ViolationError

if TYPE_CHECKING:
    from .simulation import Simulation

REQUEST_S: Final = 2.0
"""How long a client waits by default for a response or a PubAck, in seconds."""

PUBACK_MAX_S: Final = 1.0
"""The longest wait for a PubAck in a run without faults, in seconds."""

PING_S: Final = 5
SUBJECTS: Final = Subjects(CLUSTER_ID)
MOVE_PROBE: Final = re.compile(rf"_INBOX\.moves\.{CLUSTER_ID}\.(?P<epoch>\d+)\.\d+\.\w+\.(?P<channel>.+)")


def unique_id(data: bytes) -> str:
    """Return the ID of a payload in the history: its name and the length of its padding."""
    name, _, padding = data.partition(b" ")
    return f"{name.decode()}+{padding.count(b'.')}"


class Link(Connection):
    """The NATS connection of a client or an operator."""

    def __init__(self, world: Simulation, name: str) -> None:
        super().__init__(world.network, f"c{world.random.randrange(len(world.profile.places))}")
        self.world, self.name = world, name
        self._handlers: dict[int, tuple[str, Callable[[str, bytes], None]]] = {}
        self._unsent: list[tuple[str, str, bytes]] = []
        self.request_s = REQUEST_S
        self.server_changes = 0
        """How often the link has moved to another NATS server. NATS does not keep the order across such a change."""
        self.is_blocked = False
        """Whether the event loop is blocked, so that nothing is sent or handled until `unblock` is called."""
        self._postponed: list[Callable[[], None]] = []
        self.handler_s = 0.0
        """If this is not 0, the client is single-threaded, and a message handler blocks its thread for this long."""
        self._is_busy = False
        self._unread: deque[Callable[[], None]] = deque()
        """What has arrived while the thread was in a message handler, in arrival order."""
        self.observers: dict[str, Callable[[bytes], None]] = {}
        """For some inboxes, a function that sees each payload when it reaches the socket."""
        world.links.append(self)

    def unblock(self) -> None:
        """Resume the blocked event loop, and run the postponed sends and handlers."""
        self.is_blocked, postponed, self._postponed = False, self._postponed, []
        for call in postponed:
            call()

    def listen(self, handler: Callable[[str, bytes], None]) -> str:
        """Pass the reply subject and payload of each message on a new inbox to `handler`, and return the inbox."""
        sid = next(self.world.numbers)
        self._handlers[sid] = (inbox := f"_INBOX.{self.name}.{sid}", handler)
        if self.is_up:
            self.network.subscribe(self, sid, inbox)
        return inbox

    def forget(self, inbox: str) -> None:
        sid = int(inbox.rpartition(".")[2])
        del self._handlers[sid]
        if self.is_up:
            self.network.unsubscribe(self, sid)

    def arrive(self, sid: int, subject: str, reply: str, payload: bytes | None) -> None:
        """Pass a message to its handler, as soon as the thread is free."""
        if payload is not None:
            if subject in self.observers:
                self.observers[subject](payload)
            self._read(sid, reply, payload)

    def _read(self, sid: int, reply: str, payload: bytes) -> None:
        if self.is_blocked:
            self._postponed.append(partial(self._read, sid, reply, payload))
        else:
            self._in_order(lambda: sid in self._handlers and self._handlers[sid][1](reply, payload))

    def _in_order(self, call: Callable[[], None]) -> None:
        if self._is_busy:
            self._unread.append(call)
        else:
            call()

    def run_handler(self, finish: Callable[[], None]) -> None:
        """Run a message handler that ends with `finish`. A single-threaded client reads nothing until then."""
        if self.handler_s and not self.world.users.is_over:
            self._is_busy = True
            self.world.time.later(self.handler_s, self._end_handler, finish)
        else:
            finish()

    def _end_handler(self, finish: Callable[[], None]) -> None:
        if self.is_blocked:
            self._postponed.append(partial(self._end_handler, finish))
            return
        self._is_busy = False
        finish()
        while self._unread and not self._is_busy:
            self._unread.popleft()()

    def send(self, subject: str, reply: str, payload: bytes) -> None:
        """Send now, or after reconnecting to NATS."""
        if self.is_blocked:
            self._postponed.append(partial(self.send, subject, reply, payload))
        elif self.is_up:
            self.network.publish(self, subject, reply, payload)
        else:
            self._unsent.append((subject, reply, payload))

    def leave_for(self, server: str) -> None:
        """Break the connection. Whatever is sent from now on goes through `server`, once `reconnect` is called."""
        self.disconnect()
        self.server_changes += server != self.server
        self.server = server

    def reconnect(self) -> None:
        """Restore the connection and its subscriptions."""
        self.is_up = True
        for sid, (inbox, _) in self._handlers.items():
            self.network.subscribe(self, sid, inbox)
        unsent, self._unsent = self._unsent, []
        for one in unsent:
            self.network.publish(self, *one)

    async def ask(self, subject: str, payload: bytes) -> bytes | None:
        """Send a request and return the first reply, or None after a timeout."""
        replies: asyncio.Queue[bytes | None] = asyncio.Queue()
        inbox = self.listen(lambda _reply, answer: replies.put_nowait(answer))
        self.send(subject, inbox, payload)
        self.world.time.later(self.request_s, self._in_order, partial(replies.put_nowait, None))
        answer = await replies.get()
        self.forget(inbox)
        return answer

    async def command(self, verb: str, **fields: object) -> Any:
        """Send a data API request, and return its result, or None after a refusal or a timeout."""
        answer = json.loads(await self.ask(f"_STAN.data.{CLUSTER_ID}.{verb}", json.dumps(fields).encode()) or b"{}")
        self.world.note(f"{self.name}: {verb} {fields}: {answer}")
        self.world.counts["commands"] += verb.startswith("change") and "result" in answer
        return answer.get("result")


class Client(Link):
    """A simulated STAN client. With `is_judged`, a failed request counts as a disturbance of the run."""

    def __init__(self, world: Simulation, name: str, *, is_judged: bool = True) -> None:
        super().__init__(world, name)
        self.is_connected = False
        self.open: dict[str, float] = {}
        """When each publish that waits for its PubAck was sent, by GUID."""
        self.is_judged = is_judged
        self._heartbeats = ""
        """The heartbeat inbox of the current connection, which is also its connection ID."""
        self._confirmed_at = world.time.now
        """The last time at which the server is known to have had this client registered."""
        self._probes: dict[str, tuple[str, str]] = {}
        """The channel and the ownership epoch of each unanswered probe of a channel move, by its reply subject."""
        self.renews_ack_inbox = False
        """Whether each publish has a new reply subject."""
        self.renew_ack_inbox()

    def renew_ack_inbox(self) -> None:
        """Receive further PubAcks on a new inbox."""
        self._pub_acks = self.listen(self._pub_ack)

    def arrive(self, sid: int, subject: str, reply: str, payload: bytes | None) -> None:
        """Record the probes of channel moves, which a busy client answers late."""
        if probe := MOVE_PROBE.fullmatch(reply):
            self._probes[reply] = probe["channel"], probe["epoch"]
        super().arrive(sid, subject, reply, payload)

    def _answer_heartbeat(self, reply: str, _payload: bytes) -> None:
        self._probes.pop(reply, None)
        self.send(reply, "", b"")

    def _has_missed_a_move(self, channel: str) -> bool:
        """Return whether the channel has moved again before this client has answered the probes of one move."""
        return len({epoch for name, epoch in self._probes.values() if name == channel}) > 1

    def _refused(self, text: str, *, is_allowed: bool = False) -> None:
        """Record an error or a timeout. The server may have dropped the client, and ignored its acks since then."""
        self.world.note(f"{self.name}: {text}")
        if self.is_judged:
            self.world.disturb(self._confirmed_at, self.world.time.now)
            is_calm = self.world.profile.is_flawless and self.world.paused_at < self.world.time.now - self.request_s
            if is_calm and not is_allowed:
                self.world.time.fail(ViolationError("R19", f"without any fault, {self.name} got: {text}"))

    async def request(self, subject: str, request: Message, response: type[Message]) -> Any:
        """Send a request, and return the response if it reports success."""
        self.world.note(f"{self.name}: sends {subject}")
        may_time_out = self._has_missed_a_move(getattr(request, "subject", ""))  # O770
        answer = await self.ask(subject, request.SerializeToString())
        found = response(error="timeout") if answer is None else response.FromString(answer)
        if found.error:
            self._refused(f"{subject}: {found.error}", is_allowed=may_time_out and answer is None)
            self.is_connected = False
            return None
        self._confirmed_at = self.world.time.now
        return found

    async def connect(self) -> None:
        """Make sure that the client is connected. A broken connection is closed first."""
        if self._heartbeats and not self.is_connected:
            await self.close()
        while not self.is_connected:
            inbox = self.listen(self._answer_heartbeat)
            request = pb.ConnectRequest(
                clientID=self.name,
                heartbeatInbox=inbox,
                protocol=1,
                connID=inbox.encode(),
                pingInterval=PING_S,
                pingMaxOut=3,
            )
            if await self.request(SUBJECTS.connect, request, pb.ConnectResponse) is None:
                self.forget(inbox)
                await asyncio.sleep(0.2)
            else:
                self.is_connected, self._heartbeats = True, inbox
                self._probes.clear()
                self.world.loop.start(self._ping(inbox))

    async def close(self) -> bool:
        """Close the connection, and return whether the server confirmed that."""
        inbox, self._heartbeats, self.is_connected = self._heartbeats, "", False
        response = await self.request(SUBJECTS.close, pb.CloseRequest(clientID=self.name), pb.CloseResponse)
        self.forget(inbox)
        return response is not None

    def crash(self) -> None:
        """Drop the connection without a close request. The next `connect` replaces it, as after a restart."""
        inbox, self._heartbeats, self.is_connected = self._heartbeats, "", False
        self.forget(inbox)

    async def _ping(self, inbox: str) -> None:
        """Like the client libraries, give up the connection if any reply to a ping is an error."""

        def replied(_reply: str, payload: bytes) -> None:
            if payload and inbox == self._heartbeats:
                self._lost(pb.PingResponse.FromString(payload).error)
            elif not payload:
                self._confirmed_at = self.world.time.now

        replies = self.listen(replied)
        await asyncio.sleep(PING_S)
        while inbox == self._heartbeats:
            self.send(SUBJECTS.ping, replies, pb.Ping(connID=inbox.encode()).SerializeToString())
            await asyncio.sleep(PING_S)
        self.forget(replies)

    def _lost(self, error: str) -> None:
        self._refused(f"ping: {error}")
        self.is_connected = False

    def publish(self, channel: str, padding: int = 0, *, is_poison: bool = False) -> str:
        """Send a message, and return its unique ID. Subscribers never ack a poison message."""
        data = f"{'poison' if is_poison else channel}:{self.name}:{next(self.world.numbers)} ".encode() + b"." * padding
        guid = unique_id(data)
        if channel in JUDGED:
            self.world.history.invoke(
                f"{self._heartbeats}/{self.server_changes}", channel, guid, self.world.time.now_ns
            )
        if self.renews_ack_inbox:
            self.renew_ack_inbox()
        self.open[guid] = self.world.time.now
        message = pb.PubMsg(clientID=self.name, guid=guid, subject=channel, data=data, connID=self._heartbeats.encode())
        self.send(f"{SUBJECTS.publish_prefix}.{channel}", self._pub_acks, message.SerializeToString())
        self.world.time.later(PUBACK_MAX_S if self.world.profile.is_flawless else self.request_s, self._give_up, guid)
        return guid

    def _pub_ack(self, _reply: str, payload: bytes) -> None:
        ack, history = pb.PubAck.FromString(payload), self.world.history
        self.open.pop(ack.guid, None)
        if ack.guid in history.publishes and not (ack.error and history.publishes[ack.guid].ack_count):
            history.returned(ack.guid, Outcome.ERROR if ack.error else Outcome.OK, self.world.time.now_ns)
        if ack.error == FULL_CHANNEL and self.world.profile.refuses:
            self.world.counts["refusals"] += 1
            self.world.retention.refused.add(ack.guid)
        elif ack.error:
            self._refused(f"publish of {ack.guid}: {ack.error}")
            self.is_connected &= "invalid publish" not in ack.error

    def _give_up(self, guid: str) -> None:
        if self.open.pop(guid, None) is not None:
            self._refused(f"publish of {guid}: timeout")


class Subscription:
    """One subscription of a client, which is one member in `recording`. The recording's name is the durable name.

    `ack_delay` returns the time that the handler takes for a message.
    """

    def __init__(self, client: Client, recording: Recording, ack_delay: Callable[[], float] = lambda: 0.0) -> None:
        self._client, self._time, self._recording, self._ack_delay = client, client.world.time, recording, ack_delay
        self._inbox = client.listen(self._read)
        client.observers[self._inbox] = self._arrived
        self._durable = "" if recording.kind is Kind.PLAIN else recording.name
        self._ack_inbox = ""
        self._early: list[int] = []
        """The sequences that were handled while there was no ack inbox."""
        self._payloads: dict[int, bytes] = {}
        """The received payloads by identity. Each message that a server sends is a separate object."""
        self._note_order: Callable[[bytes], None] | None = None
        if recording.kind is Kind.GROUP and client.world.profile.single_active:
            self._note_order = self._sent
        elif recording.kind is Kind.DURABLE and recording.channel in JUDGED:
            self._note_order = ResumeOrder(client.world, recording, self._inbox).sent
        client.network.taps[self._inbox] = self._tap

    async def open(self) -> bool:
        """Subscribe, and return whether that succeeded."""
        recording = self._recording
        request = pb.SubscriptionRequest(
            clientID=self._client.name,
            subject=recording.channel,
            inbox=self._inbox,
            durableName=self._durable,
            qGroup="q" if recording.kind is Kind.GROUP else "",
            maxInFlight=recording.max_in_flight,
            ackWaitInSecs=recording.ack_wait_ns // 10**9,
            startPosition=pb.NewOnly if recording.name in self._client.world.jobs.new_only else pb.First,
        )
        response = await self._client.request(SUBJECTS.subscribe, request, pb.SubscriptionResponse)
        if response is not None:
            recording.add(Opened(self._time.now_ns, self._inbox))
            self._ack_inbox = response.ackInbox
            for seq in self._early:
                self.ack(seq)
        return response is not None

    async def end(self, subject: str) -> None:
        """Send an unsubscribe request, or close the subscription or the whole connection, depending on `subject`."""
        client, ack_inbox, self._ack_inbox = self._client, self._ack_inbox, ""
        self._recording.add(Leaving(self._time.now_ns, self._inbox))
        if subject == SUBJECTS.close or not client.is_connected:
            # With two cluster groups, the first response may come from the one that does not have the channel.
            has_ended = await client.close() and len(client.world.groups) == 1
        else:
            request = pb.UnsubscribeRequest(
                clientID=client.name, subject=self._recording.channel, inbox=ack_inbox, durableName=self._durable
            )
            has_ended = await client.request(subject, request, pb.SubscriptionResponse) is not None
        if has_ended:
            self._recording.add(Ended(self._time.now_ns, self._inbox))

    def crash(self) -> None:
        """Stop with the whole client, without notifying the server."""
        self._ack_inbox = ""
        self._recording.add(Leaving(self._time.now_ns, self._inbox))
        self._client.forget(self._inbox)
        self._client.crash()

    def _tap(self, payload: bytes) -> None:
        """Check a delivery when a server sends it, whether or not it will arrive."""
        self._client.world.pauses.check_delivery(self._recording)
        if self._note_order is not None:
            self._note_order(payload)

    def _sent(self, payload: bytes) -> None:
        world, message = self._client.world, pb.MsgProto.FromString(payload)
        first = world.retention.first_unexpired(message.subject)
        key = self._inbox, message.sequence
        sent = Sent(self._time.now_ns, *key, message.redelivered, first, is_trial=key in world.trials)
        world.trials.discard(key)
        world.note(f"{self._recording.name}: {sent}")
        world.sent[message.subject, self._recording.name].append(sent)

    def _arrived(self, payload: bytes) -> None:
        message = pb.MsgProto.FromString(payload)
        seq, count = message.sequence, message.redeliveryCount
        self._client.world.note(f"{self._recording.name} gets {message.subject} {seq} count={count} on {self._inbox}")
        self._client.world.counts["deliveries"] += 1
        # NATS routes a message to the client's old and new server. A client that returns to the former gets it twice.
        if id(payload) not in self._payloads:
            self._payloads[id(payload)] = payload
            guid, sent_ns = unique_id(message.data), self._client.network.sent_ns
            self._recording.add(
                Received(self._time.now_ns, self._inbox, seq, message.redelivered, count, guid, sent_ns)
            )

    def _read(self, _reply: str, payload: bytes) -> None:
        self._client.run_handler(partial(self._handle, pb.MsgProto.FromString(payload)))

    def _handle(self, message: pb.MsgProto) -> None:
        if not message.data.startswith(b"poison"):
            self._time.later(self._ack_delay(), self.ack, message.sequence)

    def ack(self, seq: int) -> None:
        """Acknowledge a message, unless the subscription is not open."""
        if not self._ack_inbox:
            self._early.append(seq)
            return
        self._client.world.note(f"{self._recording.name} acks {seq}")
        self._recording.add(Acked(self._time.now_ns, self._inbox, seq))
        self._client.send(
            self._ack_inbox, "", pb.Ack(subject=self._recording.channel, sequence=seq).SerializeToString()
        )
