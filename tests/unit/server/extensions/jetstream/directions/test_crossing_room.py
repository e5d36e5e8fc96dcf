"""How many messages a channel and its stream may exchange during a crossing."""

import math
from types import SimpleNamespace

import pytest

from server.config.models.channel_limits import EffectiveLimits
from server.extensions.jetstream.directions.crossing_room import (
    STEP_MAX,
    append_room,
    capacity_of,
    limit_refusal,
    shortage,
)
from store.entries.operations import Limits
from store.machine.state import Channel

CHANNEL = Channel(1, "foo", Limits(max_msgs=0, max_bytes=0, message_overhead=0), last_seq=10, total_bytes=1000)
"""Its messages have 100 bytes, and about 330 as appended copies."""


def limits(max_msgs=0, max_bytes=0):
    return EffectiveLimits(0, max_msgs, max_bytes, 0, 0)


def stream(*, is_managed=False, mean=0, **settings):
    config = {"discard": "old", "max_msgs": -1, "max_bytes": -1, "max_age": 0} | settings
    metadata = {f"stan.{key}": str(value) for key, value in config.items() if is_managed}
    state = {"first_seq": 1, "messages": 2, "bytes": 2 * mean}
    return {"config": config | {"name": "foo", "subjects": ["foo"], "metadata": metadata}, "state": state}


@pytest.mark.spec("O1340")
@pytest.mark.parametrize(("unread", "room"), [(0, 50), (5, 45), (50, 0), (60, 0)])
def test_append_evicts_no_unread_message(unread, room):
    assert append_room(50, unread) == room


@pytest.mark.spec("O1340")
def test_step_without_limits_is_finite():
    assert append_room(math.inf, 0) == STEP_MAX


@pytest.mark.spec("O1340")
@pytest.mark.parametrize(
    ("channel_limits", "info", "capacity"),
    [
        (limits(), stream(), (math.inf, math.inf)),
        (limits(50, 2000), stream(max_msgs=70, max_bytes=3300), (20, 10)),
        (limits(50, 2000), stream(max_bytes=3300, mean=1000), (2, 3)),
        (limits(max_bytes=10), stream(max_msgs_per_subject=7), (1, 7)),
        (limits(80), stream(is_managed=True, max_msgs=50), (80, 80)),
        (limits(30), stream(is_managed=True, max_msgs=50), (30, 50)),
        (limits(max_bytes=9000), stream(is_managed=True, max_bytes=3300), (90, math.inf)),
    ],
)
def test_capacity_uses_the_larger_mean_and_the_limits_that_will_be_raised(channel_limits, info, capacity):
    assert capacity_of(CHANNEL, channel_limits, info) == capacity


@pytest.mark.spec("O1340")
def test_refusal_names_the_side_whose_limits_must_rise():
    assert limit_refusal(CHANNEL, limits(50), stream(max_msgs=50), 49, 1) == ""
    assert limit_refusal(CHANNEL, limits(50), stream(max_msgs=50), 0, 99) == ""
    assert "channel may keep only about 50: raise the channel's" in limit_refusal(CHANNEL, limits(50), stream(), 50, 1)
    assert "nats stream edit foo" in limit_refusal(CHANNEL, limits(), stream(max_msgs=50), 50, 1)
    assert limit_refusal(CHANNEL, limits(max_bytes=3000), stream(is_managed=True, max_bytes=3300), 29, 1) == ""


@pytest.mark.spec("O1340")
@pytest.mark.parametrize(("owed", "task"), [(60, "appending 60 messages"), (0, "copying 1 messages")])
def test_both_sides_need_disk_space(owed, task):
    disk = SimpleNamespace(stream_shortage=lambda task, *_: task, store_shortage=lambda task, _: task)
    port = SimpleNamespace(disk=disk)
    assert shortage(port, CHANNEL, stream(), owed=owed, unread=1).startswith(task)


@pytest.mark.spec("O1340")
def test_refusal_uses_the_measured_size_of_the_exchanged_messages():
    assert limit_refusal(CHANNEL, limits(), stream(max_bytes=3300), 3, 1) == ""
    assert "stream may keep only about 2" in limit_refusal(CHANNEL, limits(), stream(max_bytes=3300), 3, 1, mean=1000)
    assert "channel may keep only about 3" in limit_refusal(CHANNEL, limits(max_bytes=3000), stream(), 3, 1, mean=1000)
