"""Subscriptions that resume after a server restart or crash, and durables that are resumed."""

import pytest

from server.broker.delivery import dispatcher as dispatcher_module
from tests.support.leader.harness import leading

KIB = 1024


# ---- restart


@pytest.mark.spec("B394", "B272")
def test_messages_that_may_have_been_sent_before_a_crash_count_as_redeliveries():
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=2)
        leader.loop.move(1)
        leader.log.is_applying_at_once = False
        me.publish("foo", 3)
        leader.log.apply_next()
        leader.take()
        leader.crash()
        leader.log.is_applying_at_once = True
        leader.restart()
        assert leader.seqs("in") == ["1r1", "2r1", "3r1"]
        me.publish("foo")
        assert leader.seqs("in") == [4]
        leader.loop.move(2)
        assert leader.seqs("in") == ["1r2", "2r2", "3r2", "4r1"]


@pytest.mark.spec("B394", "B243")
def test_only_messages_that_the_previous_leader_may_have_sent_are_flagged():
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "in")
        leader.loop.move(1)
        leader.log.is_applying_at_once = False
        me.publish("foo", 3)
        leader.log.apply_next()
        leader.take()
        leader.crash()
        leader.log.is_applying_at_once = True
        leader.nats.is_writable = False
        leader.restart()
        me.publish("foo", 3)
        leader.nats.is_writable = True
        leader.leadership.on_writable()
        leader.loop.run()
        assert leader.seqs("in") == ["1r1", "2r1", "3r1", 4, 5, 6]


@pytest.mark.spec("B394")
def test_unsent_messages_are_not_flagged_after_a_clean_stop():
    with leading() as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", ack_wait_s=30, max_in_flight=3)
        me.publish("foo", 5)
        leader.take()
        me.ack(sub, 2)
        assert leader.seqs("in") == [4]
        leader.stop()
        leader.take()
        leader.restart()
        leader.take()
        me.ack(sub, 1)
        assert leader.seqs("in") == [5]
        leader.loop.move(31)
        assert leader.seqs("in") == ["3r1", "4r1", "5r1"]


@pytest.mark.spec("B363", "B364")
def test_restart_sends_overdue_messages_before_new_ones():
    """After a restart, a pending message is due at its timestamp plus the ack wait."""
    with leading() as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", ack_wait_s=30, max_in_flight=4)
        me.publish("foo", 2)
        leader.loop.move(29)
        me.publish("foo", 4)
        me.ack(sub, 1)
        leader.loop.move(0.1)
        leader.stop()
        leader.take()
        leader.loop.move(2)
        leader.nats.is_writable = False
        leader.restart()
        me.ack(sub, 3)  # makes room for message 6 before anything can be sent
        leader.nats.is_writable = True
        leader.leadership.on_writable()
        leader.loop.run()
        assert leader.seqs("in") == ["2r1", 6]
        leader.loop.move(27.7)
        assert leader.seqs("in") == ["4r1", "5r1"]


@pytest.mark.spec("B363")
def test_new_messages_wait_for_overdue_ones_that_take_several_time_slices(monkeypatch):
    monkeypatch.setattr(dispatcher_module, "STEP_MAX_BYTES", 3 * KIB)
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.publish("foo", 10, b"x" * KIB)
        leader.loop.move(0.1)
        leader.stop()
        leader.take()
        leader.loop.move(60)
        leader.restart()
        me.publish("foo")
        assert leader.seqs("in") == [f"{seq}r1" for seq in range(1, 11)] + [11]


@pytest.mark.spec("B264")
def test_long_overdue_message_is_redelivered_only_once_after_a_reboot():
    """Several ack waits have passed since the delivery, which was before the monotonic clock started.

    The server must not send one redelivery for each of them.
    """
    with leading(hb_interval_ns=10**15) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=2000)
        me.publish("foo")
        leader.loop.move(0.1)
        leader.stop()
        leader.take()
        leader.wall_offset_ns += 10_000 * 10**9
        leader.restart()
        assert leader.seqs("in") == ["1r1"]
        leader.loop.move(1999)
        assert leader.seqs("in") == []


