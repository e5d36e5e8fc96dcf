"""Keeps `channels delete` from deleting a channel under subscribers, which would not notice it (O582, O1202).

The leader decides when it deletes each channel. The check before the prompt only keeps a command that is bound to fail
from deleting some of its channels.
"""

import asyncio
from collections.abc import Sequence
from itertools import batched

from server.admin.access.data_requests import DataLink
from server.admin.channels.matching import CONCURRENT_LOOKUPS_MAX, has_wildcard
from server.config.units import quote
from server.errors import ServerError
from server.protocol.data_requests import ChannelInfo, ProbedSubscribers, ProbeSubscribers


async def find_unresponsive(data: DataLink, names: Sequence[str], channels: Sequence[ChannelInfo]) -> list[str]:
    """Probe the subscribers of the `channels` that `names` select, and return the connections that a deletion closes.

    Raises ServerError if any other subscriber prevents the deletion.
    """
    subscribed = [channel.name for channel in channels if channel.clients]
    if not subscribed:
        return []

    probes = [ProbeSubscribers(channel=name) for name in names if has_wildcard(name) or name in subscribed]
    replies: list[ProbedSubscribers] = []
    for batch in batched(probes, CONCURRENT_LOOKUPS_MAX, strict=False):
        replies += await asyncio.gather(*map(data.request, batch))

    if blocked := [name for reply in replies for name in reply.blocked]:
        raise _refusal(blocked)
    return sorted({connection for reply in replies for connection in reply.unresponsive})


def _refusal(blocked: Sequence[str]) -> ServerError:
    count = len(set(blocked))
    others = f" (one of at least {count:,} such channels)" if count > 1 else ""
    return ServerError(
        f"nothing was deleted, because channel {quote(blocked[0])}{others} has online subscribers, which would not"
        " notice the deletion: stop them, or pass --close-clients"
    )
