"""Tracks the contents of the SubsPending table and computes the changes that record delivery progress. Pure.

The original writes the table in two formats (O567); this module reads both. With caching, a row holds JSON arrays of
the sequences that became pending and that were acknowledged since the previous row. Without caching, each pending
sequence has its own row.

This module writes the configured format. With caching it normally rewrites the whole pending set. For a large set it
appends only the changes, until too many rows have accumulated.

The table also stores the *counters* of each subscription and queue group: `tallies`, how often each pending message was
delivered, and `lost`, how many messages limits removed before they were acknowledged. They do not fit in the
subscription's row, which is limited to 64 KiB in the original's MySQL schema. Their rows use a `subid` that no
subscription has, so the original ignores them. The `delays` are stored like the tallies.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Final

from store.machine.state import Consumer, QueueGroup, State

PendingRow = tuple[int, int, int, int, bytes | None, bytes | None]
"""A row of SubsPending, with the columns subid, row, seq, lastsent, pending and acks."""

COLUMNS: Final = ("subid", "row", "seq", "lastsent", "pending", "acks")

FULL_REWRITE_MAX: Final = 512
"""Size up to which a subscription's pending set is rewritten in full on every change."""

DELTA_DIVISOR: Final = 4
"""A large pending set is also rewritten in full if more than 1/DELTA_DIVISOR of it has changed."""

ROWS_MAX: Final = 32
"""Number of SubsPending rows of one subscription at which they are replaced by a full rewrite of its pending set."""

ARRAY_MAX: Final = 2000
"""Maximum number of sequences in one JSON array. The original's MySQL schema limits a value to 64 KiB."""

COUNTS_SUBID: Final = 1 << 62
"""Offset added to a subscription or queue group ID to form the `subid` of the rows for its counters."""

DELAYS_SUBID: Final = 3 << 61
"""The same offset for the rows of delays. A release without delays finds no owner for these rows, and deletes them."""

LOST_ROW: Final = 1
"""The `row` value of the counter row that stores the number of lost messages, in its `lastsent` column.

Its `pending` column holds a queue group's peak total MaxInflight in decimal.
"""

FIRST_PAGE_ROW: Final = 2
"""The `row` value of page 0 of the tallies or delays. Each page is the `pending` column of one row."""

Rows = dict[tuple[int, int], tuple[int, bytes | None]]
"""The `lastsent` and `pending` columns of one subscription's or queue group's counter rows, by `subid` and `row`.

The `seq` column repeats the row number, because rows are deleted by `seq`.
"""


@dataclass(slots=True)
class _Written:
    """What the table stores of one subscription's pending set. With `is_single`, each sequence has its own row."""

    last_sent: int
    pending: frozenset[int]
    next_row: int
    row_count: int
    is_single: bool


@dataclass(slots=True)
class PendingChanges:
    """The changes that one transaction makes to SubsPending. Deletes run before inserts."""

    removed: set[int] = field(default_factory=set)
    """IDs of the subscriptions whose rows are all deleted."""
    acked: dict[int, list[int]] = field(default_factory=dict)
    """Acknowledged sequences whose rows are deleted, by subscription ID."""
    rows: list[PendingRow] = field(default_factory=list)
    last_sent: dict[int, int] = field(default_factory=dict)
    """New values for the lastsent column of Subscriptions, by subscription ID."""


class PendingTable:
    """Computes the row changes for the pending sets. They accumulate until `take` returns them for a transaction."""

    def __init__(self, *, is_caching: bool) -> None:
        self._is_caching = is_caching
        self._written: dict[int, _Written] = {}
        self._changes = PendingChanges()
        self._rows: dict[int, list[PendingRow]] = {}
        """Rows for the next transaction to insert, by subscription ID. Until then, later changes may replace them."""

    def take(self) -> PendingChanges:
        changes, self._changes = self._changes, PendingChanges()
        rows, self._rows = self._rows, {}
        changes.rows = [*some for some in rows.values()]
        return changes

    def recover(self, subscription_id: int, last_sent: int, rows: Iterable[PendingRow]) -> tuple[int, frozenset[int]]:
        """Load a subscription's stored rows, and return its last sent sequence and its pending sequences.

        `last_sent` is the value from its row in Subscriptions. Raises ValueError for a malformed array.
        """
        pending: set[int] = set()
        row_count = next_row = 0
        is_single = True
        for _, row, seq, row_last_sent, added, acked in sorted(rows, key=lambda stored_row: stored_row[1]):
            row_count += 1
            next_row = row + 1
            last_sent = max(last_sent, seq, row_last_sent)
            if seq:
                pending.add(seq)
            else:
                is_single = False
                pending.update(decode_array(added))
                pending.difference_update(decode_array(acked))
        last_sent = max(last_sent, max(pending, default=0))
        written = _Written(last_sent, frozenset(pending), next_row, row_count, is_single)
        self._written[subscription_id] = written
        return last_sent, written.pending

    def put(self, subscription_id: int, last_sent: int, pending: Iterable[int], stored_last_sent: int) -> None:
        """Prepare the row changes that store a subscription's last sent sequence and its pending set.

        `stored_last_sent` is the lastsent column of its Subscriptions row, the baseline if it is not tracked yet.
        """
        wanted = frozenset(pending)
        written = self._written.get(subscription_id)
        if written is None:
            written = _Written(stored_last_sent, frozenset(), 1, 0, not self._is_caching)
            self._written[subscription_id] = written
        if written.last_sent == last_sent and written.pending == wanted:
            return
        if self._is_caching:
            self._put_arrays(subscription_id, written, last_sent, wanted)
        else:
            self._put_single(subscription_id, written, last_sent, wanted)
        written.last_sent, written.pending = last_sent, wanted

    def remove(self, subscription_id: int) -> None:
        written = self._written.pop(subscription_id, None)
        if written is not None and written.row_count:
            self._changes.removed.add(subscription_id)
        self._rows.pop(subscription_id, None)
        self._changes.last_sent.pop(subscription_id, None)

    def _put_arrays(self, subscription_id: int, written: _Written, last_sent: int, wanted: frozenset[int]) -> None:
        added, acked = wanted - written.pending, written.pending - wanted
        is_delta = (
            len(wanted) > FULL_REWRITE_MAX
            and 0 < written.row_count < ROWS_MAX
            and (len(added) + len(acked)) * DELTA_DIVISOR <= len(wanted)
        )
        if not is_delta:
            if written.row_count:
                self._changes.removed.add(subscription_id)
            self._rows.pop(subscription_id, None)
            written.next_row, written.row_count = 1, 0
            added, acked = wanted, frozenset()
        rows = self._rows.setdefault(subscription_id, [])
        for some_added, some_acked in zip_longest(encode_arrays(added), encode_arrays(acked)):
            rows.append((subscription_id, written.next_row, 0, last_sent, some_added, some_acked))
            written.next_row += 1
            written.row_count += 1
        written.is_single = False

    def _put_single(self, subscription_id: int, written: _Written, last_sent: int, wanted: frozenset[int]) -> None:
        changes = self._changes
        if written.row_count and not written.is_single:
            changes.removed.add(subscription_id)
            written.pending = frozenset()
            written.row_count = 0
            written.is_single = True
        acked, added = written.pending - wanted, sorted(wanted - written.pending)
        rows = self._rows.setdefault(subscription_id, [])
        if acked:
            changes.acked.setdefault(subscription_id, []).extend(sorted(acked))
            rows[:] = [row for row in rows if row[2] not in acked]
        rows += [(subscription_id, row, seq, 0, None, None) for row, seq in enumerate(added, written.next_row)]
        written.next_row += len(added)
        written.row_count += len(added) - len(acked)
        changes.last_sent[subscription_id] = last_sent


