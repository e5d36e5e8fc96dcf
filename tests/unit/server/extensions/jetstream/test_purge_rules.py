"""Which streams are purged, and how far."""

from dataclasses import replace

import pytest

from server.config.channel_limits import EffectiveLimits
from server.extensions.jetstream.purge_rules import first_wanted, is_trimmed, is_worth_purging

PLAIN = replace(EffectiveLimits(0, 0, 0, 0, 0), max_msgs=100, max_bytes=10_000)
QUEUE = replace(PLAIN, refuse_when_full=True)
METADATA = {"stan.channel": "foo", "stan.max_bytes": "-1"}
CONFIG = {"retention": "limits", "discard": "old", "max_msgs": -1, "max_bytes": -1, "metadata": METADATA}


def stream(messages, size, **config):
    return {"config": CONFIG | config, "state": {"first_seq": 1, "messages": messages, "bytes": size}}


@pytest.mark.spec("O1300")
@pytest.mark.parametrize(
    ("changes", "limits", "expected"),
    [
        ({}, PLAIN, True),
        ({"metadata": {}, "discard": "new"}, QUEUE, False),
        ({"retention": "interest", "discard": "new"}, QUEUE, False),
        ({"max_bytes": 5, "discard": "new"}, PLAIN, False),
        ({"max_bytes": 5, "discard": "new"}, QUEUE, True),
    ],
)
def test_operators_stream_is_not_purged(changes, limits, expected):
    assert is_trimmed(CONFIG | changes, "foo", limits) is expected


@pytest.mark.spec("O1300", "O1625")
@pytest.mark.parametrize(
    ("info", "limits", "first"),
    [
        pytest.param(stream(200, 10_000), PLAIN, 1, id="fits"),
        pytest.param(stream(200, 20_000), PLAIN, 101, id="twice the size"),
        pytest.param(stream(80, 80), QUEUE, 31, id="half of a queue"),
        pytest.param(stream(20, 20, discard="new", max_msgs=20), QUEUE, 11, id="half of the stream's own limit"),
        pytest.param(stream(1, 9000), QUEUE, 2, id="one large job"),
    ],
)
def test_excess_is_estimated_from_the_mean_size(info, limits, first):
    assert first_wanted(info, limits) == first


@pytest.mark.spec("O1625")
def test_small_purge_is_made_only_if_publishers_need_the_room():
    assert not is_worth_purging(stream(80, 80), 2)
    assert is_worth_purging(stream(80, 80), 11)
    assert is_worth_purging(stream(80, 80, discard="new", max_msgs=100), 2)
