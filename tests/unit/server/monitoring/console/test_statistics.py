"""Covers server/monitoring/console/statistics.py."""

from dataclasses import astuple, replace

import pytest

from raft.engine import Role
from raft.node.statistics import NodeStatistics
from server.config.units import SECOND_NS
from server.monitoring.console.statistics import HISTORY_INTERVAL_S, SAMPLES_MAX, STALE_NS, History
from server.monitoring.status.view import members
from tests.support.monitoring_source import GROUPED, TRAFFIC
from tests.unit.server.monitoring.overview_harness import LEADER, STORAGE, Node
from tests.unit.server.monitoring.page_harness import ORDERS
from tests.unit.store.builders import messages

RATES = ("stored_per_s", "in_bytes_per_s", "out_msgs_per_s", "out_bytes_per_s", "redelivered_per_s", "journal_write_ms")


def rates(node: Node) -> tuple[float | None, ...]:
    """Return the rates in the node's next event."""
    event = node.event()
    return tuple(event[name] for name in RATES)


def test_sums() -> None:
    """The event reports the same totals as the monitoring endpoints."""
    event = Node().event()
    assert (event["cluster_id"], event["role"], event["node_id"], event["problem"]) == ("orders", "Leader", "b", "")
    assert (event["clients"], event["subscriptions"], event["channels"]) == (2, 7, 4)
    assert (event["total_msgs"], event["total_bytes"], event["pending"], event["stalled"]) == (13, 858, 9, 1)


def test_group() -> None:
    """O474: told only by those that have one."""
    node = Node()
    assert "cluster_group" not in node.event()
    node.source.current = GROUPED
    assert node.event()["cluster_group"] == "eu"


def test_rates_are_those_since_the_last_event() -> None:
    """The first event has none; then, in 2 s: 4 messages stored, 10 sent, 3 writes that took 6 ms together."""
    node = Node()
    assert rates(node) == (None,) * 6
    node.now_ns += 2 * SECOND_NS
    node.machine.publish(ORDERS, messages(11, 4))
    node.source.counters = replace(TRAFFIC, in_bytes=TRAFFIC.in_bytes + 50, out_msgs=TRAFFIC.out_msgs + 10)
    node.source.rest = replace(
        node.source.rest, storage=replace(STORAGE, journal_sync_count=13, journal_sync_ns=16_000_000)
    )
    assert rates(node) == (2.0, 25.0, 5.0, 0.0, 0.0, 2.0)
    node.now_ns += SECOND_NS
    assert rates(node) == (0.0, 0.0, 0.0, 0.0, 0.0, None)


def test_rates_after_a_pause() -> None:
    """After a period without readers, the activity in that period is not shown as the current rate."""
    node = Node()
    node.event()
    node.now_ns += STALE_NS + 1
    assert rates(node) == (None,) * 6


def test_rates_of_a_follower() -> None:
    """O322: it has no clients' traffic, and knows what is stored; not before it has caught up."""
    node = Node()
    node.source.rest = replace(node.source.rest, delivery=None, is_caught_up=False)
    node.event()
    for is_caught_up, stored in ((True, None), (True, 0.0), (False, None)):
        node.source.rest = replace(node.source.rest, is_caught_up=is_caught_up)
        node.now_ns += SECOND_NS
        assert rates(node)[:4] == (stored, None, None, None)


def test_before_recovery() -> None:
    """O310: with what is known."""
    node = Node()
    node.source.known = None
    node.source.process = replace(node.source.process, is_recovered=False)
    event = node.event()
    assert (event["channels"], event["problem"]) == (0, "the state is not recovered yet")


def test_shortage_of_space_is_a_problem() -> None:
    """O602: the console shows it although the node is ready."""
    node = Node()
    node.source.process = replace(node.source.process, space_shortage="no room")
    assert node.event()["problem"] == "no room"


@pytest.mark.parametrize(
    ("raft", "node_id", "expected"),
    [
        (LEADER, "b", [("a", "Follower", True, 2), ("b", "Leader", True, 1), ("c", "Follower", False, 15)]),
        (
            replace(LEADER, role=Role.FOLLOWER, peers=()),
            "a",
            [("a", "Follower", True, 1), ("b", "Leader", True, None), ("c", "", None, None)],
        ),
        (
            replace(LEADER, role=Role.CANDIDATE, peers=(), leader_id=None, members=()),
            "a",
            [("a", "Candidate", True, 1)],
        ),
    ],
    ids=["leader", "follower", "alone"],
)
def test_members(raft: NodeStatistics, node_id: str, expected: list[tuple[object, ...]]) -> None:
    """A leader hears of all nodes, a follower of its leader; nothing is guessed."""
    assert [astuple(member) for member in members(raft, node_id)] == expected


def test_the_last_hour_is_kept() -> None:
    """O353: the newest sample is last, and an idle interval has the rate 0."""
    node = Node()
    history = History(node.source, lambda: node.now_ns)
    for number in range(SAMPLES_MAX + 5):
        node.now_ns += HISTORY_INTERVAL_S * SECOND_NS
        if number == SAMPLES_MAX + 3:
            node.machine.publish(ORDERS, messages(11, 4))
            node.source.rest = replace(node.source.rest, raft=replace(LEADER, last_applied=18))
        list(history.sample())
    found = history.document()
    assert found["stored_per_s"] == [0] * (SAMPLES_MAX - 2) + [0.4, 0]
    assert (found["at"][0], found["at"][-1]) == (found["now"] - 3600 + HISTORY_INTERVAL_S, found["now"])
