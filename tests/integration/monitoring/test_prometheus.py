"""Checks the metrics, alerting rules and dashboard with the real promtool and a real Prometheus."""

import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from server.monitoring.metrics.prometheus import METRICS
from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import stan_admin
from tests.support.disks.volumes import volume
from tests.support.monitoring.dashboard import DASHBOARD, bound, panel_named, query_of, wait_shown
from tests.support.monitoring.pages import fetch
from tests.support.monitoring.prometheus import POLL_S, TIMEOUT_S, prometheus, target, until, value
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

FOLDER = Path(__file__).parents[3] / "deploy" / "monitoring"
RULES = FOLDER / "prometheus-rules.yml"
OURS = ("stan_", "process_")
"""Prefixes of names that follow Prometheus's conventions; inherited ones do not."""
OF_OWN_NATS = "gnatsd_|stan_nats_server_"
"""The metrics of the embedded NATS server, which are absent because these nodes use an external one."""

LEADS = ("leads", "green")
FOLLOWS = ("follows", "blue")
DOWN = ("down", "red")
UNKNOWN = ("unknown", "#808080")
ENOUGH_SPACE = ("enough space", "green")
CONNECTED = ("connected", "green")
REACHABLE = ("reachable", "green")

pytestmark = pytest.mark.skipif(
    shutil.which("promtool") is None or shutil.which("prometheus") is None, reason="Prometheus is not installed"
)


def promtool(*words: str, text: str | None = None) -> subprocess.CompletedProcess[str]:
    """Run promtool and return its result."""
    return subprocess.run(["promtool", *words], input=text, capture_output=True, text=True, check=False, timeout=60)


def expressions() -> list[str]:
    """Return every query of the dashboard."""
    panels = json.loads(DASHBOARD.read_text())["panels"]
    nested = [inner for panel in panels for inner in panel.get("panels", ())]
    return [target["expr"] for panel in [*panels, *nested] for target in panel.get("targets", ())]


def names_in(expression: str) -> set[str]:
    """Return the names of the metrics that a query uses."""
    return set(re.findall(r"\b(?:nss|stan|process|gnatsd)_[a-z0-9_]+", expression))


def alert_expression(name: str) -> str:
    """Return the expression of the rule `name`, as it is sent to Prometheus."""
    rule = RULES.read_text().partition(f"- alert: {name}\n")[2].partition("\n        labels:")[0]
    return re.sub(r"(?m)^ +(#.*|for: .*)$|expr:( >-)?", "", rule)


def documented() -> set[str]:
    """Return the documented metric names, including the suffixes of summaries."""
    names = {metric.name for metric in METRICS}
    return names | {f"{name}{ending}" for name in names for ending in ("_sum", "_count")}


@pytest.mark.spec("O645")
@pytest.mark.full
def test_promtool_accepts_the_alert_rules_and_the_example_configuration() -> None:
    """The alert rules also pass their own promtool tests."""
    for words in (
        ("check", "rules", str(RULES)),
        ("check", "config", str(FOLDER / "prometheus.yml")),
        ("test", "rules", str(FOLDER / "prometheus-rules-test.yml")),
        ("test", "rules", str(FOLDER / "prometheus-rules-backup-test.yml")),
        ("test", "rules", str(FOLDER / "prometheus-rules-backup-age-test.yml")),
    ):
        done = promtool(*words)
        assert done.returncode == 0, done.stdout + done.stderr


