"""The `/streaming/channelsz` endpoint."""

import json
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from server.monitoring.endpoints.channelsz import channel_list_fragments
from server.monitoring.endpoints.query import read_query
from store.entries.operations import DeleteChannel, Expire, SetLimits
from store.machine.state import State
from tests.unit.server.monitoring.page_harness import (
    INVOICES,
    ORDERS,
    OVERHEAD,
    ZONE,
    busy,
    page,
    pages,
    source_of,
    text_of,
    unique,
)
from tests.unit.store.builders import UNLIMITED, messages, subscribe
from tests.unit.store.random_log import RandomLog

NAMES = """\
{
  "cluster_id": "orders",
  "server_id": "k3Jd81Lw0ZQpVx7RtYb2Nc",
  "now": "2031-03-28T10:20:30.5+02:00",
  "offset": 1,
  "limit": 2,
  "count": 2,
  "total": 4,
  "names": [
    "expired",
    "invoices"
  ]
}"""

CHANNELS = """\
{
  "cluster_id": "orders",
  "server_id": "k3Jd81Lw0ZQpVx7RtYb2Nc",
  "now": "2031-03-28T10:20:30.5+02:00",
  "offset": 1,
  "limit": 2,
  "count": 2,
  "total": 4,
  "channels": [
    {
      "name": "expired",
      "msgs": 0,
      "bytes": 0,
      "first_seq": 4,
      "last_seq": 3,
      "subs_count": 0
    },
    {
      "name": "invoices",
      "msgs": 3,
      "bytes": 198,
      "first_seq": 3,
      "last_seq": 5,
      "subs_count": 1,
      "subscriptions": [
        {
          "client_id": "gone",
          "inbox": "in.7",
          "ack_inbox": "ack.7.in.7",
          "queue_name": "d:late",
          "is_durable": true,
          "is_offline": true,
          "max_inflight": 10,
          "ack_wait": 30,
          "last_sent": 5,
          "pending_count": 4,
          "is_stalled": false,
          "lost_count": 2
        }
      ]
    }
  ]
}"""

NOTHING = """\
{
  "cluster_id": "orders",
  "server_id": "k3Jd81Lw0ZQpVx7RtYb2Nc",
  "now": "2031-03-28T10:20:30.5+02:00",
  "offset": 4,
  "limit": 1024,
  "count": 0,
  "total": 4
}"""

ONE = """\
{
  "name": "orders",
  "msgs": 10,
  "bytes": 660,
  "first_seq": 1,
  "last_seq": 10,
  "subs_count": 6
}"""


@pytest.fixture
def source():
    return source_of(busy().state)


@pytest.mark.spec("O306", "O330", "O332")
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("offset=1&limit=2", NAMES),
        ("offset=1&limit=2&subs=1", CHANNELS),
        ("offset=4", NOTHING),
        ("offset=4&subs=1", NOTHING),
        ("channel=orders", ONE),
    ],
)
def test_response_matches_byte_for_byte(source, query, expected):
    assert text_of(source, "channelsz", query) == expected


@pytest.mark.spec("O330")
@pytest.mark.parametrize("query", ["", "subs=1"])
def test_empty_list_has_neither_names_nor_channels(query):
    for state in (State(), None):
        assert text_of(source_of(state), "channelsz", query).endswith('"count": 0,\n  "total": 0\n}')


@pytest.mark.spec("O330")
@pytest.mark.parametrize("query", ["subs=1", "subs=01"])
def test_list_has_either_names_or_channels(source, query):
    assert page(source, "channelsz")["names"] == ["audit", "expired", "invoices", "orders"]
    assert "channels" not in page(source, "channelsz")
    assert [one["name"] for one in page(source, "channelsz", query)["channels"]] == page(source, "channelsz")["names"]
    assert "names" not in page(source, "channelsz", query)


