"""Opens and locks the database of a node that uses the SQL store.

A standalone node keeps all its data in the database and nothing on disk. Its Raft log is in memory and starts after the
last entry in the database. A clustered node keeps its log on disk and writes to the database asynchronously.
"""

import logging
import secrets
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from raft.journal.log import Log, MemoryLog
from server.config.models.channel_limits import LimitRules
from server.config.models.model import Options
from server.config.models.sql import SqlOptions
from server.errors import DataError
from server.storage.directory.location import (
    NOT_CLUSTERED_TEXT,
    NOT_STANDALONE_TEXT,
    missing_log_text,
    random_node_id,
    read_record,
)
from store.encryption.operator_key import OperatorKey
from store.errors import DirectoryInUseError, IdentityError
from store.lmdb.environment import StoreIdentity
from store.opening import open_store
from store.sql.backend import SqlBackend
from store.sql.database import Database
from store.sql.keys import wrapped_keys
from store.sql.lock_keeper import LockKeeper
from store.sql.lock_row import BLOCKED_SESSIONS
from store.sql.opening import StoredInfo, find
from store.sql.outage import repeat_if_lost
from store.store import Callbacks, Store

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class SqlData:
    """The in-memory Raft log and the open store of a standalone node with the SQL store."""

    identity: StoreIdentity
    is_new: bool
    log: Log
    store: Store


@dataclass(frozen=True, slots=True)
class LockedDatabase:
    """A database together with the store lock that this server holds on it."""

    database: Database
    keeper: LockKeeper

    def close(self) -> None:
        """Unlock and close the database. Do not call this once a backend owns it. Repeated calls do nothing."""
        self.keeper.release()
        self.database.close()


def connect(options: SqlOptions) -> Database:
    """Connect to the configured database. Raises StoreError if it is unreachable (O565)."""
    source, rows_max = options.data_source(), options.insert_rows_max
    return repeat_if_lost(
        lambda: Database.connect(source, bulk_insert_limit=rows_max, max_open_conns=options.max_open_conns)
    )


def open_standalone(
    options: Options, callbacks: Callbacks, operator_key: OperatorKey | None, locked: LockedDatabase | None
) -> SqlData:
    """Open the database of a standalone node. Its tables must exist. Raises StoreError, DataError.

    `operator_key` is the key for encryption at rest, if there is one. `locked` is the database if the caller has
    already locked it. The store takes ownership of it, and it is closed if this function raises.
    """
    if locked is None:
        locked, stored = open_locked(options.sql, callbacks.post_fatal)
    else:
        stored = find(locked.database)
    try:
        _reject_clustered_original(stored, locked.database.place)
        if stored is not None and stored.is_clustered:
            raise DataError(NOT_STANDALONE_TEXT)  # noqa: TRY301
        identity = _identity(stored, options.cluster_id)
    except BaseException:
        locked.close()
        raise
    backend = SqlBackend(
        locked.database,
        identity,
        locked.keeper,
        is_caching=not options.sql.no_caching,
        operator_key=operator_key,
        max_bytes_of=partial(_enforced_max_bytes, options.limits.rules()),
    )
    store = open_store(None, identity, callbacks, database=backend, is_commit_point=True)
    store.read_in_background()
    backend.watch_work(store.resume_work)
    return SqlData(identity, stored is None, _log_after(*store.last_applied()), store)


@dataclass(frozen=True, slots=True)
class ClusteredDatabase(LockedDatabase):
    """The locked database of a clustered node, and the directory that holds the node's files."""

    options: Options
    """The server's options, with the node ID filled in if none was configured."""
    stored: StoreIdentity | None
    """The identity of the node that owns the database, or None if the database is new."""
    keys: bytes | None
    """The wrapped encryption keys stored in the database, or None if it is not encrypted."""
    directory: Path

    def backend(self, identity: StoreIdentity, operator_key: OperatorKey | None) -> SqlBackend:
        """Create the store's SQL backend, which takes ownership of the database."""
        is_caching = not self.options.sql.no_caching
        return SqlBackend(
            self.database,
            identity,
            self.keeper,
            is_caching=is_caching,
            is_clustered=True,
            operator_key=operator_key,
            max_bytes_of=lambda _name: 0,  # a cluster node counts the rows of every channel, whatever its limit
        )


