"""Tests on separate Linux kernels. `tools/check --all machines` runs them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.machines.site import Site, missing_prerequisite


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """A site without guests. After a failure, `tmp_path` has their logs and disks."""
    if reason := missing_prerequisite():
        pytest.skip(reason)
    with Site(tmp_path) as site:
        yield site
