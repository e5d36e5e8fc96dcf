"""An export's Raft log is ahead of every older data directory of the original server, so that it wins elections."""

import pytest

from store.machine.state import Origin
from store.original import export
from store.original.bolt import LEAF_ITEMS, BoltFile, bolt_file

NOW_NS = 1_800_000_000 * 10**9
SECOND_NS = 10**9


@pytest.mark.parametrize("count", [0, 1, LEAF_ITEMS, LEAF_ITEMS + 1, 70_000])
def test_exported_boltdb_file_can_be_read_back(count):
    """One case has many keys, because the element count of a Bolt page has only 16 bits."""
    items = {f"channel.{number}".encode(): number.to_bytes(8) for number in range(count)}
    file = BoltFile(bolt_file({b"other": {b"key": b"value"}, b"many": items}), "raft.log")
    assert list(file.items(b"many")) == sorted(items.items())
    assert list(file.items(b"other")) == [(b"key", b"value")]


@pytest.mark.spec("O806")
@pytest.mark.parametrize("now_ns", [0, NOW_NS])
def test_exported_log_position_exceeds_the_imported_one_with_any_clock(now_ns):
    assert export.log_position(None, now_ns) > 10**12
    first = export.log_position(Origin(7, 10**10), NOW_NS)
    for origin in (Origin(first + 10**7, first), Origin(first, first + 10**9)):
        assert export.log_position(origin, now_ns) > max(origin.term, origin.index) + 100_000


@pytest.mark.spec("O806")
def test_later_export_has_a_higher_raft_index_than_an_earlier_one_can_have_reached():
    """An export converts the store to the original server's format.

    A node that still has an earlier export must not win an election. The Raft index is therefore derived from the
    clock, and grows by more than 100,000 per second.
    """
    first, second = (export.log_position(Origin(7, 900), NOW_NS + seconds * SECOND_NS) for seconds in (0, 60))
    assert second > first + 60 * 100_000
