"""A stan.js subscriber is too slow for its window, on a real NATS server with default limits."""

import pytest

from tests.support.clients.builds import PROGRAMS, ToolMissingError
from tests.support.clients.worker import EVENT_TIMEOUT_S, ClientWorker, publish_all
from tests.support.servers.server_process import ServerProcess


@pytest.fixture
def clients():
    try:
        program = PROGRAMS["node"]()
    except ToolMissingError as missing:
        pytest.skip(f"client library node: {missing}")
    with ClientWorker(program, "app") as app, ClientWorker(program, "reader") as reader:
        yield app, reader


def subscribed(server, app, reader, **options):
    app.connect(server.url, "app")
    reader.connect(server.url, "reader")
    reader.subscribe("in", "feed", **options)


def wait_for_all(reader, count):
    reader.wait_until(lambda: len({one["sequence"] for one in reader.messages("in")}) == count, f"{count} messages")


@pytest.mark.spec("B465")
def test_limits_remove_nothing_that_fits_the_window(clients):
    app, reader = clients
    with ServerProcess(options=("--max_bytes", "1MB")) as server:
        subscribed(server, app, reader)
        with reader.blocked():
            publish_all(app, "feed", *["x" * 100_000] * 40)
        wait_for_all(reader, 40)
        assert "Pacing deliveries" not in server.log


@pytest.mark.spec("B465")
def test_slow_consumer_that_nats_disconnects_still_gets_every_message(clients):
    """NATS disconnects a client that has not read from its socket for 10 s, and drops the messages in transit.

    The streaming server must throttle deliveries to that client, and redeliver the dropped messages.
    """
    app, reader = clients
    with ServerProcess() as server:
        subscribed(server, app, reader, ack_wait_s=12)
        with reader.blocked():
            publish_all(app, "feed", *["x" * 900_000] * 20)
            server.wait_for_log("[Client:reader] Pacing deliveries", timeout_s=EVENT_TIMEOUT_S)
        wait_for_all(reader, 20)
