"""Compatibility with known monitoring consumers: exporters, scalers, agents, a console and probes (O341).

Each test sends the same request as the consumer and reads the same keys, with strict types if the consumer's language
has them. The tests are based on the consumers' published code and documentation.
"""

import json
import re
from datetime import datetime

import pytest

from server.monitoring.node_status import ServerState
from store.entries.operations import CloseClient, DeleteChannel
from tests.support.monitoring.source import CLUSTERED, MonitoringSource
from tests.unit.server.monitoring.page_harness import (
    INVOICES,
    ORDERS,
    busy,
    group_progress,
    page,
    pages,
    refused,
    source_of,
    text_of,
)
from tests.unit.store.builders import connect, messages, subscribe

SUBSCRIPTION_TYPES = {
    "client_id": str,
    "inbox": str,
    "ack_inbox": str,
    "is_durable": bool,
    "is_offline": bool,
    "max_inflight": int,
    "ack_wait": int,
    "last_sent": int,
    "pending_count": int,
    "is_stalled": bool,
}
CHANNEL_TYPES = {"name": str, "msgs": int, "bytes": int, "first_seq": int, "last_seq": int}


@pytest.fixture
def source() -> MonitoringSource:
    """A clustered leader with channels, clients and subscriptions of every kind."""
    source = source_of(busy().state)
    source.process = CLUSTERED
    return source


def read(document: dict, types: dict) -> dict:
    """Return the given keys, checking their exact types. A strict decoder rejects 1.0 or "1" for an integer."""
    assert {key: type(document[key]) for key in types} == types
    return {key: document[key] for key in types}


def asked(source: MonitoringSource, request: str) -> dict:
    """Return the JSON document for a path and query under `/streaming`."""
    path, _, query = request.partition("?")
    return page(source, path, query)


# ---- prometheus-nats-exporter


def test_exporter_reads_serverz(source):
    numbers = ("total_bytes", "in_bytes", "out_bytes", "total_msgs", "in_msgs", "out_msgs")
    counts = ("channels", "subscriptions", "clients")
    labels = ("cluster_id", "server_id", "version", "go", "state", "role", "start_time")
    document = asked(source, "serverz")
    found = read(document, dict.fromkeys((*numbers, *counts), int) | dict.fromkeys(labels, str))
    assert all(found.values())
    assert found["go"].startswith("python3.")


def test_exporter_reads_channels_and_subscriptions(source):
    series = {}
    for channel in asked(source, "channelsz?subs=1")["channels"]:
        name = read(channel, CHANNEL_TYPES)["name"]
        for subscription in channel.get("subscriptions", []):
            found = read(subscription, SUBSCRIPTION_TYPES)
            labels = [subscription.get(key, "") for key in ("durable_name", "queue_name")]
            series[name, found["client_id"], found["inbox"], *labels] = found["pending_count"]
    assert series == {
        ("invoices", "gone", "in.7", "", "d:late"): 4,
        ("orders", "shop", "in.1", "", ""): 4,
        ("orders", "gone", "in.2", "d", ""): 2,
        ("orders", "billing", "in.3", "d", ""): 0,
        ("orders", "shop", "in.4", "", "workers"): 4,
        ("orders", "billing", "in.5", "", "workers"): 1,
        ("orders", "shop", "in.6", "", "d:paid"): 10,
    }


@pytest.mark.spec("O335")
def test_follower_and_leader_report_the_same_channels_in_channelsz(source):
    """Existing dashboards sum a value over three nodes and divide it by three."""
    follower = source_of(busy().state)
    follower.process = CLUSTERED
    assert asked(follower, "channelsz?subs=1")["channels"] == asked(source, "channelsz?subs=1")["channels"]


# ---- KEDA


def keda(source: MonitoringSource, channel: str, durable: str, group: str) -> tuple[bool, int]:
    """Return whether KEDA's scaler would scale up from zero, and the lag that it would compute."""
    document = asked(source, f"channelsz?channel={channel}&subs=1")
    mine = [one for one in document["subscriptions"] if one.get("queue_name") == f"{durable}:{group}"]
    is_pending = bool(mine) and mine[0]["pending_count"] > 0
    return is_pending, document["last_seq"] - max([one["last_sent"] for one in mine], default=0)


def test_keda_finds_the_queue_group_by_durable_and_queue_name(source):
    assert keda(source, "orders", "d", "paid") == (True, 0)
    assert keda(source, "invoices", "d", "late") == (True, 0)


def test_keda_scales_up_a_group_without_members():
    machine = busy()
    machine.publish(INVOICES, messages(6, 4))
    source = source_of(machine.state)
    assert keda(source, "invoices", "d", "late") == (True, 4)
    machine.apply(group_progress(7, 5, acked=(1, 2, 4, 5)))
    assert keda(source, "invoices", "d", "late") == (False, 4)


def test_keda_needs_404_for_an_unknown_channel(source):
    assert refused(source, "channelsz", "channel=nope&subs=1")[0] == 404
    assert pages(source).respond("/streaming/channelsz", "").status == 200


# ---- Argo


def test_argo_finds_the_subscriptions(source):
    assert "subscriptions" not in asked(source, "channelsz?channel=audit&subs=1")
    document = asked(source, "channelsz?channel=orders&subs=1")
    lags = {
        one["queue_name"]: document["last_seq"] - one["last_sent"]
        for one in document["subscriptions"]
        if "queue_name" in one
    }
    assert lags == {"workers": 4, "d:paid": 0}


# ---- Datadog


