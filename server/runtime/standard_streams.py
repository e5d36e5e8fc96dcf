"""Makes stdin, stdout and stderr safe to use, even if the parent process closed them or disabled buffering."""

import io
import os
import sys
from typing import Final, TextIO

_STDOUT: Final = 1
STDERR: Final = 2


def prepare_streams() -> None:
    """Open /dev/null in place of each closed standard stream, and make sure that stdout and stderr are buffered.

    A stream may have been closed with `2>&-`, for example. Unless it is replaced, as Go programs do, the next file that
    is opened would get its descriptor. That could be the store, which would then receive what libraries write to
    stderr.
    """
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= STDERR:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)
    sys.stdout = _buffered(sys.stdout, _STDOUT)
    sys.stderr = _buffered(sys.stderr, STDERR)


def _buffered(stream: TextIO | None, descriptor: int) -> TextIO:
    """Return a buffered version of `stream`, because only a buffered stream retries after a partial write.

    With PYTHONUNBUFFERED, the rest of the output would be lost when a signal, such as Ctrl-Z, interrupts a write to a
    pipe.
    """
    if stream is None:  # the stream was closed when Python started
        return open(descriptor, "w", closefd=False)
    if isinstance(stream.buffer, io.RawIOBase):
        return open(descriptor, "w", buffering=1, encoding=stream.encoding, errors=stream.errors, closefd=False)
    return stream
