"""Fixtures shared by the tests of raft/: an event loop with a manual clock."""

import pytest

from raft.journal.log import Log
from tests.support.clocks.moved_loop import NS, MovedLoop
from tests.unit.raft.nodes import Nodes


@pytest.fixture
def loop():
    """Yield an event loop whose clock starts at 100 s, and fail the test if a callback raises."""
    loop = MovedLoop(100 * NS)
    yield loop
    assert loop.errors == []


@pytest.fixture
def three(loop):
    """Return a cluster of three nodes that has elected a leader."""
    nodes = Nodes(loop, "abc")
    nodes.leader()
    nodes.move(1)
    return nodes


@pytest.fixture
def new_log():
    """Return a factory for logs whose entries are all durable, as if recovered from a journal."""

    def make(entries=()):
        return Log(entries, term=entries[-1][2] if entries else 0)

    return make
