"""Fixtures that give the cluster tests a real NATS server."""

from collections.abc import Iterator

import pytest

from tests.support.network.nats_process import NatsProcess


@pytest.fixture(scope="session")
def nats() -> Iterator[NatsProcess]:
    """A NATS server shared by all tests, each of which uses its own cluster ID."""
    with NatsProcess() as process:
        yield process


@pytest.fixture
def cluster_id(request: pytest.FixtureRequest) -> str:
    """A cluster ID that no other test uses."""
    return "".join(character if character.isalnum() else "-" for character in request.node.name)