def test_alert_keeps_firing_while_a_node_is_down_for_days(tmp_path: Path) -> None:
    alert = 'ALERTS{alertname="StanNodeDown", alertstate="firing"'
    series = {"up": "1x8 0x900", 'stan_build_info{version="1"}': "1x8"}
    tests = tmp_path / "days.yml"
    tests.write_text(
        json.dumps(
            {
                "rule_files": [str(RULES)],
                "evaluation_interval": "30m",
                "tests": [
                    {
                        "interval": "5m",
                        "input_series": [{"series": name, "values": values} for name, values in series.items()],
                        "promql_expr_test": [
                            {
                                "expr": f"{alert}}}",
                                "eval_time": "70h",
                                "exp_samples": [{"labels": f'{alert}, severity="critical"}}', "value": 1}],
                            }
                        ],
                    }
                ],
            }
        )
    )
    done = promtool("test", "rules", str(tests))
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.spec("O645", "O1210")
def test_each_partition_is_judged_separately(tmp_path: Path) -> None:
    """Each job is one installation."""
    always = "1x80"
    servers = [
        # job, partition, whether it serves, and when it is scraped
        ("failed", "a", 1, always),
        ("failed", "ft:b", 0, always),
        ("failed", "ft:c", 0, always),
        ("failed", "ft:c", 1, always),
        ("vanished", "a", 1, always),
        ("vanished", "b", 1, "1x60 stale"),
    ]
    series = {}
    for instance, (job, partition, is_serving, history) in enumerate(servers):
        target = f'job="{job}", instance="{instance}"'
        series[f'stan_build_info{{{target}, cluster_id="c", partition="{partition}"}}'] = history
        for name in ("stan_serving", "nss_server_active"):
            series[f"{name}{{{target}}}"] = history.replace("1x", f"{is_serving}x")
    for partition, times in (("a", "1+1800x80"), ("b", always)):
        labels = f'{{job="backups", instance="{partition}", cluster_id="c", partition="{partition}"}}'
        series |= {f"stan_last_backup_timestamp_seconds{labels}": times, f"stan_backup_recorded{labels}": always}

    def expect(query: str, *samples: tuple[str, int]) -> dict[str, object]:
        expected = [{"labels": f"{{{labels}}}", "value": number} for labels, number in samples]
        return {"expr": query, "eval_time": "35h", "exp_samples": expected}

    def firing(alert: str) -> str:
        return f'count by (job, partition) (ALERTS{{alertname="{alert}", alertstate="firing"}})'

    case = {
        "interval": "30m",
        "input_series": [{"series": name, "values": one} for name, one in series.items()],
        "promql_expr_test": [
            expect(firing("StanNoLeader"), ('job="failed", partition="ft:b"', 1)),
            expect(firing("StanMetricsMissing"), ('job="vanished", partition="b"', 1)),
            expect(firing("StanBackupOverdue"), ('job="backups", partition="b"', 1)),
            expect(query_of("Without a leader").replace('job=~".*"', 'job="failed"'), ("", 1)),
        ],
    }
    tests = tmp_path / "partitions.yml"
    tests.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "30m", "tests": [case]}))
    done = promtool("test", "rules", str(tests))
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.spec("O1125")
def test_dashboard_marks_an_election_and_hides_other_nats_servers(tmp_path: Path) -> None:
    """The intervals are those that Grafana uses for one hour of samples that are 15 seconds apart."""
    elections = json.loads(DASHBOARD.read_text())["annotations"]["list"][1]["expr"]
    elections = elections.replace("$__interval", "15s").replace("$__rate_interval", "1m")
    of_nats = [query.replace("$__rate_interval", "1m") for query in expressions() if "gnatsd_" in query]

    series = {'stan_raft_term{instance="node"}': "1 1 1 2 2", 'stan_build_info{instance="node"}': "1x4"}
    for name in set(re.findall(r"gnatsd_\w+", " ".join(of_nats))):
        series |= {f'{name}{{instance="{instance}"}}': "1+1x4" for instance in ("node", "exporter")}
    only_node = [{"labels": '{instance="node"}', "value": 1}]
    case = {
        "interval": "15s",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {"expr": f"count by (instance) ({bound(query)})", "eval_time": "50s", "exp_samples": only_node}
            for query in (elections, *of_nats)
        ],
    }
    tests = tmp_path / "dashboard.yml"
    tests.write_text(json.dumps({"evaluation_interval": "5s", "tests": [case]}))
    done = promtool("test", "rules", str(tests))
    assert done.returncode == 0, done.stdout + done.stderr


