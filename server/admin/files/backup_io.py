"""What `backup`, `verify` and `restore` share: `-` as a file name, and the warnings about a backup's contents."""

import sys
from pathlib import Path
from typing import Final

import typer

from server.admin.terminal.summaries import show_notes
from server.storage.backup.restore import Restored
from server.storage.backup.source import Source

STANDARD_STREAM: Final = Path("-")

OMITTED_TEXT: Final = (
    "warning: the backup does not contain the embedded JetStream's streams ({0.omitted_streams:,}) and consumers"
    " ({0.omitted_consumers:,}): back up and restore the JetStream directory separately"
)


def show_warnings(result: Restored) -> None:
    show_notes("warning", result.warnings)
    if result.omitted_streams:
        typer.echo(OMITTED_TEXT.format(result), err=True)


def source_of(file: Path) -> Source:
    return sys.stdin.buffer if file == STANDARD_STREAM else file
