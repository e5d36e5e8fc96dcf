"""Lists the files of this checkout that the architecture tests check."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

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
_NOT_OURS: Final = frozenset({"node_modules", "__pycache__", "out", "build", "dist"})


def relative(path: Path) -> str:
    """Return a file's name as reports and exemption tables spell it: relative to the checkout, with slashes."""
    return path.relative_to(ROOT).as_posix()


def files(*folders: str, suffix: str) -> Iterator[Path]:
    """Yield the files with that suffix below these directories, except for files that tools left there."""
    for folder in folders:
        for path in sorted((ROOT / folder).rglob(f"*{suffix}")):
            if _NOT_OURS.isdisjoint(path.relative_to(ROOT).parts):
                yield path


def package_modules() -> list[Path]:
    """Return the modules of the shipped packages, except for generated ones."""
    return [path for path in files(*PACKAGES, suffix=".py") if not path.name.endswith("_pb2.py")]


def written_modules() -> list[Path]:
    """Return all Python files that are not generated, including tests and tools."""
    return [path for path in files(*_WRITTEN_FOLDERS, suffix=".py") if not path.name.endswith("_pb2.py")]


def documents() -> list[Path]:
    """Return the Markdown files, starting with those in the root directory."""
    return [*sorted(ROOT.glob("*.md")), *files(*_WRITTEN_FOLDERS, suffix=".md")]


def texts() -> Iterator[tuple[str, str]]:
    """Yield the name and text of each file, except for binary ones such as the tests' certificates and archives."""
    for path in (*sorted(ROOT.iterdir()), *files(*_WRITTEN_FOLDERS, "clients", suffix="")):
        if path.is_file() and path.name != ".git":
            with suppress(UnicodeDecodeError):
                yield relative(path), path.read_text(encoding="utf-8")
