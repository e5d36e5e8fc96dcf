"""Covers raft/consensus/sender.py and raft/consensus/replica.py when a follower has lost acknowledged entries."""

import pytest

from raft.journal.log import Log
from tests.unit.raft.replicas import Replicas, Store, member


@pytest.mark.spec("O418")
def test_follower_that_lost_its_last_entries_catches_up():
    """Without fsync, a power failure can lose entries that the follower has acknowledged to the same leader."""
    replicas = Replicas()
    a = replicas.elect("a")
    a.propose("x", "y", "z")
    replicas.settle()
    assert replicas["c"].log[-1][1] == a.log[-1][1]
    old = replicas["c"]
    cut = old.log[:3]
    replicas.start("c", Log(cut, term=old.consensus.term), Store(2, 0, "abc"))
    a.replica.connected(member("c"))
    replicas["c"].replica.connected(member("a"))
    replicas.move(5.0)
    assert replicas["c"].log[-1][1] == a.log[-1][1]
