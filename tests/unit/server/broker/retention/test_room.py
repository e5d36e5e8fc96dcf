"""Publishes that displace acknowledged messages, with control over the log and the store."""

from contextlib import contextmanager
from unittest.mock import Mock

import pytest

from server.broker.retention import room
from server.config.models.model import StoreLimits
from server.protocol.responses import FULL_CHANNEL
from store.entries.operations import Append, Expire
from store.errors import CorruptionError
from tests.support.leader.harness import leading
from tests.support.leader.steps import apply_all

JOB = bytes(1000)


@contextmanager
def history(count, group="", **limits):
    """Yield a leader and a client whose acks of `count` jobs are not in the log yet."""
    with leading(limits=StoreLimits(refuse_when_full=True, **limits), hb_interval_ns=10**15) as leader:
        me = leader.client()
        durable = me.subscribe("foo", "in", durable="d", group=group)
        me.publish("foo", count, JOB)
        me.ack(durable, *range(1, count + 1))
        leader.take()
        yield leader, me


def errors(leader):
    return [answer.error for answer in leader.pub_acks()]


@pytest.mark.spec("B475")
@pytest.mark.parametrize("group", ["", "g"])
def test_a_publish_shares_its_log_entry_with_the_removal_and_the_acks(group):
    """The next leader must not take the displaced message for a lost one."""
    with history(2, group, max_msgs=2) as (leader, me):
        leader.log.is_applying_at_once = False
        me.publish("foo")
        assert {Append, Expire} <= set(map(type, leader.log.proposed[0].operations))
        leader.lose(committed=1)
        (record,) = leader.store.state.consumers_of(leader.channel("foo"))
        assert (leader.channel("foo").first_seq, (record.holders if group else record).floor, record.lost) == (2, 2, 0)


@pytest.mark.spec("B475")
def test_a_publish_displaces_a_small_share_in_advance():
    with history(256, max_msgs=256) as (leader, me):
        for count in (254, 255, 256, 254):
            me.publish("foo")
            assert leader.channel("foo").count == count


@pytest.mark.spec("B474", "B475")
@pytest.mark.parametrize("limits", [{"max_msgs": 3}, {"max_bytes": 3500}])
def test_removals_that_are_not_applied_free_their_room_only_once(limits):
    with history(3, **limits) as (leader, me):
        leader.log.is_applying_at_once = False
        for _ in range(5):
            me.publish("foo", data=JOB)
        apply_all(leader)
        assert (leader.channel("foo").first_seq, leader.channel("foo").last_seq) == (4, 6)


@pytest.mark.spec("B475")
@pytest.mark.parametrize(("durable", "error"), [("late", FULL_CHANNEL), ("", "")])
def test_a_subscription_that_is_not_applied_prevents_displacement_only_if_it_is_durable(durable, error):
    with history(2, max_msgs=2) as (leader, me):
        leader.feed(me.subscribe_bytes("foo", "late", durable=durable) + me.publish_bytes("foo"))
        assert errors(leader) == [error]


@pytest.mark.spec("B475")
def test_a_member_that_joins_causes_no_refusal():
    with history(2, "g", max_msgs=2) as (leader, me):
        leader.feed(me.subscribe_bytes("foo", "late", durable="d", group="g") + me.publish_bytes("foo"))
        assert errors(leader) == [""]


@pytest.mark.spec("B475")
@pytest.mark.parametrize(("step", "lowered"), [("STEP_MESSAGES", {"max_msgs": 2}), ("STEP_BYTES", {"max_bytes": 2500})])
def test_a_channel_far_above_a_lowered_limit_refuses_until_it_has_shrunk(monkeypatch, step, lowered):
    monkeypatch.setattr(room, step, 3)
    with history(10) as (leader, me):
        leader.leadership.adopt_limits(StoreLimits(refuse_when_full=True, **lowered))
        leader.loop.run()
        for _ in range(2):
            me.publish("foo", data=JOB)
            leader.loop.move(3)
        assert (errors(leader), leader.channel("foo").count) == ([FULL_CHANNEL, ""], 2)


@pytest.mark.spec("B475")
def test_a_publish_is_refused_while_the_sizes_of_the_oldest_messages_cannot_be_read():
    with history(3, max_bytes=3500) as (leader, me):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                leader.store.reads, "lengths_from", Mock(side_effect=CorruptionError("foo", "a block", "none"))
            )
            me.publish("foo", data=JOB)
        me.publish("foo", data=JOB)
        assert errors(leader) == [FULL_CHANNEL, ""]


def test_a_full_channel_is_forgotten_when_it_is_deleted(caplog):
    with history(0, max_msgs=1) as (leader, me):
        me.publish("foo", 2)
        assert errors(leader) == ["", FULL_CHANNEL]
        assert 'Channel "foo" is full' in caplog.text
        me.close()
        components = leader.leadership.components
        components.channels.delete("foo", lambda _: None)
        leader.loop.move(3 * room.QUIET_S)
        assert not components.sweeper.capacity._full


def test_a_lowered_size_limit_waits_for_the_sizes_to_be_loaded(monkeypatch):
    with history(3, max_bytes=10_000) as (leader, _), monkeypatch.context() as cold:
        load = Mock()
        cold.setattr(leader.store.reads, "measure", lambda _channel, _count, size: load if size > 0 else None)
        leader.leadership.adopt_limits(StoreLimits(refuse_when_full=True, max_bytes=1500))
        leader.loop.move(2)
        assert leader.channel("foo").count == 3

        cold.undo()
        (resume,) = load.when_done.call_args.args
        resume()
        leader.loop.move(2)
        assert leader.channel("foo").count == 1


@pytest.mark.parametrize(("max_msgs", "is_read"), [(3, True), (100, False)])
def test_sizes_are_read_ahead_only_for_a_nearly_full_channel(max_msgs, is_read):
    with history(3, max_msgs=max_msgs) as (leader, _):
        measure = leader.store.reads.measure = Mock(return_value=None)
        leader.loop.move(2)
        assert any(call.args[1] for call in measure.call_args_list) is is_read


def test_an_empty_channel_accepts_a_job_above_its_size_limit_without_a_removal():
    with history(0, max_bytes=100) as (leader, me):
        leader.feed(me.publish_bytes("foo", data=JOB))
        assert errors(leader) == [""]
        assert not any(isinstance(one, Expire) for entry in leader.log.applied for one in entry)
