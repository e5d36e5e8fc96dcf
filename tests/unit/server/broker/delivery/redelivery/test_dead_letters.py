"""Messages that reach max_deliveries are dead-lettered or dropped. The tests use simulated time."""

import json
from unittest.mock import Mock

import pytest

from server.broker.delivery.dead_letter_channels import DeadLetterChannels
from server.broker.delivery.redelivery.dead_lettering import GIVE_UP_MAX, DeadLettering
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol.dead_letter import DeadLetter
from server.protocol.responses import TOO_MANY_CHANNELS
from store.entries.operations import Append, GroupProgress, Progress
from tests.support.leader.delivery_attempts import NEVER_NS, given_up, letters, limits
from tests.support.leader.harness import leading
from tests.support.leader.timeline import Timeline


@pytest.fixture(autouse=True)
def _every_delivery_is_an_attempt(monkeypatch):
    """Count every delivery as an attempt. test_retry_rules.py covers the real rule."""
    monkeypatch.setattr("server.broker.delivery.redelivery.attempts.SubscriberBuffer.is_attempt", lambda *_: True)


@pytest.mark.spec("B276")
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("durable", ["", "d"])
def test_an_unacked_message_is_dead_lettered_with_its_origin_after_max_deliveries(group, durable):
    with leading(limits=limits(), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", ack_wait_s=1, group=group, durable=durable)
        timeline = Timeline(leader)
        me.publish("foo", data=b"good")
        me.publish("foo", data=b"bad")
        me.ack(sub, 1)
        timeline.move(10_000)
        assert timeline.sent("in") == [(0, 1, 2), (1000, "2r1"), (2000, "2r2")]
        assert leader.delivery().pending == 0
        assert letters(leader) == [(DeadLetter("foo", 2, durable, group, 3), b"bad")]
        delivery = leader.leadership.components.delivery.context
        assert (delivery.totals.dead_letters, delivery.totals.dropped, delivery.totals.lost) == (1, 0, 0)


@pytest.mark.spec("B276")
@pytest.mark.parametrize(("target", "outcome"), [("dead", 'is moved to "dead"'), ("", "is dropped")])
def test_dead_letters_are_logged_once_per_minute_for_each_subscription(target, outcome, caplog):
    caplog.set_level("INFO", "server.broker.delivery")
    with leading(limits=limits(2, target), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1, durable="d")
        me.publish("foo", 3)
        leader.loop.move(5)
        text = f'Message 1 of channel "foo" was not acknowledged by "d" after 2 deliveries, and {outcome}'
        assert [one.getMessage() for one in caplog.records if one.name.startswith("server.broker.delivery")] == [text]


@pytest.mark.spec("B277")
@pytest.mark.parametrize("group", ["", "g"])
def test_a_dead_letter_and_the_ack_of_its_original_share_one_log_entry(group):
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", ack_wait_s=1, group=group)
        me.publish("foo", 3)
        leader.loop.move(0.9)
        leader.log.is_applying_at_once = False
        leader.log.applied.clear()
        me.publish("bar")  # one entry is in flight, and a full batch waits for it
        me.publish("bar", 5, b"x" * 900_000)
        leader.loop.move(0.2)
        me.ack(sub, 2)
        me.publish("foo")
        while leader.log.proposed:
            leader.log.apply_next()
            leader.loop.run()
            leader.loop.move(0.03)
        dead = leader.channel("dead.foo").channel_id
        entries = [
            (any(isinstance(one, Append) and one.channel_id == dead for one in entry), acked(entry))
            for entry in leader.log.applied
        ]
        (with_letters,) = [entry for entry in entries if entry[0]]
        assert with_letters[1] >= {1, 3}
        before = entries[: entries.index(with_letters)]
        assert not {1, 3} & {seq for _, seqs in before for seq in seqs}
        leader.log.is_applying_at_once = True
        assert len(letters(leader)) == 3


@pytest.mark.spec("B276")
@pytest.mark.parametrize("group", ["", "g"])
def test_many_messages_are_dead_lettered_in_order_over_several_time_slices(group):
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1, group=group, max_in_flight=5000)
        count = 5 * GIVE_UP_MAX + 1
        me.publish("foo", count)
        leader.log.applied.clear()
        turns = [0]
        acknowledge = DeadLettering._acknowledge

        def noted(stream, moved):
            turns[-1] += len(moved)
            leader.loop.call_soon(turns.append, 0)
            acknowledge(stream, moved)

        with pytest.MonkeyPatch.context() as patches:
            patches.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
            patches.setattr(DeadLettering, "_acknowledge", noted)
            leader.loop.move(2)
        assert max(turns) == GIVE_UP_MAX
        assert sum(turns) == count
        assert [letter.sequence for letter, _ in letters(leader)] == [*range(1, count + 1)]