@pytest.mark.spec("O327", "O331")
def test_paging_returns_every_channel_once_in_order(source):
    found, offset = [], 0
    while True:
        document = page(source, "channelsz", f"subs=1&limit=3&offset={offset}")
        assert (document["offset"], document["limit"], document["total"]) == (offset, 3, 4)
        assert document["count"] == len(document.get("channels", []))
        if not document["count"]:
            break
        found += document["channels"]
        offset += 3
    assert found == page(source, "channelsz", "subs=1")["channels"]


def sequences(source):
    """Return the first sequence, last sequence and message count of the channel `invoices`."""
    document = page(source, "channelsz", "channel=invoices")
    return document["first_seq"], document["last_seq"], document["msgs"]


@pytest.mark.spec("O333")
def test_sequences_distinguish_a_new_channel_from_an_expired_one():
    machine = busy()
    source = source_of(machine.state)
    audit = page(source, "channelsz", "channel=audit")
    assert (audit["first_seq"], audit["last_seq"], audit["msgs"]) == (0, 0, 0)
    assert sequences(source) == (3, 5, 3)
    machine.apply(Expire(INVOICES, 6))
    assert sequences(source) == (6, 5, 0)
    machine.publish(INVOICES, messages(6, 2))
    assert sequences(source) == (6, 7, 2)


@pytest.mark.spec("O336")
def test_bytes_include_the_per_message_overhead_that_limits_count():
    machine = busy()
    source = source_of(machine.state)
    with_overhead = page(source, "channelsz", "channel=orders")["bytes"]
    machine.apply(SetLimits(ORDERS, UNLIMITED))
    assert page(source, "channelsz", "channel=orders")["bytes"] == with_overhead - 10 * OVERHEAD.message_overhead
    assert page(source, "serverz")["total_bytes"] == 858 - 400


@pytest.mark.spec("O332")
def test_subscriptions_key_is_absent_if_empty_or_not_requested(source):
    assert "subscriptions" not in page(source, "channelsz", "channel=audit&subs=1")
    assert "subscriptions" not in page(source, "channelsz", "channel=orders&subs=2")
    assert len(page(source, "channelsz", "channel=orders&subs=1")["subscriptions"]) == 6


@pytest.mark.spec("O311", "O325")
def test_channel_deleted_during_the_response_is_still_listed():
    machine = busy()
    source = source_of(machine.state)
    parts = channel_list_fragments(source, machine.state, read_query("subs=1"), ZONE)
    text = next(parts).text
    machine.apply(DeleteChannel(INVOICES), DeleteChannel(ORDERS))
    document = json.loads(text + "".join(part.text for part in parts))
    assert [(one["name"], one["last_seq"], one["subs_count"]) for one in document["channels"]] == [
        ("audit", 0, 0),
        ("expired", 3, 0),
        ("invoices", 5, 0),
        ("orders", 10, 0),
    ]
    assert document["count"] == 4


@pytest.mark.spec("O311", "O334")
@pytest.mark.slow
@settings(max_examples=60)
@given(st.integers(0, 1 << 32), st.integers(5, 80), st.integers(1, 12))
def test_counts_match_the_lists_while_the_state_changes(seed, length, turn):
    log = RandomLog(random.Random(seed))
    log.extend(length)
    source = source_of(log.machine.state)
    names = sorted(log.machine.state.channels)
    texts = []
    for number, part in enumerate(channel_list_fragments(source, log.machine.state, read_query("subs=1"), ZONE)):
        texts.append(part.text)
        if number % turn == 0:
            log.add([])
    document = json.loads("".join(texts), object_pairs_hook=unique)
    channels = document.get("channels", [])
    assert [one["name"] for one in channels] == names
    assert document["count"] == len(names)
    assert all(one["subs_count"] == len(one.get("subscriptions", [])) for one in channels)


@pytest.mark.spec("O311")
def test_long_subscription_list_is_sent_in_bounded_chunks():
    machine = busy()
    machine.apply(*(subscribe(number, client_id="shop") for number in range(8, 1008)))
    pieces = list(pages(source_of(machine.state)).respond("/streaming/channelsz", "subs=1&channel=orders").body)
    assert len(pieces) >= 1000 / 70
    assert max(piece.count('"client_id"') for piece in pieces) <= 70
