"""The publish rates in `/streaming/clientsz`."""

import json

import pytest

from server.monitoring.endpoints.clientsz import client_list_fragments
from server.monitoring.endpoints.query import read_query
from server.monitoring.response import CHUNK_US
from tests.support.leader.measured_clients import MeasuredClients
from tests.unit.server.monitoring.page_harness import ZONE, page, refused, text_of


@pytest.fixture
def node() -> MeasuredClients:
    node = MeasuredClients()
    node.add("idle", 0, 0)
    node.add("many", 500, 10_000)
    node.add("large", 10, 90_000)
    node.add("cron", 20, 400, is_closed=True)
    return node


def listed(node: MeasuredClients, query: str) -> list[tuple[str, float, float]]:
    clients = page(node.source, "clientsz", f"rates=1&{query}")["clients"]
    return [(one["id"], one["msgs_per_s"], one["bytes_per_s"]) for one in clients]


@pytest.mark.spec("O942")
def test_rates_are_added_to_the_connected_clients_on_request(node):
    assert listed(node, "") == [("idle", 0, 0), ("large", 1, 9000), ("many", 50, 1000)]
    assert page(node.source, "clientsz", "rates=1")["rates_span_s"] == 10
    assert page(node.source, "clientsz", "rates=1&client=many&subs=1")["msgs_per_s"] == 50


@pytest.mark.spec("O942")
@pytest.mark.parametrize("query", ["", "sort=msgs", "sort=other", "client=many"])
def test_response_without_the_parameter_rates_is_the_same_as_on_a_follower(node, query):
    text = text_of(node.source, "clientsz", query)
    node.source.rates = None
    assert text_of(node.source, "clientsz", query) == text


@pytest.mark.spec("O942")
@pytest.mark.parametrize("query", ["", "sort=msgs", "client=many"])
def test_node_that_does_not_serve_clients_omits_the_rates(node, query):
    node.source.rates = None
    assert text_of(node.source, "clientsz", f"rates=1&{query}") == text_of(node.source, "clientsz", query)


@pytest.mark.spec("O943")
def test_sorted_list_includes_closed_clients(node):
    assert [name for name, *_ in listed(node, "sort=msgs")] == ["many", "cron", "large", "idle"]
    assert listed(node, "sort=bytes&offset=1&limit=2") == [("many", 50, 1000), ("cron", 2, 40)]
    assert listed(node, f"sort=bytes&offset={2**70}&limit={2**70}") == []
    node.rates.unnamed.tally.count = 30
    found = page(node.source, "clientsz", "rates=1&sort=msgs&subs=1")
    assert (found["total"], found["closed_msgs_per_s"], found["closed_bytes_per_s"]) == (4, 5, 40)
    assert [one["id"] for one in found["clients"] if "is_closed" in one] == ["cron"]


@pytest.mark.spec("O943")
def test_client_that_has_connected_again_is_listed_once(node):
    node.add("cron", 0, 0)
    found = page(node.source, "clientsz", "rates=1&sort=msgs")
    assert (found["total"], found["closed_msgs_per_s"]) == (4, 0)
    assert found["clients"][1] == {
        "id": "cron",
        "hb_inbox": "hb",
        "subs_count": 0,
        "msgs_per_s": 2,
        "bytes_per_s": 40,
        "total_msgs": 20,
        "total_bytes": 400,
        "totals_since": "2023-11-15T12:00:00Z",
    }


@pytest.mark.spec("O943")
def test_unknown_sort_key_is_refused(node):
    status, _, text = refused(node.source, "clientsz", "rates=1&sort=size")
    assert (status, text) == (400, "invalid parameter sort: must be one of msgs, bytes, total_msgs, total_bytes\n")


@pytest.mark.spec("O311", "O943")
def test_ten_thousand_clients_are_ranked_in_short_steps():
    """Equal rates are in the order of the IDs."""
    node = MeasuredClients()
    for number in range(10_000):
        node.add(f"c{number:04}", 70 if number in (9_999, 4_000) else number % 7, 1)
    parts = list(client_list_fragments(node.source, node.state, read_query("rates=1&sort=msgs&limit=3"), ZONE))
    assert [one["id"] for one in json.loads("".join(one.text for one in parts))["clients"]] == [
        "c4000",
        "c9999",
        "c0006",
    ]
    assert max(one.cost_us for one in parts) <= CHUNK_US


@pytest.mark.spec("O942")
@pytest.mark.parametrize("query", ["rates=1", "rates=1&sort=msgs"])
def test_leadership_that_ends_during_the_response_yields_no_false_zeros(node, query):
    parts = client_list_fragments(node.source, node.state, read_query(query), ZONE)
    text = next(parts).text
    node.source.rates = None
    list(node.rates.clear_in_steps())
    clients = json.loads(text + "".join(one.text for one in parts))["clients"]
    assert [list(one) for one in clients] == [["id", "hb_inbox", "subs_count"]] * 3


@pytest.mark.spec("O943")
def test_totals_rank_the_publishers_of_past_bursts_first(node):
    node.let_rates_expire()
    node.add("steady", 5, 50)
    assert listed(node, "sort=msgs")[0][0] == "steady"
    assert [name for name, *_ in listed(node, "sort=total_msgs")] == ["many", "large", "steady", "idle"]
    assert [name for name, *_ in listed(node, "sort=total_bytes")] == ["large", "many", "steady", "idle"]


@pytest.mark.spec("O942")
def test_client_that_has_not_published_has_totals_of_zero_without_a_start(node):
    idle = page(node.source, "clientsz", "rates=1&client=idle")
    assert (idle["total_msgs"], idle["total_bytes"], "totals_since" in idle) == (0, 0, False)
