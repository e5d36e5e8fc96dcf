"""A new leader whose configuration protects a work queue less than the previous leader's did."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from server.broker.channels import Channels
from server.broker.limits import protection
from server.config.models.model import StoreLimits
from server.config.models.work_queue_checks import KEEP_FOR_MAX_BYTES
from server.protocol.responses import FULL_CHANNEL
from store.entries.operations import SetExtensionState
from tests.support.leader.harness import leading
from tests.support.leader.steps import elect

QUEUE = StoreLimits(refuse_when_full=True, max_msgs=3)
OUTDATED = StoreLimits(max_msgs=1, max_age_ns=10**9)


def in_effect(leader):
    return leader.leadership.components.channels.limits.of("foo")


@pytest.mark.spec("B478")
@pytest.mark.parametrize("is_reloaded", [False, True])
def test_a_queue_keeps_its_settings_through_elections_until_the_new_ones_are_confirmed(caplog, is_reloaded):
    """Other channels get the new leader's limits."""
    with leading(limits=StoreLimits() if is_reloaded else QUEUE) as leader:
        me = leader.client()
        me.publish("foo", 3)
        if is_reloaded:
            leader.leadership.adopt_limits(QUEUE)
            leader.loop.run()
        for _ in range(2):
            elect(leader, OUTDATED)
            me.publish("foo")
            assert (leader.channel("foo").count, leader.pub_acks()[0].error) == (3, FULL_CHANNEL)
        assert caplog.text.count('this configuration weakens: channels=1 first="foo"') == 2
        me.publish("bar", 2)
        assert leader.channel("bar").count == 1
        me.ack(me.subscribe("foo", "in", durable="d"), 1, 2, 3)
        leader.loop.move(3)
        assert leader.channel("foo").count == 3
        leader.are_limits_confirmed = True
        leader.loop.move(3)
        assert leader.channel("foo").count == 0
        assert "queue.settings" not in leader.channel("foo").extension_state


@pytest.mark.spec("B478")
def test_an_unconfirmed_reload_takes_effect_where_it_keeps_more():
    with leading(limits=QUEUE) as leader:
        me = leader.client()
        me.publish("foo", 3)
        elect(leader, OUTDATED)
        for refuses, last_seq in ((False, 4), (True, 5)):
            leader.leadership.adopt_limits(StoreLimits(refuse_when_full=refuses, max_msgs=last_seq))
            leader.loop.move(1)
            me.publish("foo", 2)
            assert (leader.channel("foo").first_seq, leader.channel("foo").last_seq) == (1, last_seq)


@pytest.mark.spec("B478")
def test_an_unlimited_channel_gets_the_new_limits_once_no_member_disputes_them():
    """That needs no confirmation."""
    with leading(limits=StoreLimits(max_msgs=0, max_bytes=0)) as leader:
        leader.client().publish("foo", 3)
        leader.are_limits_disputed = True
        for _ in range(2):
            elect(leader, OUTDATED)
            assert leader.channel("foo").count == 3
        leader.are_limits_disputed = False
        leader.loop.move(3)
        assert leader.channel("foo").count == 0


@pytest.mark.spec("O984")
@pytest.mark.parametrize(
    "tighter", [{"max_msgs": 1}, {"max_bytes": 1}, {"max_age_ns": 1}, {"max_inactivity_ns": 1}, {"remove_acked": True}]
)
def test_a_tighter_limit_waits_for_a_quorum_through_elections(tighter):
    with leading(limits=StoreLimits(max_msgs=3, max_age_ns=10**12)) as leader:
        me = leader.client()
        me.publish("foo", 3)
        me.ack(me.subscribe("foo", "in.late", durable="late"), 1, 2, 3)
        me.end("subclose", "foo", "in.late")
        leader.may_tighten_limits = False
        elect(leader, StoreLimits(**tighter))
        assert [leader.leadership.components.channels.limits.waiting_limit("foo")] == [
            key.removesuffix("_ns") for key in tighter
        ]
        elect(leader, StoreLimits(**tighter))
        leader.loop.move(3)
        assert leader.channel("foo").count == 3
        leader.may_tighten_limits = True
        leader.loop.move(3)
        assert sum(channel.count for channel in leader.store.state.channels.values()) <= 1


