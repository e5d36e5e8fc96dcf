"""Identifies this build by its version and the Git commit that it was built from."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

VERSION: Final = "0.18.0"
"""The server's version. It repeats pyproject.toml, because a checkout has no installed metadata to read it from."""

COMMIT_VARIABLE: Final = "NATS_STREAMING_SERVER_COMMIT"
"""The environment variable that sets the commit hash. It takes precedence over `COMMIT_FILE` and the checkout."""

COMMIT_FILE: Final = "commit.txt"
"""The file in this directory that holds the commit hash. It is written when a wheel or an image is built."""

UNKNOWN_COMMIT: Final = "not set"

_COMMIT_SHORT_LENGTH: Final = 7


def short_commit(environ: Mapping[str, str], package: Path) -> str:
    """Return the short hash of the commit that the `package` directory was built from, or `not set` (O203)."""
    commit = environ.get(COMMIT_VARIABLE) or _first_line(package / COMMIT_FILE) or checked_out(package.parent)
    return commit[:_COMMIT_SHORT_LENGTH] if re.fullmatch(r"[0-9a-f]{7,64}", commit) else UNKNOWN_COMMIT


def checked_out(root: Path) -> str:
    """Return the hash of the commit that is checked out in `root`, or an empty string.

    The files under `.git` are read directly, so Git need not be installed.
    """
    git = root / ".git"
    if git.is_file():  # the file holds the path of the Git directory
        git = root / _first_line(git).removeprefix("gitdir: ")
    head = _first_line(git / "HEAD")
    branch = head.removeprefix("ref: ")
    if branch == head:
        return head
    git /= _first_line(git / "commondir")  # linked worktrees share their refs
    packed = re.search(rf"(?m)^(\w+) {re.escape(branch)}$", _text(git / "packed-refs"))
    return _first_line(git / branch) or (packed[1] if packed else "")


def _first_line(path: Path) -> str:
    return _text(path).partition("\n")[0]


def _text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""


COMMIT: Final = short_commit(os.environ, Path(__file__).parent)
"""The short hash of this build's commit, or `not set`."""
