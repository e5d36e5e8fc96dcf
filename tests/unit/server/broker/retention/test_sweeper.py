"""Expiry of messages by age, with and without traffic, across restarts and clock steps."""

import asyncio
from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from store.entries.operations import Expire
from store.errors import CorruptionError, NotLoadedError
from tests.support.leader.harness import assert_ended, leading

S = 10**9


@pytest.fixture
def aging():
    """Yield a leader whose messages expire after 10 s."""
    with leading(limits=StoreLimits(max_age_ns=10 * S), hb_interval_ns=10**15) as leader:
        yield leader


def held(channel):
    return channel.first_seq, channel.last_seq


def ranges(leader):
    return {name: held(channel) for name, channel in leader.store.state.channels.items()}


def restart_with(leader, **limits):
    """Restart the leader cleanly with only these limits."""
    leader.stop()
    leader.options = leader.options.model_copy(update={"limits": StoreLimits(**limits)})
    leader.restart()


# ---- age


@pytest.mark.spec("B328")
def test_messages_expire_without_any_traffic(aging):
    me = aging.client()
    me.publish("foo", 2)
    aging.loop.move(4)
    me.publish("foo")
    foo = aging.channel("foo")
    aging.loop.move(5.9)
    assert held(foo) == (1, 3)
    aging.loop.move(0.3)
    assert held(foo) == (3, 3)
    aging.loop.move(3.7)
    assert held(foo) == (3, 3)
    aging.loop.move(0.3)
    assert held(foo) == (4, 3)


@pytest.mark.spec("B328")
def test_messages_expire_under_traffic(aging):
    me = aging.client()
    for _ in range(300):
        me.publish("foo")
        aging.loop.move(0.1)
    foo = aging.channel("foo")
    assert foo.last_seq == 300
    assert foo.last_seq - foo.first_seq + 1 in range(98, 103)


@pytest.mark.spec("B328")
def test_a_message_expires_exactly_at_max_age(aging):
    aging.client().publish("foo")
    foo = aging.channel("foo")
    aging.loop.move(9.999)
    assert held(foo) == (1, 1)
    aging.loop.move(0.001)
    assert held(foo) == (2, 1)


def expiries(leader):
    """Return the removals of each applied entry that has any."""
    by_entry = [[one for one in entry if isinstance(one, Expire)] for entry in leader.log.applied]
    return [removals for removals in by_entry if removals]


@pytest.mark.spec("B497")
@pytest.mark.parametrize(("age_ns", "entries"), [(20 * S - 1, range(30, 32)), (20 * S, range(3, 5))])
def test_steady_traffic_expires_once_a_second_from_a_max_age_of_20_seconds(age_ns, entries):
    with leading(limits=StoreLimits(max_age_ns=age_ns), hb_interval_ns=10**15) as leader:
        me = leader.client()
        for _ in range(60):
            me.publish("foo")
            leader.loop.move(0.05)
        leader.loop.move(19)
        assert held(leader.channel("foo"))[0] > 1
        leader.loop.move(2.1)
        assert held(leader.channel("foo")) == (61, 60)
        assert len(expiries(leader)) in entries


@pytest.mark.spec("B497")
def test_channels_with_a_long_max_age_take_turns_within_the_second_after_it():
    with leading(limits=StoreLimits(max_age_ns=20 * S), hb_interval_ns=10**15) as leader:
        me = leader.client()
        for number in range(20):
            me.publish(f"foo.{number}")
        leader.loop.move(19.999)
        assert set(ranges(leader).values()) == {(1, 1)}
        leader.loop.move(1.101)
        assert set(ranges(leader).values()) == {(2, 1)}
        assert [len(removals) for removals in expiries(leader)] == [2] * 10


@pytest.mark.spec("B328", "B497")
def test_new_leader_delivers_no_message_that_has_only_just_reached_a_long_max_age():
    """Ten channels cover every offset within a round."""
    names = [f"foo.{number}" for number in range(10)]
    with leading(limits=StoreLimits(max_age_ns=20 * S), hb_interval_ns=10**15) as leader:
        me = leader.client()
        for name in names:
            me.publish(name)
        leader.stop()
        leader.wall_offset_ns += 20 * S
        leader.restart()
        for name in names:
            me.subscribe(name, "in", start=pb.First)
        assert leader.seqs("in") == []


