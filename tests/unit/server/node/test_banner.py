"""The lines that a server logs at startup."""

import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options, StoreLimits
from server.node.banner import (
    READY_LINE,
    RECOVERING_LINE,
    cluster_lines,
    limits_lines,
    memory_warnings,
    opening_lines,
    recovered_lines,
    store_lines,
)
from server.version import VERSION

DEFAULT_TABLE = """\
---------- Store Limits ----------
Channels:                  100 *
--------- Channels Limits --------
  Subscriptions:          1000 *
  Messages     :       1000000 *
  Bytes        :     976.56 MB *
  Age          :     unlimited *
  Inactivity   :     unlimited *
----------------------------------"""

OTHER_TABLE = """\
---------- Store Limits ----------
Channels:            unlimited
--------- Channels Limits --------
  Subscriptions:     unlimited
  Messages     :            10
  Bytes        :         500 B
  Age          :       1h30m0s
  Inactivity   :         100ms
----------------------------------"""

UNLIMITED_BYTES_ROW = "  Bytes        :     unlimited"


@pytest.mark.spec("O200-O203")
def test_opening_lines_name_cluster_version_server_id_python_and_commit() -> None:
    lines = opening_lines("orders", "A" * 22, "not set")
    assert lines[0] == f"Starting nats-streaming-server[orders] version {VERSION}"
    assert lines[1] == f"ServerID: {'A' * 22}"
    assert re.fullmatch(r"Python version: 3\.\d+\.\d+\S*", lines[2])
    assert lines[3] == "Git commit: [not set]"
    assert lines[4].startswith("Inner loop: ")


@pytest.mark.spec("O206")
@pytest.mark.parametrize(
    ("count", "line"),
    [(None, "No recovered state"), (0, "Recovered 0 channel(s)"), (12, "Recovered 12 channel(s)")],
)
def test_recovery_lines_give_the_channel_count_and_then_the_store(count: int | None, line: str) -> None:
    data = SimpleNamespace(recovered_channels=count, node_id="a", journal_directory=None)
    assert recovered_lines(Options(), data) == [line, *store_lines(Options())]  # type: ignore[arg-type]


@pytest.mark.spec("O206", "O211")
def test_recovering_and_ready_lines_keep_their_exact_text() -> None:
    assert (RECOVERING_LINE, READY_LINE) == ("Recovering the state...", "Streaming Server is ready")


@pytest.mark.spec("O212")
def test_limits_table_marks_default_values() -> None:
    assert "\n".join(limits_lines(StoreLimits())) == DEFAULT_TABLE


@pytest.mark.spec("O212")
def test_limits_table_leaves_other_values_unmarked_and_shows_zero_as_unlimited() -> None:
    limits = StoreLimits(
        max_channels=0,
        max_subs=0,
        max_msgs=10,
        max_bytes=500,
        max_age_ns=5400 * 10**9,
        max_inactivity_ns=100 * 10**6,
    )
    assert "\n".join(limits_lines(limits)) == OTHER_TABLE


@pytest.mark.spec("O212")
def test_zero_max_bytes_is_shown_as_unlimited() -> None:
    assert limits_lines(StoreLimits(max_bytes=0))[5] == UNLIMITED_BYTES_ROW


@pytest.mark.spec("O208-O210")
def test_store_lines_give_type_location_and_limits() -> None:
    table = limits_lines(StoreLimits())
    assert store_lines(Options()) == ["Message store is MEMORY", *table]
    assert store_lines(Options(dir="d")) == ["Message store is MEMORY", "Store location: d", *table]
    assert store_lines(Options(store="FILE", dir="data"))[:2] == ["Message store is FILE", "Store location: data"]


@pytest.mark.spec("O417")
def test_clustered_store_type_has_the_prefix_raft() -> None:
    alone = Options(store="FILE", dir="data")
    clustered = Options(store="FILE", dir="data", cluster=ClusterOptions())
    assert store_lines(clustered) == ["Message store is RAFT_FILE", *store_lines(alone)[1:]]


