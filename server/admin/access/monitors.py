"""Chooses the nodes that a monitoring command queries, from its options and the environment (O1194)."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Annotated, Final

import typer

from server.admin.access import local
from server.admin.access.monitoring_client import SERVER_PATH, LocalMonitor, Monitor, MonitorError, split_urls
from server.admin.terminal.arguments import USAGE_STATUS
from server.admin.terminal.output import fail, warn
from server.config.nats_urls import redact_url
from server.errors import ServerError
from server.monitoring.routes import ADDRESS
from server.protocol import local_socket

DEFAULT_PORT: Final = 8222
DEFAULT_URL: Final = f"http://127.0.0.1:{DEFAULT_PORT}"

PROBE_TIMEOUT_S: Final = 0.5
"""This is short because the command's own request, which follows, has the whole timeout."""

URLS_VARIABLE: Final = "STAN_MONITOR"
SERVER_VARIABLE: Final = "STAN_SERVER"

Urls = Annotated[
    list[str] | None,
    typer.Option(
        "--monitor",
        "--monitoring",
        "-m",
        metavar="URL[,URL]",
        envvar=URLS_VARIABLE,
        help=f"Monitoring URLs of the nodes, separated by commas or spaces. Defaults to {DEFAULT_URL}.",
    ),
]

LocalServer = Annotated[
    str | None,
    typer.Option(
        "--server",
        metavar="local://[PID]",
        help="Query a server on this machine through its socket, instead of a monitoring port.",
    ),
]


@contextmanager
def open_monitors(urls: list[str] | None, server: str | None = None) -> Iterator[list[Monitor]]:
    """Yield a client for each node. A MonitorError within the block exits the command."""
    # The option takes precedence over the variable, like any other.
    if server is not None and urls and not os.environ.get(URLS_VARIABLE):
        fail("pass either --server or --monitor, not both", USAGE_STATUS)
    try:
        if server is not None:
            yield _local_monitors(server)
        elif urls:
            yield [Monitor(url) for url in split_urls(urls)]
        else:
            yield _default_monitors()
    except MonitorError as error:
        fail(str(error))


def require_local(server: str) -> None:
    if not server.startswith(local_socket.URL):
        allowed = "local:// or local://PID. For another machine, pass its monitoring port to --monitor"
        fail(f"--server cannot be {redact_url(server)!r} for this command, allowed: {allowed}", USAGE_STATUS)


def _local_monitors(server: str) -> list[Monitor]:
    require_local(server)
    try:
        return [LocalMonitor(url, name) for url, name in local.find_monitoring_sockets(server)]
    except ServerError as error:
        raise MonitorError(str(error)) from error


def _default_monitors() -> list[Monitor]:
    """Return the process that the variable names, or else the default address, or if that fails, a local server.

    Without the variable, another local server must not stand in: a script could then miss that its own is down.
    """
    server = os.environ.get(SERVER_VARIABLE, "")
    if local.names_process(server):  # the commands that change data go there too
        return _local_monitors(server)

    default = Monitor(DEFAULT_URL)
    options = local.server_options()
    if not options or _may_have_default_server():
        return [default]

    if server.startswith(local_socket.URL):
        with suppress(MonitorError):  # the command then fails at the default address, in its usual form
            monitors = _local_monitors(server)
            if not any(map(_may_be_a_peer, monitors)):
                return monitors
    warn(f"no streaming server responds at {DEFAULT_URL}, but one runs on this machine: add {options}")
    return [default]


def _may_be_a_peer(monitor: Monitor) -> bool:
    """Return whether a node or FT server has another port. The default one may then belong to a peer that is down."""
    address = monitor.get_json(ADDRESS)
    return bool(address["has_peers"]) and address["monitoring_port"] not in (0, DEFAULT_PORT)


def _may_have_default_server() -> bool:
    """Return whether a streaming server responds at the default address, or something there is slow or hung."""
    try:
        Monitor(DEFAULT_URL, PROBE_TIMEOUT_S).get_json(SERVER_PATH)
    except MonitorError as error:
        return isinstance(error.__cause__, TimeoutError)
    return True
