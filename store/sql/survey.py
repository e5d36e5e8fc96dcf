"""Finds each channel's messages and their total size, usually with two index lookups (O861, O862).

The original, an old writer or an operator may have changed the rows without updating a channel's record, and the
original can reuse a channel's ID. So each part of the record is used only if the rows confirm it:

- If the first and last message are the recorded ones, no rows are counted.
- If new messages follow the recorded ones, only the new rows are counted.
- Otherwise the whole channel is counted, because the sizes of deleted rows are unknown.

All mappings are by channel ID.
"""

from collections.abc import Container, Iterable, Mapping
from copy import deepcopy
from typing import Final, NamedTuple, cast

from store.sql import rows_pb2 as pb
from store.sql.chunked import IN_SPAN, Span, chunks, query_each
from store.sql.database import Connection
from store.sql.dialect import Row
from store.sql.load import MessageFigures

OLDEST: Final = "SELECT id, seq, timestamp FROM Messages WHERE id=%s AND seq>=%s ORDER BY seq LIMIT 1"
FIGURES: Final = f"SELECT MIN(id), COUNT(*), MIN(seq), MAX(seq), SUM(size), MAX(timestamp) {IN_SPAN}"

ENDS_MAX: Final = 128
"""The most channels whose first or last row one statement finds in PostgreSQL. Each can need a few disk reads."""


class RowStamp(NamedTuple):
    """The columns that distinguish a message from those of an earlier or later channel with the same ID."""

    seq: int
    timestamp_ns: int


class RowSurvey:
    """The oldest and newest message of the channels in `max_seqs`, which has their maxseq columns.

    `records` may be outdated or incomplete. All methods can raise DatabaseError.
    """

    def __init__(self, connection: Connection, max_seqs: Mapping[int, int], records: Mapping[int, pb.Bounds]) -> None:
        self._connection = connection
        self._records = {number: records.get(number, pb.Bounds()) for number in max_seqs}
        self.leftovers = self._find_leftovers()
        self.oldest = self._find_oldest(max_seqs)
        self.newest = find_newest(connection, self.oldest)

    def _find_leftovers(self) -> dict[int, pb.Leftover]:
        recorded = {number: each.leftover for number, each in self._records.items() if each.HasField("leftover")}
        rows = _look_up(self._connection, {number: each.first_seq for number, each in recorded.items()})
        return {
            number: deepcopy(recorded[number])
            for number, row in rows.items()
            if row.seq < recorded[number].end_seq and row.timestamp_ns <= recorded[number].last_timestamp_ns
        }

    def _find_oldest(self, max_seqs: Mapping[int, int]) -> dict[int, RowStamp]:
        starts = {number: max(each.first_seq - 1, 0) for number, each in self._records.items()}
        starts |= {number: each.end_seq for number, each in self.leftovers.items()}
        stamps = _look_up(self._connection, starts)

        # A search from sequence 0 also reads deleted index entries, so it runs only where the record is in doubt.
        doubtful = [
            number
            for number, record in self._records.items()
            if starts[number]
            and number not in self.leftovers
            and not _is_oldest(stamps.get(number), record, max_seqs[number])
        ]
        return stamps | _look_up(self._connection, dict.fromkeys(doubtful, 0))

    def confirmed_totals(self, wanted: Container[int]) -> dict[int, pb.Totals]:
        """Return the totals of the `wanted` channels that still begin with the messages that those totals describe."""
        totals = {
            number: self._records[number].totals
            for number, row in self.oldest.items()
            if number in wanted and row.seq == self._records[number].totals.first_seq
        }
        grown = {number: each.last_seq for number, each in totals.items() if each.last_seq < self.newest[number].seq}
        last = self.newest | _look_up(self._connection, grown)
        return {
            number: each for number, each in totals.items() if last[number] == (each.last_seq, each.last_timestamp_ns)
        }

    def figures(self, totals: Mapping[int, pb.Totals]) -> dict[int, MessageFigures]:
        """Return the statistics of every channel that has messages. Only the rows after its `totals` are read."""
        known = {
            number: MessageFigures(
                each.last_seq + 1 - each.first_seq, each.first_seq, each.last_seq, each.size, each.last_timestamp_ns
            )
            for number, each in totals.items()
        }
        uncounted = [
            (number, totals[number].last_seq + 1 if number in totals else self.oldest[number].seq, newest.seq + 1)
            for number, newest in sorted(self.newest.items())
        ]
        return _count(self._connection, uncounted, known)