def test_dashboard_counts_each_cluster_once_and_ignores_outdated_followers(tmp_path: Path) -> None:
    """Nodes a and b are one cluster group, in which b is cut off. Node c leads another, and d is all of a third.

    Node d is down, s is an FT standby, and `other` is another program that is down.
    """
    series = {'up{instance="d"}': "1 0 0", 'up{instance="other"}': "0x2"}
    for node, group, history in (("a", "1", "1x2"), ("b", "1", "1x2"), ("c", "2", "1x2"), ("d", "3", "1 stale")):
        series[f'stan_build_info{{instance="{node}"}}'] = history
        series[f'stan_cluster_group_info{{instance="{node}", cluster_group="{group}"}}'] = history
    for node, is_serving, count in (("a", 1, 2), ("b", 0, 50), ("c", 1, 3)):
        series[f'stan_serving{{instance="{node}"}}'] = f"{is_serving}x2"
        series[f'stan_leader_known{{instance="{node}"}}'] = f"{is_serving}x2"
        series[f'stan_subscription_stalled{{instance="{node}"}}'] = f"{1 - is_serving}x2"
        series[f'stan_subscription_members{{instance="{node}"}}'] = f"{is_serving}x2"
        for name in (
            *("clients", "channels", "subscriptions", "channel_messages", "channel_bytes"),
            *("subscription_lag_messages", "subscription_pending_messages"),
        ):
            series[f'stan_{name}{{instance="{node}"}}'] = f"{count}x2"
    series |= {
        'stan_build_info{instance="s"}': "1x2",
        'stan_cluster_group_info{instance="s", cluster_group="2"}': "1x2",
        'stan_leader_known{instance="s"}': "0x2",
        'nss_server_info{instance="s", state="FT_STANDBY"}': "1x2",
        'stan_nats_server_up{instance="a"}': "1x2",
        'stan_nats_server_jetstream_stopped{instance="a"}': "1x2",
        # An earlier release has no metric for JetStream.
        'stan_nats_server_up{instance="c"}': "1x2",
    }

    expected = {query_of("Without a leader"): 1, query_of("Nodes down"): 1, query_of("Without a leader", node="b"): 0}
    for title in ("Clients", "Channels", "Subscriptions", "Messages stored", "Bytes stored"):
        expected[query_of(title)] = 5
        expected[query_of(title, node="b")] = 50
    for title in (
        *("Messages stored, 20 largest channels", "Bytes stored, 20 largest channels"),
        *("Lag, 20 largest", "Pending, 20 largest"),
    ):
        expected[query_of(title)] = 3
        expected[query_of(title, node="b")] = 50
    for title in ("Stalled", "Offline durables, with their lag"):
        expected[f"absent({query_of(title)})"] = 1
        expected[f"count({query_of(title, node='b')})"] = 1
    for title, states in (
        ("Leadership", {"a": "leads", "b": "no leader", "d": "down", "s": "FT standby"}),
        ("Embedded NATS server", {"a": "JetStream stopped", "c": "running"}),
    ):
        (mapping,) = panel_named(title)["fieldConfig"]["defaults"]["mappings"]
        numbers = {state["text"]: int(number) for number, state in mapping["options"].items()}
        expected |= {f"sum({query_of(title, node=node)})": numbers[text] for node, text in states.items()}

    case = {
        "interval": "15s",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {"expr": query, "eval_time": "30s", "exp_samples": [{"labels": "{}", "value": number}]}
            for query, number in expected.items()
        ],
    }
    tests = tmp_path / "clusters.yml"
    tests.write_text(json.dumps({"evaluation_interval": "15s", "tests": [case]}))
    done = promtool("test", "rules", str(tests))
    assert done.returncode == 0, done.stdout + done.stderr


def test_rules_and_dashboard_use_only_documented_metrics() -> None:
    asked = {name for expression in expressions() for name in names_in(expression)}
    asked |= names_in(re.sub(r"(?m)^\s*(#|summary|description).*$", "", RULES.read_text()))
    assert len(asked) > 30
    assert asked - documented() == set()


