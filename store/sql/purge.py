"""Deletes the rows of deleted channels, in chunks and in the background (O525).

The channel's own row, which is marked as deleted, is removed last, so the next start finds any unfinished purge.

Each transaction deletes from one table, by primary key. InnoDB locks every row that a statement scans and the gaps
beside them, so a transaction that spans tables, or a DELETE with a subquery, deadlocks with the writer (O630).
"""

import logging
import threading
from queue import SimpleQueue
from typing import Final, cast

from stan_common.go_text import quote
from store.errors import DatabaseConflictError, DatabaseError
from store.sql.chunked import IN_SPAN
from store.sql.database import Database
from store.sql.reader import fitting_count
from store.sql.removal import ROW_BYTES, STEP_ROWS
from store.sql.rows import REST_ID

logger = logging.getLogger(__name__)

RETRY_S: Final = 10.0


class Purge:
    """Purges deleted channels in a background thread, which starts when the first channel is added."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._channels: SimpleQueue[int | None] = SimpleQueue()
        self._stopped = threading.Event()
        self._first_seqs: dict[int, int] = {}
        """The sequence below which a channel's rows are deleted, by ID. Queries must not scan those again."""
        self._thread: threading.Thread | None = None

    def recover(self) -> None:
        """Resume the purges that an earlier process left unfinished. Raises DatabaseError."""
        with self._database.transaction() as connection:
            for (channel_id,) in connection.rows("SELECT id FROM Channels WHERE deleted=TRUE"):
                self.add(cast("int", channel_id))

    def add(self, channel_id: int, first_seq: int = 0) -> None:
        """Queue a channel for purging. It must be marked as deleted, and have no rows below `first_seq`."""
        self._first_seqs[channel_id] = first_seq
        self._channels.put(channel_id)
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="sql-purge", daemon=True)
            self._thread.start()

    def close(self) -> None:
        """Stop the thread, waiting for the current chunk to finish."""
        self._stopped.set()
        self._channels.put(None)
        if self._thread is not None:
            self._thread.join()

    def _run(self) -> None:
        while (channel_id := self._channels.get()) is not None:
            is_done = has_failed = False
            while not is_done and not self._stopped.is_set():
                try:
                    is_done, has_failed = self._remove_chunk(channel_id), False
                except DatabaseError as error:
                    if isinstance(error, DatabaseConflictError) and not has_failed:
                        logger.debug("retrying the purge of channel %d: %s", channel_id, error)
                    else:
                        name = quote(self._name(channel_id))
                        logger.error("Unable to completely delete channel %s: %s", name, error)  # noqa: TRY400
                        self._stopped.wait(RETRY_S)
                    has_failed = True

    def _remove_chunk(self, channel_id: int) -> bool:
        """Delete the next chunk of the channel's rows, and return True if none are left."""
        first_seq = self._first_seqs.get(channel_id, 0)
        with self._database.transaction() as connection:
            selected = connection.rows(
                "SELECT seq, size FROM Messages WHERE id=%s AND seq>=%s ORDER BY seq LIMIT %s",
                (channel_id, max(first_seq - 1, 0), STEP_ROWS),
            )
        rows = cast("list[tuple[int, int]]", selected)
        if rows and rows[0][0] < first_seq:  # a failover to a lagging standby has brought rows back
            self._first_seqs[channel_id] = 0
            return False
        if rows:
            end_seq = rows[fitting_count([size for _, size in rows], STEP_ROWS * ROW_BYTES) - 1][0] + 1
            self._delete(f"DELETE {IN_SPAN}", channel_id, rows[0][0], end_seq)
            self._first_seqs[channel_id] = end_seq
            return False
        with self._database.transaction() as connection:
            subscriptions = connection.rows("SELECT subid FROM Subscriptions WHERE id=%s", (channel_id,))
        for (subscription_id,) in subscriptions:
            if subscription_id != REST_ID:
                self._delete("DELETE FROM SubsPending WHERE subid=%s", subscription_id)
            self._delete("DELETE FROM Subscriptions WHERE id=%s AND subid=%s", channel_id, subscription_id)
            if self._stopped.is_set():
                return False
        self._delete("DELETE FROM Channels WHERE id=%s", channel_id)
        self._first_seqs.pop(channel_id, None)
        return True

    def _delete(self, statement: str, *key: object) -> None:
        with self._database.transaction() as connection:
            connection.execute(statement, key)

    def _name(self, channel_id: int) -> str:
        try:
            with self._database.transaction() as connection:
                rows = connection.rows("SELECT name FROM Channels WHERE id=%s", (channel_id,))
        except DatabaseError:
            rows = []
        return str(rows[0][0] if rows else channel_id)
