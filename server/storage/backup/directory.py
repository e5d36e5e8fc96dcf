"""Locates the store and journal of a data directory, or explains why a path is not one. Nothing is modified."""

from dataclasses import dataclass, replace
from pathlib import Path

from server.errors import DataError
from server.storage.cluster_record import read_record
from server.storage.location import JOURNAL_DIRECTORY
from store.errors import ForeignDirectoryError
from store.files.directory import FOREIGN_FILE, STORE_DIRECTORY
from store.lmdb.environment import DATA_FILE


@dataclass(frozen=True, slots=True, kw_only=True)
class DataPaths:
    """The paths of a node's data directory, store and journal."""

    path: Path
    store: Path
    journal: Path
    is_clustered: bool


def find_data_paths(path: Path, log_path: Path | None = None) -> DataPaths:
    """Locate the store and journal of the data directory `path` (the server's -dir).

    `log_path` is the location of a clustered node's Raft log if it has moved. Raises DataError, ForeignDirectoryError.
    """
    store = path / STORE_DIRECTORY
    if not (store / DATA_FILE).exists():
        if (path / FOREIGN_FILE).exists():
            raise ForeignDirectoryError(str(path))
        found = "no such directory" if not path.is_dir() else "a directory without it"
        raise DataError(
            f'"{path}" is not the data directory of a server: expected "{store / DATA_FILE}", found {found}; specify'
            " the server's -dir (a server with -st MEMORY, the default, has no data directory)"
        )
    record = read_record(path)
    if record is not None and log_path is not None:
        record = replace(record, log_path=log_path)
    journal = path / JOURNAL_DIRECTORY if record is None else record.journal_directory
    if not journal.is_dir():
        raise DataError(
            f'"{path}" has its journal in "{journal}", which does not exist: run this command where the server runs'
        )
    return DataPaths(path=path, store=store, journal=journal, is_clustered=record is not None)
