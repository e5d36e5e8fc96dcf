"""Reads compose files."""

from pathlib import Path

import yaml


def read_compose(path: Path) -> dict:
    return yaml.safe_load(path.read_text(encoding="utf-8"))


def read_nodes(path: Path) -> dict[str, dict]:
    """Return the services of a compose file by name, without those that are started only on demand."""
    return {name: service for name, service in read_compose(path)["services"].items() if "profiles" not in service}
