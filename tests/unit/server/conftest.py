"""Fixtures for the unit tests of the server."""

import pytest

from tests.support.leader.harness import leading


@pytest.fixture
def leader():
    """Yield a leader with the default options. A module that needs others defines its own fixture."""
    with leading() as leader:
        yield leader
