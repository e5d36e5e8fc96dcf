"""The `/metrics` endpoint, including the metrics that node.py defines."""

import time
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raft.engine import Role
from raft.node.statistics import NodeStatistics, PeerStatistics
from server.broker.channels import ChannelBridge
from server.broker.recent_counts import RECENT_NS, RecentRefusals, RefusedWrite
from server.clock import monotonic_ns
from server.cluster.feature_level import FeatureLevel
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.monitoring.certificates import CERTIFICATE, FileInUse
from server.monitoring.endpoints.serverz import RUNTIME
from server.monitoring.metrics.exposition import CONTENT_TYPE
from server.monitoring.metrics.node import HEALTH, SCRUB
from server.monitoring.metrics.process import ProcessStatistics
from server.monitoring.metrics.prometheus import METRICS, metrics
from server.monitoring.node_status import ServerState
from server.monitoring.source import DeliveryStatistics, Internals, StorageStatistics
from server.monitoring.status.findings import LateAcks
from server.nats.embedded.supervisor import Statistics as ChildStatistics
from server.nats.validity import Validity
from server.protocol.bridge_status import BridgeStatus
from server.protocol.responses import FULL_CHANNEL, TOO_MANY_CHANNELS, TOO_MANY_SUBSCRIPTIONS
from server.storage.streams.usage import StreamSize
from server.version import COMMIT, VERSION
from store.entries.operations import CreateChannel, MarkDurable, MoveMark
from tests.support.monitoring.source import CLUSTERED, GROUPED, STANDALONE, MonitoringSource, stalled_dispatcher
from tests.unit.server.monitoring.metrics_harness import Family, read
from tests.unit.server.monitoring.page_harness import OVERHEAD, busy, odd, page, source_of, with_a_pause
from tests.unit.store.builders import Machine

PROCESS = ProcessStatistics(cpu_s=12.5, resident_bytes=90_000_000, open_fds=41, max_fds=1024)

VARZ = {
    "server_id": "NCHILD", "cpu": 2.5, "mem": 11, "in_bytes": 12, "in_msgs": 13, "out_bytes": 14, "out_msgs": 15,
    "max_connections": 100, "connections": 16, "subscriptions": 17, "slow_consumers": 18,
}  # fmt: skip

RAFT = NodeStatistics(
    role=Role.LEADER,
    term=7,
    leader_id="b",
    is_serving=True,
    is_suspended=False,
    members=("a", "b", "c"),
    last_index=1000,
    durable_index=999,
    commit_index=998,
    last_applied=997,
    waiting_proposals=6,
    journal_bytes_in_memory=5000,
    ticks=4,
    writes=3,
    peers=(PeerStatistics("a", True, 990, 991, 2048), PeerStatistics("c", False, 1002, 1003, 0)),
)

STORAGE = StorageStatistics(
    durable_index=900,
    pending_bytes=800,
    file_bytes=700_000,
    map_bytes=1_000_000,
    disk_free_bytes=5_000_000_000,
    is_disk_low=True,
    stream_sizes=[StreamSize(name, 7) for name in "abcd"],
    journal_first_index=600,
    journal_bytes=123_456,
    journal_sync_count=50,
    journal_sync_ns=2_500_000_000,
)

INTERNALS = Internals(
    raft=RAFT,
    delivery=DeliveryStatistics(subscriptions=6, pending=21, delivered=797, redelivered=3, stalled=1, waiting=2),
    storage=STORAGE,
    child=ChildStatistics(is_running=True, pid=77, starts=3, last_exit=""),
    nats_reconnects=4,
    certificates=[FileInUse("clients", CERTIFICATE, "tls.crt", [Validity(0, 60)])],
    silent_subscriptions=5,
    last_loop_lag_ns=1_500_000,
    longest_iteration_s=0.012,
    loop_load=0.83,
    level=Mock(spec=FeatureLevel, in_effect=6, used=0, awaited=lambda: ["b"]),
)
LINKS = (
    SimpleNamespace(
        bridge_status=lambda: BridgeStatus(channel="a", stream="A", direction="to", last_sequence=7, lag=2, trouble="")
    ),
    SimpleNamespace(
        bridge_status=lambda: BridgeStatus(
            channel="b", stream="B", direction="from", last_sequence=7, lag=None, trouble="it is away"
        )
    ),
    SimpleNamespace(
        bridge_status=lambda: BridgeStatus(
            channel="c", stream="C", direction="from", last_sequence=7, lag=5, trouble="", lost=3
        )
    ),
)