@pytest.mark.spec("O984", "B478")
@pytest.mark.parametrize("elections", [1, 2])
def test_a_disputed_channel_keeps_acknowledged_messages_until_there_is_a_quorum(elections):
    with leading(limits=StoreLimits(max_msgs=0, max_bytes=0)) as leader:
        me = leader.client()
        me.publish("foo", 5)
        me.ack(me.subscribe("foo", "in.late", durable="late"), 1, 2, 3)
        me.end("subclose", "foo", "in.late")

        leader.are_limits_disputed = True
        leader.may_tighten_limits = False
        for _ in range(elections):
            elect(leader, StoreLimits(remove_acked=True, max_msgs=1))
            leader.loop.move(3)
            assert leader.channel("foo").count == 5

        leader.may_tighten_limits = True
        leader.loop.move(3)
        assert leader.channel("foo").count == 2


@pytest.mark.spec("O984")
@pytest.mark.parametrize("remove_acked", [False, True])
def test_a_new_channel_keeps_the_default_limits_until_there_is_a_quorum(remove_acked):
    with leading() as leader:
        leader.is_clustered, leader.may_tighten_limits = True, False
        elect(leader, StoreLimits(max_msgs=2, remove_acked=remove_acked))
        leader.loop.move(3)
        leader.client().publish("foo", 5)
        assert (leader.channel("foo").count, leader.channel("foo").limits.max_msgs) == (5, StoreLimits().max_msgs)
        assert leader.leadership.components.channels.limits.waiting_limit("foo") == "max_msgs"
        leader.may_tighten_limits = True
        leader.loop.move(3)
        assert leader.channel("foo").count == (5 if remove_acked else 2)  # a queue keeps its unfinished jobs


@pytest.mark.spec("O984")
def test_a_looser_limit_applies_while_a_tighter_one_waits():
    with leading(limits=StoreLimits(max_msgs=3)) as leader:
        me = leader.client()
        me.publish("foo", 3)
        leader.may_tighten_limits = False
        elect(leader, StoreLimits(max_msgs=5, max_bytes=1))
        me.publish("foo", 9)
        assert leader.channel("foo").count == 5


@pytest.mark.spec("B478")
def test_a_disputed_channel_keeps_the_settings_that_its_move_brings():
    """The recipient's leader changes before the record arrives."""
    with leading(limits=StoreLimits(max_msgs=0, max_bytes=0)) as leader:
        leader.client().publish("foo", 3)
        leader.are_limits_disputed = True
        elect(leader, OUTDATED)
        channels = leader.leadership.components.channels
        channels.close("foo")
        record = protection.encode(QUEUE.rules().global_limits)
        channels.batches.add(SetExtensionState(leader.channel("foo").channel_id, protection.SETTINGS_KEY, record))
        leader.loop.run()
        channels.open("foo")
        leader.loop.run()
        elect(leader, OUTDATED)
        leader.are_limits_disputed = False
        leader.loop.move(3)
        assert leader.channel("foo").count == 3
        assert in_effect(leader).refuse_when_full


@pytest.mark.spec("B478", "O891")
def test_the_longest_settings_fit_into_the_log():
    sizes = dict.fromkeys(("max_msgs", "max_bytes", "max_age_ns", "max_inactivity_ns", "min_age_ns"), 10**18)
    names = ("n" * (KEEP_FOR_MAX_BYTES - len('[""]')),)
    limits = StoreLimits(remove_acked=True, max_deliveries=1000, dead_letters="d" * 255, keep_for=names, **sizes)
    with leading(limits=limits) as leader:
        leader.client().publish("foo")
        elect(leader, OUTDATED)
        elect(leader, limits)
        assert (in_effect(leader).keep_for, in_effect(leader).remove_acked) == (names, True)


@pytest.mark.spec("B478")
def test_jobs_stay_for_names_that_do_not_fit_into_the_record():
    first, second = (StoreLimits(remove_acked=True, keep_for=(letter * 500,)) for letter in "ab")
    with leading(limits=first) as leader:
        leader.client().publish("foo")
        elect(leader, second)
        assert in_effect(leader).keep_for == second.keep_for + first.keep_for
        elect(leader, first)
        assert in_effect(leader).keep_for == (*first.keep_for, protection.OMITTED_NAMES)
        leader.are_limits_confirmed = True
        leader.loop.move(3)
        assert in_effect(leader) == first.rules().global_limits