def _is_oldest(row: RowStamp | None, record: pb.Bounds, max_seq: int) -> bool:
    """Return whether a channel has no rows before `row`, which is its first from sequence `record.first_seq - 1`."""
    was_emptied = max_seq >= record.first_seq - 1
    if row is None:
        return was_emptied
    return row.seq >= record.first_seq and (was_emptied or row.timestamp_ns <= record.last_timestamp_ns)


def spans(connection: Connection, first_seqs: Mapping[int, int]) -> list[Span]:
    """Return the span of each channel's rows, including removed ones. There are none below `first_seqs`."""
    numbers = cast("list[tuple[int]]", connection.rows("SELECT id FROM Channels"))
    oldest = _look_up(connection, {number: first_seqs.get(number, 0) for (number,) in numbers})
    newest = find_newest(connection, oldest)
    return [(number, oldest[number].seq, row.seq + 1) for number, row in sorted(newest.items())]


def count_all(connection: Connection) -> dict[int, MessageFigures]:
    """Return the statistics of all rows, including those of removed messages and deleted channels."""
    return _count(connection, spans(connection, {}), {})


def _count(
    connection: Connection, uncounted: Iterable[Span], earlier: Mapping[int, MessageFigures]
) -> dict[int, MessageFigures]:
    totals = dict(earlier)
    for chunk in chunks(uncounted):
        for row in query_each(connection, FIGURES, chunk):
            if row[0] is not None:
                number, *values = (int(cast("int", value)) for value in row)
                figures = MessageFigures(*values)
                totals[number] = totals[number].followed_by(figures) if number in totals else figures
    return totals


def find_newest(connection: Connection, numbers: Iterable[int]) -> dict[int, RowStamp]:
    return _find_ends(connection, list(numbers), "DESC")


def _look_up(connection: Connection, first_seqs: Mapping[int, int]) -> dict[int, RowStamp]:
    """Return each channel's first row from the given sequence on."""
    rows = query_each(connection, OLDEST, [(number, seq) for number, seq in first_seqs.items() if seq])
    return _stamps(rows) | _find_ends(connection, [number for number, seq in first_seqs.items() if not seq], "ASC")


def _find_ends(connection: Connection, numbers: list[int], order: str) -> dict[int, RowStamp]:
    """Return each channel's first row in that order."""
    if connection.driver == "mysql":
        # For a correlated subquery, MySQL would read and sort all of the channel's rows.
        query = f"SELECT id, seq, timestamp FROM Messages WHERE id=%s ORDER BY seq {order} LIMIT 1"  # noqa: S608  not from input
        return _stamps(query_each(connection, query, [(number,) for number in numbers]))

    # PostgreSQL would plan each part of a union separately, which slows a start with thousands of channels.
    end = f"FROM Messages WHERE Messages.id=Channels.id ORDER BY seq {order} LIMIT 1"
    query = f"SELECT id, (SELECT seq {end}), (SELECT timestamp {end}) FROM Channels WHERE id IN"  # noqa: S608  not from input
    rows: list[Row] = []
    for start in range(0, len(numbers), ENDS_MAX):
        some = numbers[start : start + ENDS_MAX]
        rows += connection.rows(f"{query} ({','.join(['%s'] * len(some))})", some)
    return _stamps(rows)


def _stamps(rows: list[Row]) -> dict[int, RowStamp]:
    columns = cast("list[tuple[int, int | None, int]]", rows)
    return {number: RowStamp(seq, timestamp_ns) for number, seq, timestamp_ns in columns if seq is not None}