_SERVER = ("server_id",)
_CHANNEL = ("server_id", "server_role", "channel")
_SUBSCRIPTION = (*_CHANNEL, "client_id", "inbox", "queue_name", "is_durable", "is_offline", "durable_name")

INHERITED = {
    **dict.fromkeys(("nss_chan_bytes_total", "nss_chan_msgs_total", "nss_chan_last_seq"), ("gauge", _CHANNEL)),
    **dict.fromkeys(
        ("nss_chan_subs_last_sent", "nss_chan_subs_pending_count", "nss_chan_subs_max_inflight"),
        ("gauge", _SUBSCRIPTION),
    ),
    **dict.fromkeys(
        (
            "nss_server_bytes_total", "nss_server_bytes_in", "nss_server_bytes_out", "nss_server_msgs_total",
            "nss_server_msgs_in", "nss_server_msgs_out", "nss_server_channels", "nss_server_subscriptions",
            "nss_server_clients",
        ),
        ("counter", _SERVER),
    ),
    "nss_server_active": ("gauge", _SERVER),
    "nss_server_info": (
        "gauge", ("server_id", "cluster_id", "version", "go_version", "state", "role", "start_time"),
    ),
}  # fmt: skip
"""Types and labels of the exporter 0.16, by name, from its published code."""


def refusals():
    counts = RecentRefusals()
    counts.count(RefusedWrite("publishes_refused", "drained", FULL_CHANNEL), monotonic_ns() - RECENT_NS)
    counts.count(RefusedWrite("publishes_refused", "jobs", FULL_CHANNEL), monotonic_ns())
    counts.count(RefusedWrite("publishes_refused", "new", TOO_MANY_CHANNELS), monotonic_ns())
    counts.count(RefusedWrite("subscriptions_refused", "new", TOO_MANY_CHANNELS), monotonic_ns())
    counts.count(RefusedWrite("subscriptions_refused", "orders", TOO_MANY_SUBSCRIPTIONS), monotonic_ns())
    counts.count(RefusedWrite("subscriptions_refused", "tidied", TOO_MANY_SUBSCRIPTIONS), monotonic_ns() - RECENT_NS)
    return list(counts.items())


class LaggingBridge(ChannelBridge):
    def consumer_lag(self, _durable_id):
        return 971


@pytest.fixture
def source() -> MonitoringSource:
    """A clustered leader that has a value for every metric."""
    state = with_a_pause(busy()).state
    state.homes["lost"], state.stale["lost"] = "", True
    state.homes["orders"] = GROUPED.cluster_group
    source = source_of(state)
    source.process, source.rest, source.current = CLUSTERED, INTERNALS, GROUPED
    source.links = LINKS
    source.served = {1: stalled_dispatcher(1)}
    source.served[1].record, source.served[1].channel = state.subscriptions[1], state.channels["orders"]
    source.refused = refusals()
    state.used_level = MarkDurable.level
    offline = next(one for one in state.subscriptions.values() if one.durable_name and not one.is_online)
    offline.moved = MoveMark("S", "C", stream_seq=1, offset=0, stream_time_ns=1, accepted_to=0, keeps_jobs=False)
    source.registry = SimpleNamespace(bridge=LaggingBridge())
    return source


def text_of(
    source: MonitoringSource, query: str = "", process: ProcessStatistics = PROCESS, varz: dict | None = VARZ
) -> str:
    """Return the body of the `/metrics` response."""
    answer = metrics(source, query, process, varz, {1: LateAcks(10, 1024, 30, 150, 30)})
    assert (answer.status, answer.content_type) == (200, CONTENT_TYPE)
    return "".join(answer.body)


def shown(source: MonitoringSource, query: str = "", **how: object) -> dict[str, Family]:
    """Parse the metrics, checking for duplicate metrics or label sets and that samples follow HELP and TYPE."""
    return read(text_of(source, query, **how))


