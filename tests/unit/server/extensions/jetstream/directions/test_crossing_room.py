"""How many messages a channel and its stream may exchange during a crossing."""

import math
from types import SimpleNamespace

import pytest

from server.config.channel_limits import EffectiveLimits
from server.extensions.jetstream.directions.crossing_room import (
    STEP_MAX,
    Capacity,
    ExchangeStep,
    capacity_of,
    limit_refusal,
    next_step,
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
@pytest.mark.parametrize(
    ("channel_span", "stream_span", "has_copied", "step"),
    [
        (0, 99, True, ExchangeStep(copy=STEP_MAX)),
        (20, 5, False, ExchangeStep(copy=30)),
        (20, 5, True, ExchangeStep(append=45)),
        (20, 50, True, ExchangeStep(copy=30)),
        (20, 0, False, ExchangeStep(append=50)),
        (50, 1, False, ExchangeStep(append=49)),  # a copy would evict the first owed message
        (50, 50, False, ExchangeStep(copy=1)),
    ],
)
def test_step_evicts_nothing_unless_both_sides_are_full(channel_span, stream_span, has_copied, step):
    chosen = next_step(Capacity(50, 50), channel_span=channel_span, stream_span=stream_span, has_copied=has_copied)
    assert chosen == step


@pytest.mark.spec("O1340")
def test_step_without_limits_is_finite():
    assert next_step(Capacity(math.inf, math.inf), channel_span=1, stream_span=0) == ExchangeStep(append=STEP_MAX)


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
