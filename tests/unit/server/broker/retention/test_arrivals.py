"""Channels whose timestamps lie in the future, because the clock was ahead or is behind."""

import pytest

from server.broker.ingest.open_batch import TIMESTAMP_STEP_NS
from server.broker.retention import arrivals
from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import leading

S = 10**9
YEAR = 365 * 86400 * S


@pytest.fixture
def leader():
    """Yield a leader with a max age of 20 s. Message 1 of `foo` was stored while the clock was a year ahead."""
    with leading(limits=StoreLimits(max_age_ns=20 * S), hb_interval_ns=10**18) as one:
        one.me = one.client()
        one.wall_offset_ns += YEAR
        one.me.publish("foo")
        one.wall_offset_ns -= YEAR
        yield one


def stamps(leader, name):
    channel = leader.channel(name)
    return [leader.store.reads.timestamp_of(channel, seq) for seq in range(channel.first_seq, channel.last_seq + 1)]


@pytest.mark.spec("B203", "B206")
@pytest.mark.parametrize("restarts", [False, True])
def test_a_future_timestamp_is_followed_only_in_its_own_channel_and_logged_once(leader, caplog, restarts):
    if restarts:
        leader.stop()
        leader.restart()
    components = leader.leadership.components
    for name in ("foo", "bar"):
        leader.me.publish(name, 3)
        components.batches.publish(components.channels.by_name[name], "", b"own")
        leader.loop.run()
    assert stamps(leader, "foo") == [stamps(leader, "foo")[0] + step * TIMESTAMP_STEP_NS for step in range(5)]
    assert stamps(leader, "bar") == [leader.wall_ns() + step * TIMESTAMP_STEP_NS for step in range(4, 8)]
    assert leader.channel("bar").last_timestamp_ns == stamps(leader, "bar")[-1]
    assert caplog.text.count("in the future") == caplog.text.count('The newest timestamp of channel "foo" is 87') == 1


@pytest.mark.spec("B203")
def test_future_timestamps_of_a_moved_channel_affect_no_other_channel(leader):
    components = leader.leadership.components
    (ahead_ns,) = stamps(leader, "foo")
    copy, other = map(components.channels.find_or_create, ("copy", "bar"))
    components.batches.append(copy, leader.store.reads.read_messages(leader.channel("foo"), 1, 1, 1000)[1])
    for channel in (copy, other):
        components.batches.publish(channel, "", b"new")
    leader.loop.run()
    assert stamps(leader, "copy") == [ahead_ns, ahead_ns + TIMESTAMP_STEP_NS]
    assert stamps(leader, "bar") == [leader.channel("bar").last_timestamp_ns] == [leader.wall_ns() + TIMESTAMP_STEP_NS]


@pytest.mark.spec("B206")
@pytest.mark.parametrize(("samples_max", "late_s"), [(256, 1), (4, 8)])
def test_messages_with_future_timestamps_expire_by_their_time_of_arrival(leader, monkeypatch, samples_max, late_s):
    """A message never expires early, and is late by at most the resolution of the recorded arrival times."""
    monkeypatch.setattr(arrivals, "SAMPLES_MAX", samples_max)
    for _ in range(45):
        leader.me.publish("foo")
        leader.loop.move(1)
        channel = leader.channel("foo")
        assert min(channel.last_seq, 19) <= channel.count <= 20 + late_s
    leader.loop.move(20)
    assert leader.channel("foo").count == 0


@pytest.mark.spec("B206", "O504")
def test_correcting_a_clock_that_was_behind_expires_no_messages(leader):
    """Message 1 is stored, the clock goes back a year, and message 2 is stored.

    Moving the clock forward again must expire neither.
    """
    leader.me.publish("foo")
    leader.loop.move(2)
    leader.wall_offset_ns += YEAR
    leader.loop.move(2)
    assert leader.channel("foo").count == 2


@pytest.mark.spec("B206", "B221")
@pytest.mark.parametrize(
    ("delta_s", "later_ns", "expected"),
    [(100, 0, [1, 2, 3, 4]), (7, 0, [3, 4]), (1, 0, []), (-100, 0, [1, 2, 3, 4]), (7, YEAR - 5 * S, [1, 2, 3, 4])],
)
def test_start_time_of_a_subscription_uses_the_arrival_time_of_messages_with_future_timestamps(
    leader, delta_s, later_ns, expected
):
    """The messages were stamped a year ahead, so "the last 7 s" must select them by arrival time.

    Timestamps are used only if the start time is in the future, or the clock has caught up with them.
    """
    for _ in range(3):
        leader.me.publish("foo")
        leader.loop.move(3)
    leader.wall_offset_ns += later_ns
    leader.me.subscribe("foo", "in", start=pb.TimeDeltaStart, fields={"startTimeDelta": delta_s * S})
    assert [one.sequence for one in leader.received("in")] == expected


def test_a_current_timestamp_causes_no_warning(leader, caplog):
    leader.me.publish("bar")
    assert not leader.leadership.components.sweeper.arrivals.note(leader.channel("bar"))
    assert 'channel "bar"' not in caplog.text


def test_messages_expire_by_their_timestamps_once_the_clock_has_caught_up(leader):
    leader.me.publish("foo")
    leader.wall_offset_ns += YEAR
    leader.loop.move(10)
    leader.me.publish("foo")
    leader.loop.move(19)
    assert leader.channel("foo").count == 1
    leader.loop.move(2)
    assert leader.channel("foo").count == 0