def terminate(leader):
    request = json.dumps({"action": "term", "client": "me", "channel": "foo", "sequence": 1})
    leader.feed(leader.message("_STAN.discover.test-cluster.pings", request.encode(), "reply"))


def acked(entry):
    """Return the sequences that a log entry acknowledges."""
    seqs = set()
    for one in entry:
        if isinstance(one, Progress):
            seqs |= {seq for first, last in one.acked for seq in range(first, last + 1)} | set(range(1, one.floor + 1))
        elif isinstance(one, GroupProgress):
            seqs |= {*one.acked, *range(1, one.floor + 1)}
    return seqs


# ---- messages that are not dead-lettered


@pytest.mark.spec("B276")
def test_without_a_dead_letter_channel_the_message_is_dropped_and_counted():
    with leading(limits=limits(2, ""), hb_interval_ns=NEVER_NS) as leader:
        sub = leader.client().subscribe("foo", "in", ack_wait_s=1, max_in_flight=1)
        leader.client("you").publish("foo", 2)
        leader.loop.move(10)
        assert leader.seqs("in") == [1, "1r1", 2, "2r1"]
        assert (sub.floor, leader.delivery().pending) == (2, 0)
        assert leader.leadership.components.delivery.context.totals.dropped == 2
        assert set(leader.store.state.channels) == {"foo"}


