"""Covers server/monitoring/console/history.py."""

from dataclasses import replace

from server.config.units import SECOND_NS
from server.monitoring.console.history import INTERVAL_S, SAMPLES_MAX, History
from tests.unit.server.monitoring.overview_harness import LEADER, Node
from tests.unit.server.monitoring.page_harness import ORDERS
from tests.unit.store.builders import messages


def test_the_last_hour_is_kept() -> None:
    """O353: the newest sample is last, and an idle interval has the rate 0."""
    node = Node()
    history = History(node.source, lambda: node.now_ns)
    for number in range(SAMPLES_MAX + 5):
        node.now_ns += INTERVAL_S * SECOND_NS
        if number == SAMPLES_MAX + 3:
            node.machine.publish(ORDERS, messages(11, 4))
            node.source.rest = replace(node.source.rest, raft=replace(LEADER, last_applied=18))
        list(history.sample())
    found = history.document()
    assert found["stored_per_s"] == [0] * (SAMPLES_MAX - 2) + [0.4, 0]
    assert (found["at"][0], found["at"][-1]) == (found["now"] - 3600 + INTERVAL_S, found["now"])
