"""Runs the table of the memory margin on a model of a node, in which every delivered byte stays in memory."""

from dataclasses import dataclass

import pytest

from server.broker.delivery.clients.memory_share import MemoryShare
from server.broker.delivery.clients.pacing import EVIDENCE_BYTES
from server.broker.delivery.clients.subscriber import ClientContact
from stan_common.memory_budget import MIB
from tests.support.checkers.memory_table import CELLS, Cell

IDLE_BYTES = 50 * MIB
"""The memory of a node without backlogs."""

STEP_BYTES = 200_000
"""The small messages that a subscriber is sent at once."""


@dataclass
class Node:
    limit_bytes: int
    other_bytes: int
    backlog_bytes: int = 0

    def used_bytes(self) -> int:
        return self.other_bytes + self.backlog_bytes


def deliver(cell: Cell) -> Node:
    """Send the subscribers all that their shares allow. A follower's only report precedes the deliveries."""
    node = Node(cell.limit_bytes, cell.occupied_bytes if cell.filler == "neighbour" else IDLE_BYTES)
    is_leader = cell.role == "leader"
    reports = [] if is_leader else [(node.limit_bytes, node.used_bytes())]
    share = MemoryShare(memory=node if is_leader else None, follower_memory=lambda: reports, monotonic_ns=lambda: 0)
    contacts = [ClientContact(number, f"client-{number}", "inbox", 0) for number in range(cell.subscribers)]

    step = max(STEP_BYTES // cell.message_bytes, 1)
    for sent in range(0, cell.count, step):
        size = min(step, cell.count - sent) * cell.message_bytes
        share.measure(cell.subscribers, step * cell.message_bytes)
        for contact in contacts:
            contact.transit_bytes += size
            node.backlog_bytes += size
            share.count_backlog(contact, max(contact.transit_bytes - EVIDENCE_BYTES, 0), 0)
        # A client waits only after the delivery that finds it above its share.
        if 0 < share.limit_bytes <= contacts[0].transit_bytes:
            break
    return node


@pytest.mark.spec("B485", "B486")
@pytest.mark.parametrize("cell", [cell for cell in CELLS if cell.filler == "backlogs"], ids=str)
def test_backlogs_leave_about_a_quarter_of_the_limit_for_other_work(cell):
    free_bytes = cell.limit_bytes - deliver(cell).used_bytes()
    # Each client gets two more steps at most, and its first MiB is not added to a follower's report.
    overrun_bytes = cell.subscribers * (2 * max(STEP_BYTES, cell.message_bytes) + EVIDENCE_BYTES)
    assert cell.limit_bytes // 4 - overrun_bytes <= free_bytes <= cell.limit_bytes // 4


@pytest.mark.spec("B485", "B486")
@pytest.mark.parametrize("cell", [cell for cell in CELLS if cell.filler == "neighbour"], ids=str)
def test_burst_that_fits_beside_a_neighbour_is_delivered(cell):
    burst_bytes = cell.subscribers * cell.count * cell.message_bytes
    required_bytes = burst_bytes if cell.must_deliver_all else burst_bytes // 2
    assert deliver(cell).backlog_bytes >= required_bytes
