"""Lists the files of this checkout that the architecture tests check."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from pathspec import GitIgnoreSpec

ROOT: Final = Path(__file__).resolve().parents[2]
PACKAGES: Final = ("server", "raft", "store", "stan_common")

_WRITTEN_FOLDERS: Final = (
    *PACKAGES,
    "tools",
    "tests",
    "benchmarks",
    "examples",
    "deploy",
    "docs",
    "internals",
    "requirements",
    ".ci",
    ".github",
)
_IGNORED: Final = GitIgnoreSpec.from_lines((ROOT / ".gitignore").read_text(encoding="utf-8").splitlines())
"""The files that tools leave in a checkout. The quick tier must work without Git."""


def relative(path: Path) -> str:
    """Return a file's name as reports and exemption tables spell it: relative to the checkout, with slashes."""
    return path.relative_to(ROOT).as_posix()


def _not_ignored(paths: Iterable[Path]) -> list[Path]:
    return sorted(path for path in paths if not _IGNORED.match_file(relative(path)))


def files(*folders: str, suffix: str) -> Iterator[Path]:
    """Yield the files with that suffix below these directories, except for files that tools left there."""
    for folder in folders:
        yield from _not_ignored((ROOT / folder).rglob(f"*{suffix}"))


def package_modules() -> list[Path]:
    """Return the modules of the shipped packages, except for generated ones."""
    return [path for path in files(*PACKAGES, suffix=".py") if not path.name.endswith("_pb2.py")]


def written_modules() -> list[Path]:
    """Return all Python files that are not generated, including tests and tools."""
    return [path for path in files(*_WRITTEN_FOLDERS, suffix=".py") if not path.name.endswith("_pb2.py")]


def documents() -> list[Path]:
    """Return the Markdown files, starting with those in the root directory."""
    return [*_not_ignored(ROOT.glob("*.md")), *files(*_WRITTEN_FOLDERS, suffix=".md")]


def texts() -> Iterator[tuple[str, str]]:
    """Yield the name and text of each file, except for binary ones such as the tests' certificates and archives."""
    for path in (*_not_ignored(ROOT.iterdir()), *files(*_WRITTEN_FOLDERS, "clients", suffix="")):
        if path.is_file() and path.name != ".git":
            with suppress(UnicodeDecodeError):
                yield relative(path), path.read_text(encoding="utf-8")
