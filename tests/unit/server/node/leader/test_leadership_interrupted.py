"""Leadership that is lost while it begins or stops."""

import asyncio

import pytest

from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from server.runtime import time_slices
from store.entries.operations import BeginLeadership
from tests.support.leader.harness import CLUSTER_ID, Client, Leader, assert_ended, leading

CONNECT = f"_STAN.discover.{CLUSTER_ID}"


@pytest.fixture
def new():
    """A node that has not begun to lead."""
    leader = Leader()
    yield leader
    assert leader.loop.errors == []
    leader.store.close()


def errors(leader):
    """Return the GUID and error of each PubAck."""
    return [(ack.guid, ack.error) for ack in leader.pub_acks()]


# ---- begin


def stages(leader):
    """Step through the start of a leadership, and yield the name of each point at which it waits."""
    leader.log.is_applying_at_once = False
    leader.nats.is_answering = False
    leader.wall_offset_ns += 10**10  # something to expire
    leader.begun()
    yield "preamble"
    leader.log.apply_next()
    leader.loop.run()
    yield "expiry"
    leader.log.apply_next()
    leader.loop.run()
    if not leader.is_clustered:
        yield "probe"
        leader.loop.move(0.25)
    yield "barrier"
    leader.nats.disconnect()
    leader.loop.run()
    yield "reconnect"
    leader.nats.is_connected = True
    leader.leadership.on_connected()
    leader.loop.run()
    yield "second barrier"
    leader.nats.answer_barriers()
    leader.loop.run()
    yield "serving"


@pytest.mark.spec("B395", "B397")
@pytest.mark.parametrize("is_told_first", [True, False])
@pytest.mark.parametrize("is_clustered", [True, False])
@pytest.mark.parametrize("stage", ["preamble", "expiry", "probe", "barrier", "reconnect", "second barrier", "serving"])
def test_leadership_lost_at_any_stage_of_its_start_leaves_no_state(stage, is_clustered, is_told_first):
    with leading(limits=StoreLimits(max_age_ns=5 * 10**9)) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.publish("foo", 3)
        leader.is_clustered = is_clustered
        leader.lose()
        leader.log.term += 1
        for reached in stages(leader):
            if reached == stage:
                break
        leader.take()
        leader.lose(is_told_first=is_told_first)
        leader.loop.run()
        assert_ended(leader)
        leader.nats.is_connected = leader.nats.is_answering = leader.log.is_applying_at_once = True
        leader.loop.move(5)
        assert leader.take() == []
        leader.regain()
        assert leader.leadership.is_serving
        leader.take()
        me.publish("foo", 2)
        assert leader.seqs("in") == [4, 5]
        assert leader.channel("foo").first_seq == 4


def test_stages_helper_steps_through_a_leaders_start_until_it_serves(new):
    """Other tests interrupt the start at each point that `stages` yields, so the helper must reach the end."""
    new.begin()
    new.client().publish("foo")
    new.options = new.options.model_copy(update={"limits": new.options.limits.model_copy(update={"max_age_ns": 10**9})})
    new.lose()
    assert list(stages(new))[-1] == "serving"
    assert new.leadership.is_serving


def begin_with_channels(leader, monkeypatch, act):
    """Start a leadership, call `act` during its scan of 20 channels, and return its task."""
    leader.begin()
    me = leader.client()
    for number in range(20):
        me.publish(f"c{number}")
    leader.stop()
    leader.take()
    leader.log.applied.clear()
    leader.log.term += 1
    monkeypatch.setattr(time_slices, "TIME_SLICE_NS", 0)
    leadership = leader.build()

    def look():
        if len(leadership.components.channels.by_name) < 10:
            leader.loop.call_soon(look)
            return
        assert len(leadership.components.channels.by_name) == 10
        act()

    leader.loop.call_soon(look)
    task = asyncio.Task(leadership.begin(), loop=leader.loop)
    leader.loop.move(1)
    return task


@pytest.mark.spec("B396")
def test_losing_leadership_cancels_the_scan_of_channels(new, monkeypatch):
    task = begin_with_channels(new, monkeypatch, new.lose)
    assert task.cancelled()
    assert_ended(new)
    new.regain()
    assert len(new.leadership.components.channels.by_name) == 20


@pytest.mark.spec("O227", "B394")
def test_the_last_reload_during_the_scan_of_channels_applies_to_all_of_them(new, monkeypatch):

    def reload():
        new.leadership.adopt_limits(StoreLimits(max_msgs=7))
        new.leadership.adopt_limits(StoreLimits(max_msgs=5))

    task = begin_with_channels(new, monkeypatch, reload)
    assert task.done()
    assert [type(one) for one in new.log.applied[0]] == [BeginLeadership]
    assert {channel.limits.max_msgs for channel in new.store.state.channels.values()} == {5}


@pytest.mark.spec("B397")
def test_leader_startup_is_cancelled_if_leadership_is_lost_before_its_first_log_entry(new):
    """The original server tests this case in TestClusteringNotLeaderWhenLeadershipAcquired."""
    new.log.is_leader = False
    task = new.begun()
    assert task.cancelled()
    assert_ended(new)
    new.regain()
    assert new.leadership.is_serving


@pytest.mark.spec("B397")
def test_start_is_cancelled_if_leadership_is_lost_before_the_expiry_entry(new):
    new.begin()
    new.client().publish("foo")
    new.options = new.options.model_copy(update={"limits": new.options.limits.model_copy(update={"max_age_ns": 10**9})})
    new.lose()
    new.wall_offset_ns += 10**10
    new.log.is_applying_at_once = False
    new.log.term += 1
    task = new.begun()
    new.log.is_leader = False
    new.log.apply_next()
    new.loop.run()
    assert task.cancelled()
    assert_ended(new)


