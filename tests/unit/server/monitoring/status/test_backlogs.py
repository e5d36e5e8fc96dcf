"""The search for backlogs, with a leader in virtual time."""

import asyncio
from unittest.mock import Mock

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import Options, StoreLimits
from server.monitoring.status.backlogs import LOADS_MAX
from server.monitoring.status.survey import Survey
from server.monitoring.status.watch import StatusWatch
from store.errors import NotLoadedError, UnreadableError
from tests.support.leader.harness import Leader, leading
from tests.support.leader.monitored_leader import losses, source_of
from tests.support.monitoring.source import NOW_NS


def found(leader: Leader, limits: StoreLimits | None = None) -> list[tuple[str, int, int]]:
    source = source_of(leader)
    source.current = Options(limits=limits or StoreLimits())
    losses(survey := Survey(source, leader.monotonic_ns))
    return [(getattr(one, "limit", "") or one.kind, one.oldest, one.count) for one in survey.latest.backlogs]


@pytest.mark.spec("O851")
@pytest.mark.parametrize(("limit", "value"), [("max_msgs", 10), ("max_bytes", 100_000), ("max_age_ns", 100 * 10**9)])
def test_only_the_offline_durable_near_a_limit_is_listed(limit, value):
    with leading(limits=StoreLimits(**{limit: value})) as leader:
        me = leader.client()
        for name, age_s in (("old", 85), ("new", 10)):
            leader.wall_offset_ns += NOW_NS - age_s * 10**9 - leader.wall_ns()
            record = me.subscribe("foo", name, durable=name)
            me.ack(record, 1, 2, 3, 4)
            me.end("subclose", "foo", name)
            me.publish("foo", 4, bytes(10_000))
        assert found(leader) == [(limit.removesuffix("_ns"), 1, 8)]


@pytest.fixture
def cold(monkeypatch):
    """Provide a source with 40 offline durables near `max_age`. Each timestamp needs a load, and one stays cached."""
    with leading(limits=StoreLimits(max_age_ns=100 * 10**9)) as leader:
        me = leader.client()
        leader.wall_offset_ns += NOW_NS - 85 * 10**9 - leader.wall_ns()
        for name in map(str, range(40)):
            me.subscribe(name, name, durable="d")
            me.end("subclose", name, name)
            me.publish(name)
        leader.wall_offset_ns += 80 * 10**9
        for name in map(str, range(40)):
            me.publish(name)
        read, cached = leader.store.reads.timestamp_of, []

        def timestamp_of(channel, seq):
            def when_done(callback):
                cached[:] = [channel.name]
                callback()

            if channel.name not in cached:
                raise NotLoadedError(Mock(when_done=when_done))
            return read(channel, seq)

        monkeypatch.setattr(leader.store.reads, "timestamp_of", Mock(side_effect=timestamp_of))
        yield source_of(leader)


@pytest.mark.spec("O851")
def test_second_survey_of_a_cold_store_knows_the_age_of_every_backlog(cold):
    watch = StatusWatch(cold)
    for _ in range(2):
        list(watch.view.survey())
        asyncio.run(watch._read_timestamps())
    assert watch.view.report().leader.problem_count == 40
    assert cold.store().reads.timestamp_of.call_count == LOADS_MAX + 2 * 40


def test_reading_of_ages_outlasts_surveys_and_skips_removed_messages(cold):
    losses(survey := Survey(cold, lambda: 0))
    for load in filter(None, survey.read_timestamps()):
        cold.state().channels["0"].first_seq = 2
        losses(survey)
        load.when_done(Mock())
    losses(survey)
    assert survey.latest.problem_count == 40  # 39 backlogs and the loss


def test_reading_of_ages_stops_during_an_outage(cold):
    cold.store().reads.timestamp_of.side_effect = UnreadableError("channel 1", "timeout")
    losses(survey := Survey(cold, lambda: 0))
    assert len(list(survey.read_timestamps())) == LOADS_MAX


@pytest.mark.spec("O852")
@pytest.mark.parametrize("setting", ["dead.foo", "dead.{channel}"])
def test_dead_letters_are_listed_until_a_durable_acks_them(setting):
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
