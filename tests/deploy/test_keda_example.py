"""Checks examples/keda against the Helm chart, a real cluster and a real Prometheus. KEDA itself does not run."""

import asyncio
import json
import shutil
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import yaml

from tests.deploy.chart import notes, render
from tests.deploy.kubernetes import complaints
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import fetch, wait_page
from tests.support.monitoring.prometheus import prometheus, target, until, value
from tests.support.servers.three_nodes import CLUSTER_ID, PATIENT, ThreeNodes

ROOT = Path(__file__).parents[2]


def example(name: str) -> dict:
    return yaml.safe_load((ROOT / "examples" / "keda" / f"{name}.yaml").read_text())


def trigger(name: str) -> dict[str, str]:
    (found,) = example(name)["spec"]["triggers"]
    return found["metadata"]


def test_example_matches_the_chart_and_the_manual() -> None:
    objects = {(one["kind"], one["metadata"]["name"]): one for one in render(example("values"))}
    url = urlsplit(trigger("metrics-api")["url"])
    service, namespace, _ = url.netloc.split(".")
    assert {"name": "monitor", "port": url.port, "targetPort": "monitor"} in objects["Service", service]["spec"][
        "ports"
    ]
    (default,) = (one["spec"]["ingress"][-1] for one in render({}) if one["kind"] == "NetworkPolicy")
    keda = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "keda"}}}
    rule = {"ports": [{"port": "monitor"}], "from": [*default["from"], keda]}
    assert rule in objects["NetworkPolicy", "stan"]["spec"]["ingress"]
    assert any("orders:workers" in str(one) for one in objects.values() if one["kind"] == "ConfigMap")

    workers = example("workers")
    assert complaints([workers]) == []
    printed = notes(example("values")).replace("demo", namespace)
    for variable in workers["spec"]["template"]["spec"]["containers"][0]["env"][:2]:
        assert f"for applications: {variable['value']}\n" in printed
    for name in ("metrics-api", "prometheus"):
        assert example(name)["spec"]["scaleTargetRef"] == workers["metadata"]
    assert trigger("prometheus")["query"] in (ROOT / "docs/operate/autoscaling.md").read_text()


def test_manual_enables_the_service_monitor_for_the_prometheus_scaler() -> None:
    page = (ROOT / "docs/operate/autoscaling.md").read_text()
    assert "--set exporter.serviceMonitor.enabled=true" in page
    assert "--set exporter.serviceMonitor.labels.release=prometheus" in page
    values = example("values") | {
        "exporter": {"serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}}}
    }
    (monitor,) = (one for one in render(values) if one["kind"] == "ServiceMonitor")
    assert monitor["metadata"]["labels"]["release"] == "prometheus"


@pytest.mark.spec("O354", "O355")
@pytest.mark.skipif(shutil.which("prometheus") is None, reason="Prometheus is not installed")
@pytest.mark.asyncio
async def test_both_scalers_follow_the_backlog_from_zero_through_a_leader_kill(tmp_path: Path) -> None:
    """KEDA needs status 200 and a number from a pod, or exactly one series from Prometheus."""
    config = tmp_path / "stan.conf"
    config.write_text(f"streaming {{ {PATIENT}, store_limits: {json.dumps(example('values')['store']['limits'])} }}")
    path = urlsplit(trigger("metrics-api")["url"]).path
    field = trigger("metrics-api")["valueLocation"]
    query = trigger("prometheus")["query"]
    with (
        ThreeNodes(options=("-m", "-1", "-sc", str(config))) as nodes,
        prometheus(tmp_path, [target(node) for node in nodes.running]) as ask,
    ):

        def expect(count: int) -> None:
            for node in nodes.running:
                wait_page(f"http://{target(node)}{path}", lambda document: document[field] == count)
            until(ask, query, lambda found: [value(one) for one in found] == [count])

        await asyncio.to_thread(expect, 0)
        assert fetch(f"http://{target(nodes.wait_leader())}{path}-typo").status == 404
        async with await RawClient.connect(nodes.url, "worker", cluster_id=CLUSTER_ID) as client:
            for _ in range(5):
                assert (await client.publish("jobs", b"job")).error == ""
            await asyncio.to_thread(expect, 5)
            jobs = await client.subscribe("jobs", durable_name="orders", queue_group="workers", auto_ack=False)
            held = await jobs.take(5)
            jobs.ack(held[3].sequence)
            await asyncio.to_thread(expect, 4)

        nodes.wait_leader().kill()
        await asyncio.to_thread(nodes.wait_leader)
        await asyncio.to_thread(expect, 4)
        async with await RawClient.connect(nodes.url, "next", cluster_id=CLUSTER_ID) as client:
            await client.subscribe("jobs", durable_name="orders", queue_group="workers")
            await asyncio.to_thread(expect, 0)

        nodes.wait_leader().kill()
        await asyncio.to_thread(until, ask, query, lambda found: not found)
        assert fetch(f"http://{target(nodes.running[0])}{path}").status == 503
