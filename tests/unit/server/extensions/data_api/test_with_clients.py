"""Random operator changes, client activity, delayed entries and leader changes leave no stale state."""

import json
import random

import pytest

from server.config.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from server.protocol.data_api import subject
from tests.support.leader_harness import CLUSTER_ID, Client, FakeLog, Leader, leading

SEEDS = 60
STEPS = 80
CHANNELS = ("foo", "bar")
CLIENTS = ("me", "you")

KNOWN_TEXTS = {"", *(text for text in vars(responses).values() if isinstance(text, str))}
"""What clients may be told."""


@pytest.fixture(params=[False, True], ids=["at-once", "late"])
def is_told_late(request, monkeypatch):
    """Whether results are reported long after an entry is applied, as when a database is the commit point (O522)."""
    if request.param:
        propose, commit, results = FakeLog.propose, FakeLog._commit, {}

        def propose_and_commit(log, *arguments):
            propose(log, *arguments)
            results[id(log.proposed[-1].data)] = commit(log, log.proposed[-1])
            return 0

        monkeypatch.setattr(FakeLog, "propose", propose_and_commit)
        monkeypatch.setattr(FakeLog, "_commit", lambda _, sent: results.pop(id(sent.data)))
    return request.param


class Play:
    """Random requests of two clients and an operator."""

    def __init__(self, leader: Leader, seed: int, *, is_alone: bool) -> None:
        self.leader = leader
        self.random = random.Random(seed)
        self.clients = [Client(leader, name) for name in CLIENTS]
        self.inboxes: list[str] = []
        self.asked = 0
        self.is_alone = is_alone
        for client in self.clients:
            client.connect()

    def step(self) -> None:
        """Something happens."""
        acts = {
            self.publish: 4, self.subscribe: 6, self.end: 3, self.change: 6, self.ack: 2, self.connect: 2,
            self.close: 1, self.hold: 3, self.let_go: 3, self.wait: 1, self.lead_anew: 0.3,
        }  # fmt: skip
        (act,) = self.random.choices(list(acts), list(acts.values()))
        act()

    def publish(self) -> None:
        client, channel = self.random.choice(self.clients), self.random.choice(CHANNELS)
        self.leader.feed(b"".join(client.publish_bytes(channel) for _ in range(self.random.randrange(1, 5))))

    def subscribe(self) -> None:
        client, durable = self.random.choice(self.clients), self.random.choice(["", "d", "d"])
        self.inboxes.append(f"in{len(self.inboxes)}")
        self.leader.feed(
            client.subscribe_bytes(
                self.random.choice(CHANNELS),
                self.inboxes[-1],
                durable=durable,
                group=self.random.choice(["", "g"]),
                max_in_flight=self.random.choice([1, 2, 1000]),
                start=self.random.choice([pb.First, pb.NewOnly, pb.LastReceived]),
            )
        )

    def end(self) -> None:
        if self.inboxes:
            client, verb = self.random.choice(self.clients), self.random.choice(["unsub", "subclose"])
            self.leader.feed(client.end_bytes(verb, self.random.choice(CHANNELS), self.random.choice(self.inboxes)))

    def ack(self) -> None:
        online = [one for one in self.leader.store.state.subscriptions.values() if one.is_online]
        if online and not self.is_held:
            self.leader.feed(self.clients[0].ack_bytes(self.random.choice(online), *range(1, 9)))

    def connect(self) -> None:
        self.leader.feed(self.random.choice(self.clients).connect_bytes())

    def close(self) -> None:
        self.leader.feed(self.random.choice(self.clients).close_bytes())

    def change(self) -> None:
        """The operator has looked before: what he names may be gone."""
        state = self.leader.store.state
        verb = self.random.choice(
            ["channels.delete", "channels.purge", "durables.remove", "durables.reset", "clients.close"]
        )
        if verb == "clients.close":
            self.ask(verb, client=self.random.choice(CLIENTS))
            return
        if not state.channels:
            return
        channel = self.random.choice(list(state.channels.values()))
        keys = [*channel.subscription_ids, *channel.group_ids] or [1]
        if verb == "channels.delete":
            self.ask(verb, channel=channel.name, id=channel.channel_id)
        elif verb == "channels.purge":
            first = self.random.randrange(channel.last_seq + 3)
            self.ask(verb, channel=channel.name, id=channel.channel_id, first=first)
        else:
            to = self.random.choice(["first", "last", "new"])
            start = {"to": to} if verb == "durables.reset" else {}
            self.ask(verb, channel=channel.name, id=self.random.choice(keys), **start)

    def ask(self, verb: str, **fields: object) -> None:
        self.asked += 1
        request = self.leader.message(subject(CLUSTER_ID, f"change.{verb}"), json.dumps(fields).encode(), "r.data")
        self.leader.feed(request)

    @property
    def is_held(self) -> bool:
        return not self.leader.log.is_applying_at_once

    def hold(self) -> None:
        self.leader.log.is_applying_at_once = False

    def let_go(self) -> None:
        self.leader.log.is_applying_at_once = True
        while self.leader.log.proposed:
            self.leader.log.apply_next()
            self.leader.loop.run()

    def wait(self) -> None:
        if not self.is_held:
            self.leader.loop.move(self.random.choice([0.1, 1, 31]))

    def lead_anew(self) -> None:
        """Some of what was proposed is in the log."""
        if self.is_alone:
            return
        self.leader.lose(
            committed=self.random.randrange(len(self.leader.log.proposed) + 1), is_told_first=self.random.random() < 0.5
        )
        self.leader.loop.run()
        self.leader.log.is_applying_at_once = True
        self.leader.regain()


@pytest.mark.parametrize("seed", range(SEEDS))
def test_nothing_is_left_over(seed, is_told_late):
    """O581 to O586: every request is answered, and every online subscription is served.

    The leader's view matches the replicated state.
    """
    with leading(
        allow_data_requests=True, limits=StoreLimits(max_inactivity_ns=100 * 10**9), hb_interval_ns=10**15
    ) as leader:
        play = Play(leader, seed, is_alone=is_told_late)
        for _ in range(STEPS):
            play.step()
        play.let_go()
        leader.loop.move(1)
        assert len(leader.take("r.data")) == play.asked
        endings = [frame.payload for frame in leader.take() if "sub" in frame.subject]
        assert {pb.SubscriptionResponse.FromString(one).error for one in endings} <= KNOWN_TEXTS
        state, roles = leader.store.state, leader.leadership.components
        online = [one for one in state.subscriptions.values() if one.is_online]
        assert set(leader.core.ack_subjects) == {one.ack_inbox.encode() for one in online}
        assert leader.delivery().subscriptions == len(online)
        assert set(roles.engine.dispatchers) == {one.group_id or one.subscription_id for one in online}
        assert {name: one.channel_id for name, one in roles.channels.by_name.items()} == {
            name: one.channel_id for name, one in state.channels.items()
        }
        assert (roles.channels.frozen, leader.fatal) == (set(), [])
        unapplied = roles.unapplied
        assert (unapplied._registering, unapplied._by_key, unapplied._ending, unapplied._closing) == ({}, {}, {}, set())
        assert sorted(state.clients) == sorted(roles.departures.heartbeats.sessions)