def plain(source: MonitoringSource, **how: object) -> dict[str, float]:
    """Return the values of all metrics that have no labels."""
    found = shown(source, **how)
    return {
        name: family.value()
        for name, family in found.items()
        if family.label_names() == {()} and len(family.samples) == 1
    }


# ---- the list


def test_exposed_metrics_match_the_documented_list(source):
    found = shown(source)
    assert set(found) == {metric.name for metric in METRICS}
    for metric in METRICS:
        family = found[metric.name]
        assert (family.kind, family.help) == (metric.kind, metric.help)
        assert family.label_names() == {metric.labels}


def test_names_are_unique_and_follow_prometheus_conventions():
    assert len({metric.name for metric in METRICS}) == len(METRICS)
    for metric in METRICS:
        assert metric.help.endswith(".")
        assert metric.help.isprintable()
        if not metric.name.startswith(("nss_", "gnatsd_")):
            assert metric.name.endswith("_total") == (metric.kind == "counter")
            if metric.unit in ("bytes", "seconds"):
                assert metric.name.removesuffix("_total").endswith(f"_{metric.unit}")


def test_nss_metrics_have_the_exporters_names_types_and_labels(source):
    found = {name: family for name, family in shown(source).items() if name.startswith("nss_")}
    assert {name: family.kind for name, family in found.items()} == {
        name: kind for name, (kind, _) in INHERITED.items()
    }
    assert {name: family.label_names() for name, family in found.items()} == {
        name: {labels} for name, (_, labels) in INHERITED.items()
    }


# ---- the exporter's metrics


@pytest.mark.spec("O321", "O322", "O336")
def test_server_metrics_report_stored_totals_and_traffic(source):
    found = shown(source)
    assert {
        name: family.values("server_id")
        for name, family in found.items()
        if INHERITED.get(name) == ("counter", _SERVER)
    } == {
        f"nss_server_{name}": {(CLUSTERED.server_id,): value}
        for name, value in {
            "bytes_total": 13 * 66,
            "msgs_total": 13,
            "channels": 4,
            "subscriptions": 7,
            "clients": 2,
            "bytes_in": 51_200,
            "bytes_out": 64_000,
            "msgs_in": 400,
            "msgs_out": 800,
        }.items()
    }


def test_server_metrics_match_serverz(source):
    document = page(source, "serverz")
    names = {
        "bytes_total": "total_bytes", "msgs_total": "total_msgs", "bytes_in": "in_bytes", "bytes_out": "out_bytes",
        "msgs_in": "in_msgs", "msgs_out": "out_msgs", "channels": "channels", "subscriptions": "subscriptions",
        "clients": "clients",
    }  # fmt: skip
    found = shown(source)
    assert {key: found[f"nss_server_{name}"].value() for name, key in names.items()} == {
        key: document[key] for key in names.values()
    }


@pytest.mark.spec("O334", "O335")
def test_channel_and_subscription_metrics_match_channelsz(source):
    found = shown(source)
    channels, subscriptions = {}, {}
    for channel in page(source, "channelsz", "subs=1")["channels"]:
        channels[channel["name"],] = (channel["msgs"], channel["bytes"], channel["last_seq"])
        for one in channel.get("subscriptions", []):
            durable, colon, queue = one.get("queue_name", "").rpartition(":")
            labels = (
                channel["name"], one["client_id"], one["inbox"], queue, str(one["is_durable"]).lower(),
                str(one["is_offline"]).lower(), durable if colon else one.get("durable_name", ""),
            )  # fmt: skip
            subscriptions[labels] = (one["last_sent"], one["pending_count"], one["max_inflight"])
    for index, name in enumerate(("msgs_total", "bytes_total", "last_seq")):
        expected = {key: values[index] for key, values in channels.items()}
        assert found[f"nss_chan_{name}"].values("channel") == expected
    for index, name in enumerate(("last_sent", "pending_count", "max_inflight")):
        expected = {key: values[index] for key, values in subscriptions.items()}
        assert found[f"nss_chan_subs_{name}"].values(*_SUBSCRIPTION[2:]) == expected


