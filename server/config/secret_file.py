"""Reads a secret from a file. The secret never appears in errors or warnings."""

import os
import stat

from pydantic import SecretStr

from server.errors import os_reason

from .cluster import SECRET_MAX_BYTES
from .option_error import OptionError
from .units import quote


def read_secret(
    path: str, kind: str = "cluster secret file", option: str = "--cluster_secret_file"
) -> tuple[SecretStr, tuple[str, ...]]:
    """Return the content of the file without one trailing newline, and warnings about its permissions or format.

    Raises OptionError, whose message names the file. `kind` and `option` describe it in messages.
    """
    name = f"{kind} {quote(path)}"
    try:
        with open(path, "rb") as file:  # noqa: PTH123  a Path would make "" the working directory
            mode = os.fstat(file.fileno()).st_mode
            content = file.read(SECRET_MAX_BYTES + 2)
    except OSError as error:
        raise OptionError(f"{name} cannot be read: {os_reason(error)}", option=option) from error
    content = content.removesuffix(b"\n")
    if not 0 < len(content) <= SECRET_MAX_BYTES:
        raise OptionError(f"{name} must contain 1 to {SECRET_MAX_BYTES} bytes", option=option)
    try:
        secret = content.decode()
    except UnicodeDecodeError:
        # Not chained: the cause would show the content.
        raise OptionError(f"{name} must contain valid UTF-8", option=option) from None
    warnings = []
    if mode & (stat.S_IRGRP | stat.S_IROTH):
        warnings.append(f"{name} is readable by other users")
    if secret.startswith("\ufeff") or secret.endswith("\r"):
        warnings.append(
            f"{name} has a byte order mark or a trailing carriage return, as added by"
            " Windows editors: these are part of the secret and must be the same on all nodes"
        )
    return SecretStr(secret), tuple(warnings)
