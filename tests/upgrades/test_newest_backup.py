"""The cluster's newest backup is known in a cluster with the last release."""

import json

import pytest

from server.storage.directory.last_backup import CLUSTER_BACKUP_FILE
from tests.support.commands.admin_process import in_process
from tests.support.servers.releases import admin_of, former
from tests.support.servers.three_nodes import ThreeNodes

__all__ = ["former"]


def has_record(node):
    return any(node.log_path.rglob(CLUSTER_BACKUP_FILE))


def status(node):
    """Return the node's row, whatever the exit status, which is 1 during an election."""
    (row,) = json.loads(in_process("status", "--json", "--monitor", node.monitoring_url).out)
    return row


@pytest.mark.spec("O1455")
def test_backup_of_a_node_of_the_last_release_is_remembered_and_permits_a_downgrade(former, tmp_path):
    cluster = ThreeNodes(is_patient=True, monitoring=True)
    old, new, downgraded = cluster.nodes.values()
    old.fork_host = former.host
    with cluster:
        done = admin_of(former, "backup", "--dir", str(old.directory), str(tmp_path / "backup"))
        assert done.status == 0, done
        cluster.wait_until(lambda: has_record(downgraded) and has_record(new), "the record")

        downgraded.stop()
        downgraded.fork_host = former.host
        downgraded.spawn()
        cluster.wait_ready()
        cluster.wait_until(lambda: status(new)["newest_backup_node"] == old.node_id, "the backup")
        time_s = status(old)["last_backup"]
        old.kill()
        assert status(new)["newest_backup"] == status(downgraded)["newest_backup"] == time_s
