"""Records which release last wrote a node's data, because an older tool may misread it even in a known format (O558).

The record is the name of an empty file in the journal's directory, so it needs no disk space.
"""

import logging
import re
from pathlib import Path
from typing import Final

from server.version import VERSION
from stan_common.file_checks import glob
from store.files.fence import NO_FENCE, Fence
from store.files.system import sync_directory

logger = logging.getLogger(__name__)

_SUFFIX: Final = ".release"


def record_release(journal: Path, fence: Fence = NO_FENCE) -> None:
    own, recorded = journal / f"{VERSION}{_SUFFIX}", set(glob(journal, f"*{_SUFFIX}"))
    if recorded == {own}:
        return
    try:
        fence.touch(own)
        for other in recorded - {own}:
            fence.remove(other)
        sync_directory(journal)
    except OSError as error:  # a node must be able to start on a full disk
        logger.warning("cannot record the release that writes this data: %s", error)


def read_newer_release(journal: Path) -> str | None:
    """Return the release that last wrote to `journal`, if it is newer than this one."""
    return next((file.stem for file in glob(journal, f"*{_SUFFIX}") if is_newer(file.stem)), None)


def is_newer(release: str) -> bool:
    return release_numbers(release) > release_numbers(VERSION)


def release_numbers(release: str) -> list[int]:
    """Return the major, minor and patch numbers of a release, which order it among others."""
    return [int(number) for number in re.findall(r"\d+", release)[:3]]


def newer_release_text(subject: str, release: str) -> str:
    return (
        f"{subject} was written by release {release}, and release {VERSION} may overlook some of its data:"
        f" use the commands of release {release}"
    )
