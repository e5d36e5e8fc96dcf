"""Resetting a durable together with closing its clients."""

import pytest

from server.broker.requests import administration
from server.config.model import StoreLimits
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
