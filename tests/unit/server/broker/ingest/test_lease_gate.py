"""When the lease allows a leader to send output."""

import pytest

from server.broker.ingest.lease_gate import RECHECK_S, LeaseGate
from tests.support.moved_loop import MovedLoop


class Gate:
    def __init__(self):
        self.loop = MovedLoop()
        self.is_confirmed = True
        self.events = []
        self.gate = LeaseGate(
            lambda: self.is_confirmed,
            self.loop,
            lambda: self.events.append("held"),
            lambda: self.events.append("released"),
        )


@pytest.fixture
def gate():
    return Gate()


def test_hold_and_release_are_told_once(gate):
    """B401: each change triggers one callback, however often the node reports it."""
    for call in ("resume", "suspend", "suspend", "resume", "resume", "suspend"):
        getattr(gate.gate, call)()
    assert gate.events == ["held", "released", "held"]
    assert not gate.gate.confirm()
    assert gate.loop.timers() == []


def test_a_no_holds_before_the_node_has_noticed(gate):
    """B401: output is buffered from the first failed lease check, even before the node's timer has fired.

    After the process was paused, a loop iteration may begin before that timer runs.
    """
    assert gate.gate.confirm()
    gate.is_confirmed = False
    assert not gate.gate.confirm()
    assert not gate.gate.is_open
    gate.is_confirmed = True
    assert not gate.gate.confirm()  # not before the release
    gate.gate.resume()
    assert gate.gate.confirm()
    assert gate.events == ["held", "released"]
    assert gate.loop.timers() == []


def test_node_that_never_noticed(gate):
    """B401: the majority confirmed it before the node saw that it had not: nobody will call `resume`."""
    gate.is_confirmed = False
    gate.gate.confirm()
    gate.loop.move(3.5 * RECHECK_S)
    assert gate.events == ["held"]
    gate.is_confirmed = True
    gate.loop.move(RECHECK_S)
    assert gate.events == ["held", "released"]
    assert gate.loop.timers() == []


def test_hold_of_the_node_lasts_until_its_release(gate):
    """B401: once the node has said so, only the node ends it."""
    gate.is_confirmed = False
    gate.gate.confirm()
    gate.gate.suspend()
    gate.is_confirmed = True
    gate.loop.move(10)
    assert gate.events == ["held"]
    gate.gate.resume()
    assert gate.events == ["held", "released"]


@pytest.mark.parametrize("state", ["open", "held", "doubted"])
def test_end_is_for_good(gate, state):
    """B395: after the end no timer remains, no callback runs, and the gate never reopens."""
    if state == "held":
        gate.gate.suspend()
    if state == "doubted":
        gate.is_confirmed = False
        gate.gate.confirm()
    told = list(gate.events)
    gate.gate.end()
    gate.is_confirmed = True
    for call in ("resume", "suspend", "confirm", "resume"):
        getattr(gate.gate, call)()
    gate.loop.move(10)
    assert not gate.gate.is_open
    assert gate.events == told
    assert gate.loop.timers() == []
