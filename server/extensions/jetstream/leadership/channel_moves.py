"""Ensures that a channel moves only to a cluster group that has the same stream (O798)."""

import asyncio
from typing import Final

from server.extensions.jetstream.client.api import JetStream, JetStreamError
from server.extensions.jetstream.client.streams import info_of
from server.extensions.jetstream.leadership.runners import Runners
from server.extensions.jetstream.mirrors.mirror import Mirror
from server.extensions.jetstream.records.states import is_switched

IDENTITY_TIMEOUT_S: Final = 2.0
"""Time for which a channel move waits for JetStream, in seconds. The other cluster group gives up after 5 s."""


def settings_of(runners: Runners, name: str) -> list[str]:
    options = runners.port.options.jetstream
    domain = f'jetstream domain "{options.domain}"'
    if name in runners.configured:
        return [runners.port.feeds[name].setting, domain]
    if not runners.is_mirrored(name):
        channel = runners.port.state.channels.get(name)
        return [domain] if channel is not None and is_switched(channel) else []
    stream = runners.stream_names.get(name)
    naming = f'jetstream streams "{name}={stream}"' if stream else f'the default stream name for "{name}"'
    return [f'jetstream mirror "{name}"', naming, f'jetstream prefix "{options.prefix}"', domain]


async def identity_of(runners: Runners, name: str) -> str:
    copy = runners.source(name) or runners.view(runners.port.admin.channel(name))
    # A missing stream is created first, because the mirror could otherwise create it during the move.
    if isinstance(copy, Mirror) and not await _identify(runners.jetstream, copy.stream):
        await (copy := runners.mirror_of(copy.channel)).wait_for_sequence(0, is_patient=False)
    return await _identify(runners.jetstream, copy.stream) if copy else ""


async def identity_mismatch(jetstream: JetStream, identity: str) -> str:
    try:
        own = await _identify(jetstream, identity.partition('"')[2].rpartition('"')[0])
    except JetStreamError as error:
        return f"cannot check that it has the {identity}: {error}"
    return "" if own == identity else f"uses another JetStream, which lacks the {identity}: check jetstream.url"


async def _identify(jetstream: JetStream, stream: str) -> str:
    """Return a stream's name and creation time, by which a channel move checks that both sides use one stream.

    The result is "" if the stream does not exist. It is not cached, as a NATS restart can change creation times.
    """
    try:
        async with asyncio.timeout(IDENTITY_TIMEOUT_S):
            info = await info_of(jetstream, stream)
    except TimeoutError as error:
        raise JetStreamError(f"JetStream did not respond within {IDENTITY_TIMEOUT_S:.0f} s") from error
    return f'stream "{stream}" created at {info["created"]}' if info else ""