def open_clustered(options: Options, on_lost: Callable[[BaseException], None]) -> ClusteredDatabase:
    """Open and lock the database of a clustered node. Raises StoreError, DataError.

    Without --dir, the node's files are kept in the cluster log path (O569), the only directory that the original
    server uses in this mode. `on_lost` is called from another thread if another server takes over the database.
    """
    cluster = options.cluster
    assert cluster is not None
    locked, existing = open_locked(options.sql, on_lost)
    try:
        _reject_clustered_original(existing, locked.database.place)
        if existing is not None and not existing.is_clustered:
            raise DataError(NOT_CLUSTERED_TEXT)  # noqa: TRY301
        stored = None if existing is None else existing.identity
        node_id = (cluster.node_id or random_node_id()) if stored is None else stored.node_id
        directory = Path(options.dir) if options.dir else cluster.log_path_of(options.cluster_id, node_id)
        if stored is not None and read_record(directory) is None:
            raise DataError(missing_log_text(directory))  # noqa: TRY301
    except BaseException:
        locked.close()
        raise
    if not cluster.node_id:  # the default log path contains the node ID
        options = options.model_copy(update={"cluster": cluster.model_copy(update={"node_id": node_id})})
    keys = None if existing is None else wrapped_keys(existing.info)
    return ClusteredDatabase(locked.database, locked.keeper, options, stored, keys, directory)


def read_keys(options: SqlOptions) -> bytes | None:
    """Return the wrapped encryption keys in the database, or None if there are none. The database is not locked."""
    database = connect(options)
    try:
        stored = find(database)
        return None if stored is None else wrapped_keys(stored.info)
    finally:
        database.close()


def open_locked(
    options: SqlOptions, on_lost: Callable[[BaseException], None]
) -> tuple[LockedDatabase, StoredInfo | None]:
    """Connect to the database and lock it. Also return its stored server information, or None if it has none."""
    database = connect(options)
    locked = LockedDatabase(database, LockKeeper(database, on_lost))
    try:
        find(database)
        locked.keeper.take()
        return locked, find(database)
    except BaseException:
        locked.close()
        raise


def _reject_clustered_original(stored: StoredInfo | None, place: str) -> None:
    """Raise DataError if a clustered node of the original server wrote the database.

    The database then holds only part of that node's data. Also log a warning if it is impossible to check whether the
    original is still using the database.
    """
    if stored is not None and stored.blind_spot:
        logger.warning("%s: cannot check whether the original server is still using it: %s", place, stored.blind_spot)
    if stored is not None and stored.identity is None and stored.info.node_id:
        raise DataError(
            f'{place} belongs to the clustered node "{stored.info.node_id}" of the original server, whose subscriptions'
            " are in its replication log: import both with nats-streaming-server import stan-sql"
        )


def _identity(stored: StoredInfo | None, cluster_id: str) -> StoreIdentity:
    """Return the stored node identity, or a new one if this server has never used the database.

    Raises IdentityError if the database belongs to a different cluster ID.
    """
    if stored is not None and stored.info.cluster_id != cluster_id:
        raise IdentityError("cluster ID", cluster_id, stored.info.cluster_id)
    known = None if stored is None else stored.identity
    return StoreIdentity(cluster_id, random_node_id(), secrets.token_hex(16)) if known is None else known


def _enforced_max_bytes(rules: LimitRules, name: str) -> int:
    """Return the size above which the channel removes messages, or 0 if there is none."""
    limits = rules.limits_of(name)
    return 0 if limits.refuse_when_full else limits.max_bytes


def _log_after(index: int, term: int) -> Log:
    log = MemoryLog(term=term)
    if index > 1:  # entry 1 is the same in every log and is written again
        log.reset(index, term, term)
    return log


class DatabaseLock:
    """The store lock of a database (O566). Only `acquire` connects, so a standby can start while it is down (O453)."""

    expires = True

    def __init__(self, options: SqlOptions) -> None:
        self._options = options
        self._database: Database | None = None
        self.held: LockedDatabase | None = None
        """The database while it is locked. The store takes it over when it is opened, and unlocks it when it closes."""

    def acquire(self) -> bool:
        """Try to acquire the lock. This takes several seconds if the previous owner did not release it."""
        if self._database is None:
            self._database = connect(self._options)
        keeper = LockKeeper(self._database, lambda _error: None)  # `renew` reports a lost lock as well
        try:
            keeper.take()
        except DirectoryInUseError:
            return False
        self.held = LockedDatabase(self._database, keeper)
        return True

    def renew(self) -> None:
        assert self.held is not None
        self.held.keeper.lock_row.renew()

    def is_blocked(self) -> bool:
        source = self._options.data_source()
        if source.driver != "mysql":  # pg_dump does not block writes
            return False
        # This needs its own connection, because all those of the pool may be waiting.
        with closing(Database(source)) as database, database.transaction() as connection:
            return bool(connection.rows(BLOCKED_SESSIONS))

    def release(self) -> None:
        assert self.held is not None
        self.held.keeper.release()
        self.held = None

    def store_id(self) -> None:
        """Return None: servers that share this lock also share its database, so they need no ID to compare stores."""
