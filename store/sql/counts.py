"""Stores the counters of each subscription and queue group in rows of the SubsPending table. Pure.

The counters are `tallies`, how often each unacknowledged message was delivered, and `lost`, how many messages were
removed by channel limits before they were acknowledged. They do not fit in the subscription's row, which is limited to
64 KiB in the original Go server's MySQL schema. Their rows use a `subid` that no subscription has, so that server and
earlier releases ignore them. Only the rows that changed are written.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from store.machine.state import Group, State, Subscription
from store.sql.pending import PendingChanges, PendingRow

SUBID_OFFSET: Final = 1 << 62
"""Offset added to a subscription or queue group ID to form the `subid` of the SubsPending rows for its counters.

The offset keeps them apart from the rows of real subscriptions.
"""

LOST_ROW: Final = 1
"""The row number, in the SubsPending table, of a subscription's count of lost messages.

These are the messages that channel limits removed before they were acknowledged. The count is in the `lastsent` column.
The `pending` column, which releases before 0.4.0 ignore, holds a queue group's `peak_in_flight` in decimal digits.
"""

FIRST_PAGE_ROW: Final = 2
"""The row number, in the SubsPending table, at which a subscription's per-message delivery counts begin.

The counts are split into pages. Each page is stored in the `pending` column of one row, in consecutive rows.
"""

Rows = dict[int, tuple[int, bytes | None]]
"""The SubsPending rows that store the counters of one subscription or queue group.

Each row number maps to the `lastsent` and `pending` columns. The `seq` column repeats the row number, because rows are
deleted by `seq`.
"""


class CountRows:
    """Tracks the SubsPending rows that store each subscription's and queue group's counters, to write only changes."""

    def __init__(self) -> None:
        self._written: dict[int, Rows] = {}

    def recover(self, state: State, rows_by_subid: Mapping[int, Sequence[PendingRow]]) -> None:
        """Load the counters from their SubsPending rows into `state`. Raises ValueError if they are damaged."""
        for subid, rows in rows_by_subid.items():
            if subid < SUBID_OFFSET:
                continue
            number = subid - SUBID_OFFSET
            written = self._written[number] = {row: (lost, page and bytes(page)) for _, row, _, lost, page, _ in rows}
            owner = _owner(state, number)
            if owner is None:  # an earlier release removed it; the next transaction deletes the rows
                state.changes.counts.add(number)
                continue
            for row, (lost, page) in written.items():
                if row == LOST_ROW:
                    owner.lost = lost
                    if isinstance(owner, Group):
                        owner.peak_in_flight = int(page or 0)
                else:
                    owner.tallies.decode_page(row - FIRST_PAGE_ROW, page or b"")

    def collect(self, state: State, numbers: Iterable[int], changes: PendingChanges) -> None:
        """Add to `changes` the row changes for the subscriptions and queue groups with the IDs `numbers`."""
        for number in numbers:
            owner, written = _owner(state, number), self._written.pop(number, {})
            wanted = {} if owner is None else _rows(owner)
            if wanted:
                self._written[number] = wanted
            if wanted == written:
                continue
            subid = SUBID_OFFSET + number
            if outdated := [row for row, content in written.items() if wanted.get(row) != content]:
                changes.acked[subid] = outdated
            changes.rows += [
                (subid, row, row, *content, None) for row, content in wanted.items() if written.get(row) != content
            ]


def _owner(state: State, number: int) -> Subscription | Group | None:
    """Return the queue group or subscription with this ID, or None.

    A queue group takes precedence: it shares the ID of its first member, whose delivery counts are kept in the queue
    group.
    """
    return state.groups.get(number) or state.subscriptions.get(number)


def _rows(owner: Subscription | Group) -> Rows:
    rows: Rows = {FIRST_PAGE_ROW + number: (0, owner.tallies.encode_page(number)) for number in owner.tallies}
    peak = owner.peak_in_flight if isinstance(owner, Group) else 0
    if owner.lost or peak:
        rows[LOST_ROW] = owner.lost, b"%d" % peak if peak else None
    return rows
