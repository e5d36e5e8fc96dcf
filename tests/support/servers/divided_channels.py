"""Checks whether one client can reach channels that are partitioned among several servers."""

import asyncio
import itertools
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from tests.support.clients.raw_client import RawClient
from tests.support.network.raw_nats import NoRespondersError

PAUSE_S: Final = 0.1


async def publish_to_all(url: str, cluster_id: str, channels: Sequence[str]) -> None:
    """Wait until a single client has published to every channel.

    Each attempt uses a new client, because a server does not know clients that connected before it started.
    """
    for number in itertools.count():
        with suppress(NoRespondersError, OSError):
            async with await RawClient.connect(url, f"client-{number}", cluster_id=cluster_id) as client:
                if not any([(await client.publish(channel, b"x")).error for channel in channels]):
                    return
        await asyncio.sleep(PAUSE_S)
