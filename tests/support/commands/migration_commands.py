"""Runs the import and export commands as an operator does."""

from pathlib import Path

from tests.support.servers.warm_python import run


def export(*words):
    return run("server", ["export", "stan-file", *map(str, words)])


def import_folder(source: Path, target: Path, *options: str) -> str:
    """Run the import command as an operator does, and return its output."""
    done = run("server", ["import", "stan-file", str(source), "--dir", str(target), *options])
    assert done.returncode == 0, done.stderr
    return done.stdout