@pytest.mark.spec("B478")
def test_a_queue_without_limits_accepts_every_publish():
    """No configuration can have `refuse_when_full` without a limit, but a combination can."""
    with leading(limits=QUEUE) as leader:
        me = leader.client()
        me.publish("foo", 3)
        elect(leader, StoreLimits(max_msgs=0, max_bytes=0))
        me.publish("foo", 20)
        assert leader.channel("foo").count == 23


@pytest.mark.spec("B478")
def test_an_unlimited_channel_gets_the_limits_of_a_new_leader():
    with leading(limits=StoreLimits(max_msgs=0, max_bytes=0)) as leader:
        leader.is_clustered = True
        leader.client().publish("foo", 3)
        elect(leader, StoreLimits(max_msgs=1))
        assert leader.channel("foo").count == 1


@pytest.mark.spec("B478")
def test_a_reload_during_a_promotion_does_not_confirm_the_limits_that_it_replaces(monkeypatch):
    recover = Channels.recover

    def reload_and_recover(channels):
        leader.leadership.adopt_limits(QUEUE)
        leader.are_limits_confirmed = True
        return recover(channels)

    with leading(limits=QUEUE) as leader:
        leader.client().publish("foo", 3)
        monkeypatch.setattr(Channels, "recover", reload_and_recover)
        elect(leader, OUTDATED)
        assert leader.channel("foo").count == 3


@pytest.mark.spec("B478")
@pytest.mark.parametrize("elected", [[(), ("audit",)], [("audit",), ()], [(), ("audit",), ("audit",)]])
def test_every_durable_is_a_service_if_either_side_lists_none(elected):
    first, *later = (StoreLimits(remove_acked=True, keep_for=names) for names in elected)
    with leading(limits=first) as leader:
        me = leader.client()
        audit = me.subscribe("foo", "in.audit", durable="audit")
        me.subscribe("foo", "in.mail", durable="mail")
        me.publish("foo", 2)
        leader.feed(me.ack_bytes(audit, 1, 2))
        leader.loop.move(1)
        for limits in later:
            elect(leader, limits)
        me.end("unsub", "foo", "in.mail")
        leader.loop.move(3)
        assert leader.channel("foo").count == 2


@pytest.mark.spec("B478")
def test_an_unlisted_service_of_combined_settings_holds_the_mark():
    with leading(limits=StoreLimits(remove_acked=True)) as leader:
        me = leader.client()
        audit = me.subscribe("foo", "in.audit", durable="audit")
        me.subscribe("foo", "in.mail", durable="mail")
        me.publish("foo", 2)
        elect(leader, StoreLimits(remove_acked=True, keep_for=("audit",)))
        me.ack(audit, 1, 2)
        me.end("unsub", "foo", "in.audit")
        assert leader.leadership.components.channels.by_name["foo"].mark.seq == 0


def settings(**values):
    return replace(StoreLimits(max_msgs=0, max_bytes=0).rules().global_limits, **values)


@pytest.mark.spec("B478")
def test_a_combination_gives_up_the_jobs_that_the_refusing_side_would():
    earlier = settings(refuse_when_full=True, max_deliveries=3, dead_letters="dead")
    assert protection.combine(settings(), earlier).max_deliveries == 3


@pytest.mark.spec("B478")
def test_limits_of_different_kinds_combine_into_a_queue_that_refuses():
    combined = protection.combine(settings(max_age_ns=10**9), settings(remove_acked=True, max_msgs=7))
    assert (combined.refuse_when_full, combined.max_msgs, combined.max_age_ns) == (True, 7, 0)


@pytest.mark.spec("B478")
def test_an_outdated_leader_passes_on_the_settings_that_lose_no_job():
    earlier = settings(remove_acked=True, max_deliveries=3, dead_letters="dead")
    record = protection.encode(protection.combine(settings(), earlier), earlier)
    found = protection.earlier_settings(SimpleNamespace(extension_state={protection.SETTINGS_KEY: record}))
    assert (found.remove_acked, found.max_deliveries) == (True, 3)


def test_a_dispute_does_not_lift_the_limits_of_a_queue_that_refuses():
    assert protection.without_removing_limits(settings(refuse_when_full=True, max_msgs=7)).max_msgs == 7
