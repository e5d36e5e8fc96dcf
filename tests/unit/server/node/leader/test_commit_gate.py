"""Results wait until the store has their entries durably (O522)."""

from types import SimpleNamespace

import pytest

from raft.node.proposals import Applied, Unknown
from server.node.leader.commit_gate import CommitGate


class Log:
    """A fake Raft log and store, in which the test decides when entries are applied and become durable."""

    def __init__(self):
        self.durable = 0
        self.waiting = []
        self.told = []
        self.fatal = []
        self.gate = CommitGate(
            SimpleNamespace(propose=self.propose, fail=self.fatal.append),
            SimpleNamespace(durable_index=lambda: self.durable),
        )

    def propose(self, parts, done, _made_of):
        self.waiting.append(done)
        return len(self.waiting)

    def send(self, name, *then):
        def done(outcome):
            self.told.append((name, outcome))
            for one in then:
                self.send(one)

        return self.gate.propose([b""], done)


def test_results_come_in_order_when_durable():
    log = Log()
    assert [log.send("a"), log.send("b"), log.send("c")] == [1, 2, 3]
    for number in range(2):
        log.waiting[number](Applied(number))
    log.gate.report_durable()
    assert log.told == []
    log.durable = 1
    log.gate.report_durable()
    assert log.told == [("a", Applied(0))]
    log.durable = 3
    log.gate.report_durable()
    assert log.told[1:] == [("b", Applied(1))]


def test_a_result_callback_may_propose_the_next_entry():
    log = Log()
    log.send("a", "b")
    log.waiting[0](Applied(None))
    log.durable = 1
    log.gate.report_durable()
    assert len(log.waiting) == 2


def test_exception_in_the_callback_of_a_committed_entry_stops_the_node():
    """A node that kept running would never answer the publishes in that entry."""
    log, error = Log(), RuntimeError("a bug")

    def done(_outcome):
        raise error

    log.gate.propose([b""], done)
    log.waiting[0](Applied(None))
    log.durable = 1
    log.gate.report_durable()
    assert log.fatal == [error]


@pytest.mark.spec("B402")
def test_entries_not_yet_on_disk_get_an_unknown_outcome_when_leadership_is_lost():
    """An entry can be applied before it is fsynced.

    A crash could still lose it, so it must not be reported as successful.
    """
    log = Log()
    for name in "abc":
        log.send(name)
    log.waiting[0](Applied(0))
    log.waiting[1](Unknown())
    assert log.told == [("a", Unknown()), ("b", Unknown())]
    log.gate.abandon()
    log.waiting[2](Unknown())
    log.durable = 3
    log.gate.report_durable()
    assert log.told[2:] == [("c", Unknown())]
