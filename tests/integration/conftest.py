"""Fixtures for the client library tests: a server, each library, and a connected client."""

from collections.abc import Iterator

import pytest

from tests.support.clients.builds import PROGRAMS, ClientProgram, ToolMissingError
from tests.support.clients.worker import ClientWorker
from tests.support.servers.server_process import ServerProcess


@pytest.fixture(scope="module")
def server() -> Iterator[ServerProcess]:
    """Run one server for all tests that do not stop or reconfigure it."""
    with ServerProcess(store="FILE") as process:
        yield process


@pytest.fixture(params=sorted(PROGRAMS))
def program(request: pytest.FixtureRequest) -> ClientProgram:
    """Provide each client library in turn. A library is skipped only if its toolchain is not installed."""
    try:
        return PROGRAMS[request.param]()
    except ToolMissingError as missing:
        pytest.skip(f"client library {request.param}: {missing}")


@pytest.fixture
def names(request: pytest.FixtureRequest) -> str:
    """Return a name for channels and client IDs that no other test of this module uses."""
    return "".join(character if character.isalnum() else "-" for character in request.node.name)


@pytest.fixture
def client(program: ClientProgram, server: ServerProcess, names: str) -> Iterator[ClientWorker]:
    """Connect a new client for the test."""
    with ClientWorker(program, names) as worker:
        worker.connect(server.url, names)
        yield worker
        worker.call("closed", "close")