@pytest.mark.spec("O318", "O319")
@pytest.mark.parametrize(
    ("zone", "start_time"), [("UTC", "2031-03-27T07:20:20Z"), ("EAST-2", "2031-03-27T09:20:20+02:00")]
)
def test_server_info_labels_describe_the_server(source, monkeypatch, zone, start_time):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", zone)
        time.tzset()
        found = shown(source)
    time.tzset()
    assert found["nss_server_info"].labels() == {
        "server_id": CLUSTERED.server_id,
        "cluster_id": "orders",
        "version": VERSION,
        "go_version": RUNTIME,
        "state": "CLUSTERED",
        "role": "Leader",
        "start_time": start_time,
    }
    assert found["nss_chan_last_seq"].values("server_id", "server_role", "channel").keys() >= {
        (CLUSTERED.server_id, "Leader", "orders")
    }


@pytest.mark.spec("O319")
def test_standalone_server_has_empty_role_labels(source):
    source.process = STANDALONE
    found = shown(source)
    assert found["nss_server_info"].labels()["role"] == ""
    assert found["nss_server_info"].labels()["state"] == "STANDALONE"
    assert {key[0] for key in found["nss_chan_subs_last_sent"].values(*_SUBSCRIPTION[1:])} == {""}
    assert found["stan_build_info"].labels()["node_id"] == ""


@pytest.mark.spec("O318")
@pytest.mark.parametrize("state", ServerState)
def test_server_active_is_1_only_for_an_active_ft_server(source, state):
    source.process = replace(CLUSTERED, state=state)
    is_active = int(state == "FT_ACTIVE")
    assert shown(source)["nss_server_active"].values("server_id") == {(CLUSTERED.server_id,): is_active}


# ---- this server's own metrics


def test_build_info_has_version_commit_python_cluster_and_node(source):
    family = shown(source)["stan_build_info"]
    assert family.value() == 1
    assert family.labels() == {
        "version": VERSION,
        "commit": COMMIT,
        "python": RUNTIME.removeprefix("python"),
        "cluster_id": "orders",
        "node_id": "b",
        "partition": "",
    }


@pytest.mark.spec("O1210")
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, ""),
        ({"cluster": None}, "eu.>"),
        ({"cluster": None, "ft_group": "west"}, "ft:west"),
        ({"cluster": None, "ft_group": "west", "partitioning": False}, ""),
    ],
)
def test_partitions_without_a_cluster_group_have_a_label(source, changes, expected):
    limits = StoreLimits(channels={"us.>": ChannelLimits(), "eu.>": ChannelLimits()})
    source.current = GROUPED.model_copy(update={"limits": limits, **changes})
    found = shown(source)
    for name in ("stan_build_info", "stan_backup_recorded", "stan_last_backup_timestamp_seconds"):
        assert found[name].labels()["partition"] == expected


@pytest.mark.spec("O474")
def test_cluster_group_info_exists_only_with_a_cluster_group(source):
    labels = {"cluster_id": "orders", "cluster_group": "eu", "node_id": "b"}
    assert shown(source)["stan_cluster_group_info"].labels() == labels
    source.current = source_of(None).current
    assert {metric.name for metric in METRICS} - set(shown(source)) == {"stan_cluster_group_info"}


