"""The `/streaming/serverz` endpoint."""

import json
import platform
from dataclasses import replace

import pytest

from server.monitoring.counts import SLICE_SIZE
from server.monitoring.node_status import ServerState
from server.version import VERSION
from store.entries.operations import CloseClient, CloseSubscription, Unsubscribe
from store.machine.state import State
from tests.support.monitoring.source import CLUSTERED, GROUPED, STANDALONE
from tests.unit.server.monitoring.page_harness import ORDERS, busy, crowded, page, pages, source_of, text_of
from tests.unit.store.builders import subscribe

GOLDEN = f"""\
{{
  "cluster_id": "orders",
  "server_id": "k3Jd81Lw0ZQpVx7RtYb2Nc",
  "version": "{VERSION}",
  "go": "python{platform.python_version()}",
  "state": "CLUSTERED",
  "role": "Leader",
  "node_id": "b",
  "now": "2031-03-28T10:20:30.5+02:00",
  "start_time": "2031-03-27T09:20:20+02:00",
  "uptime": "1d1h0m10s",
  "clients": 2,
  "subscriptions": 7,
  "channels": 4,
  "total_msgs": 13,
  "total_bytes": 858,
  "in_msgs": 400,
  "in_bytes": 51200,
  "out_msgs": 800,
  "out_bytes": 64000,
  "open_fds": 41,
  "max_fds": 1024
}}"""


@pytest.mark.spec("O306", "O317")
def test_response_of_a_clustered_server_matches_byte_for_byte():
    source = source_of(busy().state)
    source.process = CLUSTERED
    assert text_of(source, "serverz") == GOLDEN


@pytest.mark.spec("O474")
def test_cluster_group_follows_the_cluster_id():
    source = source_of(State())
    source.process, source.current = CLUSTERED, GROUPED
    assert list(page(source, "serverz").items())[:2] == [("cluster_id", "orders"), ("cluster_group", "eu")]


@pytest.mark.spec("O318")
@pytest.mark.parametrize("state", list(ServerState))
def test_state_is_reported_by_its_name(state):
    source = source_of(State())
    source.process = replace(STANDALONE, state=state)
    assert page(source, "serverz")["state"] == state.value


@pytest.mark.spec("O317")
def test_a_standalone_server_has_no_role():
    document = page(source_of(State()), "serverz")
    assert "role" not in document
    assert "node_id" not in document


@pytest.mark.spec("O310", "O317")
def test_unrecovered_node_has_a_role_but_no_node_id():
    source = source_of(None)
    source.process = replace(CLUSTERED, role="Follower", node_id="")
    document = page(source, "serverz")
    assert document["role"] == "Follower"
    assert "node_id" not in document


@pytest.mark.spec("O310")
def test_stored_totals_are_zero_before_recovery():
    document = page(source_of(None), "serverz")
    keys = ("clients", "subscriptions", "channels", "total_msgs", "total_bytes")
    assert [document[key] for key in keys] == [0] * len(keys)
    assert (document["in_msgs"], document["out_msgs"]) == (400, 800)


@pytest.mark.spec("O317")
@pytest.mark.parametrize(
    ("descriptors", "shown"),
    [((41, 1024), {"open_fds": 41, "max_fds": 1024}), ((41, 0), {"open_fds": 41}), ((0, 0), {})],
)
def test_unknown_file_descriptor_counts_are_omitted(descriptors, shown):
    answer = pages(source_of(State()), descriptors).respond("/streaming/serverz", "")
    document = json.loads("".join(answer.body))
    assert {key: document[key] for key in ("open_fds", "max_fds") if key in document} == shown


@pytest.mark.spec("O321")
def test_subscription_count_keeps_closed_durables_but_not_unsubscribed_ones():
    machine = busy()
    source = source_of(machine.state)

    def count():
        return page(source, "serverz")["subscriptions"]

    assert count() == 7
    machine.apply(subscribe(8, channel_id=ORDERS, client_id="billing", queue_group="paid", durable="d"))
    assert count() == 8
    machine.apply(CloseSubscription(6))
    assert count() == 7
    machine.apply(CloseSubscription(8))
    assert count() == 7
    machine.apply(CloseSubscription(3))
    assert count() == 7
    machine.apply(CloseSubscription(1))
    assert count() == 6
    machine.apply(Unsubscribe(2), Unsubscribe(3))
    assert count() == 4
    machine.apply(subscribe(9, channel_id=ORDERS, client_id="shop", queue_group="paid", durable="d"), Unsubscribe(9))
    assert count() == 3
    machine.apply(CloseClient("shop"), CloseClient("billing"))
    assert count() == 1


@pytest.mark.spec("O317")
def test_statistics_are_not_cached_between_requests():
    machine = busy()
    source = source_of(machine.state)
    text_of(source, "serverz")
    source.counters = replace(source.counters, in_msgs=7)
    source.known = State()
    document = page(source, "serverz")
    assert (document["in_msgs"], document["channels"], document["total_msgs"]) == (7, 0, 0)


@pytest.mark.spec("O311")
@pytest.mark.parametrize(("channels", "pieces"), [(0, 1), (SLICE_SIZE, 1), (3 * SLICE_SIZE, 3)])
def test_response_is_one_chunk_unless_there_are_many_channels(channels, pieces):
    answer = pages(source_of(crowded(channels))).respond("/streaming/serverz", "")
    assert len(list(answer.body)) == pieces


def test_arriving_channels_are_listed_with_their_donors():
    donors = {"a": "us", 'b"': "asia"}
    assert page(source_of(State(arriving=donors)), "serverz")["arriving_channels"] == donors
