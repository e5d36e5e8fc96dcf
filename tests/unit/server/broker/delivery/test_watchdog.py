"""The watchdog finds, counts and resumes subscriptions that should be receiving messages but have stalled."""

import pytest

from server.broker.delivery import watchdog as watchdog_module
from server.broker.delivery.watchdog import INTERVAL_S, STUCK_TEXT
from tests.support.leader.harness import leading


@pytest.fixture
def deaf():
    """Yield a leader whose delivery router is not notified of new messages, and the leader's watchdog."""
    with leading() as leader:
        watchdog = leader.leadership.components.watchdog
        type_ = type(leader.leadership.components.delivery)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(type_, "deliver_channel", lambda self, channel_id: ())
            yield leader, watchdog
        watchdog.found = 0  # the test caused these stalls on purpose


@pytest.mark.parametrize("group", ["", "g"])
def test_a_subscription_without_progress_for_two_checks_is_logged_counted_and_served(deaf, caplog, group):
    leader, watchdog = deaf
    me = leader.client()
    me.subscribe("foo", "in", group=group)
    me.publish("foo", 3)
    leader.loop.move(1.5 * INTERVAL_S)
    assert (leader.seqs("in"), watchdog.found) == ([], 0)
    assert leader.delivery().waiting == 1
    leader.loop.move(INTERVAL_S)
    assert (leader.seqs("in"), watchdog.found) == ([1, 2, 3], 1)
    assert [record.levelname for record in caplog.records if STUCK_TEXT in record.message] == ["ERROR"]
    leader.loop.move(10 * INTERVAL_S)
    assert watchdog.found == 1


def test_watchdog_checks_a_bounded_number_of_subscriptions_at_a_time(deaf, monkeypatch):
    monkeypatch.setattr(watchdog_module, "CHECK_MAX", 2)
    leader, watchdog = deaf
    me = leader.client()
    for number in range(7):
        me.subscribe(f"foo{number}", f"in{number}")
        me.publish(f"foo{number}")
    leader.loop.move(2.5 * INTERVAL_S)
    assert watchdog.found == 2
    leader.loop.move(10 * INTERVAL_S)
    assert watchdog.found == 7


@pytest.mark.parametrize("reason", ["full", "away", "stalled", "held"])
def test_stall_watchdog_does_not_report_a_subscription_that_waits_for_a_legitimate_reason(reason):
    """The reasons are a lost connection, a full write buffer, maxInFlight and a slow commit."""
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "in", max_in_flight=2 if reason == "stalled" else 1000)
        me.publish("foo", 2)
        leader.nats.is_writable = reason != "full"
        leader.nats.is_connected = reason != "away"
        leader.log.is_applying_at_once = reason != "held"
        me.publish("foo", 40)
        leader.loop.move(20 * INTERVAL_S)
        assert leader.leadership.components.watchdog.found == 0


@pytest.mark.spec("B401")
def test_stall_watchdog_does_not_report_deliveries_that_wait_for_the_leader_lease():
    """An ack allows the next delivery just as the lease lapses. The message is sent once the lease is renewed."""
    with leading() as leader:
        me = leader.client()
        subscription = me.subscribe("foo", "in", max_in_flight=1)
        me.publish("foo", 2)
        leader.is_confirmed = False
        me.ack(subscription, 1)
        leader.loop.move(5 * INTERVAL_S)
        assert leader.leadership.components.watchdog.found == 0
        leader.is_confirmed = True
        leader.loop.move(INTERVAL_S)
        assert leader.seqs("in") == [1, 2]


@pytest.mark.spec("B395")
def test_no_timer_remains_after_the_leadership_ends(deaf):
    leader, _ = deaf
    leader.stop()
    assert leader.loop.timers() == []


@pytest.mark.spec("O311")
def test_delivery_statistics_come_from_the_last_complete_pass_over_all_subscriptions(monkeypatch):
    monkeypatch.setattr(watchdog_module, "CHECK_MAX", 2)
    with leading() as leader:
        watchdog = leader.leadership.components.watchdog
        me = leader.client()
        for number in range(5):
            me.subscribe(f"foo{number}", f"in{number}", max_in_flight=2)
            me.publish(f"foo{number}", 3)
        leader.loop.move(2.5 * INTERVAL_S)
        assert (watchdog.pending, watchdog.stalled, watchdog.waiting) == (0, 0, 0)
        assert not watchdog.has_counted
        leader.loop.move(INTERVAL_S)
        assert watchdog.has_counted
        assert (watchdog.pending, watchdog.stalled, watchdog.waiting) == (10, 5, 0)
        leader.loop.move(3 * INTERVAL_S)
        assert (watchdog.pending, watchdog.stalled, watchdog.waiting) == (10, 5, 0)
