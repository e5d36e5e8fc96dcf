"""Requests a reload on a server's monitoring socket, and waits for its result (O1235).

The request replaces SIGHUP. A signal carries no identity, so its result could not be told from that of another reload.
"""

import errno
import http.client
import json
import os
import re
import socket
import sys
from contextlib import closing, suppress
from http import HTTPStatus
from pathlib import Path
from typing import Final

from server.protocol.local_socket import CREDENTIALS, MONITORING_PREFIX, RELOAD_PATH, ReloadResult

TIMEOUT_S: Final = 60.0
"""How long to wait for the result. The embedded NATS server checks the bcrypt password of each client again."""

SOCKETS: Final = Path("/proc/net/unix")


def request_reload(pid: int) -> ReloadResult | None:
    """Reload the server with this PID. Return None, without having reloaded it, if it takes no such request."""
    try:
        connected = _connect(pid)
        if connected is None:
            return None

        with closing(http.client.HTTPConnection("localhost")) as connection:
            connection.sock = connected
            connection.request("POST", RELOAD_PATH)
            response = connection.getresponse()
            body = response.read()
    except TimeoutError:
        return _unknown(f"the server has not answered within {TIMEOUT_S:g} s, and may still reload")
    except (OSError, http.client.HTTPException) as error:
        if isinstance(error, OSError) and error.errno in (errno.ECONNRESET, errno.EPIPE):
            return None  # on a Unix socket, these mean that the server has closed it without reading the request
        return _unknown(f"the connection to the server failed ({error})")

    if response.status != HTTPStatus.OK:
        return _unknown(f"the server answered with HTTP status {response.status}")
    document = json.loads(body)
    return ReloadResult(tuple(document["errors"]), tuple(document["warnings"]))


def _unknown(reason: str) -> ReloadResult:
    return ReloadResult(errors=(f"the result is unknown, see the server's log: {reason}",))


def _connect(pid: int) -> socket.socket | None:
    """Connect to the monitoring socket of process `pid`. Return None if it has none that admits this user."""
    if sys.platform == "linux":
        for name in _socket_names(pid):
            with socket.socket(socket.AF_UNIX) as candidate, suppress(ConnectionRefusedError):
                candidate.settimeout(TIMEOUT_S)
                candidate.connect(f"\0{name}")

                # The name proves nothing: servers in containers that share a network can have the same PID.
                credentials = candidate.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size)
                owner_pid, owner_uid, _ = CREDENTIALS.unpack(credentials)
                if owner_pid == pid and os.geteuid() in (0, owner_uid):
                    return candidate.dup()
    return None


def _socket_names(pid: int) -> set[str]:
    table = ""
    with suppress(OSError):
        table = SOCKETS.read_text(encoding="utf-8", errors="replace")
    return set(re.findall(rf"(?m) @({re.escape(MONITORING_PREFIX)}{pid}\.\w+)$", table))
