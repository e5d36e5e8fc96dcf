"""The search for backlogs, with a leader in virtual time."""

import pytest

from server.config.channel_limits import ChannelLimits
from server.config.model import Options, StoreLimits
from server.monitoring.status.survey import Survey
from tests.support.leader_harness import Leader, leading
from tests.support.monitored_leader import losses, source_of
from tests.support.monitoring_source import NOW_NS


def found(leader: Leader, limits: StoreLimits | None = None) -> list[tuple[str, int, int]]:
    source = source_of(leader)
    source.current = Options(limits=limits or StoreLimits())
    losses(survey := Survey(source, leader.monotonic_ns))
    return [(one.limit or one.kind, one.oldest, one.count) for one in survey.latest.backlogs]


@pytest.mark.parametrize(("limit", "value"), [("max_msgs", 10), ("max_bytes", 100_000), ("max_age_ns", 100 * 10**9)])
def test_only_the_offline_durable_near_a_limit_is_listed(limit, value):
    """O851."""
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
def test_dead_letters_are_listed_until_a_durable_acks_them(setting):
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
