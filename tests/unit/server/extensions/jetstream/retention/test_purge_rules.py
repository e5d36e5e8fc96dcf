"""Which streams are purged, and how far."""

from dataclasses import replace

import pytest

from server.config.models.channel_limits import EffectiveLimits
from server.extensions.jetstream.client.stream_limits import is_purged
from server.extensions.jetstream.retention.purge_rules import first_wanted, is_worth_purging

PLAIN = replace(EffectiveLimits(0, 0, 0, 0, 0), max_msgs=100, max_bytes=10_000)
QUEUE = replace(PLAIN, refuse_when_full=True)
METADATA = {"stan.channel": "foo", "stan.max_bytes": "-1"}
CONFIG = {"retention": "limits", "discard": "old", "max_msgs": -1, "max_bytes": -1, "metadata": METADATA}


def stream(messages, size, **config):
    return {"config": CONFIG | config, "state": {"first_seq": 1, "messages": messages, "bytes": size}}


@pytest.mark.spec("O1300")
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        pytest.param({}, True, id="managed"),
        pytest.param({"metadata": {}, "discard": "new"}, False, id="the user's"),
        pytest.param({"metadata": {"stan.channel": "foo"}, "discard": "new"}, False, id="released"),
        pytest.param({"retention": "interest", "discard": "new"}, False, id="interest"),
        pytest.param({"max_bytes": 5, "discard": "new"}, False, id="edited"),
        pytest.param(
            {"max_bytes": 5, "discard": "new", "metadata": METADATA | {"stan.discard": "new"}},
            True,
            id="made to refuse",
        ),
    ],
)
def test_operators_stream_is_not_purged(changes, expected):
    assert is_purged(CONFIG | changes, "foo") is expected


@pytest.mark.spec("O1300", "O1625")
@pytest.mark.parametrize(
    ("info", "limits", "first"),
    [
        pytest.param(stream(200, 10_000), PLAIN, 1, id="fits"),
        pytest.param(stream(200, 20_000), PLAIN, 101, id="twice the size"),
        pytest.param(stream(80, 80), QUEUE, 31, id="half of a queue"),
        pytest.param(stream(20, 20, discard="new", max_msgs=20), QUEUE, 11, id="half of the stream's own limit"),
        pytest.param(stream(80, 80, discard="new", max_msgs=1000), QUEUE, 1, id="the operator's higher limit"),
        pytest.param(stream(1, 9000), QUEUE, 2, id="one large job"),
    ],
)
def test_excess_is_estimated_from_the_mean_size(info, limits, first):
    assert first_wanted(info, limits, is_switched=True) == first


@pytest.mark.spec("O1625")
def test_stream_of_a_mirrored_queue_keeps_as_much_as_its_channel():
    assert first_wanted(stream(100, 100), QUEUE, is_switched=False) == 1
    assert first_wanted(stream(200, 200), QUEUE, is_switched=False) == 101


@pytest.mark.spec("O1625")
def test_small_purge_is_made_only_if_publishers_need_the_room():
    assert not is_worth_purging(stream(80, 80), 2)
    assert is_worth_purging(stream(80, 80), 11)
    assert is_worth_purging(stream(80, 80, discard="new", max_msgs=100), 2)
