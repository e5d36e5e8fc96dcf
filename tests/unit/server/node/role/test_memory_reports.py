"""Covers server/node/role/memory_reports.py."""

from types import SimpleNamespace

import pytest

from server.node.role.memory_reports import INTERVAL_S, MemoryReports
from stan_common.memory_budget import MIB
from tests.support.clocks.moved_loop import NS, MovedLoop
from tests.unit.raft.nodes import Nodes


@pytest.mark.spec("B486")
def test_leader_receives_the_rounded_usage_of_the_nodes_that_have_a_limit():
    nodes = Nodes(loop := MovedLoop(100 * NS), "abc")
    leader = nodes.leader()
    limited, unlimited = nodes.followers(leader)
    memory = SimpleNamespace(limit_bytes=256 * MIB, used_bytes=lambda: 65 * MIB)
    MemoryReports(memory, limited.node, loop).start()
    MemoryReports(None, unlimited.node, loop).start()
    reports = MemoryReports(None, leader.node, loop)
    nodes.move(INTERVAL_S)
    assert reports.received() == [(256 * MIB, 72 * MIB)]

    memory.used_bytes = lambda: 2**60
    nodes.move(2 * INTERVAL_S)
    assert reports.received() == [(256 * MIB, 256 * MIB)]

    memory.limit_bytes = 8192 * MIB
    memory.used_bytes = lambda: 7999 * MIB
    nodes.move(2 * INTERVAL_S)
    assert reports.received() == [(8192 * MIB, 8000 * MIB)]