@pytest.mark.spec("B291", "B368")
def test_an_offline_durable_gets_nothing_after_a_restart_and_keeps_its_position():
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "in", durable="d")
        me.publish("foo", 2)
        me.end("subclose", "foo", "in")
        leader.take()
        leader.stop()
        leader.restart()
        me.publish("foo")
        leader.loop.move(60)
        assert leader.seqs("in") == []
        me.subscribe("foo", "in2", durable="d")
        assert leader.seqs("in2") == ["1r1", "2r1", 3]


# ---- resumed durables


@pytest.mark.spec("B284")
def test_resumed_durable_gets_all_pending_messages_before_new_ones(leader):
    """The pending messages are sent in order and flagged as redelivered, although their ack wait is not over."""
    me = leader.client()
    sub = me.subscribe("foo", "in", durable="d")
    me.publish("foo", 5)
    me.ack(sub, 2)
    me.end("subclose", "foo", "in")
    me.publish("foo", 2)
    assert leader.seqs("in") == [1, 2, 3, 4, 5]
    me.subscribe("foo", "in2", durable="d", max_in_flight=5)
    assert leader.seqs("in2") == ["1r1", "3r1", "4r1", "5r1", 6]


@pytest.mark.spec("B284")
def test_new_messages_wait_while_a_resume_takes_several_time_slices(leader, monkeypatch):
    monkeypatch.setattr(dispatcher_module, "STEP_MAX_BYTES", 3 * KIB)
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    me = leader.client()
    me.subscribe("foo", "in", durable="d")
    me.publish("foo", 10, b"x" * KIB)
    me.end("subclose", "foo", "in")
    me.publish("foo", 5, b"x")
    leader.take()
    me.subscribe("foo", "in2", durable="d")
    assert leader.seqs("in2") == [f"{seq}r1" for seq in range(1, 11)] + [11, 12, 13, 14, 15]


@pytest.mark.spec("B285")
def test_resume_with_a_smaller_max_in_flight_holds_new_messages_until_enough_are_acked(leader):
    me = leader.client()
    me.subscribe("foo", "in", durable="d")
    me.publish("foo", 6)
    me.end("subclose", "foo", "in")
    leader.take()
    me.publish("foo")
    sub = me.subscribe("foo", "in2", durable="d", max_in_flight=2)
    assert leader.seqs("in2") == [f"{seq}r1" for seq in range(1, 7)]
    released = []
    for seq in range(1, 7):
        me.ack(sub, seq)
        released.append(leader.seqs("in2"))
    assert released == [[], [], [], [], [7], []]


@pytest.mark.spec("B271")
def test_redelivery_counts_survive_a_close_but_not_an_unsubscribe(leader):
    me = leader.client()
    me.subscribe("foo", "in", durable="d", ack_wait_s=1)
    me.publish("foo")
    leader.loop.move(2)
    assert leader.seqs("in") == [1, "1r1", "1r2"]
    me.end("subclose", "foo", "in")
    me.subscribe("foo", "in", durable="d", ack_wait_s=100)
    assert leader.seqs("in") == ["1r3"]
    me.close()
    me = leader.client()
    me.subscribe("foo", "in", durable="d")
    assert leader.seqs("in") == ["1r4"]
    me.end("unsub", "foo", "in")
    me.subscribe("foo", "in", durable="d")
    assert leader.seqs("in") == [1]


@pytest.mark.spec("B264")
def test_resuming_a_durable_restarts_the_ack_wait_of_its_pending_messages(leader):
    """The new ack wait applies in full, even if it is longer than the monotonic clock has been running."""
    me = leader.client()
    me.subscribe("foo", "in", durable="d")
    me.publish("foo")
    me.end("subclose", "foo", "in")
    leader.take()
    me.subscribe("foo", "in", durable="d", ack_wait_s=3000)
    assert leader.seqs("in") == ["1r1"]
    leader.leadership.components.heartbeats.stop("me")
    leader.loop.move(2999)
    assert leader.seqs("in") == []
    leader.loop.move(1)
    assert leader.seqs("in") == ["1r2"]


