"""The users of moving channels: publishers, subscribers that join and leave, and operators who request moves."""

import asyncio
import json
import math
from typing import Final

from server.protocol import stan_pb2 as pb
from server.protocol.data_api import subject
from tests.simulation.moves.group import CLUSTER_ID
from tests.simulation.moves.ledger import Publish, Reader
from tests.simulation.moves.profile import CHANNELS, LISTS
from tests.simulation.moves.stan import Client, Link, World
from tests.simulation.moves.wires import Wired

PUBLISHES_MAX: Final = 500
"""The limit for one publisher, so that a subscriber that takes messages one by one can finish."""

LATE: Final = 0.1
"""Probability that a message is acknowledged late."""


async def publish(world: World, name: str, max_open: int) -> None:
    """Publish to some channels, with at most `max_open` messages without PubAck."""
    random, client = world.random, Client(world, name)
    numbers = dict.fromkeys(random.sample(CHANNELS, random.randint(1, len(CHANNELS))), 0)
    news = asyncio.Event()
    while not world.phase.is_last and sum(numbers.values()) < PUBLISHES_MAX:
        await client.ensure()
        channel = random.choice(tuple(numbers))
        numbers[channel] += 1
        padding = b"." * random.randrange(world.profile.payload_max_bytes)
        data = f"{name}:{channel}:{numbers[channel]} ".encode() + padding
        world.ledger.publishes(data, Publish(channel, name, numbers[channel], world.time.now))
        client.publish(channel, data, news.set)
        while client.open_count >= max_open:
            news.clear()
            await news.wait()
        if random.random() < 0.3:
            await asyncio.sleep(random.expovariate(1 / world.profile.publish_interval_s) * 3)
    while client.open_count:
        news.clear()
        await news.wait()


async def subscribe(world: World, name: str, channel: str, kind: str, group: Reader | None = None) -> None:
    """Subscribe again and again; `kind`: plain, durable or group, whose members share a reader."""
    random, profile, client = world.random, world.profile, Client(world, name)
    max_in_flight = random.choice((1, 5, 1000))
    is_durable = kind == "durable"
    names = 0
    reader = group
    while True:
        await client.ensure()
        if reader is None:
            names += is_durable
            reader = Reader(f"{name} ({kind} {names})", channel, is_lasting=is_durable)
            world.ledger.readers.append(reader)
        durable = f"d{names}" if is_durable else "g" if kind == "group" else ""
        subscription = Subscription(world, client, reader)
        ack_inbox = await client.subscribe(
            channel,
            subscription.inbox,
            durable=durable,
            group="q" if kind == "group" else "",
            max_in_flight=max_in_flight,
            ack_wait_s=profile.ack_wait_s,
        )
        subscription.accept(ack_inbox)
        is_for_good = not ack_inbox
        if ack_inbox:
            end = world.time.now + random.expovariate(1 / profile.stay_s)
            while client.is_connected and (world.phase.is_last or world.time.now < end):
                await asyncio.sleep(0.1)
        subscription.is_ending = True
        reader.leave(world.time.now, world.ledger.late_s)
        if not (ack_inbox and client.is_connected):
            client.is_connected = False
        elif random.random() < 0.3:
            await client.close()
        else:
            is_for_good = kind == "plain" or (is_durable and random.random() < 0.2)
            if not await client.end(channel, ack_inbox, durable, is_for_good=is_for_good):
                client.is_connected = False
        subscription.end()
        reader.left_at = world.time.now
        if kind == "plain" or (is_durable and is_for_good and ack_inbox):
            reader.is_over = True
            reader = None
        await asyncio.sleep(random.random() * 0.5)


class Subscription:
    """The client side of a subscription, from subscribe to close."""

    def __init__(self, world: World, client: Client, reader: Reader) -> None:
        self.inbox = f"_INBOX.{client.client_id}.m{client.link.count()}"
        self._world, self._client, self._reader = world, client, reader
        self._sid = client.link.listen(self.inbox, self._arrived)
        self._ack_inbox = ""
        self._unacked: list[pb.MsgProto] = []
        self.is_ending = False
        """The server was asked to end it: acknowledgements need not count any more."""

    def accept(self, ack_inbox: str) -> None:
        """Handle the response to the subscribe request."""
        self._ack_inbox = ack_inbox
        if ack_inbox:
            for message in self._unacked:
                self._ack(message)

    def end(self) -> None:
        """Nothing more is wanted."""
        self._client.link.forget(self._sid)
        self._ack_inbox = ""

    def _arrived(self, wired: Wired) -> None:
        message = pb.MsgProto.FromString(wired.payload)
        self._world.ledger.note(f"{self._reader.name} gets {message.sequence}{' again' * message.redelivered}")
        self._world.ledger.delivered(self._reader, message, wired.sent_at)
        random, profile = self._world.random, self._world.profile
        if random.random() < LATE and not self._world.phase.is_last:
            wait_s = random.random() * profile.ack_wait_s * (0.5 if profile.is_calm else 1.5)
            self._world.loop.call_later(wait_s, self._ack, message)
        else:
            self._ack(message)

    def _ack(self, message: pb.MsgProto) -> None:
        if not self._ack_inbox:
            self._unacked.append(message)
            return
        self._reader.acked[message.sequence] = math.inf if self.is_ending else self._world.time.now
        ack = pb.Ack(subject=message.subject, sequence=message.sequence)
        self._client.link.send(self._ack_inbox, "", ack.SerializeToString())


async def operate(world: World, name: str) -> None:
    """Move channels back and forth, sometimes just after the previous move."""
    random, link = world.random, Link(world, name)
    while not world.phase.is_last:
        await asyncio.sleep(random.expovariate(1 / world.profile.move_interval_s))
        channel, group = random.choice(CHANNELS), random.choice(tuple(LISTS))
        patience = random.choice((1, 3, 100))
        while patience and not world.phase.is_last:
            request = json.dumps({"channel": channel, "to": group}).encode()
            answer = await link.ask(subject(CLUSTER_ID, "change.channels.move"), request, 1.0)
            found = json.loads(answer or b'{"error":"no answer"}')
            world.ledger.note(f"{name}: {channel} to {group}: {found}")
            if ("error" in found and answer) or found.get("result", {}).get("state") == "here":
                break
            patience -= 1
            await asyncio.sleep(0.2)
