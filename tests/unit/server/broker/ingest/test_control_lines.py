"""A change of state discards the cached decisions that depend on it, and no others."""

import random
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from server.broker.ingest.parser import IngestObserver
from server.broker.requests.partition import PUBLISH, ChannelRequest
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol.stan_pb2 import Ack, PubMsg
from tests.support.effort import seeds
from tests.support.leader.harness import CLUSTER_ID, Client, Leader, leading

CHANNELS = ("a", "b.x", "b.y", "moved")


@pytest.mark.spec("B345")
def test_client_and_channel_changes_invalidate_only_the_cached_checks_of_affected_publishers() -> None:
    """All other publishers stay on the fast path, which skips the validation of client and channel."""
    with leading() as leader:
        clients = [leader.client("one"), leader.client("two")]

        def checked() -> list[str]:
            """Publish from each client to each channel, and return the pairs that took the general path."""
            seen: list[PubMsg] = []
            observer = IngestObserver()
            observer.published = seen.append  # type: ignore[assignment,method-assign]
            leader.parser.observe(observer)
            leader.feed(b"".join(one.publish_bytes(name, reply=one.client_id) for one in clients for name in "ab"))
            return [f"{one.clientID} {one.subject}" for one in seen]

        assert checked() == ["one a", "one b", "two a"]
        publishers = dict(leader.parser._publishers)
        other = leader.client("other")
        assert checked() == []
        subscription = other.subscribe("a", "in")
        other.publish("new")
        other.ack(subscription, 1)
        assert checked() == []
        other.close()
        other.ack(subscription, 2)
        assert checked() == []
        assert (leader.parser._publishers, leader.parser._routes.windows, leader.parser._inbox_keys) == (
            publishers,
            {},
            {},
        )
        leader.leadership.components.channels.delete("b", lambda _result: None)
        leader.loop.run()
        assert checked() == ["one b"]
        clients[0].close()
        assert checked() == ["one a", "one b"]
        assert [ack.error for ack in leader.pub_acks("one")[-2:]] == [responses.INVALID_PUBLISH] * 2


