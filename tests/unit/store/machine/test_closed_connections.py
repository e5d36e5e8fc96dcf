"""The record of closed connections, and the subscriptions of closed connections in a channel move."""

from dataclasses import replace

import pytest

from store.entries.operations import CloseClient, ConnectClient, SetMark
from store.machine import clients
from store.machine.closed_connections import DIGEST_BYTES, PAGE_BYTES, PAGES_MAX, ClosedConnections, split
from tests.unit.store.builders import SETUP, Machine, subscribe


@pytest.mark.spec("O790")
def test_oldest_page_is_dropped_when_the_record_is_full() -> None:
    record, changed = ClosedConnections(), set[int]()
    digests = [number.to_bytes(DIGEST_BYTES) for number in range(PAGES_MAX * PAGE_BYTES // DIGEST_BYTES + 1)]
    record.add(digests[:-1], set())
    assert digests[0] in record
    record.add(digests[-2:], changed)
    assert (changed, len(record.pages), digests[0] in record) == ({1, PAGES_MAX + 1}, PAGES_MAX, False)
    recent = list(split(record.recent()))
    assert recent == digests[-len(recent) :]


@pytest.mark.spec("O786")
def test_connection_marks_are_stored_in_the_order_last_set_until_they_are_cleared() -> None:
    """A mark makes a client's pings fail, because the cluster group may have lost the client's subscriptions."""
    mark, other = (1).to_bytes(DIGEST_BYTES), (2).to_bytes(DIGEST_BYTES)
    machine = Machine(*(SetMark(one, is_set=True) for one in (mark, other, mark)))
    assert machine.state.closed.pages == {1: other + mark}
    machine.apply(SetMark(other, is_set=False))
    assert (machine.state.closed.pages, other in machine.state.closed) == ({1: mark}, False)
    machine.apply(SetMark(mark, is_set=False))
    assert machine.state.closed.pages == {}


@pytest.mark.spec("O791")
def test_channel_move_closes_subscriptions_whose_connection_has_closed_at_the_recipient() -> None:
    """The cluster group that receives a channel may already have closed a subscriber's connection.

    The subscriptions that arrive with the channel must not pass to a later connection with the same client ID.
    """
    for successors in ([], [ConnectClient("me", b"later", "later", 1, 0, 0)]):
        donor = Machine(*SETUP, subscribe(1, durable="d"), subscribe(2)).state
        state = Machine(*SETUP, CloseClient("me"), *successors).state
        owner = replace(donor.clients["me"], subscription_ids={})
        clients.add_moved(state, [owner], list(donor.subscriptions.values()), 5)
        assert [(one.durable_name, one.is_online) for one in state.subscriptions.values()] == [("d", False)]
        assert [(one.conn_id, one.subscription_ids) for one in state.clients.values()] == [(b"later", {})] * len(
            successors
        )