def test_unlabelled_metrics_have_the_expected_values(source):
    assert plain(source) == {
        "stan_ready": 1,
        "stan_unreadable_channels": 0,
        "stan_store_damaged": 0,
        "stan_store_scrub_finished_timestamp_seconds": 1.5,
        "stan_catch_up_remaining_bytes": 900,
        "stan_catch_up_bytes_per_second": 30,
        "stan_catch_up_remaining_seconds": -1,
        "stan_catch_up_outrun": 1,
        "stan_store_scrub_findings": 3,
        "stan_store_scrub_running": 1,
        "stan_store_scrub_overdue": 0,
        "stan_store_repairs_total": 2,
        "stan_store_recently_repaired": 0,
        "stan_serving": 1,
        "stan_leader_known": 1,
        "stan_channels": 4,
        "stan_clients": 2,
        "stan_subscriptions": 7,
        "stan_received_messages_total": 400,
        "stan_received_bytes_total": 51_200,
        "stan_sent_messages_total": 800,
        "stan_sent_bytes_total": 64_000,
        "stan_redelivered_messages_total": 3,
        "stan_lost_messages_total": 5,
        "stan_dead_letters_total": 6,
        "stan_dropped_messages_total": 7,
        "stan_delivery_subscriptions": 6,
        "stan_delivery_pending_messages": 21,
        "stan_delivery_stalled_subscriptions": 1,
        "stan_delivery_silent_subscriptions": 2,
        "stan_feature_level": 6,
        "stan_feature_level_used": 0,
        "stan_raft_term": 7,
        "stan_raft_held": 0,
        "stan_raft_members": 3,
        "stan_raft_is_member": 1,
        "stan_raft_last_index": 1000,
        "stan_raft_durable_index": 999,
        "stan_raft_commit_index": 998,
        "stan_raft_applied_index": 997,
        "stan_raft_waiting_proposals": 6,
        "stan_journal_memory_bytes": 5000,
        "stan_journal_first_index": 600,
        "stan_journal_file_bytes": 123_456,
        "stan_store_durable_index": 900,
        "stan_store_pending_bytes": 800,
        "stan_store_file_bytes": 700_000,
        "stan_store_map_bytes": 1_000_000,
        "stan_disk_low": 1,
        "stan_disk_free_bytes": 5_000_000_000,
        "stan_watchdog_silent_subscriptions_total": 5,
        "stan_nats_connected": 1,
        "stan_nats_reconnects_total": 4,
        "stan_event_loop_lag_seconds": 0.0015,
        "stan_event_loop_longest_turn_seconds": 0.012,
        "stan_event_loop_busy_ratio": 0.83,
        "stan_nats_server_up": 1,
        "stan_certificate_reload_failed": 0,
        "stan_nats_server_starts_total": 3,
        "stan_nats_server_jetstream_stopped": 0,
        "process_start_time_seconds": 1_932_362_420.0,
        "process_cpu_seconds_total": 12.5,
        "process_resident_memory_bytes": 90_000_000,
        "process_open_fds": 41,
        "process_max_fds": 1024,
    }


@pytest.mark.parametrize("role", list(Role))
def test_raft_role_is_1_only_for_the_current_role(source, role):
    source.rest = replace(INTERNALS, raft=replace(RAFT, role=role))
    expected = {("leader",): 0, ("follower",): 0, ("candidate",): 0} | {(role.name.lower(),): 1}
    assert shown(source)["stan_raft_role"].values("role") == expected


def test_each_peer_has_one_sample_and_no_negative_lag(source):
    found = shown(source)
    assert found["stan_raft_peer_up"].values("peer") == {("a",): 1, ("c",): 0}
    assert found["stan_raft_peer_lag_entries"].values("peer") == {("a",): 10, ("c",): 0}
    assert found["stan_raft_peer_in_flight_bytes"].values("peer") == {("a",): 2048, ("c",): 0}


@pytest.mark.spec("O646")
def test_raft_peer_that_is_being_replaced_has_only_one_time_series(source):
    """The leader temporarily replicates to both the old node and its replacement, under one node ID."""
    peers = (PeerStatistics("a", False, 990, 991, 0), PeerStatistics("a", True, 10, 11, 0))
    source.rest = replace(INTERNALS, raft=replace(RAFT, members=("a", "b"), peers=peers))
    assert shown(source)["stan_raft_peer_up"].values("peer") == {("a",): 1}


def test_sizes_of_the_largest_streams_are_reported(source):
    assert shown(source)["stan_disk_stream_bytes"].values("stream") == {("a",): 7, ("b",): 7, ("c",): 7}


def test_journal_sync_summary_has_only_sum_and_count(source):
    family = shown(source)["stan_journal_sync_seconds"]
    assert {suffix: value for (suffix, _), value in family.samples.items()} == {"_sum": 2.5, "_count": 50}


