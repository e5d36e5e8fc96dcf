"""Keeps a server from starting on the outdated one of two directories that share files through links (O1080).

That start would overwrite entries that only the other journal has. A link alone is no reason to refuse, because the
current directory has it too. These checks compare content, so renaming the directories does not defeat them.
"""

import logging
from pathlib import Path

from raft.journal.frame import read_frames
from raft.journal.identity import SPARE_SUFFIX
from raft.journal.reader import read_journal
from server.config.models.model import Options
from server.config.units import quote
from server.errors import DataError
from server.storage.directory.location import RECORD_FILE, DataLocation
from server.storage.directory.pairing import check_newest_journal, is_ahead
from stan_common.file_checks import exists, glob
from store.files.directory import STORE_DIRECTORY
from store.lmdb.environment import DATA_FILE

logger = logging.getLogger(__name__)


def check_linked_files(directory: Path, location: DataLocation, options: Options) -> None:
    """Raise DataError if a server on another directory has written entries that this directory's journal lacks."""
    journal = location.journal_directory
    if options.store == "SQL" or not location.has_store:
        _check_spares(journal)
        return

    # A cluster node may apply an entry before it has written it, and a repair may shorten the journal.
    was_clustered = options.cluster is not None or exists(directory / RECORD_FILE)
    check_shared_files(directory, journal, may_be_ahead=was_clustered or options.file.truncate_bad_eof)


def check_shared_files(directory: Path, journal: Path, *, may_be_ahead: bool) -> None:
    """Do the checks of `check_linked_files` for an existing file store. A backup needs them too.

    `may_be_ahead` is whether the store can have entries after the end of its own journal.
    """
    _check_spares(journal)
    check_newest_journal(directory, journal, may_be_ahead=may_be_ahead)
    _check_store(directory, journal, may_be_ahead=may_be_ahead)


def _check_spares(journal: Path) -> None:
    """Raise DataError if a spare file of `journal` has become a segment of a hard-linked copy.

    A journal's own spares have only frames that precede its end.
    """
    spares = [file for file in glob(journal, f"*{SPARE_SUFFIX}") if file.stat().st_nlink > 1]
    if not spares:
        return

    recovery = read_journal(journal, keeps_commands=False)
    for spare in sorted(set(spares) - set(recovery.leftovers)):
        with spare.open("rb") as opened:
            frame = next(read_frames(opened.read, recovery.seed), None)
        if frame is not None and frame.header.sequence > recovery.sequence:
            raise DataError(
                f"the hard-linked file {quote(str(spare))} has entries that the journal {quote(str(journal))} lacks:"
                " start the server on the directory that it last used"
            )


def _check_store(directory: Path, journal: Path, *, may_be_ahead: bool) -> None:
    """Raise DataError if a hard-linked data file was written with another journal, and otherwise warn of the link."""
    store = directory / STORE_DIRECTORY
    file = store / DATA_FILE
    if file.stat().st_nlink == 1:
        return

    if not may_be_ahead and is_ahead(store, journal):
        raise DataError(
            f"the linked store {quote(str(file))} has entries that the journal {quote(str(journal))} lacks:"
            " start the server on the directory that it last used"
        )
    logger.warning(
        "%s has another hard link, whose content changes too: that is not a backup, and starting a server on each"
        " of them in turn can lose messages",
        quote(str(file)),
    )