@pytest.mark.spec("B146", "O256")
def test_clustered_leader_does_not_check_for_another_server_with_its_cluster_id(new):
    """The other nodes have the same cluster ID, and might be mistaken for a duplicate server."""
    new.is_clustered = True
    new.begin()
    assert new.loop.now_ns == 1000 * 10**9
    assert new.take(CONNECT) == []
    assert new.leadership.is_serving


@pytest.mark.spec("B134")
def test_start_of_a_leadership_waits_until_nats_is_reachable(new):
    new.is_clustered = True
    new.nats.is_connected = False
    task = new.begun()
    new.loop.move(100)
    assert not task.done()
    new.nats.is_connected = True
    new.nats.is_answering = False
    new.leadership.on_connected()
    new.loop.run()
    new.nats.disconnect()
    new.loop.move(100)
    assert not task.done()
    assert not new.leadership.is_serving
    new.nats.is_connected = new.nats.is_answering = True
    new.leadership.on_connected()
    new.loop.run()
    assert task.done()
    assert new.leadership.is_serving
    new.client()


@pytest.mark.spec("B392")
def test_heartbeats_begin_only_when_the_leader_is_serving():
    with leading(hb_interval_ns=10**9, hb_timeout_ns=10**9, hb_fail_count=0) as leader:
        leader.client()
        leader.lose()
        leader.is_clustered = True
        leader.log.term += 1
        leader.nats.is_connected = False
        leader.begun()
        leader.loop.move(50)
        leader.nats.is_connected = True
        leader.leadership.on_connected()
        leader.loop.move(0.9)
        assert leader.take("hb.me") == []
        assert "me" in leader.store.state.clients
        leader.loop.move(0.2)
        assert len(leader.take("hb.me")) == 1


@pytest.mark.spec("B345", "B392")
def test_client_that_closes_before_heartbeats_begin_gets_none():
    with leading(hb_interval_ns=10**9, hb_timeout_ns=10**9) as leader:
        leader.client("other")
        me = leader.client()
        leader.lose()
        leader.is_clustered = True
        leader.log.term += 1
        leader.nats.is_answering = False
        leader.begun()
        leader.log.is_applying_at_once = False
        leader.feed(me.close_bytes())
        leader.nats.answer_barriers()
        leader.loop.run()
        leader.log.apply_next()
        leader.loop.move(1.1)
        assert leader.take("hb.me") == []
        assert len(leader.take("hb.other")) == 1


# ---- orderly stop


@pytest.mark.spec("O234")
def test_losing_leadership_after_a_stop_has_no_further_effect(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo", 3)
    me.ack(sub, 2)
    leader.stop()
    leader.take()
    leader.lose()
    leader.loop.move(60)
    assert leader.take() == []
    assert_ended(leader)
    assert leader.store.state.progress_is_exact
    leader.regain()
    assert leader.seqs("in") == ["1r1", "3r1"]


@pytest.mark.spec("O234")
def test_publishes_that_arrive_before_nats_confirms_the_stop_are_stored_and_acked(leader):
    me = leader.client()
    late = me.publish_bytes("foo", guid="late")
    leader.nats.on_barrier = lambda: leader.feed(late, runs=False)
    leader.stop()
    assert errors(leader) == [("late", "")]
    assert leader.channel("foo").last_seq == 1
    assert leader.nats.subjects == {}


@pytest.mark.spec("B131", "B395")
def test_publish_after_the_stop_is_ignored(leader):
    me = leader.client()
    late = me.publish_bytes("foo", guid="late")
    leader.stop()
    leader.feed(late)
    assert errors(leader) == []
    assert_ended(leader)


@pytest.mark.spec("O234")
def test_cancelled_duplicate_server_probe_causes_no_error_during_a_slow_stop(new):
    task = new.begun()
    task.cancel()
    new.nats.is_answering = False
    stopping = asyncio.Task(new.leadership.stop(), loop=new.loop)
    new.loop.move(1)
    new.nats.answer_barriers()
    new.loop.run()
    assert stopping.done()
    assert new.loop.errors == []


@pytest.mark.spec("B396")
@pytest.mark.parametrize("is_told_first", [True, False])
@pytest.mark.parametrize("stage", ["barrier", "open", "last"])
def test_losing_leadership_during_a_stop_ends_the_stop_and_answers_open_requests(leader, stage, is_told_first):
    me = leader.client()
    me.subscribe("foo", "in")
    leader.log.is_applying_at_once = False
    me.publish("foo")
    leader.nats.is_answering = stage != "barrier"
    task = asyncio.Task(leader.leadership.stop(), loop=leader.loop)
    leader.loop.run()
    if stage == "last":
        leader.log.apply_next()
        leader.loop.run()
    leader.take()
    assert len(leader.log.proposed) == 1
    leader.lose(is_told_first=is_told_first)
    leader.nats.answer_barriers()
    leader.loop.move(1)
    assert task.done()
    assert task.exception() is None
    assert leader.log.proposed == []
    assert errors(leader) == ([] if stage == "last" else [("g000000", responses.OUTCOME_UNKNOWN)])
    assert_ended(leader)


@pytest.mark.spec("B400", "O234")
def test_stop_refuses_a_connect_that_waits_for_a_duplicate_client_probe(leader):
    leader.client()
    leader.feed(Client(leader, "me", "hb.new").connect_bytes())
    leader.stop()
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == responses.NOT_LEADER
