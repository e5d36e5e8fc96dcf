"""Builds the random but valid requests of three clients and an operator, for `tests.fuzz.sessions`."""

import json
from dataclasses import dataclass
from random import Random
from typing import Final

from server.protocol import stan_pb2 as pb
from server.protocol.data_api import subject
from tests.fuzz.history import Sent
from tests.fuzz.promises import Promises
from tests.support.leader.harness import CLUSTER_ID, Client, Leader

NAMES: Final = ("a", "b", "c")
CHANNELS: Final = ("foo", "foo", "foo", "bar", "bar", "baz")
ACK_WAITS_S: Final = (1, 1, 2, 3, 10)

Part = tuple[Sent, bytes]
"""A request, or one ack, and its bytes."""


@dataclass
class _Life:
    """A requested subscription."""

    sent: Sent
    ack_inbox: str = ""


class Traffic:
    """Each public method returns some requests of one kind, or none if there is nothing to act on.

    With `is_predictable`, it builds only requests whose responses `tests.fuzz.history` can predict.
    """

    def __init__(self, leader: Leader, promises: Promises, random: Random, *, is_predictable: bool) -> None:
        self._leader, self._promises, self._random = leader, promises, random
        self._is_predictable = is_predictable
        self.clients = {name: Client(leader, name) for name in NAMES}
        """The latest process of each client."""
        self.lives: dict[str, _Life] = {}
        """The requested subscriptions, by inbox."""
        self._closed = set(NAMES)
        self._count = 0

    def _number(self) -> int:
        self._count += 1
        return self._count

    def _client(self) -> Client:
        """Choose a client. The first is the busiest, so that its requests often concern each other."""
        return self.clients[self._random.choice((NAMES[0], NAMES[0], *NAMES))]

    def _request(self, verb: str, client: Client, encoded: bytes, **facts: object) -> Part:
        """Give a request a reply subject of its own."""
        reply = f"r.{self._number()}"
        head, line_end, rest = encoded.partition(b"\r\n")
        *start, _, size = head.split()
        sent = Sent(verb=verb, client=client.client_id, reply=reply, **facts)
        return sent, b" ".join((*start, reply.encode(), size)) + line_end + rest

    # ---- connections

    def connect(self) -> list[Part]:
        """Connect a client that has closed. Another one may connect twice, or be replaced by a new process (B50)."""
        missing = self._closed or set(NAMES) - self._leader.store.state.clients.keys()
        if self._is_predictable and not self._closed:
            return []
        name = self._random.choice(sorted(missing or NAMES))
        self._closed.discard(name)
        if not self._is_predictable and self._random.random() < 0.5:
            self.clients[name] = Client(self._leader, name, f"hb.{name}.{self._number()}")
        return [self._request("connect", self.clients[name], self.clients[name].connect_bytes())]

    def close(self) -> list[Part]:
        client = self._client()
        self._closed.add(client.client_id)
        return [self._request("close", client, client.close_bytes()) for _ in range(self._random.choice((1, 1, 1, 2)))]

    def ping(self) -> list[Part]:
        client = self._client()
        return [self._request("ping", client, client.ping_bytes())]

    # ---- messages

    def publish(self) -> list[Part]:
        """Publish a few messages. Those of equal size to one channel form a run, which the parser takes at once."""
        random, client, parts = self._random, self._client(), []
        is_run, channel = random.random() < 0.5, random.choice(CHANNELS)
        for _ in range(random.randrange(1, 6)):
            guid = f"g{self._number():05d}"
            channel = channel if is_run else random.choice(CHANNELS)
            data = guid.encode() * (1 if is_run else random.randrange(1, 25))
            sent = Sent(verb="publish", client=client.client_id, reply="acks", channel=channel, guid=guid, data=data)
            parts.append((sent, client.publish_bytes(channel, data, guid)))
        return parts

    def ack(self) -> list[Part]:
        """Ack some or all of the recent messages of a few subscriptions, of which one may have ended."""
        random, parts = self._random, []
        inboxes = [one.inbox for one in self._promises.online()] + list(self._promises.keys)[-1:]
        for inbox in random.sample(inboxes, min(len(inboxes), 3)):
            seqs = sorted(self._promises.seen[self._promises.keys[inbox]])[-8:]
            if self._is_predictable and random.random() < 0.2:
                seqs.append(max(seqs, default=0) + random.randrange(1, 3))  # it has not been sent
            parts += self.acks_of(inbox, random.choice((seqs, random.sample(seqs, len(seqs) // 2))))
        return parts

    def acks_of(self, inbox: str, seqs: list[int]) -> list[Part]:
        life = self.lives[inbox]
        channel = life.sent.channel
        return [
            (
                Sent(verb="ack", client=life.sent.client, reply="", channel=channel, inbox=inbox, seq=seq),
                self._leader.message(life.ack_inbox, pb.Ack(subject=channel, sequence=seq), ""),
            )
            for seq in seqs
        ]

    # ---- subscriptions

    def subscribe(self) -> list[Part]:
        choice = self._random.choice
        return [self._subscribe(self._client(), choice(CHANNELS), choice(("", "d", "d")), choice(("", "", "g")))]

    def _subscribe(self, client: Client, channel: str, durable: str, group: str) -> Part:
        choice, inbox, start_seq = self._random.choice, f"in.{self._number()}", self._random.randrange(8)
        options = {
            "durable": durable,
            "group": group,
            "max_in_flight": choice((1, 2, 3, 5, 1000, 1000)),
            "start": choice((pb.NewOnly, pb.First, pb.LastReceived, pb.SequenceStart)),
        }
        encoded = client.subscribe_bytes(
            channel, inbox, ack_wait_s=choice(ACK_WAITS_S), fields={"startSequence": start_seq}, **options
        )
        part = self._request("subscribe", client, encoded, channel=channel, inbox=inbox, start_seq=start_seq, **options)
        self.lives[inbox] = _Life(part[0])
        return part

    def end(self) -> list[Part]:
        """End a subscription, which may be unconfirmed or already closed.

        Sometimes repeat that, or subscribe again (B127).
        """
        random = self._random
        inboxes = [one.inbox for one in self._promises.online()] + list(self.lives)[-2:]
        if not inboxes:
            return []
        life = self.lives[random.choice(inboxes)]
        parts, sent = [self._end(life)], life.sent
        match random.choice(("", "", "", "end", "subscribe", "subscribe")):
            case "end":
                parts.append(self._end(life))
            case "subscribe":
                parts.append(self._subscribe(self.clients[sent.client], sent.channel, sent.durable, sent.group))
        return parts

    def _end(self, life: _Life) -> Part:
        random, sent = self._random, life.sent
        client, channel = self.clients[sent.client], sent.channel
        if not self._is_predictable and random.random() < 0.15:
            client, channel = self._client(), random.choice(CHANNELS)
        verb = random.choice(("unsub", "subclose", "subclose"))
        encoded = client.end_bytes(verb, channel, random.choice((life.ack_inbox or sent.inbox, sent.inbox)))
        return self._request(verb, client, encoded, channel=channel, inbox=sent.inbox)

    # ---- the operator

    def change(self) -> list[Part]:
        """Build an operator's change to an existing object, which a request in flight may remove first."""
        random, channels = self._random, list(self._leader.store.state.channels.values())
        if not channels:
            return []
        channel = random.choice(channels)
        of_channel = {"channel": channel.name, "id": channel.channel_id}
        of_durable = of_channel | {"id": random.choice([*channel.subscription_ids, *channel.group_ids] or [1])}
        verb, fields = random.choice(
            (
                ("clients.close", {"client": random.choice(NAMES)}),
                ("channels.delete", of_channel),
                ("channels.purge", of_channel | {"first": random.randrange(channel.last_seq + 3)}),
                ("durables.remove", of_durable),
                ("durables.reset", of_durable | {"to": "sequence", "value": random.randrange(channel.last_seq + 2)}),
                ("durables.close_and_reset", of_durable | {"next": random.randrange(channel.last_seq + 2)}),
            )
        )
        sent = Sent(verb="change", client="", reply=f"r.{self._number()}", data=f"{verb} {fields}".encode())
        payload = json.dumps(fields).encode()
        return [(sent, self._leader.message(subject(CLUSTER_ID, f"change.{verb}"), payload, sent.reply))]
