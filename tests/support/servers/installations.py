"""Builds a commit or the checkout, and installs it with its locked dependencies in a new virtual environment."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
TIMEOUT_S = 900


class InstallationError(Exception):
    """A step of the installation failed. The message has its command and output."""


def install(directory: Path, commit: str | None = None, *, checkout: Path = REPOSITORY) -> Path:
    """Create a virtual environment in `directory`, and return the directory of its commands.

    Without `commit`, the checkout is installed, including its uncommitted changes. pip needs its package index.
    """
    directory = directory.resolve()
    with tempfile.TemporaryDirectory() as scratch:
        source = checkout
        if commit is not None:
            source = Path(scratch)  # a clone, because the build reads the commit from `.git`
            full_hash = _run("git", "rev-parse", "--verify", f"{commit}^{{commit}}")
            _run("git", "clone", "--quiet", "--shared", "--no-checkout", REPOSITORY, source)
            _run("git", "-C", source, "checkout", "--quiet", "--detach", full_hash)
        _run(sys.executable, "-m", "venv", "--without-pip", directory)
        pip = (sys.executable, "-m", "pip", "--python", directory, "install", "--quiet", "--compile", "--no-deps")
        lock = source / "requirements/runtime.txt"
        if not lock.exists():
            lock = source / "requirements.lock"  # releases up to 0.8.0
        _run(*pip, "--requirement", lock)
        _run(*pip, source)
    return directory / "bin"


def installed_environment() -> dict[str, str]:
    """Return this process's environment without PYTHONPATH, which would make installed commands import other code."""
    return {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}


def _run(*command: str | Path) -> str:
    variables = installed_environment()
    done = subprocess.run(
        command, cwd=REPOSITORY, env=variables, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    if done.returncode:
        raise InstallationError(f"{' '.join(map(str, command))} failed:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()