@pytest.mark.spec("O304")
@pytest.mark.parametrize(
    ("fact", "ready"),
    [
        ({"is_failed": True}, 0),
        ({"is_recovered": False}, 0),
        ({"is_nats_connected": False}, 0),
        ({"is_serving": False}, 0),
        ({"is_clustered": True, "is_serving": False}, 1),
        ({"is_leader_known": False}, 1),
    ],
)
def test_ready_metric_matches_the_readiness_probe(source, fact, ready):
    source.process = replace(source.process, **fact)
    found = plain(source)
    assert found["stan_ready"] == ready
    assert found["stan_serving"] == source.process.is_serving
    assert found["stan_leader_known"] == source.process.is_leader_known


def test_nats_server_metrics_use_the_exporters_names(source):
    found = shown(source)
    assert {
        name.removeprefix("gnatsd_varz_"): family.values("server_id")
        for name, family in found.items()
        if "gnatsd" in name
    } == {key: {("NCHILD",): value} for key, value in VARZ.items() if key != "server_id"}


# ---- missing values


@pytest.mark.parametrize(
    ("lost", "prefixes"),
    [
        ("raft", ("stan_raft_", "stan_journal_memory_bytes")),
        ("delivery", ("stan_delivery_",)),
        (
            "storage",
            ("stan_store_", "stan_disk_", "stan_journal_first", "stan_journal_file", "stan_journal_sync"),
        ),
        ("child", ("stan_nats_server_",)),
    ],
)
def test_metrics_of_absent_components_are_omitted(source, lost, prefixes):
    source.rest = replace(INTERNALS, **{lost: None})
    of_health = {reader.metric.name for reader in (*HEALTH, *SCRUB)}
    assert set(shown(source)) == of_health | {metric.name for metric in METRICS if not metric.name.startswith(prefixes)}


def test_nats_metrics_are_omitted_without_varz(source):
    missing = {metric.name for metric in METRICS} - set(shown(source, varz=None))
    assert missing == {f"gnatsd_varz_{key}" for key in VARZ if key != "server_id"}


def test_peer_metrics_are_omitted_without_peers(source):
    source.rest = replace(INTERNALS, raft=replace(RAFT, role=Role.FOLLOWER, peers=()))
    assert {metric.name for metric in METRICS} - set(shown(source)) == {
        "stan_raft_peer_up", "stan_raft_peer_lag_entries", "stan_raft_peer_in_flight_bytes",
    }  # fmt: skip


def test_free_space_is_omitted_if_unknown(source):
    source.rest = replace(INTERNALS, storage=replace(STORAGE, disk_free_bytes=-1))
    assert {metric.name for metric in METRICS} - set(shown(source)) == {"stan_disk_free_bytes"}
    source.rest = replace(INTERNALS, storage=replace(STORAGE, disk_free_bytes=0))
    assert plain(source)["stan_disk_free_bytes"] == 0


@pytest.mark.parametrize(
    ("field", "name"),
    [
        ("cpu_s", "process_cpu_seconds_total"),
        ("resident_bytes", "process_resident_memory_bytes"),
        ("open_fds", "process_open_fds"),
        ("max_fds", "process_max_fds"),
    ],
)
def test_unknown_process_statistics_are_omitted(source, field, name):
    found = shown(source, process=replace(PROCESS, **{field: 0}))
    assert {metric.name for metric in METRICS} - set(found) == {name}


def test_starting_node_reports_process_metrics_but_no_state():
    source = source_of(None)
    source.process = replace(source.process, is_recovered=False)
    found = shown(source, varz=None)
    of_state = ("nss_chan_", "stan_channel", "stan_subscription", "stan_clients")
    assert not [name for name in found if name.startswith(of_state)]
    assert {name for name in found if name.startswith("nss_")} == {
        "nss_server_info", "nss_server_active", "nss_server_bytes_in", "nss_server_bytes_out", "nss_server_msgs_in",
        "nss_server_msgs_out",
    }  # fmt: skip
    assert found["stan_ready"].value() == 0
    assert found["process_open_fds"].value() == 41


def test_channel_counters_are_withheld_until_the_node_has_caught_up(source):
    source.rest = replace(INTERNALS, is_caught_up=False)
    missing = {metric.name for metric in METRICS} - set(shown(source))
    assert missing == {
        "stan_channel_published_messages_total",
        "stan_service_unfinished_messages",
        "stan_subscription_lost_messages_total",
    }


