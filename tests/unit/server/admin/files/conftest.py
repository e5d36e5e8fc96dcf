"""The stored data on which the commands are tested."""

import pytest

from server.storage.backup.restore import restore
from tests.unit.server.storage.backup.backups import make_backup


@pytest.fixture
def folder(tmp_path):
    """The data directory of a stopped server."""
    restore(make_backup(tmp_path), tmp_path / "data")
    return tmp_path / "data"
