"""Repairs a corrupt journal: keeps the readable entries that are needed, drops the rest, and logs the loss (O556).

Only a standalone node may be repaired. The other members of a cluster would assume that it still has every entry that
it acknowledged.

The needed entries are those after the store's last entry, up to the first gap. They are written to a new segment, after
a reset record. The old segments are then removed, oldest first, so the repair can be repeated after a crash at any
point.
"""

import logging
import os
from collections.abc import Callable
from pathlib import Path

from raft.errors import CorruptionError
from store.files.system import sync_directory

from .extent import read_extent
from .files import JournalFiles
from .identity import JournalIdentity, lock_directory, read_identity, segment_file, write_identity
from .log import Log, LogEntry
from .reader import read_journal, segment_numbers
from .recovery import JournalRecovery, LiveSegment
from .replay import Salvage
from .sealing import EntryCipher
from .unloaded import load

logger = logging.getLogger(__name__)


def repair_identity(directory: Path, identity: JournalIdentity) -> None:
    """Replace a damaged or lost identity file with `identity`, which the store has recorded too."""
    try:
        read_identity(directory)
    except CorruptionError as error:
        logger.warning("repairing the journal: %s", error)
        write_identity(directory, identity, extent=read_extent(directory))
        sync_directory(directory)


def repair_journal(
    directory: Path,
    applied_index: int,
    applied_term: int,
    cipher: EntryCipher | None = None,
    rescue: Callable[[list[LogEntry], Salvage], list[LogEntry]] | None = None,
) -> bool:
    """Repair the journal in `directory` if it is corrupt, and return whether a repair was needed.

    `applied_index` and `applied_term` identify the store's last entry. `cipher` decrypts encrypted entries.

    Intact entries that follow a lost one cannot be kept as they are (`Salvage.stranded`). If there are any, `rescue` is
    called with the entries that are kept, and returns further entries that save what it can of the stranded ones.

    The call blocks. Raises CorruptionError if the identity file is corrupt, JournalInUseError or OSError.
    """
    identity = read_identity(directory)
    if identity is None:
        return False

    lock = lock_directory(directory)
    salvage = Salvage(identity.incarnation, applied_index, applied_term)
    recovery = read_journal(directory, cipher, salvage=salvage, loaded_max_bytes=0)
    if not salvage.losses:
        os.close(lock)
        return False

    # Build a log that continues from the store's last entry.
    log = Log()
    if applied_index:
        log.reset(applied_index, applied_term, applied_term)
    entries = [load(entry) for entry in salvage.unapplied(recovery.log)]
    if rescue is not None and salvage.stranded:
        entries += rescue(entries, salvage)
    for entry in entries:
        log.add(*entry)
    highest_term = max(1, recovery.log.term, *(entry.term for entry in log))
    log.setCurrentTerm(highest_term, None)
    for loss in salvage.losses:
        logger.error("%s", loss)

    # The old segments stay until the new one is durable, so that the repair can be repeated after a crash.
    numbers = segment_numbers(directory)
    new_number = max([recovery.extent.segment, *numbers]) + 1
    _write(directory, lock, recovery, log, new_number)
    for number in numbers:
        segment_file(directory, number).unlink()
        sync_directory(directory)
    return True


def _write(directory: Path, lock: int, recovery: JournalRecovery, log: Log, number: int) -> None:
    """Write `log` durably to a new segment with the given number, and close the `lock` descriptor."""
    file = segment_file(directory, number)
    file.touch(mode=0o600)

    # The new frame must not continue the old segments, so that an interrupted repair is noticed.
    sequence = 0 if number == 1 else recovery.sequence + 1
    begin = JournalRecovery(
        recovery.seed, segments=[LiveSegment(number, file)], sequence=sequence, cipher=recovery.cipher
    )

    # With this size, all spares are deleted. Their old frames may be newer than the last readable one.
    files = JournalFiles(directory, begin, lock=lock, segment_bytes=1)
    try:
        group = log.take()
        assert group is not None
        files.write(group)
    finally:
        files.close()
