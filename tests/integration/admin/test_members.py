"""`stan-admin status` and `top` list every member of a real cluster, given the address of one node."""

import pytest

from tests.support.commands.admin_process import in_process
from tests.support.network.ports import free_port
from tests.support.servers.three_nodes import ThreeNodes


def states(*command):
    """Return the first word of the state in each row of the table of nodes, by node ID."""
    rows = [line.split() for line in in_process(*command).out.splitlines()]
    return {row[0]: row[1] for row in rows if row and row[0] in ("a", "b", "c")}


@pytest.mark.full
@pytest.mark.spec("O1190", "O1191")
def test_one_address_shows_every_member_while_nodes_fail():
    nodes = ThreeNodes(is_patient=True)
    for node in nodes.nodes.values():
        node.monitoring_port = free_port()
    with nodes:
        leader = nodes.wait_leader()
        asked, other = nodes.followers()
        status = ("status", "--monitor", asked.monitoring_url)
        expected = {leader.node_id: "leader", asked.node_id: "follower", other.node_id: "follower"}
        nodes.wait_until(lambda: states(*status) == expected, "all members are listed")
        nodes.wait_until(lambda: states("status", "--monitor", leader.monitoring_url) == expected, "all have reported")

        other.kill()
        expected[other.node_id] = "unreachable"
        nodes.wait_until(lambda: states(*status) == expected, "the dead member is listed")
        assert states("top", "--count", "1", "--interval", "0.1", "--monitor", asked.monitoring_url) == expected
        done = in_process(*status, "--json")
        assert (done.status, len(done.document), len(done.document[0]["other_members"])) == (0, 1, 2)

        leader.kill()
        nodes.wait_until(lambda: list(states(*status).values()).count("unreachable") == 2, "the quorum is lost")
        both = in_process(*status, "--monitor", leader.monitoring_url)
        assert both.status == 1
        assert [line.split()[0] for line in both.out.splitlines()[1:4]] == [
            node.node_id for node in (asked, leader, other)
        ]


@pytest.mark.linux
@pytest.mark.spec("O1129")
def test_member_that_has_never_responded_fails_the_status():
    with ThreeNodes(is_patient=True) as nodes:
        server = ("--server", f"local://{nodes.wait_leader().pid}")
        assert "does not respond" in in_process("cluster", "add", "retired", *server).out

        done = in_process("status", "--fail-on-error", *server)
        assert (done.status, 'error: node "retired": the leader cannot reach it' in done.out) == (1, True), done
