"""Verifies the page structure of a data file with the verifier of the `lmdb` package.

The verifier reports its findings only as English texts, and it also objects to some intact files. A finding therefore
counts as damage only if its wording is known. Any other result leaves the file unverified.
"""

import logging
import re
import struct
from pathlib import Path
from typing import Final

from store.errors import CorruptionError, StoreError

logger = logging.getLogger(__name__)

# The patterns are compiled on first use, because every start imports this module.
_DAMAGE: Final = (
    r"MDB_MAGIC not found|bad magic|not marked P_META|implausible page size|this engine expects|meta pages (dis|share)"
    r"|parity violation|committed meta|beyond (EOF|the end)|is truncated|out.of.(range|bounds|order)|overruns"
    r"|more than (once|one record)|stores mp_pgno|bad mp_lower|flag combination|flag bits|flags 0x|md_pad|md_depth"
    r"|nonzero counters|as a tree page|P_SUBP|P_DIRTY|LEAF2|has no children|tree deeper|F_(BIG|DUP|SUB)DATA"
    r"|key size \d+ != 8|txnid \d+ outside|value size \d+|not strictly descending|are both reachable"
)
"""Phrases of the findings that no intact file causes."""

_MISCOUNT: Final = (
    r"(freeDB|main\S*) DB: walked \d+ (branch pages|leaf pages|overflow pages|entries|depth), record says \d+"
    r"|(freeDB|main\S*) DB: (overflow page \d+ header mp|page \d+ node \d+ overflow op)_pages"
    r" \d+ != OVPAGES\(\d+\)=\d+"
    r"|\d+ page\(s\) are neither reachable .*"
)
"""The findings about counts, which are damage unless spare pages in the free list explain all of them."""

_OVERSIZED: Final = r"freeDB DB: overflow page \d+ header mp_pages (\d+) != OVPAGES\(\d+\)=(\d+)"
_UNCOUNTED: Final = (
    r"freeDB DB: walked (\d+) overflow pages, record says (\d+)\n(\d+) page\(s\) are neither reachable .*"
)

_MAGIC: Final = struct.pack("=I", 0xBEEFC0DE)
_FORMATS: Final = {16: _MAGIC + struct.pack("=I", 1), 24: _MAGIC + struct.pack("=I", 3)}
"""The magic number and data format of LMDB 0.9 and 1.0 on 64-bit machines, by their offset in a meta page."""

_PAGE_SIZES: Final = tuple(2**power for power in range(9, 17))
_HEAD_BYTES: Final = 64


class UnverifiedError(StoreError):
    """The verifier cannot tell whether a file's page structure is intact."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(
            f"cannot verify the page structure of {path}: {reason}; install version 3.0 of the lmdb package"
        )


def check_structure(path: Path, *, is_required: bool = False) -> None:
    """Verify the file's page structure without LMDB, which would read out of bounds on a damaged page.

    Raises CorruptionError. A file that cannot be verified causes a warning, so that starts, snapshots and backups
    continue to work. A caller that declares the file intact passes `is_required`, and gets UnverifiedError instead.
    """
    try:
        _check(path)
    except OSError as error:
        raise CorruptionError(str(path), "a store", str(error)) from error
    except UnverifiedError as error:
        if is_required:
            raise
        logger.warning("%s", error)


def _check(path: Path) -> None:
    problems = _find_problems(path)
    if not problems or _has_only_spare_pages(problems):
        return
    if _has_unknown_format(path):
        raise UnverifiedError(path, "it has an unknown LMDB data format")
    if not any(map(re.compile(_DAMAGE).search, problems)) and not all(map(re.compile(_MISCOUNT).fullmatch, problems)):
        raise UnverifiedError(path, f"the verifier's findings are not recognised ({'; '.join(problems[:3])})")
    raise CorruptionError(str(path), "a store", f"{problems[0]} ({len(problems)} problems)")


def _find_problems(path: Path) -> list[str]:
    try:
        from lmdb.verify import VerifyError, verify  # noqa: PLC0415  the server must start without it
    except ImportError as error:
        raise UnverifiedError(path, "the verifier is missing") from error
    try:
        return [str(problem) for problem in verify(str(path))]  # type: ignore[no-untyped-call]
    except VerifyError as error:
        return [str(error)]
    except TypeError as error:
        raise UnverifiedError(path, f"the verifier's interface has changed ({error})") from error


def _has_unknown_format(path: Path) -> bool:
    """Return whether both meta pages declare the same unknown format. Damage would make them differ."""
    with path.open("rb") as file:
        data = file.read(_PAGE_SIZES[-1] + 2 * _HEAD_BYTES)
    at = data.find(_MAGIC, 0, _HEAD_BYTES)
    signature = data[at : at + 8]
    if at < 0 or signature == _FORMATS.get(at):
        return False
    return any(data.startswith(signature, size + at) for size in _PAGE_SIZES)


def _has_only_spare_pages(problems: list[str]) -> bool:
    """Return whether the verifier objects only to records of the free list that have more pages than they need.

    LMDB leaves such a record when it shortens one within a transaction. The file is intact if all counts agree.
    """
    matches = [re.fullmatch(_OVERSIZED, text) for text in problems[:-2]]
    spare = [int(match[1]) - int(match[2]) if match else 0 for match in matches]
    counts = re.fullmatch(_UNCOUNTED, "\n".join(problems[-2:]))
    if counts is None or min(spare, default=0) <= 0:
        return False
    return sum(spare) == int(counts[2]) - int(counts[1]) == int(counts[3])
