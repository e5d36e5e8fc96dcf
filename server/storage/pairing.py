"""Keeps a command that was given a copied or moved data directory from changing another directory's journal (O1075).

A copy has the same cluster record and incarnation as its source, so it names the source's journal as its own. A server
therefore writes the path of its data directory into a journal that is outside it. If an earlier release wrote the data,
or that path leads nowhere, the neighbouring directories and the files' change times are the only evidence.
"""

import logging
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft.errors import RaftError
from raft.journal.identity import read_identity
from server.config.units import quote
from server.errors import DataError
from server.storage.location import RECORD_FILE, find_data_paths, read_record
from store.errors import StoreError
from store.files.directory import OWN_DIRECTORY, STORE_DIRECTORY
from store.lmdb.environment import DATA_FILE

logger = logging.getLogger(__name__)

DATA_PATH_FILE: Final = "data.path"


def write_data_path(journal: Path, directory: Path) -> None:
    (journal / DATA_PATH_FILE).write_bytes(os.fsencode(directory))


def read_data_path(journal: Path) -> Path | None:
    with suppress(OSError):
        content = (journal / DATA_PATH_FILE).read_bytes()
        if content and b"\0" not in content:  # the file is not fsynced, so a power failure may leave zeros
            return Path(os.fsdecode(content))
    return None


def record_pairing(directory: Path, journal: Path) -> None:
    """Record that the server has opened `journal` for the data in `directory`."""
    directory = directory.resolve()
    if journal.resolve().is_relative_to(directory) or read_data_path(journal) == directory:
        return
    try:
        write_data_path(journal, directory)
    except OSError as error:  # a node must be able to start on a full disk
        logger.debug("cannot record the path of the data directory: %s", error)


def check_pairing(directory: Path, journal: Path) -> None:
    """Raise DataError if `journal`, which `directory` names as its own, may be that of another data directory."""
    if doubt := _find_doubt(directory.resolve(), journal.resolve()):
        advice = "pass this directory's own Raft log in --log-path"
        if read_record(directory) is None:
            advice = "replace the symbolic link with this directory's own journal"
        raise DataError(
            f"{quote(str(directory))} may be a copy, or have moved: it names the journal {quote(str(journal))}, but"
            f" {doubt}. Nothing was changed: {advice}"
        )


def _find_doubt(directory: Path, journal: Path) -> str | None:
    if journal.is_relative_to(directory):
        return None

    last_user = read_data_path(journal)
    if last_user is not None and (user := _user_of(journal, last_user)) is not None:
        return None if user.samefile(directory) else f"that belongs to {quote(str(user))}"

    record = read_record(directory)
    return None if record is None else _find_sign_of_copy(directory, journal, record.log_path.resolve())


def _find_sign_of_copy(directory: Path, journal: Path, log_path: Path) -> str | None:
    parent = directory.parent.parent if directory.name == OWN_DIRECTORY else directory.parent
    # Unlike the modification time, the change time cannot be copied.
    changed_ns = _changed_ns(directory / RECORD_FILE)
    written_ns = max(map(_changed_ns, (journal, *journal.glob("*"))))
    is_newer = changed_ns > written_ns

    for place in _neighbours(parent, log_path):
        user = _user_of(journal, place)
        if user is None or user.samefile(directory):
            continue
        # A safety copy beside the node's directory must not stop the command: it is younger, and has never run.
        copied_ns = _changed_ns(user / RECORD_FILE)
        may_have_run = copied_ns <= written_ns and _store_time_ns(user) > _store_time_ns(directory)
        if is_newer or copied_ns <= changed_ns or may_have_run:
            return f"so does {quote(str(user))}"

    if journal.is_relative_to(parent):
        return None
    if (copy := _find_copied_journal(directory, journal)) is not None:
        return f"there is another one in {quote(str(copy))}"
    return f"its {RECORD_FILE} was copied or changed after that was last written" if is_newer else None


def _neighbours(parent: Path, log_path: Path) -> Iterator[Path]:
    """Yield the likely places of another data directory. The default log path is two levels below its parent."""
    for place in dict.fromkeys((parent, log_path, *log_path.parents[:2])):
        yield place
        with suppress(OSError):
            yield from place.iterdir()


def _user_of(journal: Path, place: Path) -> Path | None:
    """Return the data directory at `place`, if there is one and it names `journal`."""
    with suppress(OSError, DataError, StoreError):
        paths = find_data_paths(place)
        if paths.journal.samefile(journal):
            return paths.path
    return None


def _find_copied_journal(directory: Path, journal: Path) -> Path | None:
    """Return the copy of `journal` that was made if `directory` was copied as a part of a larger tree."""
    for root in (directory, *directory.parents):
        if journal.is_relative_to(root):
            break
        for former_root in journal.parents:
            place = root / journal.relative_to(former_root)
            with suppress(OSError, RaftError):
                if not place.samefile(journal) and read_identity(place) == read_identity(journal):
                    return place
    return None


def _store_time_ns(directory: Path) -> int:
    return (directory / STORE_DIRECTORY / DATA_FILE).stat().st_mtime_ns


def _changed_ns(path: Path) -> int:
    with suppress(FileNotFoundError):  # a running server renames its journal's files
        return path.stat().st_ctime_ns
    return 0