def encode_arrays(sequences: frozenset[int]) -> Iterator[bytes | None]:
    """Yield the sequences as JSON arrays of at most ARRAY_MAX elements, or a single None if there are none."""
    if not sequences:
        yield None
    ascending = sorted(sequences)
    for start in range(0, len(ascending), ARRAY_MAX):
        yield json.dumps(ascending[start : start + ARRAY_MAX], separators=(",", ":")).encode()


def decode_array(data: bytes | None) -> Sequence[int]:
    """Parse a JSON array of sequences. Raises ValueError if `data` is anything else."""
    if not data:
        return ()
    sequences = json.loads(data)
    if sequences is None:  # Go encodes an empty slice as null
        return ()
    if not isinstance(sequences, list) or not all(isinstance(seq, int) and seq > 0 for seq in sequences):
        raise ValueError(f"invalid value in table SubsPending: its {len(data)} bytes are not an array of sequences")
    return sequences


class CountRows:
    """Tracks the stored counter rows, so that only those that changed are written."""

    def __init__(self) -> None:
        self._written: dict[int, Rows] = {}

    def recover(self, state: State, rows_by_subid: Mapping[int, Sequence[PendingRow]]) -> None:
        """Load the counters from their SubsPending rows into `state`. Raises ValueError if they are damaged."""
        for subid, rows in rows_by_subid.items():
            if subid < COUNTS_SUBID:
                continue
            is_delays = subid >= DELAYS_SUBID
            number = subid - (DELAYS_SUBID if is_delays else COUNTS_SUBID)
            written = {(subid, row): (lost, page and bytes(page)) for _, row, _, lost, page, _ in rows}
            self._written.setdefault(number, {}).update(written)
            owner = _owner(state, number)
            if owner is None:  # the rows have outlasted their subscription; the next transaction deletes the rows
                state.changes.counts.add(number)
                continue
            for (_, row), (lost, page) in written.items():
                if row == LOST_ROW:
                    owner.lost = lost
                    if isinstance(owner, QueueGroup):
                        owner.peak_in_flight = int(page or 0)
                else:
                    (owner.delays if is_delays else owner.tallies).decode_page(row - FIRST_PAGE_ROW, page or b"")

    def collect(self, state: State, numbers: Iterable[int], changes: PendingChanges) -> None:
        """Add to `changes` the changed counter rows of the subscriptions and queue groups with the IDs `numbers`."""
        for number in numbers:
            owner, written = _owner(state, number), self._written.pop(number, {})
            wanted = {} if owner is None else _rows(number, owner)
            if wanted:
                self._written[number] = wanted
            if wanted == written:
                continue
            for (subid, row), content in written.items():
                if wanted.get((subid, row)) != content:
                    changes.acked.setdefault(subid, []).append(row)
            changes.rows += [
                (subid, row, row, *content, None)
                for (subid, row), content in wanted.items()
                if written.get((subid, row)) != content
            ]


def _owner(state: State, number: int) -> Consumer | None:
    """Return the queue group or subscription with this ID, or None.

    A queue group shares its ID with its first member. It takes precedence, because queue members have no counters.
    """
    return state.groups.get(number) or state.subscriptions.get(number)


def _rows(number: int, owner: Consumer) -> Rows:
    rows: Rows = {
        (offset + number, FIRST_PAGE_ROW + page): (0, values.encode_page(page))
        for offset, values in ((COUNTS_SUBID, owner.tallies), (DELAYS_SUBID, owner.delays))
        for page in values
    }
    peak = owner.peak_in_flight if isinstance(owner, QueueGroup) else 0
    if owner.lost or peak:
        rows[COUNTS_SUBID + number, LOST_ROW] = owner.lost, b"%d" % peak if peak else None
    return rows
