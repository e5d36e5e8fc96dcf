"""Words the file system errors of `import` and `export` for the operator."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from server.config.units import quote
from server.errors import DataError
from server.storage.file_access import explain_os_error
from store.errors import WriteError
from store.files.room import NoRoomError


@contextmanager
def explained_file_errors(target: Path | None, space_advice: str) -> Iterator[None]:
    """Convert an OSError into a DataError. `target` is the directory that the `with` block writes to, if any."""
    try:
        if target is not None:
            with suppress(FileNotFoundError):
                target.stat()  # an unusable path must fail now, not after all data has been copied
        yield
    except NoRoomError as error:
        raise DataError(str(error)) from error
    except (OSError, WriteError) as error:
        cause = error.reason if isinstance(error, WriteError) else error
        if not isinstance(cause, OSError):
            raise
        if target is not None and cause.errno in (errno.ENOSPC, errno.EDQUOT):
            raise DataError(f"cannot write {quote(str(target))}: {cause.strerror}: {space_advice}") from error
        if cause.filename is None:
            raise
        file = Path(os.fsdecode(cause.filename))
        raise DataError(f"cannot use {quote(str(file))}: {explain_os_error(cause, file)}") from error