@pytest.mark.spec("B396")
def test_a_sweep_over_several_time_slices_leaves_no_timer_when_leadership_ends(monkeypatch):
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    with leading(limits=StoreLimits(max_age_ns=10 * S, max_msgs=1), hb_interval_ns=10**15) as leader:
        me = leader.client()
        for _ in range(2):
            me.publish("foo")
            me.publish("bar")
            leader.loop.move(6)
        leader.lose()
        assert_ended(leader)


@pytest.mark.spec("B326", "B328")
def test_expiry_is_rescheduled_when_another_limit_removes_the_oldest_message():
    with leading(limits=StoreLimits(max_age_ns=10 * S, max_msgs=1), hb_interval_ns=10**15) as leader:
        me = leader.client()
        me.publish("foo")
        leader.loop.move(5)
        me.publish("foo")
        leader.loop.move(9.9)
        assert held(leader.channel("foo")) == (2, 2)
        leader.loop.move(0.3)
        assert held(leader.channel("foo")) == (3, 2)


@pytest.mark.spec("B328")
def test_a_large_expiry_takes_several_entries_and_precedes_serving_clients(aging, monkeypatch):
    monkeypatch.setattr("server.broker.removal_steps.STEP_MESSAGES", 2)
    me = aging.client()
    me.publish("foo", 5)
    aging.loop.move(5)
    me.publish("foo")
    aging.stop()
    aging.wall_offset_ns += 6 * S
    aging.log.applied.clear()
    aging.restart()
    expired = [[one.first_seq for one in entry if isinstance(one, Expire)] for entry in aging.log.applied]
    assert [seqs for seqs in expired if seqs] == [[3], [5], [6]]
    me.subscribe("foo", "in", start=pb.First)
    assert aging.seqs("in") == [6]


@pytest.mark.spec("B328")
def test_a_new_leader_proposes_the_expiry_before_anything_else(aging):
    aging.client().publish("foo", 3)
    aging.stop()
    aging.wall_offset_ns += 60 * S
    aging.log.term += 1
    beginning = asyncio.Task(aging.build().begin(), loop=aging.loop)
    aging.loop.run()
    assert held(aging.channel("foo")) == (4, 3)
    aging.loop.move(1)
    assert beginning.done()


@pytest.mark.spec("B328")
def test_restarted_server_serves_no_clients_until_expired_messages_are_removed(aging):
    """Messages that expired during the downtime are not delivered, however long their removal takes to commit."""
    me = aging.client()
    me.subscribe("foo", "in", max_in_flight=1)
    me.publish("foo", 3)
    assert aging.seqs("in") == [1]
    aging.stop()
    aging.wall_offset_ns += 60 * S
    aging.log.term += 1
    beginning = asyncio.Task(aging.build().begin(), loop=aging.loop)
    aging.log.is_applying_at_once = False
    aging.loop.run()
    aging.log.apply_next()  # the entry that must precede the expiry
    aging.loop.move(5)
    assert [type(one) for one in aging.log.proposed[0].operations] == [Expire]
    assert not aging.leadership.is_serving
    assert not beginning.done()
    aging.log.is_applying_at_once = True
    aging.log.apply_next()
    aging.loop.move(1)
    assert beginning.done()
    assert aging.leadership.is_serving
    assert aging.seqs("in") == []


@pytest.mark.spec("B328", "R21")
def test_new_leader_serves_during_a_long_removal_but_withholds_the_expired_messages(aging, monkeypatch):
    monkeypatch.setattr("server.broker.removal_steps.STEP_MESSAGES", 1)
    me = aging.client()
    me.subscribe("foo", "in", max_in_flight=2, ack_wait_s=1)
    me.publish("foo", 50)
    aging.wall_offset_ns += 9 * S
    me.publish("foo")
    aging.stop()
    aging.take()
    aging.wall_offset_ns += 2 * S
    aging.log.term += 1
    aging.log.is_applying_at_once = False
    aging.begun()
    for _ in range(20):
        aging.log.apply_next()
        aging.loop.move(0.16)
    assert aging.leadership.is_serving
    assert aging.channel("foo").first_seq < 50
    assert aging.seqs("in") == [51, "51r1", "51r2"]


