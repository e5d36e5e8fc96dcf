"""A signal stops a server that is still opening its database."""

import asyncio
import os
import signal
import socket
from contextlib import contextmanager

import psycopg
import pytest

from tests.support.cluster.leadership import LEADS_TEXT
from tests.support.network.ports import HOST
from tests.support.servers.ft_takeovers import published
from tests.support.servers.processes import START_TIMEOUT_S, STOP_TIMEOUT_S
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.servers.sql_servers import sql_options
from tests.support.stores.databases import created
from tests.support.stores.lock_conflicts import locked_table, sessions, wait_until

pytestmark = pytest.mark.slow

GAVE_UP_TEXT = "shutting down without waiting for it"

SOURCES = {"postgres": "postgres://stan@{}:{}/stan?sslmode=disable", "mysql": "stan@tcp({}:{})/stan"}


def sql_server(driver, source, kind, directory):
    options = sql_options(driver, source)
    if kind == "clustered":
        options += ("-clustered", "-cluster_bootstrap", "-cluster_log_path", str(directory))
    return ServerProcess(store="SQL", directory=directory, options=options)


@pytest.mark.parametrize(
    ("driver", "kind"),
    [
        ("mysql", "clustered"),
        pytest.param("mysql", "standalone", marks=pytest.mark.full),
        pytest.param("postgres", "clustered", marks=pytest.mark.full),
        pytest.param("postgres", "standalone", marks=pytest.mark.full),
    ],
)
@pytest.mark.spec("O1179")
def test_sigint_stops_a_server_whose_database_does_not_respond(driver, kind, tmp_path):
    with socket.create_server((HOST, 0)) as listener:
        listener.settimeout(START_TIMEOUT_S)
        server = sql_server(driver, SOURCES[driver].format(*listener.getsockname()), kind, tmp_path)
        server.spawn()
        try:
            with listener.accept()[0]:
                os.kill(server.pid, signal.SIGINT)
                assert server.wait_end(STOP_TIMEOUT_S) == 0
        finally:
            server.kill()
    assert GAVE_UP_TEXT in server.log
    assert "Traceback" not in server.log


def publish(server, data):
    """Start the server, publish `data` and stop it. Return all stored messages."""
    with server:
        if "-clustered" in server.options:
            server.wait_for_log(LEADS_TEXT)
        return asyncio.run(published(server.url, data, server.cluster_id))


@contextmanager
def stalled_start(server, source):
    """Start the server, and keep it from reading its tables during the block."""
    with locked_table(source, "Clients"):
        server.spawn()
        wait_until(lambda: sessions(source, "wait_event_type='Lock'"))
        yield


def lock_owners(source):
    with psycopg.connect(source) as connection:
        return [owner for (owner,) in connection.execute("SELECT id FROM StoreLock") if owner]


@pytest.mark.parametrize("kind", ["standalone", pytest.param("clustered", marks=pytest.mark.full)])
@pytest.mark.spec("O1179")
def test_shutdown_closes_a_database_that_responds_in_time_and_abandons_one_that_does_not(kind, tmp_path):
    source = created("postgres")
    server = sql_server("postgres", source, kind, tmp_path)
    publish(server, b"before")

    try:
        with stalled_start(server, source):
            mark = server.mark()
            os.kill(server.pid, signal.SIGTERM)
            server.wait_for_log("waiting up to", since=mark)
        assert server.wait_end() == SIGTERM_STATUS
        assert GAVE_UP_TEXT not in server.log
        assert not lock_owners(source)

        with stalled_start(server, source):
            assert server.stop() == SIGTERM_STATUS
        assert GAVE_UP_TEXT in server.log
    finally:
        server.kill()

    assert publish(server, b"after") == [b"before", b"after"]
    assert "Traceback" not in server.log
