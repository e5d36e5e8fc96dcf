"""Writes command output to stdout and errors to stderr, tolerating closed pipes and limited terminal encodings."""

import os
import sys
from typing import Final, TextIO

PROGRAM: Final = "nats-streaming-server"

EXIT_DONE: Final = 0
"""Exit status after success and after SIGINT (O225, O233)."""

EXIT_FAILED: Final = 1
"""Exit status after a failed start or a fatal error (O233)."""


def print_output(text: str) -> None:
    _write(text, sys.stdout)


def print_warning(text: str) -> None:
    _write(f"warning: {text}\n", sys.stderr)


def fail(text: str) -> int:
    """Print an error line on stderr, bypassing the log (O10), and return `EXIT_FAILED`."""
    _write(f"{text}\n", sys.stderr)
    return EXIT_FAILED


def _write(text: str, stream: TextIO) -> None:
    """Write and flush `text`, escaping characters that the stream cannot encode and ignoring write errors."""
    try:
        encoding = stream.encoding or "utf-8"
        stream.write(text.encode(encoding, "backslashreplace").decode(encoding))
        stream.flush()
    except OSError:
        # The reader closed the pipe (`--help | head -1`), or the disk is full. Redirect to /dev/null so that the flush
        # at exit does not fail again.
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, stream.fileno())
        os.close(devnull)