@pytest.mark.spec("R21")
def test_expiry_of_many_channels_queues_no_entries_ahead_of_publishes(monkeypatch):
    """Each channel expires a message during every commit, and all of them still get their turn."""
    monkeypatch.setattr("server.broker.ingest.batches.REQUESTS_MAX", 2)
    monkeypatch.setattr("server.broker.retention.expiry.REMOVALS_MAX", 4)
    with leading(limits=StoreLimits(max_age_ns=10 * S), hb_interval_ns=10**15) as leader:
        me, names = leader.client(), [f"c{number}" for number in range(20)]
        for name in names * 25:
            me.publish(name)
            leader.loop.move(0.02)
        leader.log.is_applying_at_once = False
        for _ in range(20):
            leader.loop.move(0.4)
            assert len(leader.leadership.components.batches.full) <= 2
            leader.log.apply_next()
        assert min(leader.channel(name).first_seq for name in names) > 5


@pytest.mark.spec("R21")
def test_new_leader_does_not_wait_for_the_retries_of_unreadable_channels(aging):
    """The disk is so slow that one of the two channels is always being read."""
    for name in ("bad", "worse"):
        aging.client(name).publish(name)
    aging.stop()
    attempts = Counter()

    def read(channel, *_arguments):
        attempts[channel.name] += 1
        if attempts[channel.name] % 2 == 0:
            raise CorruptionError(f"channel {channel.name}, sequence 1", "a block", "none")
        raise NotLoadedError(SimpleNamespace(when_done=partial(aging.loop.call_later, 6 * len(channel.name))))

    aging.store.reads.timestamp_of = aging.store.reads.first_message_at_or_after = read
    aging.log.term += 1
    aging.begun()
    aging.loop.move(32)
    assert aging.leadership.is_serving


@pytest.mark.spec("B328")
def test_messages_that_arrive_while_an_expiry_is_uncommitted_expire_on_time(aging):
    me = aging.client()
    me.publish("foo")
    aging.loop.move(10.05)
    aging.log.is_applying_at_once = False
    aging.loop.move(0.2)
    me.publish("foo")
    while aging.log.proposed:
        aging.log.apply_next()
    aging.log.is_applying_at_once = True
    aging.loop.run()
    assert held(aging.channel("foo")) == (2, 2)
    aging.loop.move(10.3)
    assert held(aging.channel("foo")) == (3, 2)


@pytest.mark.spec("B328")
def test_an_expiry_is_not_proposed_again_while_it_is_uncommitted(aging):
    me = aging.client()
    me.publish("foo")
    aging.loop.move(9.95)
    aging.log.is_applying_at_once = False
    me.publish("foo")
    aging.loop.move(0.3)
    for _ in range(3):
        aging.log.apply_next()
        me.publish("foo")
        aging.loop.move(0.3)
    aging.log.is_applying_at_once = True
    aging.log.apply_next()
    aging.loop.run()
    assert [one.first_seq for removals in expiries(aging) for one in removals] == [2]
    assert held(aging.channel("foo")) == (2, 5)


def test_unreadable_message_does_not_stop_the_expiry_of_other_channels(aging):
    me = aging.client()
    me.publish("bad", 2)
    me.publish("foo", 2)
    aging.loop.move(1)
    aging.stop()
    read = aging.store.reads.timestamp_of

    def timestamp_of(channel, seq):
        if channel.name == "bad":
            raise CorruptionError(f"channel {channel.name}, sequence {seq}", "a block", "none")
        return read(channel, seq)

    aging.store.reads.timestamp_of = timestamp_of
    aging.restart()
    aging.loop.move(10)
    assert held(aging.channel("foo")) == (3, 2)
    aging.store.reads.timestamp_of = read
    aging.loop.move(20)
    assert held(aging.channel("bad")) == (3, 2)


