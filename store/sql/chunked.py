"""Queries and deletes message rows in chunks of bounded size.

The duration of a statement must not grow with the number of messages. The data source may set a timeout (O563), and a
statement that exceeds it once would exceed it on every retry. Every statement has a lower bound, because deleted rows
stay in the index until a vacuum, and would be scanned too.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from store.sql.database import Connection
from store.sql.dialect import Row

CHUNK_ROWS: Final = 10_000

UNION_MAX: Final = 32
"""The most queries in one statement. Each can need a few disk reads."""

Span = tuple[int, int, int]
"""A channel ID, a first sequence and an exclusive end sequence."""

IN_SPAN: Final = "FROM Messages WHERE id=%s AND seq>=%s AND seq<%s"


def unions(query: str, parameters: Sequence[Sequence[int]]) -> Iterator[tuple[str, list[int]]]:
    """Yield few statements, with their parameters, that run `query` for each item of `parameters`.

    A join would be shorter, but MySQL uses an index for a range only if its bounds are constants.
    """
    for start in range(0, len(parameters), UNION_MAX):
        some = parameters[start : start + UNION_MAX]
        yield " UNION ALL ".join([f"({query})"] * len(some)), list(chain(*some))


def query_each(connection: Connection, query: str, parameters: Sequence[Sequence[int]]) -> list[Row]:
    """Run `query` for each item of `parameters`, and return all rows in any order."""
    return [row for statement, values in unions(query, parameters) for row in connection.rows(statement, values)]


def split(channel_id: int, first_seq: int, end_seq: int) -> Iterator[Span]:
    """Divide a span into spans of at most CHUNK_ROWS sequences."""
    for start in range(first_seq, end_seq, CHUNK_ROWS):
        yield channel_id, start, min(start + CHUNK_ROWS, end_seq)


def chunks(spans: Iterable[Span]) -> Iterator[list[Span]]:
    """Split and combine `spans` into lists that cover at most CHUNK_ROWS sequences each."""
    chunk: list[Span] = []
    count = 0
    for channel_id, first_seq, end_seq in chain.from_iterable(split(*span) for span in spans):
        if count + end_seq - first_seq > CHUNK_ROWS or len(chunk) == UNION_MAX:
            yield chunk
            chunk, count = [], 0
        chunk.append((channel_id, first_seq, end_seq))
        count += end_seq - first_seq
    if chunk:
        yield chunk


def remove(connection: Connection, channel_id: int, first_seq: int, end_seq: int) -> None:
    """Delete the channel's messages from `first_seq` up to, but not including, `end_seq`."""
    for span in split(channel_id, first_seq, end_seq):
        connection.execute(f"DELETE {IN_SPAN}", span)
