"""An unmodified client library uses a cluster of three real processes, whose leader is killed."""

from dataclasses import replace

import pytest

from tests.support.clients.builds import python_client
from tests.support.clients.failovers import kill_leader, loaded
from tests.support.servers.three_nodes import NO_QUORUM, ThreeNodes, bad_lines


@pytest.mark.spec("B390", "B394")
def test_every_acked_message_arrives_when_the_leader_is_killed_under_load() -> None:
    program = python_client()
    program = replace(program, environment={**program.environment, "CLIENT_TIMEOUT_S": "8"})
    with ThreeNodes(is_patient=True) as nodes:
        with loaded(program, nodes, "orders"):
            kill_leader(nodes)
        assert bad_lines(nodes.nodes.values(), allowed=[NO_QUORUM]) == []
