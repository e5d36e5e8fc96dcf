"""Checks the metrics, alerting rules and dashboard with the real promtool and a real Prometheus."""

import json
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from server.monitoring.metrics.prometheus import METRICS
from server.protocol import stan_pb2 as pb
from tests.support.pages import fetch
from tests.support.prometheus import POLL_S, TIMEOUT_S, prometheus, target, until, value
from tests.support.raw_client import RawClient
from tests.support.three_nodes import ThreeNodes

FOLDER = Path(__file__).parents[2] / "deploy" / "monitoring"
RULES = FOLDER / "prometheus-rules.yml"
DASHBOARD = FOLDER / "grafana-dashboard.json"
OURS = ("stan_", "process_")
"""Prefixes of names that follow Prometheus's conventions; inherited ones do not."""
OF_OWN_NATS = "gnatsd_|stan_nats_server_"
"""The metrics of the embedded NATS server, which are absent because these nodes use an external one."""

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


def test_rules_and_dashboard_use_only_documented_metrics() -> None:
    asked = {name for expression in expressions() for name in names_in(expression)}
    asked |= names_in(re.sub(r"(?m)^\s*(#|summary|description).*$", "", RULES.read_text()))
    assert len(asked) > 30
    assert asked - documented() == set()


@pytest.fixture(scope="module")
def nodes() -> Iterator[ThreeNodes]:
    """A cluster whose nodes have a monitoring port, with three kinds of subscriptions and nine messages."""
    with ThreeNodes(options=("-m", "-1")) as running:
        running.wait_leader()
        yield running


def bound(expression: str) -> str:
    """Replace the variables of a dashboard query so that it selects everything over the last few seconds."""
    for name, text in (("__rate_interval", "10s"), ("__interval", "10s"), ("__range", "1m")):
        expression = expression.replace(f"${name}", text)
    return re.sub(r"\$\w+", ".*", expression)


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
