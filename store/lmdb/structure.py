"""Verifies the page structure of a data file with the verifier of the `lmdb` package."""

import re
from pathlib import Path
from typing import Final

from lmdb.verify import VerifyError
from lmdb.verify import verify as verify_structure

from store.errors import CorruptionError

_OVERSIZED: Final = re.compile(r"freeDB DB: overflow page \d+ header mp_pages (\d+) != OVPAGES\(\d+\)=(\d+)")
_UNCOUNTED: Final = re.compile(
    r"freeDB DB: walked (\d+) overflow pages, record says (\d+)\n(\d+) page\(s\) are neither reachable .*"
)


def check_structure(path: Path) -> None:
    """Verify the file's page structure without LMDB, which would read out of bounds on a damaged page."""
    try:
        problems = verify_structure(str(path))  # type: ignore[no-untyped-call]
    except (VerifyError, OSError) as error:
        raise CorruptionError(str(path), "a store", str(error)) from error
    if problems and not _has_only_spare_pages(problems):
        raise CorruptionError(str(path), "a store", f"{problems[0]} ({len(problems)} problems)")


def _has_only_spare_pages(problems: list[str]) -> bool:
    """Return whether the verifier objects only to records of the free list that have more pages than they need.

    LMDB leaves such a record when it shortens one within a transaction. The file is intact if all counts agree.
    """
    spare = [int(found[1]) - int(found[2]) if (found := _OVERSIZED.fullmatch(text)) else 0 for text in problems[:-2]]
    counts = _UNCOUNTED.fullmatch("\n".join(problems[-2:]))
    if counts is None or min(spare, default=0) <= 0:
        return False
    return sum(spare) == int(counts[2]) - int(counts[1]) == int(counts[3])