def history(leader: Leader, chance: random.Random) -> Iterator[object]:
    """Change the state at random, let every client publish and ack after each change, and yield what can be seen."""
    parts, state = leader.leadership.components, leader.store.state
    clients = [Client(leader, name) for name in ("one", "two", "twin", "old")]
    clients[2].conn_id, clients[3].conn_id = clients[1].conn_id, b""  # B46, B45
    taken: list[object] = []
    sids: dict[str, int] = {}  # kept after unsubscribing, for messages that are still in transit
    inboxes: dict[str, str] = {}

    def take(request: ChannelRequest) -> bool:
        """Divert all requests except one client's publishes, as the recipient does late in a channel move."""
        if request.kind == PUBLISH and PubMsg.FromString(request.payload).clientID == "one":
            return False
        taken.append(request)
        return True

    for step in range(100):
        client, name = chance.choice(clients), chance.choice(CHANNELS)
        match chance.choice(["connect"] * 3 + ["close", "subscribe", "end", "delete", "refuse", "log", "move", "move"]):
            case "connect" if client.client_id not in state.clients:
                leader.feed(client.connect_bytes())
            case "close":
                leader.feed(client.close_bytes())
            case "subscribe":
                leader.feed(client.subscribe_bytes(name, f"in{step}"))
            case "end" if state.subscriptions:
                one = chance.choice(list(state.subscriptions.values()))
                leader.feed(Client(leader, one.client_id).end_bytes("unsub", inboxes[one.ack_inbox], one.ack_inbox))
            case "delete" if parts.channels.get(name) and name in state.channels:
                if not parts.unapplied.has_online(state.channels[name]):
                    parts.channels.delete(name, lambda _result: None)
            case "refuse":
                parts.publish_gate.refuse(chance.choice(["", "", "no space"]))
                parts.publish_gate.set_full(chance.random() < 0.3)
                leader.parser.set_max_payload(chance.choice([100, 1000, 1000]))
            case "log":
                leader.log.is_applying_at_once = chance.random() < 0.7
            case "move" if parts.partition is not None and name in parts.partition.diversions:
                state.homes[name] = chance.choice(["", "", "elsewhere"])
                if state.homes[name] and name == "moved":
                    parts.partition.close_one(name, leader.nats.unsubscribe)
                parts.partition.divert(name, None)
            case "move" if parts.partition is not None:
                parts.partition.open_one(name, leader.nats.subscribe)
                parts.partition.divert(name, SimpleNamespace(take=take))
        if leader.log.proposed and chance.random() < 0.5:
            leader.log.apply_next()
        inboxes |= {one.ack_inbox: state.channels_by_id[one.channel_id].name for one in state.subscriptions.values()}
        frames = [leader.message(one, Ack(subject=inboxes[one], sequence=chance.randint(1, 20)), "") for one in inboxes]
        for name in CHANNELS:
            subject = f"_STAN.pub.{CLUSTER_ID}.{name}"
            if name != "moved" or parts.partition is None or subject in leader.nats.subjects.values():
                sids[name] = leader.nats.sid_of(subject)
            for one in clients if name in sids else ():
                data = b"x" * chance.choice([1, 1, 1, 90])
                message = PubMsg(clientID=one.client_id, connID=one.conn_id, guid=f"{step:03}", subject=name, data=data)
                reply = chance.choice([one.client_id] * 4 + ["shared"])
                line = f"MSG {subject} {sids[name]} {reply} {message.ByteSize()}\r\n"
                frames.append(line.encode() + message.SerializeToString() + b"\r\n")
        leader.feed(b"".join(frames))
        yield [one for one in leader.take() if not one.subject.startswith("r.")]  # responses have random inboxes
        yield taken, leader.parser.received_count, leader.parser.received_bytes, leader.delivery()
        yield {name: one.last_seq for name, one in state.channels.items()}


@seeds(quick=2, slow=4)
def test_the_cache_of_validated_publishers_never_changes_a_result(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    limits = StoreLimits(channels=dict.fromkeys(("a", "b.*"), ChannelLimits()))
    options = {"limits": limits, "partitioning": seed % 2 == 1}
    with leading(**options) as cached, leading(**options) as plain:  # type: ignore[arg-type]
        monkeypatch.setattr(plain.parser, "_register_key", lambda *_: False)
        monkeypatch.setattr(plain.parser, "_is_traced", True)  # disables the fast path
        cached.parser.work_budget = plain.parser.work_budget = 2**62  # so that both form the same batches
        for found, expected in zip(*(history(one, random.Random(seed)) for one in (cached, plain)), strict=True):
            assert found == expected
        assert any(one.last_seq for one in cached.store.state.channels.values())


@pytest.mark.parametrize("home", ["", "elsewhere"])
def test_channel_move_still_intercepts_other_clients_after_it_lets_one_publish_through(home: str) -> None:
    """While a channel moves between cluster groups, a handler decides per client whether to intercept a publish.

    The parser caches successful checks, and must not apply one client's result to the whole channel.
    """
    with leading(limits=StoreLimits(channels=dict.fromkeys("ab", ChannelLimits())), partitioning=True) as leader:
        passing, diverted = leader.client("passing"), leader.client("diverted")
        diverted.publish("b")
        seen: list[str] = []

        def take(request: ChannelRequest) -> bool:
            seen.append(PubMsg.FromString(request.payload).clientID)
            return seen[-1] == "diverted"

        partition = leader.leadership.components.partition
        assert partition is not None
        leader.store.state.homes["a"] = home
        partition.divert("a", SimpleNamespace(take=take))
        leader.feed(b"".join(one.publish_bytes("a") for one in (passing, diverted, passing, diverted)))
        assert seen == (["passing", "diverted"] * 2 if home else ["passing", "diverted", "diverted"])