def test_an_expiry_that_fails_on_an_unreadable_message_is_logged_and_retried(aging, caplog):
    me = aging.client()
    me.publish("bad", 2)
    me.publish("foo", 2)
    read = aging.store.reads.first_message_at_or_after

    def first_message_at_or_after(channel, *arguments):
        if channel.name == "bad":
            raise CorruptionError(f"channel {channel.name}, sequence 1", "a block", "none")
        return read(channel, *arguments)

    aging.store.reads.first_message_at_or_after = first_message_at_or_after
    aging.loop.move(10.3)
    assert ranges(aging) == {"bad": (1, 2), "foo": (3, 2)}
    (error,) = [one.getMessage() for one in caplog.records if one.levelname == "ERROR"]
    assert error.startswith('Error looking up expired messages of "bad"')
    aging.store.reads.first_message_at_or_after = read
    aging.loop.move(9.5)
    assert held(aging.channel("bad")) == (1, 2)
    aging.loop.move(0.7)
    assert held(aging.channel("bad")) == (3, 2)


def test_nothing_is_read_or_proposed_while_no_message_is_due_to_expire(aging):
    me = aging.client()
    for number in range(20):
        me.publish(f"foo.{number}")
    entries = len(aging.log.applied)
    reads = []
    read = aging.store.reads.timestamp_of
    aging.store.reads.timestamp_of = lambda *where: reads.append(where) or read(*where)
    aging.loop.move(9)
    assert (reads, len(aging.log.applied)) == ([], entries)


