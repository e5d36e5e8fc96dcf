"""Records how far a journal is known to reach, so that recovery can tell a lost end from a crash (O557).

The record is the name of an empty file, because a rename is atomic and needs no disk space. It states only what is
already on stable storage. An outdated or missing record therefore proves less, but nothing false. That matters after a
crash, and for a journal from before 0.8.0, whose writer did not maintain the file.
"""

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from stan_common.file_checks import glob
from store.files.fence import Fence
from store.files.system import sync_directory

EXTENT_SUFFIX: Final = ".extent"

_STEM: Final = re.compile(r"(\d+)-(\d+)-(\d+)")

_PAIRED_PREFIX: Final = "0"
"""Marks an extent file as *paired*, which means that the same extent was written to the identity file.

A name without the leading zero was recorded without updating the identity file. The previous release reads both forms.
"""


class Extent(NamedTuple):
    """A point that the journal is known to reach: a segment, and the sequence number of a complete frame in it."""

    segment: int = 0
    sequence: int = 0
    file_bytes: int = 0
    """The size of the segment's file, within which all its later frames are written. 0 if the size is not fixed."""


def read_extent(directory: Path) -> Extent:
    """Return the extent according to the extent files alone."""
    return lowest_extent(recorded_extents(directory).values())


def lowest_extent(extents: Iterable[Extent]) -> Extent:
    """Return an extent that the journal reaches, whichever of `extents` is its current one.

    A copy of a journal that was updated later can have several extent files. The file size in the lowest one may then
    be outdated, so it is left out.
    """
    lowest, *others = sorted(extents) or [Extent()]
    return lowest._replace(file_bytes=0) if others else lowest


def write_extent(directory: Path, extent: Extent, fence: Fence, *, has_pair: bool) -> None:
    """Durably replace all extent files with one for `extent`. `has_pair` is whether the identity file has it too."""
    prefix = _PAIRED_PREFIX if has_pair else ""
    file = directory / f"{prefix}{extent.segment}-{extent.sequence}-{extent.file_bytes}{EXTENT_SUFFIX}"

    recorded = recorded_extents(directory)
    if not recorded:
        fence.touch(file)
    for outdated in recorded.keys() - {file}:
        fence.rename(outdated, file)
    sync_directory(directory)


def is_paired(file: Path) -> bool:
    """Return whether the identity file had the same extent when the extent file got its name (see `overlay`)."""
    return file.name.startswith(_PAIRED_PREFIX)


def recorded_extents(directory: Path) -> dict[Path, Extent]:
    """Return each extent file in `directory`, with the extent that its name records."""
    extents = {}
    for file in glob(directory, f"*{EXTENT_SUFFIX}"):
        if match := _STEM.fullmatch(file.stem):
            extents[file] = Extent(*map(int, match.groups()))
    return extents