@pytest.fixture(scope="module")
def nodes() -> Iterator[ThreeNodes]:
    """A cluster whose nodes have a monitoring port, with three kinds of subscriptions and nine messages."""
    with ThreeNodes(options=("-m", "-1")) as running:
        yield running


@pytest.mark.spec("O341", "O335", "O1125")
@pytest.mark.asyncio
async def test_queries_and_alerts_work_in_a_real_prometheus(nodes: ThreeNodes, tmp_path: Path) -> None:
    """Prometheus scrapes a cluster of three nodes, and itself in the same job.

    The queries of this project and of dashboards for nats-streaming-server return results, and a killed node matches
    the StanNodeDown alert.
    """
    leader = nodes.wait_leader()
    async with await RawClient.connect(nodes.url, "me", cluster_id=nodes.cluster_id) as client:
        await client.subscribe("foo", auto_ack=False, max_in_flight=2, start=pb.First)
        await client.subscribe("foo", durable_name="d")
        await client.subscribe("foo", durable_name="q", queue_group="g")
        offline = await client.subscribe("foo", durable_name="away")
        await client.close_subscription(offline)
        for _ in range(9):
            assert (await client.publish("foo", b"12345678")).error == ""
        # The dashboard shows no age until there is a backup.
        assert stan_admin("backup", "--dir", str(leader.directory), str(tmp_path / "backup")).status == 0
        targets = {node.node_id: target(node) for node in nodes.running}
        text = fetch(f"http://{targets[leader.node_id]}/metrics").text
        ours = "".join(
            line + "\n"
            for line in text.splitlines()
            if line.removeprefix("# HELP ").removeprefix("# TYPE ").startswith(OURS)
        )
        done = promtool("check", "metrics", text=ours)
        assert (done.returncode, done.stdout + done.stderr) == (0, "")
        with prometheus(tmp_path, list(targets.values()), scrapes_itself=True) as ask:
            until(ask, "sum(up)", lambda found: bool(found) and value(found[0]) == 4)
            until(
                ask,
                "sum(nss_chan_msgs_total) by (channel) / 3",
                lambda found: [(one["metric"], value(one)) for one in found] == [({"channel": "foo"}, 9.0)],
            )
            until(
                ask,
                'sum(nss_chan_subs_pending_count{channel="foo"}) by (durable_name, queue_name) / 3',
                lambda found: sorted(value(one) for one in found) == [0.0, 0.0, 0.0, 2.0],
            )
            until(
                ask,
                alert_expression("StanSubscriptionStalled"),
                lambda found: [(one["metric"]["client_id"], value(one)) for one in found] == [("me", 2.0)],
            )
            (info,) = until(ask, 'nss_server_info{role="Leader"}', lambda found: len(found) == 1)
            assert info["metric"]["instance"] == targets[leader.node_id]
            unanswered = {bound(one) for one in expressions() if not re.search(OF_OWN_NATS, one)}
            deadline = time.monotonic() + TIMEOUT_S
            while unanswered := {query for query in unanswered if not ask(query)}:
                assert time.monotonic() < deadline, unanswered
                time.sleep(POLL_S)
            shown = {one["metric"].get("instance") for query in expressions() for one in ask(bound(query))}
            assert shown == {None, *targets.values()}
            follower = nodes.followers()[0]
            follower.kill()
            gone = targets[follower.node_id]
            until(
                ask,
                alert_expression("StanNodeDown"),
                lambda found: [one["metric"]["instance"] for one in found] == [gone],
            )
            until(
                ask,
                "stan_raft_peer_up == 0",
                lambda found: [one["metric"]["peer"] for one in found] == [follower.node_id],
            )


