"""Two of three nodes return without their data, as pods without persistent volumes do."""

import asyncio
import re
import shlex
import subprocess
import sys

import pytest

from tests.conformance.revert_steps import monitored, publish, wait_document
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.servers.server_process import REPOSITORY
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes

pytestmark = pytest.mark.slow


def run_from_manual(command: str, node: ClusterNode, stdin: bytes = b"") -> bytes:
    """Run the script with `command` that the manual passes to `kubectl exec`, on the directories of `node`."""
    page = (REPOSITORY / "docs/operate/repair.md").read_text(encoding="utf-8")
    (script,) = [one for one in re.findall(r"sh -ec '(.*?)'", page, re.DOTALL) if command in one]
    for documented, actual in (
        ("stan-admin", f"{shlex.quote(sys.executable)} -m server.admin"),
        ("/data/stan/store", shlex.quote(str(node.directory))),
        ("/data/stan/logs", shlex.quote(str(node.log_path))),
        ("/data/stan", shlex.quote(str(node.home))),
        ("$POD_NAME", node.node_id),
    ):
        script = script.replace(documented, actual)
    return subprocess.run(["sh", "-ec", script], input=stdin, stdout=subprocess.PIPE, cwd=REPOSITORY, check=True).stdout


async def evict_during_a_publish(nodes: ThreeNodes, pods: list[ClusterNode]) -> None:
    """Leave the leader with an entry that it cannot commit, for which an ordinary backup would wait in vain."""
    async with await RawClient.connect(nodes.url, "late", cluster_id=nodes.cluster_id) as client:
        for pod in pods:
            pod.kill()
        await asyncio.wait([client.publish_nowait("other", b"uncertain")], timeout=0.1)
    for pod in pods:
        pod.wipe()
        pod.spawn()


@pytest.mark.spec("O654")
def test_every_node_names_the_survivor_and_the_manual_recovers_without_stopping_it() -> None:
    with monitored() as nodes:
        stored = publish(nodes, range(1, 4))  # a publish that is retried may be stored twice
        survivor, (first, second) = nodes.wait_leader(), nodes.followers()
        asyncio.run(evict_during_a_publish(nodes, [first, second]))
        cause = (
            f'nodes "{first.node_id}", "{second.node_id}" restarted with empty directories and cannot vote.'
            f' The data is on node "{survivor.node_id}"'
        )
        for node in nodes.running:
            node.wait_for_log(cause)
            shown = " ".join(in_process("status", "--monitor", node.monitoring_url).out.split())
            assert cause in shown
            assert "manual repair pods-without-persistent-volumes" in shown

        run_from_manual("stan-admin restore", first, run_from_manual("stan-admin backup", survivor))
        first.stop()
        first.spawn()
        wait_document(second, "serverz", lambda page: page["total_msgs"] >= len(stored))
        assert survivor.is_running
        survivor.stop()
        survivor.wipe()
        survivor.spawn()
        assert publish(nodes, range(4, 5))[: len(stored)] == stored
        wait_document(survivor, "serverz", lambda page: page["total_msgs"] > len(stored))
