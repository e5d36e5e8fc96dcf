"""Finds the local socket of a server on this machine, and sends data API requests to it (O870)."""

import asyncio
import re
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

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


class _Socket(NamedTuple):
    """A socket's name and its parts. The tags are empty up to release 0.6.0, and until a node has joined a cluster."""

    name: str
    pid: str
    server_id: str
    cluster_tag: str
    node_tag: str


def find_sockets(url: str) -> list[str]:
    """Return the sockets of the servers that `url` selects. Raises ServerError unless they are nodes of one cluster."""
    table, wanted = "", url.removeprefix(URL)
    with suppress(OSError):
        table = SOCKETS.read_text(encoding="utf-8", errors="replace")
    rows = re.findall(rf"(?m) @({re.escape(NAME_PREFIX)}(\d+)\.(\w+)(?:\.(\w+)\.(\w+))?)$", table)
    servers = {one.server_id: one for one in map(_Socket._make, sorted(rows))}.values()  # the name with tags wins
    matches = [one for one in servers if wanted in ("", one.pid, one.cluster_tag)]
    allowed = ", ".join(URL + pid for pid in sorted((one.pid for one in matches or servers), key=int))
    if not matches:
        others = f", available: {allowed}" if servers else ""
        raise ServerError(f"no server here accepts {url}{others}. {NO_SOCKET_ADVICE}")
    has_copies = len({one.node_tag for one in matches}) < len(matches)  # a copied data directory has the same tags
    if has_copies or len({one.cluster_tag for one in matches}) > 1:
        raise ServerError(f"--server {url} matches {len(matches)} servers here, select one by process ID: {allowed}")
    return [one.name for one in matches]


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
