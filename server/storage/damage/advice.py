"""Provides recovery advice for errors about damaged data (O534, O556)."""

from typing import Final

import raft.errors
import store.errors
from server.config.models.model import Options

REPAIR_ADVICE: Final = "start once with --file_truncate_bad_eof to drop the unreadable data"
REPLACE_ADVICE: Final = "replace this node with an empty one"
DATABASE_ADVICE: Final = "restore a backup of the database"
RESTORE_ADVICE: Final = "this cannot be repaired: restore a backup, or start with an empty directory"


def is_damage(error: BaseException) -> bool:
    """Return whether `error` reports damaged data. An unreachable database is not damage."""
    is_corrupt = isinstance(error, (raft.errors.CorruptionError, store.errors.CorruptionError))
    return is_corrupt and not isinstance(error, store.errors.UnreadableError)


def with_advice(error: BaseException, options: Options) -> str:
    advice = advice_on(error, options)
    return f"{error}; {advice}" if advice else str(error)


def advice_on(error: BaseException, options: Options) -> str:
    """Return recovery advice if `error` reports damaged data, otherwise ""."""
    if not is_damage(error) or options.store == "MEMORY":
        return ""
    if options.cluster is not None:
        return REPLACE_ADVICE
    if options.store == "SQL":
        return DATABASE_ADVICE
    return RESTORE_ADVICE if options.file.truncate_bad_eof else REPAIR_ADVICE
