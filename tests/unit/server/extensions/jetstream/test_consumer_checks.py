"""The rules that find a consumer which misses messages. The positions are those that nats-server 2.15 reports."""

from typing import Any

import pytest

from server.extensions.jetstream.consumer_checks import count_dropped, skipping_setting
from store.entries.operations import MoveMark

BEFORE, AFTER = "1970-01-01T00:00:01Z", "1970-01-01T00:00:03Z"
MARK = MoveMark("S", "d", stream_seq=4, offset=0, stream_time_ns=2 * 10**9, accepted_to=0, keeps_jobs=False)

pytestmark = pytest.mark.spec("O1298")


def stream(first: int = 1) -> dict[str, Any]:
    state = {"first_seq": first, "last_seq": 20, "messages": 21 - first, "last_ts": BEFORE}
    return {"config": {"subjects": ["a.*"]}, "created": BEFORE, "state": state}


def consumer(deliveries: int = 0, position: int = 3, created: str = AFTER, **config: object) -> dict[str, Any]:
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
