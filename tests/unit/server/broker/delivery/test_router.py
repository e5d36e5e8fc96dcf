"""Delivery of new messages, acks and redeliveries, with a real store and simulated time."""

import gc

import pytest

from server.broker.delivery.dispatcher import Dispatcher
from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from store.entries.operations import Progress
from tests.support.leader.harness import damage, leading

# ---- new messages and maxInFlight


@pytest.mark.spec("B230", "B243", "B240")
def test_new_messages_go_out_once_and_in_order(leader):
    me = leader.client()
    me.publish("foo", 3)
    me.subscribe("foo", "one")
    me.subscribe("foo", "two", start=pb.NewOnly)
    me.publish("foo", 2)
    assert leader.seqs("one") == [1, 2, 3, 4, 5]
    assert leader.seqs("two") == [4, 5]


@pytest.mark.spec("B80")
def test_subscribe_response_precedes_the_first_message(leader):
    me = leader.client()
    me.publish("foo", 2)
    leader.take()
    leader.feed(me.subscribe_bytes("foo", "in"))
    assert [frame.subject for frame in leader.take()] == ["r.sub.in", "in", "in"]


@pytest.mark.spec("B232")
def test_one_ack_releases_one_message_to_a_subscription_at_max_in_flight(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", max_in_flight=2)
    me.publish("foo", 5)
    assert leader.seqs("in") == [1, 2]
    assert leader.delivery().stalled == 1
    me.ack(sub, 2)
    assert leader.seqs("in") == [3]
    me.ack(sub, 2, 7)  # B246: not pending
    assert leader.seqs("in") == []
    me.ack(sub, 1, 3)
    assert leader.seqs("in") == [4, 5]
    assert leader.delivery().stalled == 1
    me.ack(sub, 4)
    assert leader.delivery().stalled == 0


@pytest.mark.spec("B233")
def test_stalled_subscription_reads_nothing(leader):
    me = leader.client()
    me.subscribe("foo", "in", max_in_flight=1)
    me.publish("foo")
    calls, _ = damage(leader, ())
    me.publish("foo", 3)
    assert calls == []


@pytest.mark.spec("B235")
def test_messages_that_a_limit_removed_before_delivery_are_skipped():
    with leading(limits=StoreLimits(max_msgs=3)) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", max_in_flight=1)
        me.publish("foo")
        me.publish("foo", 9)
        assert leader.seqs("in") == [1]
        me.ack(sub, 1)
        assert leader.seqs("in") == [8]
        me.ack(sub, 8, 9)
        me.ack(sub, 9)
        assert leader.seqs("in") == [9, 10]
        me.ack(sub, 10)
        leader.loop.move(0.1)
        assert (sub.last_sent, sub.floor) == (10, 10)


@pytest.mark.spec("B247")
def test_ack_of_another_subscription_does_not_count(leader):
    me = leader.client()
    one, two = me.subscribe("foo", "one", max_in_flight=1), me.subscribe("foo", "two", max_in_flight=1)
    me.publish("foo", 2)
    me.ack(one, 1)
    assert (leader.seqs("one"), leader.seqs("two")) == ([1, 2], [1])
    assert two.floor == 0


# ---- redelivery


@pytest.mark.spec("B234", "B260", "B271")
def test_a_message_is_redelivered_every_ack_wait_until_it_is_acked(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", ack_wait_s=2)
    me.publish("foo")
    leader.loop.move(0.5)
    me.publish("foo")
    assert leader.seqs("in") == [1, 2]
    seen = []
    for _ in range(20):
        leader.loop.move(0.25)
        seen.append(leader.seqs("in"))
    assert [step for step, got in enumerate(seen, 1) if got] == [6, 8, 14, 16]
    assert [got for got in seen if got] == [["1r1"], ["2r1"], ["1r2"], ["2r2"]]
    me.ack(sub, 1, 2)
    leader.loop.move(60)
    assert leader.seqs("in") == []


@pytest.mark.spec("B422")
def test_redelivery_is_at_most_15_ms_early(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo")
    leader.seqs("in")
    leader.loop.move(0.984)
    assert leader.seqs("in") == []
    leader.loop.move(0.016)
    assert leader.seqs("in") == ["1r1"]


@pytest.mark.spec("B265", "B266")
def test_redelivery_ignores_max_in_flight_and_new_ones_wait(leader):
    me = leader.client()
    me.subscribe("foo", "in", max_in_flight=3, ack_wait_s=1)
    me.publish("foo", 5)
    assert leader.seqs("in") == [1, 2, 3]
    leader.loop.move(1)
    assert leader.seqs("in") == ["1r1", "2r1", "3r1"]
    assert leader.delivery().pending == 3


@pytest.mark.spec("B250", "B270")
def test_an_ack_stops_the_redelivery_of_that_message_only(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo", 3)
    leader.loop.move(1)
    me.ack(sub, 2)
    leader.seqs("in")
    leader.loop.move(1)
    assert leader.seqs("in") == ["1r2", "3r2"]


@pytest.mark.spec("B267")
def test_a_pending_message_that_a_limit_removed_counts_as_acked_when_due():
    with leading(limits=StoreLimits(max_msgs=2)) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", max_in_flight=2, ack_wait_s=1)
        me.publish("foo", 2)
        leader.seqs("in")
        me.publish("foo", 3)
        assert leader.seqs("in") == []
        leader.loop.move(1)
        assert leader.seqs("in") == [4, 5]
        leader.loop.move(0.02)
        assert (sub.last_sent, sub.floor) == (5, 3)


@pytest.mark.spec("B242", "B268")
def test_a_failed_heartbeat_pauses_redeliveries_but_not_new_messages(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=7)
    leader.loop.move(30)
    leader.loop.move(10)  # the heartbeat is not answered
    me.publish("foo")
    assert leader.seqs("in") == [1]
    leader.loop.move(20)
    assert leader.seqs("in") == []
    leader.loop.move(10)
    (heartbeat,) = leader.take("hb.me")[-1:]
    leader.answer_request(heartbeat)
    assert leader.seqs("in") == ["1r1"]


@pytest.mark.spec("B239")
def test_close_stops_delivery_and_leaves_no_timer(leader):
    me = leader.client()
    timers = len(leader.loop.timers())
    me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo", 2)
    me.end("subclose", "foo", "in")
    leader.seqs("in")
    me.publish("foo", 2)
    leader.loop.move(0.7)  # the last check for subscribers to probe
    assert len(leader.loop.timers()) == timers
    leader.loop.move(5)
    assert leader.seqs("in") == []


# ---- long life


def test_closed_subscriptions_leak_no_object_inbox_or_timer(leader):
    me = leader.client()
    timers = len(leader.loop.timers())
    for number in range(30):
        verb = ("subclose", "unsub")[number % 2]
        sub = me.subscribe("foo", "in", durable=f"d{number}" if number % 3 else "", ack_wait_s=1)
        me.publish("foo", 3)
        leader.loop.move(1)
        me.ack(sub, 2)
        me.end(verb, "foo", "in")
    me.close()
    leader.loop.move(0.7)  # the last check for subscribers to probe
    gc.collect()
    assert not [one for one in gc.get_objects() if isinstance(one, Dispatcher)]
    assert leader.parser.ack_subjects == {}
    assert len(leader.loop.timers()) <= timers


def test_delivery_progress_is_never_refused_while_a_durable_is_repeatedly_closed_and_resumed(leader):
    """If the state machine refused a log operation that records progress, the acks in it would be lost."""
    results = []
    apply = leader.store.apply

    def recording(entries):
        found = apply(entries)
        results.extend(zip(leader.log.applied[-1], found[0], strict=True))
        return found

    leader.store.apply = recording
    me = leader.client()
    for turn in range(6):
        sub = me.subscribe("foo", "in", durable="d", max_in_flight=7)
        me.publish("foo", 20)
        first = sub.floor + 1
        me.ack(sub, first + 1, first, first + 3)
        leader.loop.move(0.01 * turn)
        me.end("subclose", "foo", "in")
    assert [pair for pair in results if isinstance(pair[0], Progress) and pair[1] is not None] == []
