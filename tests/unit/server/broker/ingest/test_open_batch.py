"""Messages that the server generates are stored like published ones, and each has its own timestamp."""

from itertools import pairwise

import pytest

from server.broker.ingest.open_batch import TIMESTAMP_STEP_NS, NumberField
from server.protocol.stan_pb2 import MsgProto
from store.entries.message import TIMESTAMP_TAG
from store.entries.operations import Append, Expire
from tests.support.clocks.moved_loop import NS
from tests.support.leader.harness import EPOCH_NS, leading


def test_a_server_generated_message_is_numbered_and_delivered_like_a_published_one() -> None:
    """The message gets the current time as its timestamp, not the time of the last socket read."""
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "in")
        me.publish("foo")
        leader.loop.move(5)
        leader.take()
        channel = leader.leadership.components.channels.find_or_create("foo")
        leader.leadership.components.batches.publish(channel, "answers", b"mine")
        leader.leadership.components.batches.publish(channel, "", b"")
        assert leader.parser.batch.size > 0
        leader.loop.run()
        me.publish("foo")
        first, second, third = leader.received("in")
        assert (first.sequence, first.reply, first.data, first.subject) == (2, "answers", b"mine", "foo")
        assert (second.sequence, second.reply, second.data) == (3, "", b"")
        assert first.timestamp == second.timestamp - TIMESTAMP_STEP_NS == leader.wall_ns() >= EPOCH_NS + 5 * NS
        assert third.sequence == 4


def test_an_operation_added_right_after_a_message_follows_it_in_the_same_log_entry() -> None:
    with leading() as leader:
        leader.client().publish("dead")
        leader.log.applied.clear()
        roles = leader.leadership.components
        roles.batches.publish(roles.channels.find_or_create("foo"), "", b"back")
        roles.batches.add(Expire(leader.channel("dead").channel_id, 2))
        leader.loop.run()
        moved = next(one for one in leader.log.applied if any(isinstance(step, Expire) for step in one))
        kinds = [type(one) for one in moved]
        assert kinds.index(Append) < kinds.index(Expire)


def rise(messages: list[MsgProto]) -> bool:
    """Return whether the timestamps rise strictly, even as the doubles that stan.js makes of them."""
    return all(float(earlier.timestamp) < float(later.timestamp) for earlier, later in pairwise(messages))


@pytest.mark.spec("B203")
@pytest.mark.parametrize("past_double_ns", [0, 128])
def test_timestamps_rise_in_the_order_of_arrival_across_channels_and_reads(past_double_ns: int) -> None:
    """The clock does not advance here. Halfway between two doubles, a step of 256 ns would be too small."""
    with leading() as leader:
        me = leader.client()
        for name in "abc":
            me.subscribe(name, "in")
        leader.wall_offset_ns += past_double_ns - leader.wall_ns() % 256
        publishes = [me.publish_bytes("aabc"[number % 4], b"%d" % number, f"g{number}") for number in range(200)]
        leader.feed(b"".join(publishes[:100]))
        leader.feed(b"".join(publishes[100:]))
        received = sorted(leader.received("in"), key=lambda one: int(one.data))
        assert rise(received)
        assert received[199].timestamp == leader.wall_ns() + 199 * TIMESTAMP_STEP_NS


@pytest.mark.spec("B203")
@pytest.mark.parametrize("step_ns", [1, 60 * NS])
def test_clock_that_is_set_back_dates_only_channels_without_later_messages(step_ns: int) -> None:
    with leading() as leader:
        me, components = leader.client(), leader.leadership.components
        me.subscribe("foo", "in")
        me.publish("foo", 3)
        leader.wall_offset_ns -= step_ns
        me.publish("foo", 3)
        components.batches.publish(components.channels.find_or_create("foo"), "", b"late")
        me.publish("bar")
        received = leader.received("in")
        assert len(received) == 7
        assert rise(received)
        assert leader.channel("bar").last_timestamp_ns == leader.wall_ns() + 4 * TIMESTAMP_STEP_NS


def test_timestamp_field_equals_that_of_protobuf() -> None:
    field = NumberField(TIMESTAMP_TAG)
    for time_ns in (2**bits + offset for bits in range(1, 63) for offset in (-1, 0, 1)):
        assert field.encode(time_ns) == MsgProto(timestamp=time_ns).SerializeToString()


@pytest.mark.parametrize("reply", ["", "answers"])
@pytest.mark.parametrize("data", [b"", b"mine"])
def test_empty_fields_are_omitted_as_protobuf_omits_them(reply: str, data: bytes) -> None:
    """The encoded size counts towards max_bytes."""
    with leading() as leader:
        fields = leader.leadership.components.channels.find_or_create("foo").fields(reply, data)
        assert b"".join(fields) == MsgProto(subject="foo", reply=reply, data=data).SerializeToString()
