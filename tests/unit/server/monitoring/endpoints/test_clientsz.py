"""The `/streaming/clientsz` endpoint."""

import json
import random
from itertools import islice

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from server.monitoring.endpoints.clientsz import client_list_fragments
from server.monitoring.endpoints.query import read_query
from store.entries.operations import CloseClient, DeleteChannel
from store.machine.state import State
from tests.unit.server.monitoring.page_harness import (
    AUDIT,
    EXPIRED,
    INVOICES,
    ORDERS,
    ZONE,
    busy,
    page,
    source_of,
    text_of,
    unique,
)
from tests.unit.store.builders import subscribe
from tests.unit.store.random_log import RandomLog

LIST = """\
{
  "cluster_id": "orders",
  "server_id": "k3Jd81Lw0ZQpVx7RtYb2Nc",
  "now": "2031-03-28T10:20:30.5+02:00",
  "offset": 0,
  "limit": 1,
  "count": 1,
  "total": 2,
  "clients": [
    {
      "id": "billing",
      "hb_inbox": "hb.billing",
      "subs_count": 2
    }
  ]
}"""

NOTHING = """\
{
  "cluster_id": "orders",
  "server_id": "k3Jd81Lw0ZQpVx7RtYb2Nc",
  "now": "2031-03-28T10:20:30.5+02:00",
  "offset": 2,
  "limit": 1024,
  "count": 0,
  "total": 2,
  "clients": []
}"""

ONE = """\
{
  "id": "billing",
  "hb_inbox": "hb.billing",
  "subs_count": 2,
  "subscriptions": {
    "orders": [
      {
        "client_id": "billing",
        "inbox": "in.3",
        "ack_inbox": "ack.3.in.3",
        "durable_name": "d",
        "is_durable": true,
        "is_offline": false,
        "max_inflight": 10,
        "ack_wait": 30,
        "last_sent": 10,
        "pending_count": 0,
        "is_stalled": false,
        "lost_count": 0
      },
      {
        "client_id": "billing",
        "inbox": "in.5",
        "ack_inbox": "ack.5.in.5",
        "queue_name": "workers",
        "is_durable": false,
        "is_offline": false,
        "max_inflight": 10,
        "ack_wait": 30,
        "last_sent": 6,
        "pending_count": 1,
        "is_stalled": false,
        "lost_count": 0
      }
    ]
  }
}"""


@pytest.fixture
def source():
    """A monitoring source with the clients `billing` and `shop`."""
    return source_of(busy().state)


@pytest.mark.spec("O306", "O325", "O326", "O328")
@pytest.mark.parametrize(
    ("query", "expected"), [("limit=1", LIST), ("offset=2", NOTHING), ("client=billing&subs=1", ONE)]
)
def test_response_matches_byte_for_byte(source, query, expected):
    assert text_of(source, "clientsz", query) == expected


@pytest.mark.spec("O310", "O325")
@pytest.mark.parametrize("query", ["", "subs=1"])
def test_no_clients_is_an_empty_array(query):
    for state in (State(), None):
        document = page(source_of(state), "clientsz", query)
        assert (document["count"], document["total"], document["clients"]) == (0, 0, [])


@pytest.mark.spec("O325")
def test_clients_are_sorted_by_id(source):
    assert [one["id"] for one in page(source, "clientsz")["clients"]] == ["billing", "shop"]
    assert [one["id"] for one in page(source, "clientsz", "offset=1")["clients"]] == ["shop"]


@pytest.mark.spec("O326")
def test_subscriptions_are_grouped_by_channel_in_order_of_creation():
    machine = busy()
    machine.apply(
        *(
            subscribe(8 + number, channel_id=one, client_id="shop")
            for number, one in enumerate((EXPIRED, AUDIT, ORDERS))
        )
    )
    found = page(source_of(machine.state), "clientsz", "client=shop&subs=1")
    assert list(found["subscriptions"]) == ["audit", "expired", "orders"]
    assert [one["ack_inbox"] for one in found["subscriptions"]["orders"]] == [
        "ack.1.in.1",
        "ack.4.in.4",
        "ack.6.in.6",
        "ack.10.inbox",
    ]
    assert found["subs_count"] == 6


@pytest.mark.spec("O326", "O328")
def test_subscriptions_key_is_absent_if_empty_or_not_requested(source):
    assert all("subscriptions" not in one for one in page(source, "clientsz")["clients"])
    assert "subscriptions" not in page(source, "clientsz", "client=shop")
    machine = busy()
    machine.apply(DeleteChannel(ORDERS))
    assert page(source_of(machine.state), "clientsz", "client=shop&subs=1") == {
        "id": "shop",
        "hb_inbox": "hb.shop",
        "subs_count": 0,
    }


@pytest.mark.spec("O329")
def test_offline_durables_are_not_listed_under_any_client(source):
    inboxes = [
        sub["inbox"] for one in page(source, "clientsz", "subs=1")["clients"] for sub in one["subscriptions"]["orders"]
    ]
    assert "in.2" not in inboxes
    assert len(inboxes) == 5


@pytest.mark.spec("O311", "O325")
def test_client_closed_during_the_response_is_still_listed():
    machine = busy()
    parts = client_list_fragments(source_of(machine.state), machine.state, read_query("subs=1"), ZONE)
    text = next(parts).text
    machine.apply(CloseClient("shop"), DeleteChannel(INVOICES))
    document = json.loads(text + "".join(part.text for part in parts))
    assert [(one["id"], one["subs_count"]) for one in document["clients"]] == [("billing", 2), ("shop", 0)]


@pytest.mark.spec("O311", "O326")
def test_counts_match_the_lists_if_a_channel_is_deleted_during_the_response():
    number = 0
    counts = set()
    while True:
        machine = busy()
        parts = client_list_fragments(source_of(machine.state), machine.state, read_query("subs=1"), ZONE)
        texts = [part.text for part in islice(parts, number)]
        machine.apply(DeleteChannel(ORDERS))
        rest = [part.text for part in parts]
        for one in json.loads("".join(texts + rest))["clients"]:
            assert one["subs_count"] == sum(map(len, one.get("subscriptions", {}).values()))
            counts.add(one["subs_count"])
        if not rest:
            break
        number += 1
    assert counts == {0, 2, 3}


@pytest.mark.spec("O311", "O326")
@pytest.mark.slow
@settings(max_examples=60)
@given(st.integers(0, 1 << 32), st.integers(5, 80), st.integers(1, 12))
def test_counts_match_the_lists_while_the_state_changes(seed, length, turn):
    log = RandomLog(random.Random(seed))
    log.extend(length)
    state = log.machine.state
    ids = sorted(state.clients)
    texts = []
    for number, part in enumerate(client_list_fragments(source_of(state), state, read_query("subs=1"), ZONE)):
        texts.append(part.text)
        if number % turn == 0:
            log.add([])
    document = json.loads("".join(texts), object_pairs_hook=unique)
    assert [one["id"] for one in document["clients"]] == ids
    for one in document["clients"]:
        assert one["subs_count"] == sum(map(len, one.get("subscriptions", {}).values()))
        assert all(one.get("subscriptions", {"": [0]}).values())
