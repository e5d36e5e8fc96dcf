"""The store's SQL backend. `store.persistence.backend.Backend` documents the methods."""

import logging
import sys
import threading
from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import replace
from functools import partial
from pathlib import Path

from store.constants import WAIT_MAX_S
from store.encryption.keyring import Keyring, received_keyring
from store.encryption.operator_key import OperatorKey
from store.errors import CorruptionError, IdentityError, WriteError
from store.lmdb.environment import StoreIdentity
from store.lmdb.snapshots.snapshot import PreparedCopy, prepare_copy
from store.machine.state import State
from store.persistence.backend import Transaction, VerifiedSnapshot
from store.sql import opening
from store.sql import rows_pb2 as pb
from store.sql.collect import RowBatch, Tables
from store.sql.database import Connection, Database
from store.sql.dialect import Row
from store.sql.keys import Encryption, open_encryption
from store.sql.lock_keeper import LockKeeper
from store.sql.outage import Outage, repeat_if_lost
from store.sql.purge import Purge
from store.sql.reader import TableReader
from store.sql.rows import VERSION, new_info, set_node_id
from store.sql.sealing import ROW_OVERHEAD_BYTES, RowCipher
from store.sql.sessions import activity_markers
from store.sql.sizes import MessageSizes
from store.sql.transfer import export, load_tables, replace_all
from store.sql.write import REPLACE_INFO, write, write_at_once

logger = logging.getLogger(__name__)


