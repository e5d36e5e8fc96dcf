"""Fixtures for the tests of the journal."""

import pytest

from raft.journal import appender


@pytest.fixture
def unpadded(monkeypatch):
    """Write through the page cache, so that a file ends with its last frame and later bytes stay as they are."""
    monkeypatch.setattr(appender, "set_direct", lambda _descriptor, *, is_direct: False)