@pytest.mark.spec("B328", "B333", "B497", "O506")
def test_per_channel_max_age_overrides_the_global_one():
    channels = {
        "short.*": ChannelLimits(max_age_ns=5 * S),
        "long": ChannelLimits(max_age_ns=60 * S),
        "never": ChannelLimits(max_age_ns=0),
    }
    with leading(limits=StoreLimits(max_age_ns=20 * S, channels=channels), hb_interval_ns=10**15) as leader:
        me = leader.client()
        for name in ("short.x", "other", "long", "never"):
            me.publish(name, 2)
        gone_after = {}
        for tenth in range(1, 1001):
            leader.loop.move(0.1)
            for name, (first, last) in ranges(leader).items():
                if first > last:
                    gone_after.setdefault(name, tenth // 10)
        assert gone_after.keys() == {"short.x", "other", "long"}
        assert gone_after["short.x"] == 5
        assert gone_after["other"] in (20, 21)
        assert gone_after["long"] in (60, 61)
        assert held(leader.channel("never")) == (1, 2)


@pytest.mark.spec("B328", "B332")
def test_per_channel_max_age_works_without_a_global_one():
    with leading(limits=StoreLimits(channels={"foo": ChannelLimits(max_age_ns=S)}), hb_interval_ns=10**15) as leader:
        me = leader.client()
        me.publish("foo")
        me.publish("bar")
        leader.loop.move(1.3)
        assert ranges(leader) == {"foo": (2, 1), "bar": (1, 1)}


@pytest.mark.spec("O215")
def test_expired_messages_are_not_logged_as_dropped_for_a_limit(caplog):
    with leading(limits=StoreLimits(max_age_ns=10 * S, max_msgs=3), hb_interval_ns=10**15) as leader:
        me = leader.client()
        me.publish("foo", 2)
        leader.loop.move(10.3)
        me.publish("foo", 2)
        leader.stop()
        leader.restart()
        me.publish("foo")
        assert held(leader.channel("foo")) == (3, 5)
        assert "Reached limits" not in caplog.text
        me.publish("foo")
        assert held(leader.channel("foo")) == (4, 6)
        assert caplog.text.count('Reached limits for store "foo" (msgs=3/3 ') == 1


@pytest.mark.spec("O504", "B206")
@pytest.mark.parametrize("restarts", [False, True])
def test_setting_the_clock_back_expires_no_message_early(aging, restarts):
    """After the clock is set back, stored messages have timestamps in the future.

    Their age then counts from the moment at which the leader notices the clock change.
    """
    me = aging.client()
    me.publish("foo")
    aging.loop.move(5)
    if restarts:
        aging.stop()
    aging.wall_offset_ns -= 100 * S
    if restarts:
        aging.restart()
    me.publish("foo")  # has the timestamp of the first one
    aging.loop.move(9.6)  # a start takes a quarter of a second
    assert held(aging.channel("foo")) == (1, 2)
    aging.loop.move(0.6)
    assert held(aging.channel("foo")) == (3, 2)


@pytest.mark.spec("B202", "O510")
def test_an_emptied_channel_keeps_its_sequence_across_restarts(aging):
    me = aging.client()
    me.publish("foo", 3)
    aging.loop.move(10.3)
    for end in (aging.stop, aging.crash):
        assert held(aging.channel("foo")) == (4, 3)
        end()
        aging.restart()
    me.publish("foo")
    assert held(aging.channel("foo")) == (4, 4)
    me.subscribe("foo", "in")
    assert aging.seqs("in") == [4]


@pytest.mark.spec("B328")
def test_sweeper_does_not_wake_up_while_all_channels_are_empty(aging):
    me = aging.client()
    me.publish("foo", 3)
    aging.loop.move(11)
    looks = []
    aging.leadership.shell.wall_ns = lambda: looks.append(1) or aging.wall_ns()
    aging.loop.move(1000)
    assert looks == []
    me.publish("foo")
    aging.loop.move(10.3)
    assert held(aging.channel("foo")) == (5, 4)


# ---- age and inactivity


@pytest.mark.spec("B328", "B336")
def test_simultaneous_expiry_and_deletion_of_a_channel_do_not_conflict():
    with leading(limits=StoreLimits(max_age_ns=10 * S, max_inactivity_ns=10 * S), hb_interval_ns=10**15) as leader:
        me = leader.client()
        for _ in range(3):
            me.publish("foo", 3)
            leader.loop.move(9.9)
            leader.log.is_applying_at_once = False
            leader.loop.move(1)
            assert leader.log.proposed
            while leader.log.proposed:
                leader.log.apply_next()
                leader.loop.run()
            leader.log.is_applying_at_once = True
            assert leader.store.state.channels == {}
            leader.loop.move(20)


@pytest.mark.spec("B396")
@pytest.mark.parametrize("end", ["end", "stop"])
@pytest.mark.parametrize("is_waiting", [False, True])
@pytest.mark.parametrize("limit", ["max_age_ns", "max_inactivity_ns"])
def test_no_sweep_timer_remains_after_the_leadership_ends(limit, is_waiting, end):
    with leading(limits=StoreLimits(**{limit: 10 * S})) as leader:
        me = leader.client()
        if is_waiting:
            me.publish("foo")
        leader.feed(me.publish_bytes("bar"), runs=False)
        if end == "stop":
            leader.stop()
        else:
            leader.leadership.end()
        leader.loop.run()
        assert "bar" in leader.store.state.channels
        assert leader.loop.timers() == []


def test_a_channel_that_is_deleted_during_a_reload_gets_no_checks(aging):
    me = aging.client()
    me.publish("foo")
    me.publish("bar")
    components = aging.leadership.components
    steps = components.sweeper.adopt_limits()
    next(steps)
    components.channels.delete("bar", lambda _: None)
    aging.loop.run()
    components.sweeper.note_messages(2)
    assert list(steps) == []


def test_an_unfinished_sweep_continues_without_waiting_for_the_next_round(aging, monkeypatch):
    slices = []

    def run_slice(_checks, clock):
        slices.append(clock())
        return len(slices) > 1

    aging.client().publish("foo")
    monkeypatch.setattr("server.broker.retention.sweeper.run_slice", run_slice)
    aging.loop.move(1)
    assert slices[0] == slices[1]


def test_a_stopping_leader_abandons_reloads_and_removals(aging, monkeypatch):
    aging.client().publish("foo")
    components = aging.leadership.components
    monkeypatch.setattr(components.shell, "is_stopping", True)
    assert list(components.sweeper.adopt_limits()) == []
    components.sweeper.expiry.remove(aging.channel("foo"), iter([2]), lambda _: None)
    aging.loop.run()
    assert held(aging.channel("foo")) == (1, 1)
