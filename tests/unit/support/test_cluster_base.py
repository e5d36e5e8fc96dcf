"""A leader counts only while a quorum confirms it, even before its log shows that the quorum is lost."""

import pytest

from tests.support.servers.log_reader import WaitError
from tests.support.servers.three_nodes import NO_QUORUM, ThreeNodes


@pytest.mark.slow
def test_leader_without_a_quorum_is_not_returned() -> None:
    with ThreeNodes(is_patient=True, monitoring=True) as nodes:
        assert all(node.is_ready() for node in nodes.nodes.values())
        leader, (first, second) = nodes.wait_leader(), nodes.followers()
        first.kill()
        assert nodes.wait_leader() is leader

        second.pause()
        with pytest.raises(WaitError, match="a leader with a quorum"):
            nodes.wait_leader(timeout_s=0.1)
        leader.wait_for_log(NO_QUORUM)
        assert not nodes.has_quorum(leader)

        second.resume()
        assert nodes.wait_leader().is_ready()
