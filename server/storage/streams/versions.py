"""Restricts the conversion of streams to the versions of nats-server whose private file format is known (O757).

The operator can run any nats-server, and `stan-admin` cannot know which, so the server records it with the streams.
"""

import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from server.config.units import quote
from server.errors import DataError

from .layout import VERSION_FILE, file_stores

NEWEST_TESTED: Final = (2, 15)
"""The newest minor version whose files can be converted. Decision record 8 describes how to raise it."""


def record_version(directory: Path, version: str) -> None:
    with suppress(OSError):  # a server must be able to start on a full disk
        if version and _recorded(directory) != version:
            (directory / VERSION_FILE).write_text(version, "utf-8")


def check_version(directory: Path, starting: str = "") -> None:
    """Raise DataError if there are streams, and an untested nats-server used them last or is `starting` on them."""
    for version in (_recorded(directory), starting):
        if tuple(map(int, re.findall(r"\d+", version)[:2])) > NEWEST_TESTED and file_stores(directory):
            raise DataError(
                f"cannot change the encryption of the streams in {quote(str(directory))} for nats-server {version}:"
                f" the newest known file format is that of {NEWEST_TESTED[0]}.{NEWEST_TESTED[1]}. Keep the current"
                " encryption settings, upgrade this server, or move the streams with nats stream backup and restore"
            )


def _recorded(directory: Path) -> str:
    file = directory / VERSION_FILE
    return file.read_text("utf-8", "replace") if file.exists() else ""
