"""Which streams and consumers of the embedded JetStream a backup finds, and which of them a mirror can refill."""

import json
from types import SimpleNamespace

import pytest

from server.admin.access.monitoring_client import MonitorError
from server.admin.files.omitted_streams import EmbeddedStreams, find_streams
from server.broker.limits.protection import SETTINGS_KEY
from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.records.status import BINDING_KEY
from server.storage.streams.layout import record_location


def node(name, *streams):
    """A monitor of one of three nodes of a JetStream cluster."""
    report = {
        "server_id": name,
        "meta_cluster": {"cluster_size": 3},
        "account_details": [{"id": "$G", "stream_detail": streams}],
    }
    return SimpleNamespace(get_json=lambda *_, **__: report)


def refuse(*_, **__):
    raise MonitorError("connection refused")


DOWN = SimpleNamespace(get_json=refuse)


@pytest.fixture
def clustered(tmp_path):
    (tmp_path / "jetstream/jetstream/$SYS/_js_/_meta_").mkdir(parents=True)
    return tmp_path


@pytest.mark.spec("O762")
def test_streams_and_consumers_of_other_nodes_count_once(clustered):
    consumers = [
        {"name": "ledger", "config": {"durable_name": "ledger"}},
        {"name": "x", "config": {"mem_storage": True}},
    ]
    stream = {"name": "PAYMENTS", "state": {"last_seq": 3}, "consumer_detail": consumers}
    found = find_streams(clustered, [node("a"), node("b", stream), node("c", stream)], is_running=True)
    assert (found.unrefillable(()), found.consumers, found.unchecked) == (["PAYMENTS"], ["PAYMENTS.ledger"], "")


@pytest.mark.parametrize(
    ("monitors", "is_running", "unchecked"),
    [
        ([DOWN], True, "its other nodes could not be checked"),
        ([node("a"), node("a"), node("b"), DOWN], True, "only 2 of its 3 nodes could be checked"),
        ([node("a"), node("b"), DOWN], False, ""),
    ],
)
@pytest.mark.spec("O762")
def test_node_that_was_not_checked_may_have_streams(clustered, monitors, is_running, unchecked):
    assert find_streams(clustered, monitors, is_running=is_running).unchecked == unchecked


@pytest.mark.spec("O762")
def test_directory_that_is_not_mounted_here_may_have_streams(tmp_path):
    assert not find_streams(tmp_path, [], is_running=True).unchecked
    record_location(tmp_path, tmp_path / "volume")
    assert "cannot be read here" in find_streams(tmp_path, [], is_running=True).unchecked


@pytest.mark.parametrize(
    ("fields", "last_seq", "accounts", "is_refillable"),
    [
        ({}, 10, "A", True),
        ({}, 11, "A", False),
        ({"offset": 5}, 15, "A", True),
        ({"reversed_at": 11}, 10, "A", False),
        ({"blocked_at": 11}, 10, "A", False),
        ({}, 10, "AB", False),
    ],
)
@pytest.mark.spec("O762")
def test_mirror_refills_only_a_stream_that_has_nothing_else(fields, last_seq, accounts, is_refillable):
    channel = SimpleNamespace(
        first_seq=1, last_seq=10, extension_state={BINDING_KEY: Binding(stream="orders", **fields).encode()}
    )
    found = EmbeddedStreams()
    for account in accounts:
        found.add(account, "orders", None, last_seq=last_seq)
    assert (found.unrefillable([channel]) == []) == is_refillable


LIMITS = {"max_msgs": 5, "max_bytes": -1, "max_age": 0}
MANAGED = LIMITS | {"metadata": {f"stan.{key}": str(value) for key, value in LIMITS.items()}}


@pytest.mark.parametrize(
    ("content", "state", "is_refillable"),
    [
        pytest.param(json.dumps(MANAGED).encode(), {}, True, id="the channel's limits"),
        pytest.param(json.dumps(MANAGED | {"max_msgs": -1}).encode(), {}, False, id="its own limits"),
        pytest.param(json.dumps(MANAGED).encode(), {SETTINGS_KEY: b"[0, 0, 0, 0, true]"}, False, id="work queue"),
        pytest.param(b"\x9c\xff\x01", {}, False, id="encrypted"),
    ],
)
@pytest.mark.spec("O762")
def test_mirror_cannot_refill_a_stream_that_outlasts_its_channel(tmp_path, content, state, is_refillable):
    stream = tmp_path / "jetstream/jetstream/$G/streams/orders"
    stream.mkdir(parents=True)
    (stream / "meta.inf").write_bytes(content)
    state = state | {BINDING_KEY: Binding(stream="orders").encode()}
    channel = SimpleNamespace(first_seq=6, last_seq=10, extension_state=state)
    assert (find_streams(tmp_path, [], is_running=True).unrefillable([channel]) == []) == is_refillable
