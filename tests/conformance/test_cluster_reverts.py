"""Nodes whose volumes are restored from snapshots (O656)."""

from pathlib import Path

import pytest

from server.monitoring.node_status import DIVERGED
from tests.conformance.revert_steps import fork, monitored, numbered, publish, stop, wait_messages, wait_problems
from tests.support.commands.admin_process import in_process
from tests.support.monitoring.pages import fetch
from tests.support.servers.server_process import SIGTERM_STATUS

pytestmark = pytest.mark.slow


@pytest.mark.spec("O656")
def test_node_whose_committed_log_diverged_is_reported_and_rejoins_once_wiped(tmp_path: Path) -> None:
    """Until it is wiped, it keeps its data and is not ready, even if it restarts while its peers are down."""
    with monitored() as nodes:
        fork(nodes, tmp_path)
        odd = nodes["c"]
        odd.spawn()
        for node in nodes.running:
            wait_problems(node, ("diverged", "c"))
        status = in_process("status", "--monitor", ",".join(node.monitoring_url for node in nodes.running))
        (error,) = [line for line in (status.out + status.err).splitlines() if line.startswith("error:")]
        assert (status.status, "manual repair a-diverged-node" in error) == (1, True)
        assert publish(nodes, range(106, 107)) == numbered(range(1, 21), range(101, 107))

        stop(nodes)
        odd.spawn()
        wait_problems(odd, ("diverged", "c"))
        wait_messages(odd, 60)
        ready = fetch(f"{odd.monitoring_url}/healthz?kind=ready")
        assert (ready.status, DIVERGED in ready.text) == (503, True)

        assert odd.stop() == SIGTERM_STATUS
        odd.wipe()
        for node in nodes.nodes.values():
            node.spawn()
        wait_messages(odd, 26)
        wait_problems(odd)


@pytest.mark.spec("O656")
@pytest.mark.full
def test_cluster_can_be_restored_from_a_backup_of_the_diverged_node(tmp_path: Path) -> None:
    with monitored() as nodes:
        fork(nodes, tmp_path)
        odd, backup = nodes["c"], str(tmp_path / "c.backup")
        odd.spawn()
        wait_problems(odd, ("diverged", "c"))
        stop(nodes)
        assert in_process("backup", "--survivor", "--dir", str(odd.directory), backup).status == 0
        for node in nodes.nodes.values():
            node.wipe()
        place = ("--dir", str(odd.directory), "--node-id", "c", "--log-path", str(odd.log_path))
        assert in_process("restore", backup, "--clustered", *place).status == 0
        for node in nodes.nodes.values():
            node.spawn()
        assert publish(nodes, range(61, 62), then_stored=61) == numbered(range(1, 62))
