"""The rules that find a consumer which misses messages. The positions are those that nats-server 2.15 reports."""

from typing import Any

import pytest

from server.extensions.jetstream.consumers.checks import (
    count_dropped,
    first_needed,
    is_idle,
    newest_in_use,
    skipping_setting,
    slowest_needed,
)
from store.entries.operations import MoveMark

BEFORE, AFTER = "1970-01-01T00:00:01Z", "1970-01-01T00:00:03Z"
MARK = MoveMark("S", "d", stream_seq=4, offset=0, stream_time_ns=2 * 10**9, accepted_to=0, keeps_jobs=False)

pytestmark = pytest.mark.spec("O1298")


def stream(first: int = 1) -> dict[str, Any]:
    state = {"first_seq": first, "last_seq": 20, "messages": 21 - first, "last_ts": BEFORE}
    return {"config": {"subjects": ["a.*"]}, "created": BEFORE, "state": state}


def consumer(deliveries: int = 0, position: int = 3, created: str = AFTER, **config: object) -> dict[str, Any]:
    config.setdefault("ack_policy", "explicit")
    return {"config": config, "created": created, "delivered": {"consumer_seq": deliveries, "stream_seq": position}}


@pytest.mark.parametrize(
    ("info", "subject", "text"),
    [
        (consumer(deliver_policy="all"), "a.b", ""),
        (consumer(deliver_policy="new"), "a.b", 'the deliver policy "new"'),
        (consumer(deliver_policy="last"), "a.b", 'the deliver policy "last"'),
        (consumer(deliver_policy="new", created=BEFORE), "a.b", ""),
        (consumer(deliver_policy="by_start_sequence", opt_start_seq=4), "a.b", ""),
        (consumer(deliver_policy="by_start_sequence", opt_start_seq=5), "a.b", "the start sequence 5 instead of 4"),
        (consumer(ack_policy="none"), "a.b", 'the ack policy "none"'),
        (consumer(max_deliver=1, num_replicas=1), "a.b", ""),
        (consumer(filter_subject="a.b"), "a.b", ""),
        (consumer(filter_subjects=["x", "*.*"]), ">", ""),
        (consumer(filter_subject="a"), "a.b", 'a filter that does not cover the subject "a.b"'),
        (consumer(filter_subject="a.b"), ">", 'a filter that does not cover the subject ">"'),
    ],
)
def test_settings_that_skip_messages(info: dict[str, Any], subject: str, text: str) -> None:
    assert skipping_setting(info, stream(), MARK, subject) == text


@pytest.mark.parametrize(
    ("previous", "info", "first", "dropped"),
    [
        pytest.param(None, consumer(), 4, 0, id="at the start"),
        pytest.param(None, consumer(), 11, 7, id="behind the start"),
        pytest.param(consumer(1, 4), consumer(2, 11), 11, 6, id="delivery after the loss"),
        pytest.param(consumer(1, 4), consumer(1, 20), 21, 16, id="purge"),
        pytest.param(consumer(1, 4), consumer(17, 20), 21, 0, id="delivered in time"),
        pytest.param(consumer(1, 4), consumer(0, 20), 11, 0, id="reset"),
        pytest.param(None, consumer(filter_subject="a.b"), 11, 0, id="other subjects"),
        pytest.param(consumer(created=BEFORE), consumer(0, 10), 11, 0, id="recreated"),
    ],
)
def test_dropped_messages(previous: dict[str, Any] | None, info: dict[str, Any], first: int, dropped: int) -> None:
    assert count_dropped(info, previous, stream(first)) == dropped


@pytest.mark.parametrize("setting", ["sources", "mirror", "subject_transform"])
def test_removed_messages_may_have_had_subjects_that_the_stream_does_not_list(setting: str) -> None:
    info = stream(11)
    info["config"][setting] = [{"name": "other"}]
    assert [count_dropped(one, None, info) for one in (consumer(filter_subject="a.*"), consumer())] == [0, 7]


def with_backlog(name: str, *, delivered: int, floor: int, pending: int = 1, unacked: int = 0) -> dict[str, Any]:
    positions = {"delivered": {"stream_seq": delivered}, "ack_floor": {"stream_seq": floor}}
    counts = {"num_pending": pending, "num_ack_pending": unacked}
    return {"name": name, "config": {"durable_name": name}} | positions | counts


@pytest.mark.spec("O1680")
@pytest.mark.parametrize(
    ("acks", "floor", "pending", "expected"),
    [
        pytest.param(0, 0, 1, True, id="new"),
        pytest.param(0, 9, 1, True, id="recreated later"),
        pytest.param(3, 3, 1, True, id="adopted"),
        pytest.param(0, 3, 0, False, id="no backlog"),
        pytest.param(1, 4, 1, False, id="advanced"),
        pytest.param(1, 1, 1, False, id="advanced in a recreated stream"),
    ],
)
def test_idle_consumer(acks: int, floor: int, pending: int, expected: bool) -> None:
    info = {"ack_floor": {"consumer_seq": acks, "stream_seq": floor}, "num_pending": pending, "num_ack_pending": 0}
    assert is_idle(info | {"num_redelivered": 0}, MARK) == expected
    assert not is_idle(info | {"num_redelivered": 1}, MARK)


@pytest.mark.spec("O1680")
def test_consumer_that_an_application_may_use_instead() -> None:
    others = {
        "unused": consumer(durable_name="unused"),
        "reader": consumer(1),
        "marked": consumer(1, durable_name="marked"),
        "moved": consumer(1, durable_name="moved", metadata={"stan_state": "finished"}),
    }
    assert newest_in_use(others, {"marked"}) is None
    bound = consumer(durable_name="bound") | {"push_bound": True}
    older = consumer(1, created=BEFORE, durable_name="older")
    assert newest_in_use(others | {"older": older, "bound": bound}, {"marked"}) == bound


@pytest.mark.spec("O1514")
@pytest.mark.parametrize(
    ("info", "first"),
    [
        (with_backlog("other", delivered=20, floor=12, unacked=8), 13),
        (with_backlog("other", delivered=20, floor=0), 21),  # it has started at the stream's end
        (with_backlog("other", delivered=20, floor=0, pending=0), None),
        (with_backlog("other", delivered=10, floor=10), 11),
        (with_backlog("other", delivered=9, floor=9), None),
        (with_backlog("moved", delivered=9, floor=9), 10),
        (with_backlog("reader", delivered=20, floor=20) | {"config": {}}, None),
    ],
)
def test_oldest_message_that_a_consumer_needs(info: dict[str, Any], first: int | None) -> None:
    ahead = with_backlog("ahead", delivered=99, floor=99)
    slowest = slowest_needed({"ahead": ahead, info["name"]: info}, {"moved"}, removed_to=10)
    assert first_needed(slowest) == (first or 100)
