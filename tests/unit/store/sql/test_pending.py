"""Covers store/sql/pending.py: any progress is stored in few rows without changing its meaning (O561, O567)."""

from random import Random

import pytest

from store.sql.pending import ARRAY_MAX, FULL_REWRITE_MAX, ROWS_MAX, PendingTable


class Rows(dict):
    """The `SubsPending` table in memory, keyed by subscription and row."""

    def apply(self, changes):
        for key in [key for key in self if key[0] in changes.removed]:
            del self[key]
        for key in [key for key, row in self.items() if row[2] in changes.acked.get(key[0], ())]:
            del self[key]
        for row in changes.rows:
            assert row[:2] not in self
            self[row[:2]] = row
        return changes


@pytest.mark.spec("O567")
@pytest.mark.parametrize("is_caching", [True, False])
def test_pending_sequences_round_trip_with_and_without_sql_caching(is_caching):
    """With caching, pending sequences are stored as arrays in a few rows, and without it as one row each.

    Either mode reads the rows of the other.
    """
    random = Random(7)
    table, rows = PendingTable(is_caching=is_caching), Rows()
    pending, last, column = set(), 0, 0
    most = 0
    for _ in range(60):
        for _ in range(random.randint(1, 3)):
            sent = range(last + 1, last + random.choice([0, 5, 300]) + 1)
            last += len(sent)
            pending |= set(sent)
            acked_max = min(len(pending), random.choice([3, 1000]))
            pending -= set(random.sample(sorted(pending), random.randint(0, acked_max)))
            table.put(1, last, pending, 0)
        changes = rows.apply(table.take())
        column = changes.last_sent.get(1, column)
        most = max(most, len(rows))
        found = PendingTable(is_caching=not is_caching)
        assert found.recover(1, column, rows.values()) == (last, pending)
    assert not is_caching or most <= ROWS_MAX + 1 + len(pending) // ARRAY_MAX


def test_one_ack_does_not_rewrite_all_pending_messages():
    table, rows = PendingTable(is_caching=True), Rows()
    pending = set(range(1, 20 * FULL_REWRITE_MAX))
    table.put(1, max(pending), pending, 0)
    assert len(rows.apply(table.take()).rows) == -(-len(pending) // ARRAY_MAX)
    table.put(1, max(pending) + 1, pending - {5} | {max(pending) + 1}, 0)
    changes = rows.apply(table.take())
    assert changes.removed == set()
    ((_, _, _, _, added, acked),) = changes.rows
    assert (added, acked) == (f"[{max(pending) + 1}]".encode(), b"[5]")


def test_unchanged_progress_is_not_written():
    table = PendingTable(is_caching=True)
    table.put(1, 7, (), 7)
    assert table.take().rows == []
    table.put(1, 8, (), 7)
    assert table.take().rows == [(1, 1, 0, 8, None, None)]
    table.put(1, 8, (), 7)
    assert table.take().rows == []


@pytest.mark.parametrize("data", [b"{}", b"[1", b'["1"]', b"[0]", b"7"])
def test_damaged_arrays_of_pending_sequences_are_refused(data):
    with pytest.raises(ValueError, match=r"bytes are not an array of sequences|Expecting|delimiter"):
        PendingTable(is_caching=True).recover(1, 0, [(1, 1, 0, 9, data, None)])