@pytest.mark.spec("B293")
def test_resume_sends_pending_messages_even_if_the_client_missed_a_heartbeat(leader):
    me = leader.client()
    me.subscribe("foo", "in", durable="d")
    me.publish("foo")
    me.end("subclose", "foo", "in")
    leader.take()
    leader.loop.move(41)
    me.subscribe("foo", "in", durable="d")
    assert leader.seqs("in") == ["1r1"]


@pytest.mark.spec("B286")
def test_out_of_order_acks_survive_a_close_and_resume(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", durable="d")
    me.publish("foo", 300)
    me.ack(sub, *range(2, 300, 2))
    me.end("subclose", "foo", "in")
    leader.take()
    me.subscribe("foo", "in2", durable="d")
    assert leader.seqs("in2") == [f"{seq}r1" for seq in range(1, 301) if seq % 2 or seq == 300]
    me.ack(sub, *range(1, 300, 2), 300)
    leader.loop.move(0.1)
    assert (sub.floor, len(sub.acked)) == (300, 0)


@pytest.mark.spec("B363", "B203", "B422")
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("is_clean", [True, False])
def test_setting_the_clock_back_does_not_delay_redelivery_after_a_restart(group, is_clean):
    """A pending message with a future timestamp is due at most one ack wait after the start."""
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "in", group=group, ack_wait_s=5)
        me.publish("foo", 2)
        leader.loop.move(0.1)
        leader.stop() if is_clean else leader.crash()
        leader.take()
        leader.wall_offset_ns -= 3600 * 10**9
        leader.restart()
        leader.loop.move(4.7)  # the start itself took 0.25 s (B146)
        assert leader.seqs("in") == []
        leader.loop.move(0.3)
        assert leader.seqs("in") == ["1r1", "2r1"]


@pytest.mark.spec("B363")
def test_recovering_many_pending_messages_does_not_delay_other_subscriptions(leader, monkeypatch):
    """The leader must read the timestamps of thousands of messages to find their deadlines."""
    me = leader.client()
    me.subscribe("foo", "much", max_in_flight=4000)
    me.subscribe("bar", "little")
    me.publish("foo", 4000)
    me.publish("bar")
    leader.loop.move(0.1)
    leader.crash()
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    leader.loop.move(60)
    leader.restart()
    inboxes = [frame.subject for frame in leader.take() if frame.subject in {"much", "little"}]
    assert inboxes == ["little"] + 4000 * ["much"]


@pytest.mark.spec("B239", "B420")
def test_durable_that_is_closed_and_resumed_during_a_fan_out_gets_the_message_only_at_its_new_inbox(
    leader, monkeypatch
):
    me = leader.client()
    for number in range(20):
        me.subscribe("foo", f"other{number}")
    me.subscribe("foo", "old", durable="d")
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    monkeypatch.setattr("server.broker.delivery.fan_out.DELIVERIES_MAX", 2)
    leader.feed(me.publish_bytes("foo"), runs=False)
    while not leader.seqs("other0"):
        leader.loop.iterate()
    leader.feed(me.end_bytes("subclose", "foo", "old") + me.subscribe_bytes("foo", "new", durable="d"))
    assert (leader.seqs("old"), leader.seqs("new")) == ([], [1])


@pytest.mark.spec("B440", "B363")
def test_pending_messages_with_gaps_share_a_few_redelivery_deadlines_after_a_restart(leader):
    """Some operations scan the whole redelivery schedule, so it must stay small."""
    me = leader.client()
    record = me.subscribe("foo", "in", ack_wait_s=2)
    me.publish("foo", 1000)
    me.ack(record, *range(2, 1001, 2))
    leader.stop()
    leader.take()
    leader.restart()
    assert len(leader.leadership.components.delivery.dispatchers[record.subscription_id].deadlines) <= 4
    leader.loop.move(2.1)
    assert leader.seqs("in") == [f"{seq}r1" for seq in range(1, 1001, 2)]
