"""docker-compose.yml defines three nodes whose command lines are valid and consistent with each other."""

import re
import shlex
from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.config.models.model import Evaluation
from tests.support.compose_file import read_compose, read_nodes

ROOT = Path(__file__).parents[3]
FILE = ROOT / "docker-compose.yml"
COMPOSE = read_compose(FILE)
NODES = ("node-1", "node-2", "node-3")


def services() -> dict[str, dict]:
    """Return the services of the nodes, by name."""
    return read_nodes(FILE)


def command(service: dict) -> list[str]:
    """Return the arguments of a service's command."""
    return shlex.split(service["command"])


def evaluated(service: dict) -> Evaluation:
    """Parse a service's command with the server's own parser."""
    line = parse(command(service), FLAGS)
    assert line.words == ()
    return evaluate(line.given, {})


def test_three_nodes_have_commands_that_differ_only_in_the_node_id() -> None:
    """O274: each service's name is its node ID."""
    assert tuple(services()) == NODES
    for name, service in services().items():
        options = evaluated(service).options
        assert options.cluster is not None
        assert options.cluster.node_id == name
    assert len({re.sub(r"(?<=-cluster_node_id )\S+", "", " ".join(command(one))) for one in services().values()}) == 1


@pytest.mark.parametrize("name", NODES)
def test_each_node_has_a_valid_command_with_a_file_store_and_all_nodes_as_peers_and_routes(name: str) -> None:
    evaluation = evaluated(services()[name])
    assert evaluation.warnings == ()
    options = evaluation.options
    assert options.cluster is not None
    assert options.cluster.peers == NODES
    assert options.store == "FILE"
    cluster = options.nats_settings["cluster"]
    assert isinstance(cluster, dict)
    port = cluster["listen"].rpartition(":")[2]
    assert cluster["routes"] == [f"nats://{node}:{port}" for node in NODES]
    assert options.nats_urls == ()


@pytest.mark.parametrize("name", NODES)
def test_each_node_keeps_its_store_and_raft_log_on_its_own_volume(name: str) -> None:
    """O409, O417."""
    (mount,) = services()[name]["volumes"]
    volume, place = mount.split(":")
    assert volume in COMPOSE["volumes"]
    assert [volume in " ".join(other["volumes"]) for other in services().values()].count(True) == 1
    options = evaluated(services()[name]).options
    assert options.cluster is not None
    for directory in (options.dir, options.cluster.log_path):
        assert Path(directory).is_relative_to(place)
    assert options.dir != options.cluster.log_path


def test_published_ports_map_to_each_nodes_client_and_monitoring_ports() -> None:
    """Each node has its own host ports. Monitoring is published on loopback only."""
    outside = []
    for service in services().values():
        options = evaluated(service).options
        client, monitoring = service["ports"]
        assert client.split(":")[-1] == str(options.port)
        assert monitoring.startswith("127.0.0.1:")
        assert monitoring.split(":")[-1] == str(options.http_port)
        outside += [client.split(":")[-2], monitoring.split(":")[-2]]
    assert outside == ["4222", "8222", "4223", "8223", "4224", "8224"]


@pytest.mark.parametrize("name", NODES)
def test_containers_restart_and_have_time_for_a_graceful_stop(name: str) -> None:
    """Shutdown transfers leadership and closes the store, which may take longer than Docker's default 10 seconds."""
    service = services()[name]
    assert service["image"] == "${STREAMING_IMAGE:-nats-streaming-server}"
    assert service["restart"] == "unless-stopped"
    assert service["stop_grace_period"] == "30s"


def test_monitoring_profile_adds_prometheus_and_grafana() -> None:
    """Prometheus scrapes every node's monitoring port, and the files that both services mount exist."""
    extra = {name: one for name, one in COMPOSE["services"].items() if name not in NODES}
    assert set(extra) == {"prometheus", "grafana"}
    for service in extra.values():
        assert service["profiles"] == ["monitoring"]
        sources = [mount.split(":")[0] for mount in service["volumes"]]
        assert [name for name in sources if name.startswith(".") and not (ROOT / name).is_file()] == []
    targets = re.findall(r"- (\S+):(\d+)$", (ROOT / "deploy/monitoring/prometheus.yml").read_text(), re.MULTILINE)
    assert targets == [(name, str(evaluated(service).options.http_port)) for name, service in services().items()]
