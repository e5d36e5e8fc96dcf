"""Random client sessions, including requests that the server refuses."""

import asyncio
import random
from typing import Final

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.original.rounds.checker import FULL, IDLE
from tests.support.original.rounds.clients import Clients

CLIENT_IDS: Final = ("ann", "bob", "cy", "dee")
CHANNELS: Final = {"orders": 6, "jobs.eu": 4, "few": 3, FULL: 2, IDLE: 2, "rare": 1}
"""The weight of each channel. With limits, one of them exceeds `max_channels`."""

STARTS: Final = (pb.NewOnly, pb.LastReceived, pb.First, pb.First, pb.SequenceStart)

ACK_WAIT_S: Final = 1
"""The shortest ack wait. A client can observe a pending set only through redeliveries."""

PAUSE_S: Final = 1.15
"""A pause that exceeds both the ack wait and the interval at which the original's cluster logs deliveries and acks."""


class Traffic:
    """Performs random client actions. Each public method other than `run` is one such action.

    After a Raft snapshot, the sessions avoid requests that a restart of the original misreads. It resolves start
    positions again, and does not count the snapshot's subscriptions towards `max_subs`.
    """

    def __init__(
        self,
        clients: Clients,
        chance: random.Random,
        timeline: list[str],
        *,
        is_original_cluster: bool,
        has_snapshot: bool,
    ) -> None:
        self._clients = clients
        self._chance = chance
        self._timeline = timeline
        self._is_original_cluster = is_original_cluster
        is_after_snapshot = is_original_cluster and has_snapshot
        self._starts = (pb.First,) if is_after_snapshot else STARTS
        self._channels = CHANNELS | {FULL: 0} if is_after_snapshot else CHANNELS

    async def run(self, count: int) -> None:
        weights = {
            self.publish: 24,
            self.subscribe: 24,
            self.leave: 8,
            self.change_acks: 5,
            self.close: 3,
            self.subscribe_twice: 4,
            self.hand_over_jobs: 3,
            self.invalid_request: 5,
            self.reuse_client_id: 1.5,
            self.pause: 0.5,
        }
        self._clients.is_holding = False
        for action in self._chance.choices(list(weights), list(weights.values()), k=count):
            await action()
        await self._client()  # the probe needs a connected client

    async def publish(self, channel: str = "") -> None:
        client, channel = await self._client(), channel or self._channel()
        for _ in range(self._chance.randint(1, 6)):
            padding = self._chance.randbytes(self._chance.choice((0, 0, 10, 200)))
            error = await self._clients.publish(client, channel, padding)
        self._note(f"{client.identity.client_id} publishes to {channel}", error)

    async def subscribe(self, client: RawClient | None = None, channel: str = "", **fixed: object) -> str:
        chance, client, channel = self._chance, client or await self._client(), channel or self._channel()
        request = {
            "durable_name": chance.choice(("", "d", "d", "e")),
            "queue_group": chance.choice(("", "", "g", "g", "h")),
            "start": chance.choice(self._starts),
            "start_sequence": chance.randint(0, 12),
            "max_in_flight": chance.choice((1, 3, 8, 1024)),
            "ack_wait_s": ACK_WAIT_S,
            "skips": chance.choice((0, 0, 1, 2, 3)),
        } | fixed
        subscription = await self._clients.subscribe(client, channel, **request)
        self._note(
            f"{client.identity.client_id} subscribes {subscription.inbox} {channel} {request}", subscription.error
        )
        return subscription.inbox

    async def leave(self, inbox: str = "") -> None:
        if (inbox := inbox or self._inbox()) in self._clients.memory.subscribers:
            is_unsubscribe = self._chance.random() < 0.3
            await self._clients.leave(inbox, is_unsubscribe=is_unsubscribe)
            self._note(f"{inbox} {'unsubscribes' if is_unsubscribe else 'closes'}")

    async def change_acks(self) -> None:
        if inbox := self._inbox():
            skips = self._clients.memory.subscribers[inbox].skips = self._chance.choice((0, 1, 2, 3))
            self._clients.acknowledge(inbox)
            self._note(f"{inbox} now skips {skips}")

    async def close(self) -> None:
        client_id = (await self._client()).identity.client_id
        await self._leave_shared_groups(client_id)
        await self._clients.close(client_id)
        self._note(f"{client_id} disconnects")

    async def subscribe_twice(self, channel: str = "") -> None:
        client, channel = await self._client(), channel or self._channel()
        for _ in range(2):
            await self.subscribe(client, channel, durable_name="d", queue_group="")

    async def hand_over_jobs(self, channel: str = "") -> None:
        """Let a queue member leave with unacknowledged messages, which another member then finishes."""
        channel = channel or self._channel()
        group = {"durable_name": self._chance.choice(("", "w")), "queue_group": "workers"}
        leaving = await self.subscribe(None, channel, skips=1, max_in_flight=8, **group)
        await self.publish(channel)
        await self.subscribe(None, channel, skips=0, **group)
        await self.leave(leaving)

    async def invalid_request(self) -> None:
        client = await self._client()
        match self._chance.randrange(5):
            case 0:
                await self.subscribe(self._clients.stranger("unknown"))
            case 1:
                error = await self._clients.publish(self._clients.stranger("unknown"), self._channel())
                self._note("an unknown client publishes", error)
            case 2:
                self._note("an unknown client disconnects", (await self._clients.stranger("unknown").close()).error)
            case 3:
                await self.invalid_durable_name()
            case 4:
                await self.subscribe(client, max_in_flight=0)

    async def invalid_durable_name(self, channel: str = "") -> None:
        await self.subscribe(None, channel, durable_name="with:colon", queue_group="g")

    async def reuse_client_id(self) -> None:
        """Connect with the ID of a connected client, which is refused unless that client has crashed."""
        old = await self._client()
        await self._leave_shared_groups(old.identity.client_id)
        old.answers_heartbeats = self._chance.random() < 0.3
        self._note(f"{old.identity.client_id} connects again", await self._clients.connect(old.identity.client_id))

    async def pause(self) -> None:
        self._note("pause")
        await asyncio.sleep(PAUSE_S)

    async def _leave_shared_groups(self, client_id: str) -> None:
        """Close all but one of a client's members in each queue group, if the original's cluster is serving.

        It does not log a move of pending messages between members that leave together, so its restart loses them.
        """
        subscribers = self._clients.memory.subscribers.items()
        own = {inbox: (one.channel, one.queue_group) for inbox, one in subscribers if one.client_id == client_id}
        kept = {group: inbox for inbox, group in own.items()}
        for inbox, group in own.items():
            if self._is_original_cluster and group[1] and inbox != kept[group]:
                await self._clients.leave(inbox, is_unsubscribe=False)
                self._note(f"{inbox} closes")

    async def _client(self) -> RawClient:
        client_id = self._chance.choice(CLIENT_IDS)
        if client_id not in self._clients.connected:
            error = await self._clients.connect(client_id)
            self._note(f"{client_id} connects", error)
            assert not error, error
        return self._clients.connected[client_id]

    def _channel(self) -> str:
        return self._chance.choices(list(self._channels), list(self._channels.values()))[0]

    def _inbox(self) -> str:
        return self._chance.choice(list(self._clients.memory.subscribers) or [""])

    def _note(self, action: str, error: str = "") -> None:
        self._timeline.append(f"  {action}" + f": {error}" * bool(error))
