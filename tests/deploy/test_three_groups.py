"""Three cluster groups (O474) form one NATS network when deployed by compose file, kustomize or Helm chart."""

import os
import re
import shlex
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from tests.deploy import kustomization
from tests.deploy.chart import render
from tests.deploy.kubernetes import complaints
from tests.deploy.pods import Manifest, Pod, check_configuration, clusters, pod_names, prepare, the
from tests.deploy.running_pods import RunningPods
from tests.support.cluster import capabilities
from tests.support.cluster.capabilities import Capability
from tests.support.servers.divided_channels import publish_to_all

ROOT: Final = Path(__file__).parents[2]
DOCKER: Final = ROOT / "deploy/docker/three-groups"
HELM: Final = ROOT / "deploy/helm/three-groups"
GROUPS: Final = ("eu", "us", "asia")
SERVICES: Final[dict[str, dict[str, Any]]] = yaml.safe_load((DOCKER / "docker-compose.yml").read_text())["services"]
TIMEOUT_S: Final = 90.0


def test_compose_file_gives_each_node_valid_options_its_own_volume_and_routes_to_all() -> None:
    routes = []
    ports = []
    for name, service in SERVICES.items():
        line = parse(shlex.split(service["command"].replace("/etc/stan", str(DOCKER))), FLAGS)
        evaluation = evaluate(line.given, {})
        assert (line.words, evaluation.warnings) == ((), ())
        options = evaluation.options
        group = name.partition("-")[0]
        assert options.cluster is not None
        assert (options.cluster.node_id, options.cluster.group) == (name, group)
        assert options.cluster.allow_add_remove_node  # else leaders cannot be spread
        assert options.cluster.peers == tuple(f"{group}-{number}" for number in (1, 2, 3))
        assert (options.dir, options.cluster.log_path) == ("/data/store", "/data/log")
        assert service["volumes"] == [f"{name}:/data", ".:/etc/stan:ro"]
        cluster = options.nats_settings["cluster"]
        assert isinstance(cluster, dict)
        routes.append((f"nats://{name}:{cluster['listen'].rpartition(':')[2]}", cluster["routes"]))
        if "ports" in service:
            client, monitoring = options.port, options.http_port
            assert service["ports"] == [
                f"${{STREAMING_BIND:-127.0.0.1}}:{client}:{client}",
                f"127.0.0.1:{monitoring}:{monitoring}",
            ]
            ports.append((client, name.partition("-")[2]))
    assert all(known == [own for own, _ in routes] for _, known in routes)
    assert ports == [(4222, "1"), (4223, "2"), (4224, "3")]  # the loss of a machine leaves two


def services_as_pods(names: Iterable[str], folder: Path, hosts: dict[str, str]) -> list[Pod]:
    """Convert the compose file's nodes to pods, replacing names with addresses and volumes with directories."""
    pods = []
    for name in names:
        shutil.copytree(DOCKER, folder / name)
        for file in (folder / name).glob("*.conf"):
            text = re.sub(r"(?<=//)[\w-]+", lambda match: hosts.get(match[0], match[0]), file.read_text())
            file.write_text(text.replace("/data", str(folder / name)))
        words = shlex.split(SERVICES[name]["command"].replace("/etc/stan", str(folder / name)))
        pods.append(Pod(name, tuple(words), dict(os.environ), {}))
    return pods


@pytest.mark.skipif(
    Capability.NAMESPACES in capabilities.missing(), reason=capabilities.missing().get(Capability.NAMESPACES, "")
)
@pytest.mark.timeout(300)
def test_compose_deployment_serves_both_cluster_groups_after_one_node_of_each_is_killed(tmp_path: Path) -> None:
    names = [name for name in SERVICES if not name.startswith("asia")]  # two groups are enough to test discovery
    with RunningPods(names, tmp_path) as pods:
        hosts = {name: place.host for name, place in pods.network.places.items()}
        for pod in services_as_pods(names, tmp_path, hosts):
            pods.start(pod)
        publish = (pods.network.places["eu-2"].url, "test-cluster", ("eu.orders", "us.orders"))
        pods.clients.call(publish_to_all(*publish), timeout_s=TIMEOUT_S)
        for name in ("eu-1", "us-1"):
            pods.processes[name].kill()
        pods.clients.call(publish_to_all(*publish), timeout_s=TIMEOUT_S)
        assert {name for name, pod in pods.processes.items() if not pod.is_running} == {"eu-1", "us-1"}


def release(group: str) -> list[Manifest]:
    """Render the chart with the values of one cluster group."""
    common, own = (yaml.safe_load((HELM / f"{name}.yaml").read_text()) for name in ("all", group))
    return render(merged(common, own), f"stan-{group}")


def merged(values: dict[str, Any], more: dict[str, Any]) -> dict[str, Any]:
    """Merge chart values as Helm merges values files."""
    both = {key: merged(values[key], more[key]) for key in values.keys() & more.keys() if isinstance(more[key], dict)}
    return values | more | both


def test_helm_releases_of_three_cluster_groups_are_valid_and_can_reach_each_other(tmp_path: Path) -> None:
    """Each Helm release needs NATS routes to all nine pods, and a NetworkPolicy that admits them."""
    releases = [release(group) for group in GROUPS]
    nodes = {f"nats://{pod}.{pod.rpartition('-')[0]}:6222" for objects in releases for pod in pod_names(objects)}
    for objects in releases:
        assert complaints(objects) == []
        text = the("ConfigMap", objects)["data"]["stan.conf"]
        routes = re.findall(r'"(nats://.*)"', text)
        assert (len(routes), set(routes)) == (9, nodes)
        *_, last = prepare(objects, tmp_path, hosts={}, secrets={})
        assert check_configuration(last) == (0, "nats-streaming-server: configuration is valid\n")
        _, from_nodes, _ = the("NetworkPolicy", objects)["spec"]["ingress"]
        assert from_nodes["from"] == [{"podSelector": {"matchLabels": {"app.kubernetes.io/name": "stan"}}}]


def test_anti_affinity_and_disruption_budgets_apply_to_each_cluster_group_separately() -> None:
    """One machine can therefore run a node of each cluster group, and can still be drained."""
    overlay = kustomization.build(ROOT / "deploy/k8s/overlays/three-groups")
    budgets = [one["spec"]["selector"] for one in overlay if one["kind"] == "PodDisruptionBudget"]
    selectors = []
    for objects in (*clusters(overlay), *(release(group) for group in GROUPS)):
        spec = the("StatefulSet", objects)["spec"]
        affinity = spec["template"]["spec"]["affinity"]["podAntiAffinity"]
        (term,) = affinity["requiredDuringSchedulingIgnoredDuringExecution"]
        assert term["labelSelector"] == spec["selector"]
        selectors.append(spec["selector"])
    assert budgets == selectors[:3]
    assert len({str(selector) for selector in selectors}) == 6
