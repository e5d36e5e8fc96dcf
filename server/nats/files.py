"""Reads credential, key and certificate files. Error messages never contain their content."""

from typing import Final

from server.config.units import quote
from server.errors import OptionError, os_reason

FILE_MAX_BYTES: Final = 4 * 1024 * 1024
"""Maximum size of a credential, key or certificate file. A system's CA bundle is about a twentieth of this."""


def read(path: str, kind: str, option: str) -> bytes:
    """Return the content of `path`, or raise an OptionError for `option` that reads "<kind> file <path> ..."."""
    try:
        with open(path, "rb") as file:  # noqa: PTH123  a Path would turn "" into the working directory
            content = file.read(FILE_MAX_BYTES + 1)
    except OSError as error:
        raise file_error(path, kind, option, f"cannot be read: {os_reason(error)}") from error
    except ValueError as error:  # a NUL in the name
        raise file_error(path, kind, option, f"cannot be read: {error}") from error
    if len(content) > FILE_MAX_BYTES:
        raise file_error(path, kind, option, f"is larger than {FILE_MAX_BYTES} bytes")
    return content


def file_error(path: str, kind: str, option: str, reason: str) -> OptionError:
    return OptionError(f"{kind} file {quote(path)} {reason}", option=option)