class SqlBackend:
    """Persists the state of node `identity` in `database`, whose schema the caller has already checked.

    The backend closes `database`. If the tables belong to no node yet, it records this node as their owner.
    """

    write_delay_s = 0.0
    tail_start_bytes = sys.maxsize

    def __init__(
        self,
        database: Database,
        identity: StoreIdentity,
        keeper: LockKeeper,
        *,
        is_caching: bool = True,
        is_clustered: bool = False,
        operator_key: OperatorKey | None = None,
        max_bytes_of: Callable[[str], int],
    ) -> None:
        """Create the backend. `keeper` must already hold the database's lock.

        With `is_caching`, pending messages are written as arrays instead of one row each (O567). `is_clustered` means
        that the node has a journal on disk. `load` uses `operator_key` for encryption at rest. `max_bytes_of` returns
        the configured size limit of the named channel, or 0.
        """
        self._database = database
        self.place = database.place
        self._identity = identity
        self._keeper = keeper
        self._is_caching = is_caching
        self._is_clustered = is_clustered
        self._operator_key = operator_key
        self._max_bytes_of = max_bytes_of
        self._work_watchers: list[Callable[[], None]] = []
        self._encryption: Encryption | None = None
        self._stopping = threading.Event()
        self._write_outage = Outage(database.place, self._stopping)
        self._bounded_outage = Outage(database.place, self._stopping, WAIT_MAX_S)
        self._activity_markers: list[list[Row]] | None = None
        """A sample of the original's tables at start-up. If they differ at the first write, it is still running."""
        self._purge = Purge(database)
        self.reader = TableReader(database, keeper, is_clustered=is_clustered)
        self._tables: Tables | None = None
        """The contents of the tables once the last collected batch has been committed. None before `load`."""
        self._sizes: MessageSizes | None = None
        self.message_max_bytes = self.cluster_record_max_bytes = 0
        self._takes_unicode = False
        """Whether the database can store any Unicode character in a channel name. It is set by `load`."""

    @property
    def write_error(self) -> str:
        """The reason why the database is not writable, even if no write is in progress, or "" if it is writable."""
        return self._write_outage.reason or self._keeper.last_error

    @property
    def has_background_work(self) -> bool:
        assert self._tables is not None
        assert self._sizes is not None
        return bool(self._tables.removals.leftovers or self._sizes.miscounted)

    def watch_work(self, watcher: Callable[[], None]) -> None:
        """From now on, call `watcher` on another thread whenever `has_background_work` has become true.

        That thread starts in `load`, before the store that would be notified is complete.
        """
        self._work_watchers.append(watcher)

    def _report_work(self) -> None:
        for watcher in self._work_watchers:
            watcher()

    def load(self) -> tuple[State, int, int]:
        """Load the state, and return it with the index and term of the last entry that it contains.

        Raises IdentityError if the tables belong to another server, and EncryptionKeyError if they are encrypted with
        another key. Also raises CorruptionError and DatabaseError.
        """
        return repeat_if_lost(self._load)

    def _load(self) -> tuple[State, int, int]:
        with self._database.transaction() as connection:
            stored = opening.read_info(connection, self.place) or self._initialize(connection)
            self._check_identity(stored)
            if stored.identity is None:
                opening.refuse_original(connection, self._database)
            stored = self._open_encryption(connection, stored)

        with self._database.transaction(is_snapshot=True) as connection:
            driver = self._database.driver
            row_max_bytes = opening.value_max_bytes(connection, driver, "messages", "data")
            self.message_max_bytes = row_max_bytes - ROW_OVERHEAD_BYTES  # for any node
            self.cluster_record_max_bytes = opening.value_max_bytes(connection, driver, "serverinfo", "proto")
            self._takes_unicode = opening.takes_unicode(connection, driver)
            rows = opening.read_rows(
                connection, self.place, stored, takes_unicode=self._takes_unicode, must_count=self._must_count
            )
            self._activity_markers = activity_markers(connection) if stored.identity is None else None
        if stored.identity is None:
            with self._database.transaction() as connection:
                rows = opening.fill_gaps(connection, rows)

        state, self._tables = load_tables(rows, is_caching=self._is_caching)
        self._claim(stored.info)
        self._purge.recover()
        self._start_from(state, rows.uncounted)
        position = stored.info.position
        return state, position.applied_index, position.applied_term

    def _must_count(self, name: str, stored_max_bytes: int) -> bool:
        """Return whether rows that are missing from the middle of a channel must be noticed before it is served.

        A cluster node must not start without them, and a lowered limit would remove other messages in their place.
        """
        return self._is_clustered or 0 < self._max_bytes_of(name) < (stored_max_bytes or sys.maxsize)

    def _start_from(self, state: State, uncounted: frozenset[int] = frozenset()) -> None:
        if self._sizes is not None:
            self._sizes.close()
        self._sizes = MessageSizes(
            self._database,
            state.channels.values(),
            is_clustered=self._is_clustered,
            uncounted=uncounted,
            on_miscount=self._report_work,
        )
        self.reader.start_from(state)

    def _initialize(self, connection: Connection) -> opening.StoredInfo:
        info = new_info(self._identity.cluster_id, self._identity.node_id)
        self._claim(info)
        stored = opening.StoredInfo(info, info.SerializeToString())
        columns = ("uniquerow", "id", "proto", "version")
        connection.insert("ServerInfo", columns, [(1, info.cluster_id, stored.info_bytes, VERSION)])
        return stored

    def _open_encryption(self, connection: Connection, stored: opening.StoredInfo) -> opening.StoredInfo:
        """Unwrap the database's encryption keys, and store any change before use. Return the current ServerInfo row."""
        samples = opening.original_messages(connection, self.place, stored)
        self._encryption = open_encryption(stored.info, self._operator_key, samples)
        self.reader.cipher = self._row_cipher
        info = deepcopy(stored.info)
        if stored.identity is None and stored.last_position.ByteSize():  # it records the leftovers
            info.position.CopyFrom(stored.last_position)
        info_bytes = info.SerializeToString()
        if self._encryption is None or info_bytes == stored.info_bytes:
            return stored
        connection.execute(REPLACE_INFO, (info_bytes, stored.info_bytes))
        return replace(stored, info_bytes=info_bytes)

    @property
    def _row_cipher(self) -> RowCipher | None:
        return None if self._encryption is None else self._encryption.rows

    def _claim(self, info: pb.ServerInfo) -> None:
        """Record this node as the database's owner in `info`, which the next transaction stores."""
        position = info.position
        set_node_id(position, self._identity.node_id)
        position.incarnation, position.is_clustered = self._identity.incarnation, self._is_clustered

    def _check_identity(self, stored: opening.StoredInfo) -> None:
        expected, recovered = self._identity, stored.identity
        if expected.cluster_id != stored.info.cluster_id:
            raise IdentityError("cluster ID", expected.cluster_id, stored.info.cluster_id)
        if recovered is not None and recovered != expected:
            raise IdentityError("node ID", expected.node_id, recovered.node_id)

    def collect_part(self, state: State) -> bool:
        assert self._tables is not None
        return self._tables.collect_part(state)

    def collect(self, state: State, index: int, term: int) -> Transaction:
        assert self._tables is not None
        assert self._sizes is not None
        self._sizes.correct(state)
        batch = self._tables.collect(state, index, term)
        self._sizes.record(batch)
        return Transaction(index, batch.block_bytes, partial(self._commit, batch))

    def _commit(self, batch: RowBatch) -> None:
        """Write `batch`, retrying while the database is unreachable. No other batch is built meanwhile."""

        def attempt() -> None:
            markers = self._activity_markers
            if markers is None and write_at_once(self._database, batch, self._keeper.lock_row.owner, self._row_cipher):
                return
            with self._database.transaction() as connection:
                if markers is not None:  # the original may have started since the last check, or be hidden
                    opening.refuse_original(connection, self._database, markers)
                write(connection, batch, self.place, self._row_cipher)
                self._keeper.lock_row.confirm(connection)

        self._write_outage.retry(attempt)
        self._activity_markers = None
        self._keeper.last_error = ""
        self.reader.newest.update(batch.last_timestamps)
        for channel_id, first_seq in batch.deleted_channels.items():
            self.reader.newest.pop(channel_id, None)
            self._purge.add(channel_id, first_seq)

    def block_at(self, channel_id: int, seq: int) -> tuple[int, bytes]:
        """Return `seq` and a block that starts with that message. Raises CorruptionError and GapError."""
        first_seq, data = self.reader.block_from(channel_id, seq)
        if first_seq != seq:
            raise CorruptionError(f"channel {channel_id}, sequence {seq}", "a message", "none")
        return seq, data

    def next_block(self, channel_id: int, seq: int) -> int:
        """Return the first stored sequence after `seq`, or 0 if there is none. Raises CorruptionError."""
        return self.reader.next_block(channel_id, seq)

    def lengths_at(self, channel_id: int, seq: int) -> tuple[int, Sequence[int]]:
        """Return `seq` and the sizes of consecutive messages starting at `seq`.

        Shortly after start-up the sizes may have to be read from the database, which can block or raise DatabaseError.
        """
        sizes = self._sizes
        assert sizes is not None
        return seq, self._bounded_outage.retry(lambda: sizes.at(channel_id, seq))

    def sizes(self) -> tuple[int, int]:
        """Return (0, 0), meaning that used and maximum size are unknown. Querying them would be slow."""
        return 0, 0

    def free_bytes(self) -> int:
        """Report unlimited free space, because the database enforces its own limits."""
        return sys.maxsize

    def copy_bytes(self, state: State) -> int:
        """Add up the sizes of the messages, because a database reports no size."""
        return sum(channel.total_bytes for channel in state.channels.values())

    def copy(self, directory: Path) -> tuple[int, int]:
        return export(self._database, directory, self._identity, self._encryption)

    def copy_key(self) -> bytes:
        keyring = self._copies_keyring
        return b"" if keyring is None else keyring.exported()

    @property
    def _copies_keyring(self) -> Keyring | None:
        return None if self._encryption is None else self._encryption.copies

    def prepare(self, directory: Path, key: bytes, *, may_mend: bool = False) -> PreparedCopy:  # noqa: ARG002
        """Verify, decrypt (with the data keys `key`) and load a received snapshot. Thread-safe. Raises StoreError."""
        own = self._copies_keyring
        keyring = received_keyring(key) if own is None else own.joined(key)
        return prepare_copy(directory, self._identity, is_synced=False, keyring_of=lambda _: keyring)

    def install(self, prepared: VerifiedSnapshot) -> SqlBackend:
        """Replace all rows with the contents of the prepared snapshot, in one transaction. Raises WriteError.

        The node holds the database's lock, and the caller has stopped the writer. The last statement confirms the lock,
        so a node that has lost it cannot commit. The COMMIT stores the rows together with the snapshot's log index, and
        is as durable as the database's settings make it.

        - After a crash before the COMMIT, the database rolls back, and the next start loads the old state.
        - After a later crash, the next start loads the snapshot's state. If the journal does not continue from there
          yet, `raft.journal.alignment` resets it.
        - If the reply to the COMMIT is lost, the installation is repeated, with the same result.

        No start needs the received file, so it is not fsynced.
        """
        assert isinstance(prepared, PreparedCopy)
        assert self._tables is not None
        first_seqs = dict(self._tables.removals.first_seqs)

        def attempt() -> Tables:
            with self._database.transaction() as connection:
                stored = opening.read_info(connection, self.place)
                assert stored is not None

                # The bounds describe the old rows. Each attempt needs a new `Tables`, because that counts rows as
                # written even if their transaction fails.
                stored.info.position.bounds.clear()
                tables = Tables(
                    stored.info, stored.info_bytes, is_caching=self._is_caching, takes_unicode=self._takes_unicode
                )
                replace_all(connection, prepared, tables, self.place, self._row_cipher, first_seqs=first_seqs)
                self._keeper.lock_row.confirm(connection)
                first_seqs.clear()  # if the commit's reply is lost, a retry finds the snapshot's rows
                return tables

        try:
            self._tables = self._bounded_outage.retry(attempt)
        except Exception as error:
            raise WriteError(self.place, error) from error
        self._start_from(prepared.state)
        prepared.discard()
        return self

    def begin_shutdown(self) -> None:
        self._stopping.set()

    def close(self) -> None:
        self._stopping.set()
        if self._tables is not None and self._tables.removals.leftovers:
            logger.warning("%s still has rows of removed messages: the next start deletes them", self.place)
        self._purge.close()
        if self._sizes is not None:
            self._sizes.close()
        self._keeper.release()
        self._database.close()
