"""How heartbeats decide a client's lifetime: exact timing, failure marks, the effect of pings, and removal."""

import pytest

from raft.node.proposals import Applied
from server.protocol import stan_pb2 as pb
from tests.support.clocks.moved_loop import NS
from tests.support.leader.harness import Client, leading
from tests.support.leader.timeline import Timeline


@pytest.fixture
def leader():
    """Yield a leader with a heartbeat interval of 10 s, a timeout of 1 s, and a very high failure limit."""
    with leading(hb_interval_ns=10 * NS, hb_timeout_ns=NS, hb_fail_count=1000) as leader:
        yield leader


def answer_beat(leader, client_id="me"):
    """Answer the client's only outstanding heartbeat."""
    (beat,) = leader.take(f"hb.{client_id}")
    leader.answer_request(beat)


def fail_a_beat(leader):
    """Advance the clock to two seconds after the client's first heartbeat failure."""
    leader.loop.move(13)
    leader.take()


# ---- timing


@pytest.mark.spec("B340")
def test_a_repeated_answer_does_not_count_for_the_next_heartbeat(leader):
    leader.client()
    leader.loop.move(10)
    (beat,) = leader.take("hb.me")
    leader.answer_request(beat)
    leader.loop.move(9.5)
    leader.answer_request(beat)
    leader.loop.move(0.6)
    (second,) = leader.take("hb.me")
    leader.answer_request(beat)
    leader.loop.move(1)
    assert second.reply != beat.reply
    assert leader.leadership.components.heartbeats.is_failing("me")


# ---- failed heartbeats


@pytest.mark.spec("B293")
def test_redelivery_is_not_paused_after_a_failing_client_is_replaced(leader):
    me = leader.client()
    me.subscribe("foo", "in", durable="d", ack_wait_s=100)
    me.publish("foo")
    fail_a_beat(leader)
    new = Client(leader, "me", "hb.new")
    leader.feed(new.connect_bytes())
    leader.loop.move(0.6)
    leader.take()
    timeline = Timeline(leader)
    new.subscribe("foo", "new", durable="d", ack_wait_s=2)
    timeline.move(6500)
    assert timeline.sent("new") == [(0, "1r1"), (2000, "1r2"), (4000, "1r3"), (6000, "1r4")]


# ---- pings


@pytest.mark.spec("B74")
def test_a_ping_triggers_a_heartbeat_whose_answer_resumes_redelivery(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    fail_a_beat(leader)
    me.publish("foo")
    leader.loop.move(1.5)
    leader.take()
    timeline = Timeline(leader)
    leader.feed(me.ping_bytes())
    timeline.move(1.1)
    assert timeline.moments("r.ping.me") == [0]
    assert timeline.moments("hb.me") == [1]
    answer_beat(leader)
    timeline.move(1000)
    assert timeline.sent("in") == [(1, "1r1")]


# ---- timeout


@pytest.mark.spec("B345")
def test_acks_received_before_a_client_times_out_are_kept():
    with leading(hb_interval_ns=10 * NS, hb_timeout_ns=NS, hb_fail_count=0) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", durable="d")
        me.publish("foo", 5)
        leader.loop.move(10.99)
        leader.log.is_applying_at_once = False
        me.ack(sub, 1, 2, 4)
        leader.loop.move(0.1)
        while leader.log.proposed:
            leader.log.apply_next()
        leader.log.is_applying_at_once = True
        assert leader.store.state.clients == {}
        leader.client().subscribe("foo", "again", durable="d")
        assert leader.seqs("again") == ["3r1", "5r1"]


@pytest.mark.spec("B346")
def test_publishes_received_before_the_timeout_are_stored_and_acked():
    with leading(hb_interval_ns=10 * NS, hb_timeout_ns=NS, hb_fail_count=0) as leader:
        me = leader.client()
        leader.loop.move(10.9)
        leader.log.is_applying_at_once = False
        me.publish("foo")  # in flight
        me.publish("foo", 2)  # waits in the open batch
        leader.loop.move(0.2)
        while leader.log.proposed:
            leader.log.apply_next()
        assert [ack.error for ack in leader.pub_acks()] == ["", "", ""]
        assert leader.store.state.clients == {}
        assert leader.channel("foo").last_seq == 3


@pytest.mark.spec("O522")
def test_client_that_closes_before_its_connect_is_answered_gets_no_heartbeats(leader):
    """With an SQL store, the client is registered before the leader receives the result of the connect.

    A close request in between succeeds, and the late result must not start heartbeats (O522).
    """
    me = Client(leader, "me")
    leader.log.is_applying_at_once = False
    leader.feed(me.connect_bytes())
    connect = leader.log.proposed.pop()
    results = leader.log._commit(connect)
    leader.feed(me.close_bytes())
    leader.log.is_applying_at_once = True
    connect.done(Applied(results))
    leader.loop.move(11)
    assert leader.answer("r.close.me", pb.CloseResponse).error == ""
    assert (leader.fatal, leader.take("hb.me")) == ([], [])
