"""Covers the log lines of raft/consensus/admission.py that operators act on."""

import pytest

from tests.unit.raft.nodes import Nodes


@pytest.mark.spec("O403")
def test_new_member_is_logged_only_once_the_change_is_committed(loop, caplog):
    """An operator may rely on the log line "becomes a member" to stop another node without losing the quorum."""
    caplog.set_level("INFO")
    nodes = Nodes(loop, "abc")
    leader = nodes.leader()
    followers = [machine for machine in nodes.machines.values() if machine is not leader]
    new = nodes.start("d", ())
    new.node.set_hello_targets(list("abc"))
    nodes.move(1)
    for follower in followers:
        follower.disk.is_held = True
    leader.node.admit(new.me, lambda _refusal: None)
    nodes.move(0.2)
    assert "configuration proposed members=a, b, c, d" in caplog.text
    assert "becomes a member" not in caplog.text
    for follower in followers:
        follower.disk.release()
    nodes.move(1)
    assert caplog.text.count('node "d" has caught up and becomes a member') == 1
