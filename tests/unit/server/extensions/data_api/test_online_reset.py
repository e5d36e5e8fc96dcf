"""Resetting a durable together with closing its clients."""

import pytest

from server.broker.requests import administration
from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import leading
from tests.support.leader.steps import apply_all

RESET = "change.durables.close_and_reset"
GROUP = {"durable": "d", "group": "g"}
both_kinds = pytest.mark.parametrize("kind", [{"durable": "d"}, GROUP], ids=["plain", "group"])


@pytest.fixture
def leader():
    with leading(allow_data_requests=True) as leader:
        yield leader


def working(leader, kind):
    """Return a client that has acked 3 of 5 messages, its subscription, and the fields that identify its durable."""
    me = leader.client()
    subscription = me.subscribe("foo", "in", **kind)
    me.publish("foo", 5)
    me.ack(subscription, 1, 2, 3)
    if "group" in kind:
        leader.client("you").subscribe("foo", "in.you", **kind)
    (found,) = ask(leader, "read.durables", channel="foo", durable="d")
    leader.take()
    return me, subscription, {"channel": "foo", "id": found["id"]}


def resumed(leader, kind):
    leader.client().subscribe("foo", "back", **kind, start=pb.NewOnly)
    return leader.seqs("back")


@pytest.mark.spec("O998")
@both_kinds
def test_one_entry_closes_and_resets_and_late_acks_have_no_effect(leader, kind):
    me, subscription, durable = working(leader, kind)
    me.subscribe("bar", "other")
    leader.client("bystander").subscribe("foo", "in.bystander", durable="e")
    clients = ask(leader, "read.durables.clients", **durable)
    expected = [("me", 1), ("you", 0)] if "group" in kind else [("me", 1)]
    assert [(one["client"], one["other_subscriptions"]) for one in clients] == expected
    late, entries = me.ack_bytes(subscription, 4, 5), len(leader.log.applied)
    assert ask(leader, RESET, **durable, next=2) == {"next": 2, "closed": clients}
    assert len(leader.log.applied) == entries + 1
    assert list(leader.store.state.clients) == ["bystander"]
    leader.feed(late)
    assert resumed(leader, kind) == [2, 3, 4, 5]


@pytest.mark.spec("O998")
@both_kinds
@pytest.mark.parametrize("committed", [0, 1])
def test_retry_after_a_leader_change_resets_only_once(leader, kind, committed):
    _, _, durable = working(leader, kind)
    leader.log.is_applying_at_once = False
    send(leader, RESET, **durable, next=2)
    assert "try again" in refusal(leader, RESET, **durable, next=2)
    leader.lose(committed=committed)
    leader.log.is_applying_at_once = True
    leader.regain()
    assert answers(leader) == [{"error": responses.OUTCOME_UNKNOWN, "code": "outcome_unknown"}]
    assert bool(leader.store.state.clients) != committed
    send(leader, RESET, **durable, next=2)
    assert ("reset in the meantime" in str(answers(leader))) == committed
    assert resumed(leader, kind) == [2, 3, 4, 5]


def test_member_that_joins_in_the_same_entry_starts_at_the_new_position(leader):
    _, _, durable = working(leader, GROUP)
    new = leader.client("new")
    leader.log.is_applying_at_once = False
    new.publish("foo")
    send(leader, RESET, **durable, next=2)
    leader.feed(new.subscribe_bytes("foo", "in.new", **GROUP, start=pb.NewOnly))
    apply_all(leader)
    assert leader.seqs("in.new") == [2, 3, 4, 5, 6]


@pytest.mark.spec("O998")
def test_refused_reset_closes_nobody(leader, monkeypatch):
    me, _, durable = working(leader, GROUP)
    assert refusal(leader, RESET, **durable, next=7).startswith("next cannot be 7, allowed: a sequence up to 6")
    for inbox in ("a", "b"):
        me.subscribe("foo", inbox, group="other")
    leader.loop.move(0.1)
    for limit, text in (("CLOSED_SUBSCRIPTIONS_MAX", "4 subscriptions"), ("CLOSED_PENDING_MAX", "5 messages")):
        with monkeypatch.context() as patch:
            patch.setattr(administration, limit, 3)
            assert text in refusal(leader, RESET, **durable, next=1)
    leader.log.is_applying_at_once = False
    for request in (me.subscribe_bytes("foo", "more", **GROUP), me.end_bytes("unsub", "foo", "in")):
        leader.feed(request)
        assert "joining or leaving" in refusal(leader, RESET, **durable, next=1)
        apply_all(leader)
    assert list(leader.store.state.clients) == ["me", "you"]


