"""Only `tools/check --all containers`, which builds the image, runs these tests."""

import os

import pytest

collect_ignore_glob = [] if "STREAMING_IMAGE" in os.environ else ["test_*.py"]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start with the longest file, so that the other process runs the rest in the meantime."""
    items.sort(key=lambda item: not item.nodeid.startswith("tests/containers/test_kubernetes.py"))