def test_datadog_reads_totals(source):
    assert pages(source).respond("/streaming", "").status == 200
    server = asked(source, "serverz")
    read(server, dict.fromkeys(("clients", "subscriptions", "channels", "total_msgs", "total_bytes"), int))
    read(server, dict.fromkeys(("cluster_id", "server_id", "version", "go", "state"), str))
    store = asked(source, "storez")
    assert (store["total_msgs"], store["total_bytes"]) == (server["total_msgs"], server["total_bytes"])
    assert asked(source, "clientsz")["total"] == server["clients"]


@pytest.mark.parametrize("limit", [1, 2, 3, 4, 100])
def test_datadog_pages_through_channels_until_the_count_is_zero(source, limit):
    found, offset = [], 0
    while True:
        document = asked(source, f"channelsz?subs=1&limit={limit}&offset={offset}")
        assert (document["total"], document["offset"], document["limit"]) == (4, offset, limit)
        found += [read(one, CHANNEL_TYPES)["name"] for one in document.get("channels", [])]
        if document["count"] == 0:
            break
        offset += limit
    assert found == ["audit", "expired", "invoices", "orders"]


@pytest.mark.parametrize("state", list(ServerState))
def test_datadog_knows_every_server_state(state):
    assert state in {"STANDALONE", "FT_ACTIVE", "FT_STANDBY", "FAILED", "SHUTDOWN", "CLUSTERED"}


# ---- Metricbeat


def test_metricbeat_reads_serverz_and_channelsz(source):
    read(
        asked(source, "serverz"),
        dict.fromkeys(("cluster_id", "server_id", "state", "role"), str)
        | dict.fromkeys(("clients", "subscriptions", "channels", "total_msgs", "total_bytes"), int),
    )
    document = asked(source, "channelsz?subs=1")
    read(document, {"cluster_id": str, "server_id": str, "limit": int, "total": int})
    for channel in document["channels"]:
        read(channel, CHANNEL_TYPES)
        for subscription in channel.get("subscriptions", []):
            keys = ("client_id", "last_sent", "is_offline", "is_stalled", "pending_count", "is_durable")
            read(subscription, {key: SUBSCRIPTION_TYPES[key] for key in keys})


# ---- Telegraf


def test_telegraf_reads_rfc3339_times_and_subscriptions(source):
    document = asked(source, "serverz")
    now, start = (moment(document[key]) for key in ("now", "start_time"))
    assert (now - start).total_seconds() == 90_010.5
    for channel in asked(source, "channelsz?subs=1")["channels"]:
        for subscription in channel.get("subscriptions", []):
            read(subscription, SUBSCRIPTION_TYPES)


def moment(text: str) -> datetime:
    """Parse an RFC 3339 time, which must have a zone and at most nine fractional digits."""
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{1,9})?(Z|[+-]\d\d:\d\d)", text)
    return datetime.fromisoformat(text)


# ---- nats-streaming-console


def test_third_party_console_reads_clients(source):
    groups = set()
    for client in asked(source, "clientsz?subs=1")["clients"]:
        read(client, {"id": str, "hb_inbox": str, "subs_count": int})
        by_channel = client.get("subscriptions", {})
        assert sum(map(len, by_channel.values())) == client["subs_count"]
        groups |= {tuple(one["queue_name"].split(":")) for one in by_channel["orders"] if "queue_name" in one}
    assert groups == {("workers",), ("d", "paid")}


def test_third_party_console_reads_channels_and_store(source):
    names = [read(one, CHANNEL_TYPES)["name"] for one in asked(source, "channelsz?subs=1")["channels"]]
    for name in names:
        assert asked(source, f"channelsz?channel={name}")["name"] == name
    store = asked(source, "storez")
    read(store, {"cluster_id": str, "type": str, "limits": dict})


# ---- probes and scripts


def awk_second_of_lines_with(text: str, word: str) -> list[str]:
    """What `grep WORD | awk '{print $2}'` prints."""
    return [line.split()[1] for line in text.splitlines() if word in line]


@pytest.mark.spec("O306")
def test_readiness_probe_finds_the_role_with_grep_and_awk(source):
    assert awk_second_of_lines_with(text_of(source, "serverz"), "role") == ['"Leader",']


@pytest.mark.spec("O317")
def test_grep_finds_no_role_on_a_standalone_server(source):
    alone = source_of(busy().state)
    assert awk_second_of_lines_with(text_of(alone, "serverz"), "role") == []


@pytest.mark.spec("O306")
def test_top_level_keys_are_indented_by_two_spaces(source):
    found = re.findall(r'^  "(\w+)": (.*?),?$', text_of(source, "serverz"), re.MULTILINE)
    document = asked(source, "serverz")
    assert [key for key, _ in found] == list(document)
    assert {key: json.loads(value) for key, value in found} == document


@pytest.mark.spec("O310")
def test_polling_during_a_restart_gets_a_valid_document_or_an_error():
    machine = busy()
    source = source_of(None)
    requests = ("serverz", "storez", "clientsz?subs=1", "channelsz?subs=1", "channelsz?channel=orders&subs=1")
    for change in (
        (),
        (CloseClient("shop"), CloseClient("billing")),
        (connect("shop"), subscribe(8, channel_id=ORDERS, client_id="shop", queue_group="paid", durable="d")),
        (DeleteChannel(ORDERS),),
    ):
        for known in (None, machine.state):
            source.known = known
            for request in requests:
                path, _, query = request.partition("?")
                answer = pages(source).respond(f"/streaming/{path}", query)
                body = "".join(answer.body)
                if answer.status == 200:
                    json.loads(body)
                else:
                    assert answer.status in (404, 503)
        machine.apply(*change)