@both_kinds
def test_work_queue_keeps_the_replayed_messages(kind):
    with leading(allow_data_requests=True, limits=StoreLimits(refuse_when_full=True, max_msgs=5)) as leader:
        _, _, durable = working(leader, kind)
        publisher = leader.client("publisher")
        send(leader, RESET, runs=False, **durable, next=1)
        publisher.publish("foo")
        publisher.publish("foo")
        assert [one.error for one in leader.pub_acks()] == [responses.FULL_CHANNEL] * 2
        assert resumed(leader, kind) == [1, 2, 3, 4, 5]


# ---- several channels

RESET_MANY = "change.durables.reset_many"
CHANNELS = ("a", "b", "c")


def service(leader, kind):
    """Return a client that has received 3 messages on each channel, and the positions that replay the last two."""
    me = leader.client()
    positions = []
    for name in CHANNELS:
        me.subscribe(name, f"in.{name}", **kind)
        me.publish(name, 3)
        (found,) = ask(leader, "read.durables", channel=name, durable="d")
        positions.append({"channel": name, "id": found["id"], "next": 2})
    leader.loop.move(0.1)
    leader.take()
    return me, positions


@pytest.mark.spec("O1571")
@both_kinds
@pytest.mark.parametrize("offline", ["", "a", "c", "abc"])
@pytest.mark.parametrize("is_work_queue", [False, True])
def test_one_entry_resets_the_durables_of_all_channels(kind, offline, is_work_queue):
    limits = StoreLimits(refuse_when_full=is_work_queue, max_msgs=5)
    with leading(allow_data_requests=True, limits=limits) as leader:
        me, positions = service(leader, kind)
        for name in offline:
            me.end("subclose", name, f"in.{name}")
        if offline == "abc":
            leader.feed(me.close_bytes())
        me_closed = [{"client": "me", "other_subscriptions": 0, "sends_pings": False}]
        expected = [{"next": 2, "closed": [] if name in offline else me_closed} for name in CHANNELS]
        entries = len(leader.log.applied)
        assert ask(leader, "read.durables.reset_many", durables=positions, close_clients=True) == expected
        assert len(leader.log.applied) == entries
        assert ask(leader, RESET_MANY, durables=positions, close_clients=True) == expected
        assert len(leader.log.applied) == entries + 1
        assert leader.store.state.clients == {}

        me = leader.client()
        for name in CHANNELS:
            me.subscribe(name, f"back.{name}", **kind, start=pb.NewOnly)
            assert leader.seqs(f"back.{name}") == [2, 3]
        assert "reset in the meantime" in refusal(leader, RESET_MANY, durables=positions, close_clients=True)


@pytest.mark.spec("O1571")
@both_kinds
def test_one_refused_durable_leaves_all_channels_and_clients_unchanged(leader, kind):
    _, positions = service(leader, kind)
    entries = len(leader.log.applied)
    for last, error in (
        ({"next": 5}, 'channel "c": next cannot be 5'),
        ({"id": 99}, 'channel "c": the durable was removed'),
        (positions[0], "each channel once"),
        ({"to": 1}, "1 to 500 objects"),
    ):
        durables = [*positions[:2], positions[2] | last]
        assert error in refusal(leader, RESET_MANY, durables=durables, close_clients=True)
    assert "is online" in refusal(leader, RESET_MANY, durables=positions)
    assert "1 to 500 objects" in refusal(leader, RESET_MANY, durables=[])
    assert len(leader.log.applied) == entries
    assert list(leader.store.state.clients) == ["me"]


@pytest.mark.spec("O1571")
@both_kinds
@pytest.mark.parametrize("committed", [0, 1])
def test_leader_change_resets_all_channels_or_none(leader, kind, committed):
    _, positions = service(leader, kind)
    leader.log.is_applying_at_once = False
    send(leader, RESET_MANY, durables=positions, close_clients=True)
    leader.lose(committed=committed)
    leader.log.is_applying_at_once = True
    leader.regain()
    assert answers(leader) == [{"error": responses.OUTCOME_UNKNOWN, "code": "outcome_unknown"}]
    for position in positions:
        (found,) = ask(leader, "read.durables", channel=position["channel"], durable="d")
        assert (found["id"] != position["id"]) == committed