@pytest.mark.full
@pytest.mark.asyncio
async def test_dashboard_follows_a_failover_and_the_loss_of_the_quorum(tmp_path: Path) -> None:
    with ThreeNodes(options=("-m", "-1"), is_patient=True) as cluster:
        first = cluster.wait_leader()
        async with await RawClient.connect(cluster.url, "me", cluster_id=cluster.cluster_id) as client:
            for _ in range(9):
                assert (await client.publish("foo", b"12345678")).error == ""
        address = {node: target(node) for node in cluster.running}
        everyone = list(address.values())

        with prometheus(tmp_path, everyone, scrapes_itself=True) as ask:
            healthy = {
                "Without a leader": (0, "green"),
                "Nodes ready": (3, "text"),
                "Nodes down": (0, "text"),
                "Channels": (1, "text"),
                "Messages stored": (9, "text"),
                "Stalled subscriptions": (0, "green"),
                "Leadership": dict.fromkeys(everyone, FOLLOWS) | {address[first]: LEADS},
                "Nodes": dict.fromkeys(everyone, "follower") | {address[first]: "leader"},
                "Followers reachable from the leader": {
                    f"{node.node_id}, from {address[first]}": REACHABLE for node in cluster.followers()
                },
                "Disk space": dict.fromkeys(everyone, ENOUGH_SPACE),
                "Connected to NATS": dict.fromkeys(everyone, CONNECTED),
                "Embedded NATS server": {},
            }
            wait_shown(ask, healthy)

            first.kill()
            second = cluster.wait_leader(other_than=first)
            (third,) = set(address) - {first, second}
            after_failover = {
                "Nodes ready": (2, "text"),
                "Nodes down": (1, "red"),
                "Leadership": {address[first]: DOWN, address[second]: LEADS, address[third]: FOLLOWS},
                "Nodes": {address[first]: "down", address[second]: "leader", address[third]: "follower"},
                "Followers reachable from the leader": {
                    f"{first.node_id}, from {address[second]}": ("unreachable", "red"),
                    f"{third.node_id}, from {address[second]}": REACHABLE,
                },
                "Disk space": dict.fromkeys(everyone, ENOUGH_SPACE) | {address[first]: UNKNOWN},
                "Connected to NATS": dict.fromkeys(everyone, CONNECTED) | {address[first]: UNKNOWN},
            }
            wait_shown(ask, healthy | after_failover)

            third.kill()
            without_quorum = {
                "Without a leader": (1, "red"),
                "Nodes down": (2, "red"),
                "Messages stored": (9, "text"),
                "Stalled subscriptions": None,
                "Leadership": dict.fromkeys(everyone, DOWN) | {address[second]: ("no leader", "orange")},
                "Followers reachable from the leader": {},
            }
            wait_shown(ask, without_quorum)

            second.kill()
            all_down = {
                "Nodes ready": None,
                "Nodes down": (3, "red"),
                "Messages stored": None,
                "Leadership": dict.fromkeys(everyone, DOWN),
                "Disk space": dict.fromkeys(everyone, UNKNOWN),
            }
            wait_shown(ask, without_quorum | all_down)

            # Grafana draws a row for each series, so a node must keep its labels in every state.
            for title in ("Leadership", "Disk space", "Connected to NATS"):
                rows = ask(f"({query_of(title)})[5m:1s]")
                assert sorted(row["metric"]["instance"] for row in rows) == sorted(everyone)


@pytest.mark.full
def test_dashboard_shows_a_full_disk_and_the_embedded_nats_server(tmp_path: Path) -> None:
    with volume(tmp_path / "disk", 128) as disk, ServerProcess(directory=disk / "data", monitoring=True) as server:
        node = server.monitoring_url.removeprefix("http://")
        with prometheus(tmp_path, [node]) as ask:
            healthy = {
                "Without a leader": (0, "green"),
                "Messages stored": (0, "text"),
                "Leadership": {node: LEADS},
                "Disk space": {node: ENOUGH_SPACE},
                "Embedded NATS server": {node: ("running", "green")},
            }
            wait_shown(ask, healthy)
            for query in expressions():
                if re.search(OF_OWN_NATS, query):
                    until(ask, bound(query), bool)

            with (disk / "filler").open("wb") as filler:
                os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(disk).free - 4 * 1024 * 1024)
            wait_shown(ask, healthy | {"Disk space": {node: ("nearly full", "red")}})
