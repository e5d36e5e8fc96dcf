"""A message that cannot be read or sent does not affect other messages, subscriptions or the node."""

import pytest

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.errors import CorruptionError
from tests.support.leader.harness import damage, leading


@pytest.mark.spec("B97", "B394")
def test_a_message_is_not_sent_if_the_redelivery_fields_push_it_over_the_max_payload(caplog):
    """NATS closes the connection of a server that exceeds max_payload."""
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "in", max_in_flight=1)
        me.publish("foo", 3, b"x" * 500)
        size = len(leader.take("in")[0].payload)
        leader.crash()
        leader.nats.max_payload = size + 2
        leader.restart()
        leader.loop.move(100)
        assert all(len(frame.payload) <= size + 2 for frame in leader.take())
        assert "larger than NATS allows, its subscription waits: channel=foo seq=1 " in caplog.text


@pytest.mark.spec("B238")
def test_failed_read_is_retried_every_second_and_skips_nothing(leader):
    me = leader.client()
    me.publish("foo", 3)
    _, repair = damage(leader)
    me.subscribe("foo", "in")
    leader.loop.move(10)
    assert leader.seqs("in") == []
    assert len(leader.unreadable) == 11
    repair()
    leader.loop.move(1)
    assert leader.seqs("in") == [1, 2, 3]


@pytest.mark.spec("B238")
def test_failed_reads_keep_only_one_retry_timer_per_subscription(leader):
    me = leader.client()
    me.publish("foo", 3)
    timers = len(leader.loop.timers())
    calls, _ = damage(leader)
    me.subscribe("foo", "in")
    for _ in range(5):
        me.publish("foo")
    leader.loop.move(0.5)
    assert len(leader.loop.timers()) == timers + 1
    leader.loop.move(10)
    calls.clear()
    leader.loop.move(5)
    assert len(calls) == 5


@pytest.mark.spec("B239")
def test_retry_ends_with_the_subscription(leader):
    me = leader.client()
    me.publish("foo", 3)
    timers = len(leader.loop.timers())
    damage(leader)
    me.subscribe("foo", "in")
    me.end("subclose", "foo", "in")
    leader.loop.move(0.1)
    assert len(leader.loop.timers()) == timers


@pytest.mark.spec("B273")
def test_a_failed_read_postpones_the_redelivery_but_not_new_messages(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=2)
    me.publish("foo")
    leader.seqs("in")
    _, repair = damage(leader)
    leader.loop.move(2)
    me.publish("foo")
    assert leader.seqs("in") == [2]
    repair()
    leader.loop.move(2)
    assert leader.seqs("in") == ["1r1", "2r1"]


@pytest.mark.spec("B238")
def test_an_unreadable_pending_message_does_not_keep_the_node_from_leading():
    with leading(hb_interval_ns=10**15) as leader:
        me = leader.client()
        me.subscribe("foo", "foo.in")
        me.publish("foo", 2)
        me.subscribe("bar", "bar.in")
        me.publish("bar", 5)
        leader.stop()
        leader.take()
        _, repair = damage(leader, (1,), "foo")
        leader.restart()
        leader.loop.move(31)
        assert (leader.seqs("foo.in"), leader.seqs("bar.in")) == (["2r1"], [f"{seq}r1" for seq in range(1, 6)])
        repair()
        leader.loop.move(31)
        assert leader.seqs("foo.in") == [
            "2r2",
            "1r1",
        ]  # the unreadable message is due one ack wait after the failed read


@pytest.mark.spec("B238")
def test_good_messages_before_a_damaged_one_arrive(leader, caplog):
    me = leader.client()
    me.publish("foo", 5)
    _, repair = damage(leader, (4,))
    me.subscribe("foo", "in")
    assert leader.seqs("in") == [1, 2, 3]
    assert [record.message for record in caplog.records if "Error looking up message foo:4" in record.message]
    repair()
    leader.loop.move(1)
    assert leader.seqs("in") == [4, 5]


@pytest.mark.spec("B273")
@pytest.mark.parametrize("group", ["", "g"])
def test_damaged_pending_message_holds_back_no_other(leader, group):
    me = leader.client()
    me.subscribe("foo", "in", group=group, ack_wait_s=1)
    me.publish("foo", 3)
    leader.seqs("in")
    _, repair = damage(leader, (2,))
    leader.loop.move(2.1)
    assert leader.seqs("in") == ["1r1", "3r1", "1r2", "3r2"]
    repair()
    leader.loop.move(1)
    assert leader.seqs("in") == ["1r3", "2r1", "3r3"]


@pytest.mark.spec("B83.4", "B124")
def test_unreadable_start_position_fails_the_subscribe_request(leader, monkeypatch):
    """The error reveals no file path, and no subscription is left behind."""

    def unreadable(channel, _time_ns):
        raise CorruptionError(f"channel {channel.name}, sequence 1", "a block", "none")

    me = leader.client()
    me.publish("foo", 3)
    monkeypatch.setattr(leader.store.reads, "first_message_at_or_after", unreadable)
    leader.feed(me.subscribe_bytes("foo", "in", start=pb.TimeDeltaStart))
    (answer,) = [pb.SubscriptionResponse.FromString(frame.payload) for frame in leader.take("r.sub.in")]
    assert (answer.ackInbox, answer.error) == ("", responses.MESSAGE_UNREADABLE)
    assert not leader.store.state.subscriptions
