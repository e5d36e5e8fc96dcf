"""Divides the test files into those that depend on real time and those that only compute, for tools/check.

usage: python -m tests.support.kinds real|virtual

A file depends on real time if it, a conftest.py above it, or any test module that these import uses processes, sockets,
threads, the clock or a real event loop. In doubt it counts as real, which costs some speed but never reliability.
"""

import functools
import re
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]

OTHER_CHECKS: Final = ("architecture", "containers", "deploy")
"""The directories that a step or a script of their own runs."""

FIRST: Final = ("integration", "conformance", "releases")
"""The directories that start first. Their clusters then run beside tests that mostly wait, too."""

_REAL: Final = re.compile(
    r"^\s*(import|from) (subprocess|multiprocessing|socket|select|threading|concurrent|time|signal|pytest_asyncio)\b"
    r"|\bmark\.(asyncio|timeout)\b|\basyncio\.(run|Runner|new_event_loop)\b",
    re.MULTILINE,
)
_IMPORT: Final = re.compile(r"^\s*from (tests[\w.]*) import (\([^)]*\)|.*)", re.MULTILINE)


@functools.cache
def _read(path: Path) -> tuple[bool, set[Path]]:
    """Return whether the module itself uses real time, and the test modules that it imports."""
    text = path.read_text(encoding="utf-8")
    names = {f"{owner}{tail}" for owner, words in _IMPORT.findall(text) for tail in _tails(words)}
    paths = (ROOT / f"{name.replace('.', '/')}.py" for name in names)
    return bool(_REAL.search(text)), {one for one in paths if one.exists()}


def _tails(words: str) -> list[str]:
    return ["", *(f".{word}" for word in re.findall(r"\w+", words))]


def uses_real_time(path: Path) -> bool:
    """Whether starving this test file of CPU time could make it fail."""
    folders = path.relative_to(ROOT / "tests").parents[:-1]
    seen = {path, *(one for folder in folders if (one := ROOT / "tests" / folder / "conftest.py").exists())}
    waiting = list(seen)
    while waiting:
        is_real, imported = _read(waiting.pop())
        if is_real:
            return True
        waiting += imported - seen
        seen |= imported
    return False


if __name__ == "__main__":
    is_real_wanted = {"real": True, "virtual": False}[sys.argv[1]]
    files = [path.relative_to(ROOT) for path in (ROOT / "tests").rglob("test_*.py")]
    for file in sorted(files, key=lambda file: (file.parts[1] not in FIRST, file)):
        if file.parts[1] not in OTHER_CHECKS and uses_real_time(ROOT / file) is is_real_wanted:
            print(file)