@pytest.mark.spec("O1352")
def test_only_the_leader_reports_the_consumers_of_moved_durables(source):
    found = shown(source)
    lag, problem = found["stan_jetstream_consumer_lag_messages"], found["stan_jetstream_consumer_problem"]
    assert lag.value() == 971
    assert ("", tuple(lag.labels().items())) in found["stan_subscription_lag_messages"].samples
    assert problem.labels() == lag.labels() | {"problem": "consumer_cut_off"}
    source.registry = None
    assert not [name for name in shown(source) if name.startswith("stan_jetstream_consumer_")]


# ---- query parameters


@pytest.mark.parametrize("query", ["subs=0", "x=1&subs=0", "subs=%30", "subs=0&subs=1"])
def test_query_can_omit_per_subscription_metrics(source, query):
    with_them, without = shown(source), shown(source, query)
    assert set(with_them) - set(without) == {
        metric.name
        for metric in METRICS
        if metric.name.startswith(("nss_chan_subs_", "stan_subscription_", "stan_service_", "stan_jetstream_consumer_"))
    }
    assert without == {name: family for name, family in with_them.items() if name in without}


@pytest.mark.parametrize("query", ["", "subs=1", "subs=", "subs", "subs=false", "subs=1&subs=0", "Subs=0", "format=x"])
def test_other_query_parameters_are_ignored(source, query):
    assert text_of(source, query) == text_of(source)


# ---- form


def test_special_characters_in_names_are_escaped():
    source = source_of(odd().state)
    source.current = source.current.model_copy(update={"cluster_id": 'o"\\\n'})
    found = shown(source)
    assert len(found["nss_chan_subs_last_sent"].samples) == 4
    assert {key[0] for key in found["stan_channel_bytes"].values("channel")} == set(odd().state.channels)
    assert found["nss_server_info"].labels()["cluster_id"] == 'o"\\\n'
    assert found["stan_build_info"].labels()["cluster_id"] == 'o"\\\n'


@pytest.mark.spec("O311")
@pytest.mark.slow
def test_large_response_is_generated_lazily_in_chunks():
    machine = Machine(*(CreateChannel(one, f"c{one}", OVERHEAD) for one in range(1, 2001)))
    source = source_of(machine.state)
    body = iter(metrics(source, "", PROCESS).body)
    texts = [next(body), *body]
    assert len(texts) > 5
    assert max(map(len, texts)) < len("".join(texts)) / 4
    assert len(read("".join(texts))["nss_chan_msgs_total"].samples) == 2000


def test_member_that_has_never_responded_is_reported_as_down(source):
    source.rest = replace(INTERNALS, raft=replace(RAFT, members=("a", "b", "c", "zz")))
    assert shown(source)["stan_raft_peer_up"].values("peer") == {("a",): 1, ("c",): 0, ("zz",): 0}


def test_mirrors_and_sources_report_lag_health_and_losses(source):
    source.rest = INTERNALS
    found = shown(source)
    assert found["stan_jetstream_lag_messages"].values("channel", "direction") == {("a", "to"): 2, ("c", "from"): 5}
    assert found["stan_jetstream_up"].values("channel") == {("a",): 1, ("b",): 0, ("c",): 1}
    assert found["stan_jetstream_lost_messages_total"].values("stream") == {("A",): 0, ("B",): 0, ("C",): 3}


@pytest.mark.spec("O359")
def test_refused_publishes_are_reported_by_reason_and_full_channels_by_name(source):
    found = shown(source)
    counts = found["stan_refused_publishes_total"].values("reason")
    assert counts.pop(("channel_full",)) == 8
    assert list(counts.values()) == [0] * 5
    assert found["stan_channel_recently_full"].values("channel") == {("jobs",): 1}


@pytest.mark.spec("O359")
def test_recent_lock_outs_have_one_series_per_channel_and_limit(source):
    found = shown(source)["stan_channel_recently_locked_out"].values("channel", "limit")
    assert found == {("new", "max_channels"): 1, ("orders", "max_subs"): 1}
    assert text_of(source).count("stan_channel_recently_locked_out{") == 2
