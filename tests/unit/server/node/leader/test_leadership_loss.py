"""Leadership that is lost, at any moment, and gained again in the same process."""

import asyncio
import gc
import weakref

import pytest

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.entries.operations import Append, Subscribe
from tests.support.leader.harness import CLUSTER_ID, Client, Leader, assert_ended

CONNECT = f"_STAN.discover.{CLUSTER_ID}"


@pytest.fixture
def new():
    """A node that has not begun to lead."""
    leader = Leader()
    yield leader
    assert leader.loop.errors == []
    leader.store.close()


def errors(leader, subject="acks"):
    """Return the GUID and error of each PubAck."""
    return [(ack.guid, ack.error) for ack in leader.pub_acks(subject)]


# ---- which requests are answered, and how


@pytest.mark.spec("B400", "B402")
@pytest.mark.parametrize("is_told_first", [True, False])
def test_every_request_in_progress_gets_an_error_when_leadership_is_lost(leader, caplog, is_told_first):
    """Proposed operations get "outcome unknown", and queued ones get "not leader"."""
    caplog.set_level("DEBUG")
    me, you = leader.client("me"), leader.client("you")
    me.subscribe("foo", "old")
    me.subscribe("foo", "older")
    leader.take()
    leader.log.is_applying_at_once = False

    def all_kinds(name):
        return (
            me.publish_bytes("foo", guid=f"{name}-1")
            + Client(leader, name).connect_bytes()
            + me.subscribe_bytes("new." + name, "in." + name)
            + me.publish_bytes("bar", guid=f"{name}-2", reply="acks.bar")
        )

    leader.feed(all_kinds("sent") + me.end_bytes("subclose", "foo", "old") + you.close_bytes())
    leader.feed(all_kinds("open") + me.end_bytes("unsub", "foo", "older") + me.close_bytes())
    caplog.clear()
    leader.lose(is_told_first=is_told_first)
    assert caplog.messages == [], "nothing was created, closed or removed, and nothing failed"
    answers = {
        "sent": responses.OUTCOME_UNKNOWN,
        "open": responses.NOT_LEADER,
    }
    assert sorted(errors(leader)) == [(f"{name}-1", answers[name]) for name in ("open", "sent")]
    assert sorted(errors(leader, "acks.bar")) == [(f"{name}-2", answers[name]) for name in ("open", "sent")]
    for name, text in answers.items():
        assert leader.answer(f"r.connect.{name}", pb.ConnectResponse) == pb.ConnectResponse(error=text)
        assert leader.answer(f"r.sub.in.{name}", pb.SubscriptionResponse) == pb.SubscriptionResponse(error=text)
    assert leader.answer("r.subclose.old", pb.SubscriptionResponse).error == responses.OUTCOME_UNKNOWN
    assert leader.answer("r.close.you", pb.CloseResponse).error == responses.OUTCOME_UNKNOWN
    assert leader.answer("r.unsub.older", pb.SubscriptionResponse).error == responses.NOT_LEADER
    assert leader.answer("r.close.me", pb.CloseResponse).error == responses.NOT_LEADER
    leader.loop.move(60)
    assert leader.take() == []
    assert_ended(leader)


@pytest.mark.spec("B396")
def test_error_replies_are_written_immediately_when_leadership_is_lost(leader):
    """Replies are normally buffered and written later.

    A reply left in the buffer might not be sent until this node is the leader again.
    """
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    me.publish("foo")
    leader.leadership.end()
    leader.log.lose_all()
    assert [ack.error for ack in leader.pub_acks()] == [responses.OUTCOME_UNKNOWN, responses.NOT_LEADER]


@pytest.mark.spec("B396", "B402")
def test_proposal_with_an_unknown_outcome_ends_the_leadership(leader):
    """The node stops acting as leader without waiting for Raft to report the loss of leadership.

    It sends the error reply to the publisher, but drops its buffered deliveries.
    """
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    leader.leadership.shell.output.send("in", b"a delivery")
    leader.log.lose_all()
    assert [frame.subject for frame in leader.take()] == ["acks"]
    assert_ended(leader)


@pytest.mark.spec("B402")
def test_every_batched_publish_is_refused_with_its_own_guid_when_leadership_ends(leader):
    """The batch has ordinary GUIDs, GUIDs that contain CRLF, and very long GUIDs."""
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("bar")
    odd = ["g\r\nPUB x 0\r\n", "g" * 127, "g" * 128, "g" * 1024, "é" * 70]
    leader.feed(
        b"".join(me.publish_bytes("foo", guid=f"run{i:04d}") for i in range(500))
        + b"".join(me.publish_bytes("foo", guid=one, reply=f"odd.{i}") for i, one in enumerate(odd))
        + me.publish_bytes("foo", guid="silent", reply="")
    )
    leader.take()
    leader.leadership.end()
    for i, one in enumerate(odd):
        assert errors(leader, f"odd.{i}") == [(one, responses.NOT_LEADER)]
    unproposed = [(f"run{i:04d}", responses.NOT_LEADER) for i in range(500)]
    assert errors(leader) == [("g000000", responses.OUTCOME_UNKNOWN), *unproposed]
    assert leader.take() == []


