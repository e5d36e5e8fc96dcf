"""Leaves these tests to `tools/check --all deploy`, whose environment has dependencies that tools/check lacks."""

from importlib.util import find_spec

import pytest

from tests.support.servers.releases import RUN_IN_CI

collect_ignore_glob = [] if find_spec("helm_python") and find_spec("kubernetes_validate") else ["test_*.py"]


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "older_release: starts a release that continuous integration does not run")


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the tests that `tools/check --all deploy` leaves to `tools/soak --only releases`."""
    release = item.callspec.params.get("former") if hasattr(item, "callspec") else None
    if release not in (None, *RUN_IN_CI):
        item.add_marker("older_release")
