"""Covers server/monitoring/status/backlogs.py and the ages behind it, with a leader in virtual time."""

import json

import pytest

from server.config.channel_limits import ChannelLimits
from server.config.model import Options, StoreLimits
from server.monitoring.status.survey import Survey
from server.protocol.subjects import Subjects
from tests.support.leader_harness import CLUSTER_ID, Leader, leading
from tests.support.monitoring_source import NOW_NS
from tests.unit.server.monitoring.page_harness import page
from tests.unit.server.monitoring.status.test_survey import losses, source_of


def found(leader: Leader, limits: StoreLimits | None = None) -> list[tuple[str, int, int]]:
    source = source_of(leader)
    source.current = Options(limits=limits or StoreLimits())
    losses(survey := Survey(source, leader.monotonic_ns))
    return [(one.limit or one.kind, one.oldest, one.count) for one in survey.latest.backlogs]


@pytest.mark.parametrize("group", ["", "g"])
def test_only_an_overdue_consumer_is_stuck(group):
    """O850: not one that is idle, within its ack wait, acknowledging, or sending in-progress requests."""
    with leading(hb_interval_ns=10**18) as leader:
        me = leader.client()
        record = me.subscribe("foo", "in", group=group, max_in_flight=1, ack_wait_s=30)
        leader.loop.move(60)
        me.publish("foo", 5)
        leader.loop.move(35)
        assert found(leader) == []
        leader.loop.move(10)
        assert found(leader) == [("stuck", 1, 4)]
        (shown,) = page(source_of(leader), "channelsz", "channel=foo&subs=1&progress=1")["subscriptions"]
        assert 43 <= shown["no_progress_s"] <= 45
        me.ack(record, 1)
        for _ in range(4):
            leader.loop.move(20)
            assert found(leader) == []
            source_of(leader).served[record.subscription_id].extensions += 1
        me.close()
        leader.loop.move(3)
        assert leader.leadership.components.delivery.context.ages == {}


def test_work_on_a_message_that_keeps_failing_is_not_progress():
    """O850."""
    with leading(hb_interval_ns=10**18) as leader:
        me = leader.client("me")
        me.subscribe("foo", "in", max_in_flight=1, ack_wait_s=30)
        me.publish("foo", 5)
        for action in ("in_progress", "nak") * 6:
            request = json.dumps({"action": action, "client": "me", "channel": "foo", "sequence": 1}).encode()
            leader.feed(leader.message(Subjects(CLUSTER_ID).ping, request, "reply"))
            leader.loop.move(10)
        assert found(leader) == [("stuck", 1, 4)]


@pytest.mark.parametrize("group", ["", "g"])
def test_a_durable_that_keeps_restarting_is_stuck(group):
    """O850: only its time online counts."""
    with leading(hb_interval_ns=10**18) as leader:
        me, results = leader.client(), []
        for _ in range(3):
            me.subscribe("foo", "in", durable="d", group=group, max_in_flight=1, ack_wait_s=30)
            me.publish("foo")
            leader.loop.move(16)
            results.append(found(leader))
            me.end("subclose", "foo", "in")
            leader.loop.move(60)
        assert results == [[], [], [("stuck", 1, 2)]]


@pytest.mark.parametrize(("limit", "value"), [("max_msgs", 10), ("max_bytes", 100_000), ("max_age_ns", 100 * 10**9)])
def test_offline_durable_near_a_limit(limit, value):
    """O851: a durable with a smaller backlog in the same channel is not listed."""
    with leading(limits=StoreLimits(**{limit: value})) as leader:
        me = leader.client()
        for name, age_s in (("old", 85), ("new", 10)):
            leader.wall_offset_ns += NOW_NS - age_s * 10**9 - leader.wall_ns()
            record = me.subscribe("foo", name, durable=name)
            me.ack(record, 1, 2, 3, 4)
            me.end("subclose", "foo", name)
            me.publish("foo", 4, bytes(10_000))
        assert found(leader) == [(limit.removesuffix("_ns"), 1, 8)]


@pytest.mark.parametrize("setting", ["dead.foo", "dead.{channel}"])
def test_dead_letters_wait_until_a_durable_has_them(setting):
    """O852."""
    limits = StoreLimits(channels={"foo": ChannelLimits(max_deliveries=1, dead_letters=setting)})
    with leading(limits=limits) as leader:
        me = leader.client()
        record = me.subscribe("dead.foo", "in", durable="d")
        me.publish("dead.foo", 2)
        me.publish("dead.ends")
        assert found(leader, limits) == [("dead_letters_waiting", 1, 2)]
        me.ack(record, 1, 2)
        leader.loop.move(1)
        assert found(leader, limits) == []