@pytest.mark.spec("B50", "B400")
def test_connect_that_waits_for_a_duplicate_client_probe_gets_not_leader(leader):
    leader.client()
    leader.feed(Client(leader, "me", "hb.new").connect_bytes())
    leader.take()
    leader.lose()
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == responses.NOT_LEADER
    leader.loop.move(5)
    assert leader.take() == []
    assert_ended(leader)


@pytest.mark.spec("B50", "B400")
@pytest.mark.parametrize("is_answered", [True, False])
def test_connect_whose_probe_has_ended_is_answered_once(leader, is_answered):
    leader.client()
    leader.feed(Client(leader, "me", "hb.new").connect_bytes())
    (probe,) = leader.take("hb.me")
    leader.log.is_applying_at_once = False
    leader.answer_request(probe, status="" if is_answered else "503")
    leader.lose()
    text = responses.DUPLICATE_CLIENT_ID if is_answered else responses.OUTCOME_UNKNOWN
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == text


@pytest.mark.spec("B396")
def test_queued_deliveries_are_dropped_on_the_loss(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo", 3)
    leader.take()
    leader.nats.on_write = lambda: pytest.fail("written")
    leader.loop.call_later(
        1, leader.leadership.end
    )  # runs after the redelivery timer, but before the end of that loop iteration
    leader.loop.move(60)
    assert leader.take() == []


@pytest.mark.spec("B211")
def test_entry_committed_after_the_leadership_ended_is_answered_with_success(leader):
    """An entry can commit that late if a graceful stop times out. Its messages are not delivered."""
    me = leader.client()
    leader.log.is_applying_at_once = False
    leader.feed(me.publish_bytes("foo") + me.subscribe_bytes("foo", "in"))
    leader.leadership.end()
    leader.log.apply_next()
    assert errors(leader) == [("g", "")]
    assert leader.answer("r.sub.in", pb.SubscriptionResponse).error == ""
    leader.loop.move(60)
    assert leader.take() == []
    assert_ended(leader)


@pytest.mark.spec("B395")
@pytest.mark.parametrize("has_subscription", [True, False])
def test_loss_in_the_middle_of_a_read_discards_the_rest_of_the_read(leader, has_subscription):
    me = leader.client()
    me.publish("foo", 2)
    late_ack = me.ack_bytes(me.subscribe("foo", "in"), 1) if has_subscription else b""
    leader.take()
    sid = leader.nats.sid_of(f"{CONNECT}.pings")
    leader.leadership.listener._handlers[sid] = lambda _message: leader.leadership.end()
    rest = me.publish_bytes("foo", guid="late") * 3 + late_ack + me.close_bytes()
    leader.parser.feed(me.publish_bytes("foo", guid="early") + me.ping_bytes() + rest, leader.wall_ns())
    assert errors(leader) == [("early", responses.NOT_LEADER)]
    assert_ended(leader)
    leader.regain()
    assert leader.channel("foo").last_seq == 2


@pytest.mark.spec("B131", "B401")
def test_messages_sent_to_an_earlier_leadership_are_ignored(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in")
    me.publish("foo", 2)
    late = me.publish_bytes("foo") + me.ack_bytes(sub, 1) + me.close_bytes() + me.ping_bytes()
    leader.lose()
    leader.take()
    leader.parser.feed(late, leader.wall_ns())
    assert_ended(leader)
    leader.regain()
    leader.take()
    leader.feed(late)
    assert [frame.subject for frame in leader.take()] == []
    assert leader.delivery().pending == 2
    assert leader.channel("foo").last_seq == 2


@pytest.mark.spec("B395")
def test_rest_of_a_partly_read_publish_is_discarded_by_the_next_leadership(leader):
    me = leader.client()
    whole = me.publish_bytes("foo", b"x" * 100)
    leader.feed(whole[:70])
    leader.lose()
    leader.regain()
    leader.take()
    leader.feed(whole[70:] + me.publish_bytes("foo", guid="mine"))
    assert errors(leader) == [("mine", "")]
    assert leader.channel("foo").last_seq == 1


# ---- the next leadership on the same parser, connection and store


@pytest.mark.spec("B395", "B402", "B403")
@pytest.mark.parametrize("committed", [0, 1])
def test_next_leadership_continues_the_sequence_without_gaps(leader, committed):
    me = leader.client()
    sub = me.subscribe("foo", "in", max_in_flight=3, ack_wait_s=1)
    me.publish("foo", 5)
    leader.take()
    leader.log.is_applying_at_once = False
    me.publish("foo", 4)
    me.publish("foo", 2)
    leader.lose(committed=committed)
    leader.take()
    leader.log.is_applying_at_once = True
    leader.regain()
    if committed:  # that entry also recorded the deliveries, so their ack wait applies
        leader.loop.move(1)
    assert leader.seqs("in") == ["1r1", "2r1", "3r1"]
    me.publish("foo")
    me.ack(sub, 1, 2, 3)
    assert leader.channel("foo").last_seq == 6 + 4 * committed
    assert leader.seqs("in") == ["4r1", "5r1", "6r1" if committed else 6]
    assert errors(leader) == [("g000000", "")]


@pytest.mark.spec("B397")
def test_ending_an_earlier_leadership_again_does_not_affect_the_current_one(leader):
    old = leader.leadership
    leader.lose()
    leader.regain()
    old.end()
    old.suspend()
    old.resume()
    leader.loop.move(1)
    me = leader.client()
    me.subscribe("foo", "in")
    me.publish("foo")
    assert leader.seqs("in") == [1]


@pytest.mark.spec("B395")
@pytest.mark.parametrize("how", ["lost", "stopped", "lost while it began"])
def test_ended_leadership_is_garbage_collected(new, how):
    if how == "lost while it began":
        new.log.is_applying_at_once = False
        new.begun()
        new.log.is_applying_at_once = True
    else:
        me = new.begin().client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.subscribe("foo", "in.group", group="g", ack_wait_s=1)
        me.publish("foo", 10)
        new.feed(Client(new, "me", "hb.new").connect_bytes())  # a probe is under way
    old = weakref.ref(new.leadership)
    if how == "stopped":
        new.stop()
    new.lose()
    del new.leadership
    new.loop.move(100)
    gc.collect()
    assert old() is None
    new.regain()
    assert new.leadership.is_serving


@pytest.mark.spec("B395", "B396")
def test_a_stop_that_outlives_its_leadership_does_not_affect_the_next_one(leader):
    me = leader.client()
    leader.nats.is_answering = False
    task = asyncio.Task(leader.leadership.stop(), loop=leader.loop)
    leader.loop.run()
    leader.lose()
    leader.nats.is_answering = True
    leader.regain()
    leader.take()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    me.publish("foo", 2)
    leader.nats.answer_barriers()
    leader.loop.run()
    assert task.done()
    while leader.log.proposed:
        leader.log.apply_next()
    assert [error for _, error in errors(leader)] == ["", "", ""]


@pytest.mark.spec("B395")
def test_tracing_ends_with_the_leadership(leader, monkeypatch):
    monkeypatch.setattr("server.broker.ingest.trace.is_enabled", lambda: True)
    leader.lose()
    leader.regain()
    assert leader.parser._is_traced
    monkeypatch.setattr("server.broker.ingest.trace.is_enabled", lambda: False)
    leader.lose()
    assert_ended(leader)
    leader.regain()
    leader.client().publish("foo")
    assert leader.leadership.components.delivery.context.trace is None
    assert len(leader.pub_acks()) == 1


# ---- what the client does then


@pytest.mark.spec("B53", "B404")
@pytest.mark.parametrize("committed", [0, 1])
def test_retry_of_a_connect_with_unknown_outcome_succeeds(leader, committed):
    leader.log.is_applying_at_once = False
    leader.feed(Client(leader, "me", "hb.first").connect_bytes())
    leader.lose(committed=committed)
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == responses.OUTCOME_UNKNOWN
    assert ("me" in leader.store.state.clients) == bool(committed)
    leader.log.is_applying_at_once = True
    leader.regain()
    retry = Client(leader, "me", "hb.second")
    leader.feed(retry.connect_bytes())
    leader.loop.move(0.5)
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == ""
    assert leader.store.state.clients["me"].heartbeat_inbox == "hb.second"
    leader.feed(retry.publish_bytes("foo"))
    assert errors(leader) == [("g", "")]


@pytest.mark.spec("B404", "B292")
@pytest.mark.parametrize("committed", [0, 1])
def test_retry_of_a_durable_with_unknown_outcome_is_a_duplicate_only_if_committed(leader, committed):
    me = leader.client()
    leader.log.is_applying_at_once = False
    leader.feed(me.subscribe_bytes("foo", "in", durable="d"))
    assert [one for one in leader.log.proposed[0].operations if isinstance(one, Subscribe)]
    leader.lose(committed=committed)
    assert leader.answer("r.sub.in", pb.SubscriptionResponse).error == responses.OUTCOME_UNKNOWN
    leader.log.is_applying_at_once = True
    leader.regain()
    leader.feed(me.subscribe_bytes("foo", "again", durable="d"))
    error = leader.answer("r.sub.again", pb.SubscriptionResponse).error
    assert error == (responses.DUPLICATE_DURABLE if committed else "")


@pytest.mark.spec("B397")
def test_a_hundred_leaderships_in_one_process_leak_nothing(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", ack_wait_s=1)
    for number in range(1, 101):
        leader.log.is_applying_at_once = False
        me.publish("foo", 2)
        leader.lose(committed=number % 2)
        assert_ended(leader)
        leader.log.is_applying_at_once = True
        leader.regain()
        leader.take()
        me.publish("foo")
    assert leader.channel("foo").last_seq == 100 + 2 * 50
    assert len(leader.nats.subjects) == 9
    leader.loop.move(1)
    me.ack(sub, *range(1, 201))
    assert leader.delivery().pending == 0
    appended = [one for operations in leader.log.applied for one in operations if isinstance(one, Append)]
    ends = [one.first_seq + one.count for one in appended]
    assert [one.first_seq for one in appended] == [1, *ends[:-1]]
