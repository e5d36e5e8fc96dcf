"""Finds the servers that share a cluster ID under partitioning, for commands that must reach all of them."""

from collections.abc import Collection
from contextlib import suppress
from typing import Final

from server.admin.data_requests import DataLink
from server.errors import ServerError
from server.protocol.data_api import UnknownRequestError
from server.protocol.data_requests import ReadServer, ServerInfo

ROUND_S: Final = 1.0
"""Time for which the replies to one request are collected, in seconds."""

ROUNDS_MAX: Final = 5
"""Number of requests after which a cluster group counts as not responding. They outlast an election."""


async def find_servers(
    data: DataLink, groups: Collection[str] = (), *, skips_old: bool = False
) -> tuple[list[ServerInfo], list[str]]:
    """Return the leaders and standalone servers that respond, and the names of the cluster groups that do not.

    The expected cluster groups are `groups`, or else all that any responding server knows of. Raises
    UnknownRequestError if a server is too old, unless `skips_old` is set: it then counts as not responding.
    """
    servers: dict[str, ServerInfo] = {}
    with suppress(*([UnknownRequestError] if skips_old else [])):
        first = await data.request(ReadServer())
        if not first.is_partitioned:
            if groups:
                raise ServerError(f"--groups cannot be {','.join(groups)!r}: this cluster has no cluster groups")
            return [first], []
        servers[first.name] = first
    silent: set[str] = set()
    for _ in range(ROUNDS_MAX):
        servers |= {one.name: one for one in await data.gather(ReadServer(), ROUND_S, skips_old=skips_old)}
        expected = groups or [group for one in servers.values() for group in one.known_groups]
        silent = set(expected) - {one.group for one in servers.values()}
        if not silent:
            break
    return sorted(servers.values(), key=lambda one: one.name), sorted(silent)
