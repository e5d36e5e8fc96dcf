"""The comparison of client transcripts allows only what differences.md lists."""

from collections.abc import Iterator
from copy import deepcopy
from typing import Any

import pytest

from server.protocol.stan_pb2 import PubAck
from tests.support.network.raw_nats import NatsMessage
from tests.support.servers.server_process import REPOSITORY
from tests.support.transcripts.comparison import ALLOWANCES, ORDER, Allowance, unlisted
from tests.support.transcripts.observations import Identifiers, Timestamps, read_message
from tests.support.transcripts.rounds import RECORDINGS, load
from tests.support.transcripts.steps import CHANNELS_PAGE, Observation, Step


@pytest.mark.parametrize("allowance", ALLOWANCES, ids=lambda one: f"{one.number} {one.words}")
def test_every_allowance_is_on_the_page_of_differences(allowance: Allowance) -> None:
    items = (REPOSITORY / "docs/differences.md").read_text().split("\n- ")
    assert any(allowance.words in " ".join(item.split()) for item in items)


def fields(value: Any) -> Iterator[tuple[dict, str]]:
    """Generate each scalar field at any depth, as its object and its key."""
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        if isinstance(item, dict | list):
            yield from fields(item)
        elif isinstance(value, dict):
            yield value, key


def test_wrong_value_is_found_in_every_kind_of_field() -> None:
    changed = set()
    for step, original in load(next(iter(RECORDINGS.values()))).steps:
        ours = deepcopy(original)
        for owner, key in fields(ours):
            if key not in changed:
                changed.add(key)
                value = owner[key]
                owner[key] = "wrong" if isinstance(value, str) else value + 1000
                assert [one.path[-1] for one in unlisted(step, original, ours)] == [key]
                owner[key] = value
    assert changed >= {"ackInbox", "guid", "timestamp", "version", "last_sent", "is_stalled", "client_id"}


def listing(inboxes: str) -> Observation:
    """List the plain subscriptions `a` and `b`, the offline durable `o`, and the queue groups `q`, `Q` and `r`."""
    entries = [
        {"inbox": one, "is_durable": one == "o", "is_offline": one == "o"}
        | ({"queue_name": one.lower()} if one in "qQr" else {})
        for one in inboxes
    ]
    return {CHANNELS_PAGE: {"subscriptions": entries}}


@pytest.mark.parametrize(
    ("original", "ours", "is_allowed"),
    [
        ("ba", "ab", True),
        ("aoqQr", "aorQq", True),
        ("ab", "ba", False),
        ("abq", "baq", False),
        ("aq", "qa", False),
        ("ao", "oa", False),
        ("qQr", "qrQ", False),
    ],
)
def test_subscriptions_may_change_places_only_within_their_kind(original: str, ours: str, is_allowed: bool) -> None:
    found = unlisted(Step(), listing(original), listing(ours))
    assert [one.path[-1] for one in found] == ([] if is_allowed else [ORDER])


@pytest.mark.parametrize(
    ("change", "flaw"),
    [
        ({"sequence": 2, "data": ""}, "rising in its channel"),
        ({"subject": "b", "data": "#1001"}, "rising across channels"),
        ({"timestamp": 6}, "stable"),
        ({"sequence": 2, "data": "", "timestamp": 10**9}, "between publish and delivery"),
    ],
)
def test_description_of_a_timestamp_names_its_flaw(change: dict, flaw: str) -> None:
    timestamps, first = Timestamps(0), {"subject": "a", "sequence": 1, "data": "#1000", "timestamp": 5}
    assert "NOT" not in timestamps.describe(first, 10)
    assert [fact for fact in timestamps.describe(first | change, 10).split(", ") if "NOT" in fact] == [f"NOT {flaw}"]


def test_description_of_identifiers_keeps_their_equality_length_and_alphabet() -> None:
    odd = ["a" * 21, "a" * 23, "a" * 21 + "_"]
    described = Identifiers().describe(["a" * 22, "B" * 22, "a" * 22, *odd])
    assert described == ["<token> #0", "<token> #1", "<token> #0", *odd]


def test_unknown_fields_and_the_nats_reply_subject_are_observed() -> None:
    seen = read_message(PubAck, NatsMessage("inbox", "reply", b"\x0a\x01g\x78\x07"))
    assert seen == {"guid": "g", "unknown fields": [[15, "7"]], "NATS reply": "reply"}
