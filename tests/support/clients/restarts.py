"""Restarts a server while client libraries are connected to it."""

import pytest

from tests.support.clients.builds import PROGRAMS
from tests.support.clients.worker import ClientWorker, Event
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess


def ends(*, killed: tuple[str, ...]) -> pytest.MarkDecorator:
    """Run a test once per library, killing the server for the given libraries and stopping it for the others.

    The tests choose different libraries, so that each library is tested both ways.
    """
    cases = [(name, "killed" if name in killed else "stopped") for name in PROGRAMS]
    return pytest.mark.parametrize(("program", "end"), cases, indirect=["program"])


def restart(server: ServerProcess, end: str, workers: list[ClientWorker]) -> None:
    """Restart the server and its NATS server, and wait until every client has reconnected by itself."""
    if end == "killed":
        server.restart()
    else:
        assert server.stop() == SIGTERM_STATUS
        server.start()
    for worker in workers:
        worker.wait(lambda event: event["event"] == "reconnected", "reconnect to NATS")


def marks(events: list[Event]) -> list[tuple[object, object]]:
    """Return the payload and the redelivered flag of each message."""
    return [(event["data"], event["redelivered"]) for event in events]