@pytest.mark.spec("B278")
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("dead_letters", ["dead.{channel}", ""])
def test_max_deliveries_does_not_apply_to_dead_letters(group, dead_letters):
    """If it applied, a dead letter could be dropped, or circulate between channels."""
    policies = {
        "foo": ChannelLimits(dead_letters="dead.foo"),
        "dead.>": ChannelLimits(dead_letters=dead_letters or None),
    }
    everywhere = StoreLimits(max_deliveries=2, channels=policies)
    with leading(limits=everywhere, hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.subscribe("dead.foo", "dead", ack_wait_s=1, group=group)
        me.publish("foo")
        leader.loop.move(8.5)
        assert leader.seqs("in") == [1, "1r1"]
        assert leader.seqs("dead") == [1, *(f"1r{count}" for count in range(1, 7))]
        assert set(leader.store.state.channels) == {"foo", "dead.foo"}


@pytest.mark.spec("B278")
def test_a_channel_that_is_its_own_dead_letter_channel_keeps_redelivering():
    with leading(limits=limits(1, "foo"), hb_interval_ns=NEVER_NS) as leader:
        leader.client().subscribe("foo", "in", ack_wait_s=1)
        leader.client("you").publish("foo")
        leader.loop.move(3.5)
        assert leader.seqs("in") == [1, "1r1", "1r2", "1r3"]
        assert leader.channel("foo").last_seq == 1


@pytest.mark.spec("B278")
@pytest.mark.parametrize("reason", ["too many channels", "disk", "name", "size"])
def test_a_message_that_cannot_be_dead_lettered_waits_and_the_reason_is_logged(reason, caplog):
    """The reason is logged once for all messages. They are dead-lettered as soon as that becomes possible."""
    target = "x" * 252 + ".{channel}" if reason == "name" else "dead.{channel}"
    data = b"x" * (1024 * 1024 - 64) if reason == "size" else b"data"
    everywhere = limits(2, target, max_channels=1 if reason == "too many channels" else 100)
    with leading(limits=everywhere, hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.publish("foo", 3, data)
        if reason == "disk":
            leader.leadership.refuse_publishes("stan: disk is full")
        leader.loop.move(5.5)
        assert leader.seqs("in") == [1, 2, 3, "1r1", "2r1", "3r1"]
        lines = [one.getMessage() for one in caplog.records if "Dead letters" in one.getMessage()]
        text = {
            "too many channels": TOO_MANY_CHANNELS,
            "disk": "stan: disk is full",
            "name": "the channel name is invalid",
            "size": "stan: invalid publish request",
        }[reason]
        assert len(lines) == 1
        assert lines[0].startswith('Dead letters of channel "foo" cannot be moved to "')
        if reason != "size":
            assert lines[0].endswith(text)
        assert set(leader.store.state.channels) == {"foo"}
        leader.leadership.refuse_publishes("")
        leader.leadership.adopt_limits(limits(2))
        leader.loop.move(1)
        assert len(letters(leader)) == (0 if reason == "size" else 3)


def small_target(limit, *, refuse_when_full):
    jobs = ChannelLimits(max_deliveries=1, dead_letters="dead.foo", refuse_when_full=refuse_when_full)
    return StoreLimits(channels={"foo": jobs, "dead.foo": ChannelLimits(**limit)})


@pytest.mark.spec("B278")
@pytest.mark.parametrize("has_durable", [False, True])
@pytest.mark.parametrize("limit", [{"max_msgs": 2}, {"max_bytes": 2500}], ids=["max_msgs", "max_bytes"])
def test_dead_letter_of_a_refusing_queue_evicts_only_acknowledged_ones(limit, has_durable, caplog):
    with leading(limits=small_target(limit, refuse_when_full=True), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        handler = me.subscribe("dead.foo", "handler", durable="h") if has_durable else None
        me.subscribe("foo", "in", ack_wait_s=1, durable="d")
        me.publish("foo", 4, b"x" * 1000)
        leader.loop.move(5)
        assert given_up(leader) == [1, 2]
        assert "it is full: replay or purge" in caplog.text

        if has_durable:
            me.ack(handler, 1)
            leader.loop.move(3)
            assert given_up(leader) == [2, 3]
        leader.leadership.adopt_limits(small_target({}, refuse_when_full=True))
        leader.loop.move(3)
        assert given_up(leader)[-3:] == [2, 3, 4]


@pytest.mark.spec("B278")
def test_dead_letter_of_a_channel_that_drops_messages_evicts_older_ones():
    small = small_target({"max_msgs": 2}, refuse_when_full=False)
    with leading(limits=small, hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1, durable="d")
        me.publish("foo", 4)
        leader.loop.move(5)
        assert given_up(leader) == [3, 4]


# ---- while a dead letter is being committed


@pytest.mark.spec("B277", "B239")
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("durable", ["", "d"])
def test_a_resumed_durable_does_not_get_the_messages_that_are_being_dead_lettered(group, durable):
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", ack_wait_s=1, group=group, durable=durable, max_in_flight=2)
        me.publish("foo", 5)
        leader.loop.move(0.9)
        leader.log.is_applying_at_once = False
        leader.loop.move(0.2)
        leader.feed(me.end_bytes("subclose", "foo", sub.ack_inbox))
        leader.feed(me.subscribe_bytes("foo", "new", group=group, durable=durable, ack_wait_s=1))
        assert leader.seqs("in") == [1, 2]
        leader.log.is_applying_at_once = True
        leader.log.apply_next()
        leader.loop.run()
        assert leader.seqs("in") == []
        assert leader.seqs("new") == ([3, 4, 5] if durable else [1, 2, 3, 4, 5])
        assert [letter.sequence for letter, _ in letters(leader)] == [1, 2]


@pytest.mark.spec("B277", "B312")
def test_messages_being_dead_lettered_are_not_reassigned_when_their_member_leaves():
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "a", ack_wait_s=1, group="g")
        me.subscribe("foo", "b", ack_wait_s=30, group="g")
        me.publish("foo", 4)
        leader.loop.move(0.9)
        leader.log.is_applying_at_once = False
        leader.loop.move(0.2)
        leader.feed(me.end_bytes("subclose", "foo", sub.ack_inbox))
        leader.log.is_applying_at_once = True
        leader.log.apply_next()
        leader.loop.move(5)
        assert (leader.seqs("a"), leader.seqs("b")) == ([1, 3], [2, 4])
        assert [letter.sequence for letter, _ in letters(leader)] == [1, 3]


# ---- restarts


@pytest.mark.spec("B277", "B279")
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("is_committed", [False, True])
def test_a_crash_during_dead_lettering_neither_loses_nor_duplicates_a_dead_letter(group, is_committed):
    with leading(limits=limits(2), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1, group=group)
        me.publish("foo", 3)
        leader.loop.move(1.9)
        leader.log.is_applying_at_once = False
        leader.loop.move(0.2)
        assert leader.seqs("in") == [1, 2, 3, "1r1", "2r1", "3r1"]
        leader.leadership.end()
        leader.log.crash(committed=int(is_committed))
        leader.loop.run()
        leader.log.is_applying_at_once = True
        leader.restart()
        leader.loop.move(10)
        again = ["1r2", "2r2", "3r2"]
        assert leader.seqs("in") == ([] if is_committed else again)
        assert [letter.sequence for letter, _ in letters(leader)] == [1, 2, 3]


@pytest.mark.spec("B279")
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("is_clean", [False, True])
def test_a_new_leader_redelivers_a_message_once_before_dropping_it_for_max_deliveries(group, is_clean):
    """The previous leader's delivery may never have arrived, or its ack may have been lost."""
    with leading(limits=limits(1, ""), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1, group=group)
        me.publish("foo", 2)
        leader.loop.move(0.5)
        leader.stop() if is_clean else leader.crash()
        leader.take()
        leader.restart()
        leader.loop.move(10)
        assert leader.seqs("in") == ["1r1", "2r1"]
        assert leader.leadership.components.delivery.context.totals.dropped == 2


@pytest.mark.spec("O795")
@pytest.mark.parametrize("group", ["", "g"])
def test_detaching_a_channel_for_a_move_replicates_the_delivery_attempts_of_all_pending_messages(group, monkeypatch):
    """The test lowers a limit so that the attempt counts do not fit into one log operation."""
    monkeypatch.setattr("server.broker.delivery.dispatcher.TALLIES_MAX", 2)
    with leading(limits=limits(5), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1, group=group)
        me.publish("foo", 5)
        leader.loop.move(0.5)
        delivery = leader.leadership.components.delivery
        delivery.take_progress = lambda _max_count: []
        leader.loop.move(1.0)
        (dispatcher,) = delivery.dispatchers.values()
        delivery.detach_channel(leader.channel("foo"))
        leader.loop.run()
        assert [dispatcher.record.tallies.at(seq) for seq in range(1, 6)] == [4] * 5


@pytest.mark.spec("B463")
def test_terminating_a_message_fails_if_its_dead_letter_is_refused():
    with leading(limits=limits(max_channels=1), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in")
        me.publish("foo")
        terminate(leader)
        leader.loop.move(1)
        (reply,) = leader.take("reply")
        assert b"its dead letter cannot be stored" in reply.payload
        assert leader.delivery().pending == 1


@pytest.mark.spec("B277")
def test_a_slow_log_does_not_duplicate_a_dead_letter():
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.publish("foo")
        leader.loop.move(0.5)
        leader.log.is_applying_at_once = False
        leader.loop.move(4)
        leader.log.is_applying_at_once = True
        leader.log.apply_next()
        leader.loop.move(1)
        assert len(letters(leader)) == 1


@pytest.mark.parametrize("obstacle", ["backlog", "route"])
def test_a_terminated_message_stays_pending_until_its_dead_letter_can_be_queued(obstacle, monkeypatch):
    with leading(limits=limits(), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in")
        me.publish("foo")
        targets = leader.leadership.components.delivery.context.dead_letter_channels
        with monkeypatch.context() as patch:
            if obstacle == "backlog":
                patch.setattr(DeadLetterChannels, "has_capacity", False)
            else:
                patch.setattr(targets.destinations, "forwarder", Mock(route=lambda *_: None))
            terminate(leader)
            leader.loop.move(2)
            assert (leader.delivery().pending, leader.take("reply")) == (1, [])
        leader.loop.move(2)
        assert [json.loads(reply.payload) for reply in leader.take("reply")] == [{"ok": True}]
        assert len(letters(leader)) == 1


def test_a_former_leader_accepts_no_dead_letter():
    with leading(limits=limits()) as leader:
        leader.client().publish("dead.foo")
        targets = leader.leadership.components.delivery.context.dead_letter_channels
        leader.lose()
        assert targets.append("dead.foo", DeadLetter("foo", 1, "", "", 3), b"data") is False
