"""When a stream's limits change."""

from dataclasses import replace

import pytest

from server.config.models.channel_limits import EffectiveLimits
from server.extensions.jetstream.client.stream_limits import growth_of, limit_changes, raised_limits
from server.extensions.jetstream.client.streams import Info

LIMITS = EffectiveLimits(0, 10, 1000, 1, 0)
CREATED = {"stan.channel": "a.b", "stan.max_msgs": "10", "stan.max_bytes": "-1", "stan.max_age": "100000000"}


def info(size: int = 0, first: int = 1, **config: object) -> Info:
    defaults = {"discard": "old", "max_msgs": 10, "max_bytes": -1, "max_age": 100_000_000, "metadata": CREATED}
    return {"config": defaults | config, "state": {"bytes": size, "first_seq": first}}


@pytest.mark.parametrize(
    ("stream", "changes"),
    [
        (info(500), {}),
        (info(5000, metadata=None), {}),
        (info(900, max_bytes=5000, max_msgs=7), {}),
        (info(max_msgs=7, metadata=CREATED | {"stan.max_msgs": "7"}), {"max_msgs": 10}),
        (info(max_bytes=1125, metadata=CREATED | {"stan.max_bytes": "1125"}), {"max_bytes": -1}),  # a step of 0.16.0
        (info(max_bytes=1125, metadata=CREATED | {"stan.max_bytes": "1250"}), {}),
        (info(discard="new"), {}),
        (info(first_seq=1, metadata=None), {"first_seq": 0}),
        (info(first=2, first_seq=1, metadata=None), {}),
        (info(first_seq=1, metadata={"_nats.ver": "2.11.0"}), {}),
    ],
)
def test_stream_limits_follow_the_channel_unless_the_operator_set_them(stream: Info, changes: dict[str, int]) -> None:
    assert limit_changes(stream, LIMITS) == changes


@pytest.mark.spec("O618")
@pytest.mark.parametrize(
    ("changes", "growth"),
    [
        ({}, 1000),
        ({"max_msgs": 7}, 200),
        ({"max_bytes": 400}, 0),
        ({"max_bytes": -1, "metadata": CREATED}, 300),
        ({"storage": "memory"}, 0),
        ({"compression": "s2"}, 0),
    ],
)
def test_backlog_needs_disk_space_only_up_to_the_limits_of_its_stream(changes, growth):
    config = {"storage": "file", "retention": "limits", "max_msgs": -1, "max_bytes": 10_000} | changes
    assert growth_of({"config": config, "state": {"messages": 5, "bytes": 500}}, 800, 10, 100) == growth


@pytest.mark.spec("O729")
@pytest.mark.parametrize(
    ("max_msgs", "max_age_ns", "changes"),
    [(5, 1, {}), (20, 10**9, {"max_msgs": 20, "max_age": 10**9}), (0, 0, {"max_msgs": -1, "max_age": 0})],
)
def test_limits_behind_a_source_only_rise(max_msgs: int, max_age_ns: int, changes: dict[str, int]) -> None:
    limits = EffectiveLimits(0, max_msgs, 1000, max_age_ns, 0)
    unlimited = info(max_msgs=-1, max_age=0, metadata=CREATED | {"stan.max_msgs": "-1", "stan.max_age": "0"})
    assert raised_limits(info(), limits) == changes
    assert raised_limits(unlimited, limits) == {}
    assert raised_limits(info(max_msgs=7, max_age=10**8 + 1), limits) == {}, "the operator has set these"


QUEUE = replace(LIMITS, max_age_ns=0, refuse_when_full=True)


def managed(metadata: dict[str, str] | None = None, **settings: object) -> Info:
    """Return a stream on which this server has set `settings`, and no other limits."""
    settings = {"discard": "old", "max_msgs": -1, "max_bytes": -1, "max_age": 0} | settings
    keys = {f"stan.{key}": str(value) for key, value in settings.items()}
    return {"config": settings | {"metadata": keys | (metadata or {})}, "state": {"bytes": 0}}


@pytest.mark.spec("O1603")
def test_stream_of_a_refusing_queue_has_limits_only_while_it_takes_the_publishes() -> None:
    refusing = {"discard": "new", "max_msgs": 10, "max_bytes": 1000}
    assert limit_changes(managed(), QUEUE) == {}
    assert limit_changes(managed(max_msgs=10, max_bytes=1125), QUEUE) == {"max_msgs": -1, "max_bytes": -1}
    assert raised_limits(managed(), QUEUE, takes_publishes=True) == refusing

    switched = managed(None, **refusing)
    assert limit_changes(switched, QUEUE) == {"discard": "old", "max_msgs": -1, "max_bytes": -1}
    turned_off = replace(QUEUE, refuse_when_full=False)
    assert raised_limits(switched, turned_off, takes_publishes=True) == {"discard": "old", "max_bytes": -1}


@pytest.mark.spec("O1603")
@pytest.mark.parametrize(("size", "changes"), [(0, {}), (5 * 10**8, {"max_bytes": 10**9})])
def test_refusing_stream_reserves_a_large_limit_only_when_it_is_half_full(size: int, changes: Info) -> None:
    stream = managed(discard="new", max_msgs=10) | {"state": {"bytes": size}}
    assert raised_limits(stream, replace(QUEUE, max_bytes=10**9), takes_publishes=True) == changes


@pytest.mark.spec("O1603")
def test_stream_that_the_operator_made_evict_loses_the_limits_of_a_refusing_queue() -> None:
    edited = managed({"stan.discard": "new"}, max_msgs=10)
    assert raised_limits(edited, QUEUE, takes_publishes=True) == {"max_msgs": -1}
    assert raised_limits(info(metadata={"stan.channel": "a.b"}), QUEUE, takes_publishes=True) == {}, "it is released"


@pytest.mark.parametrize(
    ("limits", "max_bytes", "changes"),
    [
        (replace(QUEUE, refuse_when_full=False, max_msgs=0), 1000, {"max_bytes": 19_600}),
        (QUEUE, 1000, {"max_bytes": 4000}),
        (replace(QUEUE, max_msgs=0), 1000, {"max_bytes": 19_600}),
        (QUEUE, 5000, {}),
    ],
)
def test_required_max_bytes_holds_a_full_channel(limits: EffectiveLimits, max_bytes: int, changes: Info) -> None:
    assert limit_changes(managed({"stan.max_bytes_required": "true"}, max_bytes=max_bytes), limits) == changes
