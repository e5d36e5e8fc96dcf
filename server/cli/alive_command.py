"""The health check of the container image: `python -m server.cli.alive_command [<pid>]`.

The command reads the running server's command line and configuration files to find its ports. It requests
`/healthz?kind=live` if monitoring is enabled, and otherwise expects the INFO greeting on the NATS port. If neither port
is available, or the port is random, a running process counts as alive. The command exits with status 0 or 1 and prints
the reason on one line, which `docker inspect` shows.
"""

import http.client
import os
import socket
import sys
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from server.config.model import Options
from server.config.nats_urls import PORT_RANDOM
from server.errors import ConfigError
from server.nats.embedded.command import connectable_host, join
from server.nats.tls import own_server
from stan_common.tls import client_context

from .evaluate import evaluate
from .flag_table import FLAGS
from .flags import FlagError, parse
from .processes import PROC, program_of, read_pid
from .signal_command import running_servers

ALIVE: Final = 0
NOT_ALIVE: Final = 1
"""Exit status for an unhealthy server, as defined by the Dockerfile HEALTHCHECK instruction."""

TIMEOUT_S: Final = 5.0
"""Timeout of each socket operation. Must be shorter than the timeout of the image's health check."""

PATH: Final = "/healthz?kind=live"
"""The liveness endpoint, which reports whether the process should be restarted (O304)."""

GREETING: Final = b"INFO "

_REASON_MAX_BYTES: Final = 512


@dataclass(frozen=True, slots=True)
class CheckTarget:
    """The address that the health check connects to.

    `scheme` is `http` or `https` for the monitoring port, `nats` for a NATS port that sends INFO first, and `tls` for a
    NATS port that waits for the TLS handshake first.
    """

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.scheme}://{join(self.host, self.port)}{PATH if self.scheme.startswith('http') else ''}"


def check_target_for(options: Options) -> CheckTarget | None:
    """Return the address at which a server with these options can be checked, or None if there is none."""
    for scheme, port in (("http", options.http_port), ("https", options.https_port)):
        if port not in (0, PORT_RANDOM):
            return CheckTarget(scheme, connectable_host(options.http_host or options.host), port)
    if options.nats_urls or options.port == PORT_RANDOM:
        return None
    server = own_server(options.nats_settings)
    return CheckTarget(
        "tls" if server is not None and server.awaits_tls else "nats", connectable_host(options.host), options.port
    )


def check_alive(target: CheckTarget) -> str:
    """Connect to `target` and return the reason why the server is unhealthy, or an empty string if it is alive.

    Raises OSError or HTTPException if the server does not respond.
    """
    if target.scheme.startswith("http"):
        return _check_monitoring(target)
    with socket.create_connection((target.host, target.port), TIMEOUT_S) as connection:
        if target.scheme == "tls":
            return ""
        greeting = connection.recv(len(GREETING), socket.MSG_WAITALL)
    return "" if greeting == GREETING else f"unexpected greeting {greeting!r}, expected {GREETING!r}"


def options_of(pid: int, proc: Path = PROC) -> Options:
    """Return the options of the server process `pid`, evaluated from its command line and environment.

    Changes the working directory to that of the server, because file names may be relative. Raises ConfigError,
    FlagError or OSError.
    """
    argv = [os.fsdecode(word) for word in (proc / str(pid) / "cmdline").read_bytes().split(b"\0")[:-1]]
    pairs = (entry.partition(b"=") for entry in (proc / str(pid) / "environ").read_bytes().split(b"\0"))
    environ = {os.fsdecode(name): os.fsdecode(value) for name, _, value in pairs if name}
    os.chdir(proc / str(pid) / "cwd")
    return evaluate(parse(program_of(argv)[1], FLAGS).given, environ).options


def main(argv: Sequence[str]) -> int:
    """Check the server whose PID is in `argv`, or else the only running server, and return the exit status."""
    target = None
    try:
        pids = [read_pid(argv[0])] if argv else running_servers()
        if len(pids) != 1:
            return _report_failure(f"{len(pids)} streaming servers are running, expected 1")
        target = check_target_for(options_of(pids[0]))
        reason = "" if target is None else check_alive(target)
    except (ConfigError, FlagError) as error:
        return _report_failure(f"cannot read the running server's options: {error}")
    except (OSError, http.client.HTTPException) as error:
        return _report_failure(f"{target or 'the server'} does not respond: {str(error) or type(error).__name__}")
    if reason:
        return _report_failure(f"{target}: {reason}")
    print(f"alive: {target or 'the process is running and has no port to check'}")
    return ALIVE


def _check_monitoring(target: CheckTarget) -> str:
    connection = (
        http.client.HTTPConnection(target.host, target.port, timeout=TIMEOUT_S)
        if target.scheme == "http"
        # The certificate is not verified, because it is issued for the server's public names, not for loopback.
        else http.client.HTTPSConnection(
            target.host,
            target.port,
            timeout=TIMEOUT_S,
            context=client_context(verifies=False),
        )
    )
    with closing(connection):
        connection.request("GET", PATH)
        response = connection.getresponse()
        text = response.read(_REASON_MAX_BYTES).decode(errors="replace").strip()
    return "" if response.status == http.client.OK else f"status {response.status}: {text}"


def _report_failure(text: str) -> int:
    print(text)
    return NOT_ALIVE


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
