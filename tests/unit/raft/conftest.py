"""Fixtures shared by the tests of raft/: an event loop with a manual clock."""

import pytest

from raft.journal.log import Log
from tests.support.moved_loop import NS, MovedLoop
from tests.unit.raft.nodes import Nodes


@pytest.fixture
def loop():
    """A loop at time 100 s, on which no callback may fail."""
    loop = MovedLoop(100 * NS)
    yield loop
    assert loop.errors == []


@pytest.fixture
def three(loop):
    """Three nodes, one of which leads."""
    nodes = Nodes(loop, "abc")
    nodes.leader()
    nodes.move(1)
    return nodes


@pytest.fixture
def new_log():
    """Creates a log as if recovered from a journal, with the given entries all durable."""

    def make(entries=()):
        return Log(entries, term=entries[-1][2] if entries else 0)

    return make
