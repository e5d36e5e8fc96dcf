"""Lets a long operation on stored data report its progress, one phase after the other."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

Advance = Callable[[int], None]
"""A callback that receives the number of bytes that a phase has processed since the previous call."""

BeginPhase = Callable[[str, int | None], Advance]
"""A callback that begins the next phase. It receives a description, and the size in bytes if that is known."""

CHUNK_BYTES: Final = 1024 * 1024


def no_phases(_description: str, _total: int | None) -> Advance:
    return lambda _size: None


def copy_file(source: Path, target: Path, advance: Advance) -> None:
    with source.open("rb") as reading, target.open("wb") as writing:
        while chunk := reading.read(CHUNK_BYTES):
            advance(writing.write(chunk))