@pytest.mark.spec("O207", "O418")
def test_cluster_lines_give_node_id_log_path_sync_and_the_other_peers() -> None:
    cluster = ClusterOptions(peers=("b", "a", "c,d"), sync=False)
    assert cluster_lines(cluster, node_id="a", journal=Path("orders/a/journal")) == [
        "Cluster Node ID : a",
        "Cluster Log Path: orders/a",
        "Cluster sync: false",
        "Cluster known peers:",
        'peer 1: "b"',
        'peer 2: "c,d"',
    ]
    assert cluster_lines(ClusterOptions(peers=("a",)), node_id="a", journal=Path("/logs/journal")) == [
        "Cluster Node ID : a",
        "Cluster Log Path: /logs",
        "Cluster sync: true",
    ]
    assert cluster_lines(None, node_id="a", journal=None) == []


@pytest.mark.spec("O213", "O177")
def test_startup_log_lists_only_the_limits_that_a_channel_overrides() -> None:
    """A channel inherits limits from the wildcards that match it, and is indented below them."""
    limits = StoreLimits.model_validate(
        {
            "max_age_ns": 3600 * 10**9,
            "channels": {
                "zoo": {},
                "audit.b": {"max_bytes": 50_000_000},
                "audit.>": {"max_age_ns": 0, "max_msgs": 5},
                "audit.*": {"max_subs": -1, "max_inactivity_ns": 5 * 10**9},
            },
        }
    )
    assert limits_lines(limits)[8:] == [
        "-------- List of Channels --------",
        "audit.>",
        " |-> Messages                    5",
        " |-> Age                 unlimited",
        " audit.*",
        "  |-> Subscriptions      unlimited",
        "  |-> Inactivity                5s",
        "  audit.b",
        "   |-> Bytes              47.68 MB",
        "zoo",
        "----------------------------------",
    ]


@pytest.mark.spec("O892")
def test_work_queue_settings_are_shown_where_they_change() -> None:
    channels = {"a": {"refuse_when_full": True, "min_age_ns": 0, "single_active": False}, "b": {"remove_acked": True}}
    settings = {"remove_acked": True, "min_age_ns": 10**9, "single_active": True, "channels": channels}
    assert limits_lines(StoreLimits.model_validate(settings))[8:-1] == [
        "  Remove acked :          true",
        "  Minimum age  :            1s",
        "  Single active:          true",
        "-------- List of Channels --------",
        "a",
        " |-> Minimum age              0s",
        " |-> Refuse full            true",
        " |-> Single active         false",
        "b",
    ]


@pytest.mark.spec("O892")
def test_keep_for_is_shown_where_it_changes() -> None:
    limits = StoreLimits.model_validate({"keep_for": ("d", "e:g"), "channels": {"a": {"keep_for": ()}, "b": {}}})
    rows = [" ".join(line.split()) for line in limits_lines(limits) if "Keep for" in line]
    assert rows == ['Keep for : "d", "e:g"', "|-> Keep for none"]


@pytest.mark.spec("O213")
def test_long_channel_names_widen_the_table() -> None:
    name = "a" * 60
    lines = limits_lines(StoreLimits.model_validate({"channels": {name: {"max_msgs": 1}}}))
    assert (len(lines[8]), lines[9], lines[-1]) == (60, name, "-" * 60)


@pytest.mark.spec("O884")
@pytest.mark.parametrize(
    ("settings", "runs_jetstream", "mib", "feature"),
    [
        (
            {"cluster": ClusterOptions(), "store": "FILE", "dir": "d", "nats_urls": ("nats://n:1",)},
            False,
            100,
            "clustering",
        ),
        ({"store": "SQL", "sql": {"driver": "postgres", "source": "dbname=d"}}, False, 100, "an SQL store"),
        ({}, True, 256, "the embedded JetStream"),
        ({"nats_settings": {"max_payload": 8 << 20}}, False, 184, "messages of 8.00 MB (max_payload)"),
    ],
)
def test_feature_that_needs_more_memory_than_the_limit_causes_a_warning(settings, runs_jetstream, mib, feature):

    def warnings(limit_mib):
        return memory_warnings(Options(**settings), limit_mib << 20, runs_jetstream=runs_jetstream)

    assert [line.partition(": ")[2] for line in warnings(64)] == [f"it needs {mib} MiB for {feature}"]
    assert warnings(mib) == warnings(0) == []
