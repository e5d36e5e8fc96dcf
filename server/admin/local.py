"""Finds the local socket of a server on this machine, and sends data API requests to it (O870)."""

import asyncio
import re
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from server.config.units import quote
from server.errors import NatsUnavailableError, ServerError
from server.nats.link import NoRespondersError
from server.protocol.local_socket import NAME_PREFIX, NO_LEADER, URL

SOCKETS: Final = Path("/proc/net/unix")

NO_SOCKET_ADVICE: Final = (
    "If the server is an FT standby, run this command on the active server (see `stan-admin status`)."
    " If it runs release 0.5.0 or earlier, upgrade it, or pass a NATS URL to --server (needs -allow_data_requests)."
    " Otherwise, run this command on the server's Linux machine or in its container, once the server has started"
)


def find_socket(url: str) -> str:
    """Return the socket name of the one server that `url` selects. Raises ServerError."""
    table, wanted = "", url.removeprefix(URL)
    with suppress(OSError):
        table = SOCKETS.read_text(encoding="utf-8", errors="replace")
    found: dict[str, str] = dict(re.findall(rf"(?m) @({re.escape(NAME_PREFIX)}(\d+)\.\w+)$", table))
    names = [name for name, pid in found.items() if wanted in ("", pid)]
    allowed = ", ".join(URL + pid for pid in sorted(found.values(), key=int))
    if not names:
        others = f", available: {allowed}" if found else ""
        raise ServerError(f"no server here accepts {url}{others}. {NO_SOCKET_ADVICE}")
    if len(names) > 1:
        raise ServerError(f"--server {url} matches {len(names)} servers here, select one by process ID: {allowed}")
    return names[0]


async def exchange(name: str, cluster_id: str, verb: str, payload: bytes) -> bytes:
    """Send one request and return the reply. If `cluster_id` is not empty, the server must have that ID.

    Raises the errors of a NATS request, so that the same rules decide whether the request is retried.
    """
    if sys.platform == "win32":
        raise NotImplementedError
    try:
        reader, writer = await asyncio.open_unix_connection(f"\0{name}")
    except OSError as error:
        raise NoRespondersError(str(error)) from error
    reply = b""
    with closing(writer), suppress(OSError):
        actual = (await reader.readline()).decode(errors="replace").strip()
        if not actual:
            raise ServerError("permission denied: run this as the server's user or as root, in the server's container")
        if cluster_id not in ("", actual):
            raise ServerError(f"the local server belongs to cluster {quote(actual)}, not {quote(cluster_id)}")
        writer.write(b"%s %s\n" % (verb.encode(), payload))
        reply = await reader.read()
    if reply == NO_LEADER:
        raise NoRespondersError
    if not reply.endswith(b"}"):
        raise NatsUnavailableError("the local server did not reply")
    return reply
