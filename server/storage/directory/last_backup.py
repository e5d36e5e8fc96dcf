"""Records in a data directory when its store was last backed up, so that monitoring can notice a job that has stopped.

The record is only a hint. It is written without the directory's lock or a fence, and no failure to write or read it is
an error. It names its store, so a record that outlives a loss of data says nothing about the next store.
"""

import json
import logging
import os
from contextlib import nullcontext, suppress
from datetime import datetime
from pathlib import Path
from typing import Final

from store.files.ownership import Owner, keep_owner, only_as
from store.files.system import sync_directory, sync_file

logger = logging.getLogger(__name__)

LAST_BACKUP_FILE: Final = "last-backup.json"
"""It must not be in the store's directory, where a file that the server cannot write prevents the start."""

RECORD_MAX_BYTES: Final = 1024


def record_backup(directory: Path, incarnation: str, created: str, owner: Owner, user: Owner | None = None) -> None:
    """Record that the store `incarnation` has a backup that started at `created`, in RFC 3339 format. Blocks.

    With a `user`, root writes only with that user's rights.
    """
    file = directory / LAST_BACKUP_FILE
    staged = file.with_suffix(".new")
    is_monitored = os.path.lexists(file)
    try:
        with only_as(user):
            staged.unlink(missing_ok=True)  # a new file follows no link
            try:
                with nullcontext() if user else keep_owner(owner, [staged]), staged.open("xb") as record:
                    record.write(json.dumps({"store": incarnation, "created": created}).encode() + b"\n")
                    record.flush()
                    sync_file(record.fileno())
                staged.replace(file)
            finally:
                staged.unlink(missing_ok=True)
            sync_directory(directory)
    except OSError as error:
        if is_monitored:  # otherwise, no alert will fire, and a job on a read-only mount would warn every night
            logger.warning('cannot update "%s" (%s), so monitoring will not show this backup', file, error.strerror)


def read_backup_time(directory: Path, incarnation: str) -> int | None:
    """Return the Unix time of the last backup of the store `incarnation`, or None if none is recorded. Blocks."""
    file = directory / LAST_BACKUP_FILE
    with suppress(OSError, ValueError, LookupError, TypeError, RecursionError):
        if file.is_file():  # opening a named pipe would block
            with file.open("rb") as opened:
                record = json.loads(opened.read(RECORD_MAX_BYTES))
            if record["store"] == incarnation:
                return int(datetime.fromisoformat(record["created"]).timestamp())
    return None
