"""Warns of the dead letters that cannot be replayed once their channel's publishers have moved (O1407)."""

import asyncio
from collections.abc import Iterable

from server.admin.access.data_requests import DataLink
from server.admin.jetstream.batches import CONCURRENT_ITEMS_MAX
from server.admin.terminal.output import counted, warn
from server.config.units import quote
from server.errors import ServerError
from server.protocol.data_requests import ReadChannels
from server.protocol.error_codes import ErrorCode, RefusedError
from server.protocol.republishing_requests import ReadDeadLetterSettings


async def warn_of_dead_letters(data: DataLink, channels: Iterable[str]) -> None:
    """Print one warning that names the dead-letter channels of `channels` that have messages."""
    semaphore = asyncio.Semaphore(CONCURRENT_ITEMS_MAX)
    counts: dict[str, int] = {}

    async def check(channel: str) -> None:
        async with semaphore:
            try:
                settings = await data.request(ReadDeadLetterSettings(name=channel, channel=channel))
                if target := settings.dead_letters:
                    counts[target] = await _count_messages(data, target)
            except ServerError as error:
                warn(f"warning: could not check whether channel {quote(channel)} has dead letters: {error}")

    await asyncio.gather(*map(check, channels))
    waiting = [f"{counted(count, 'dead letter')} in {quote(name)}" for name, count in sorted(counts.items()) if count]
    if waiting:
        warn(
            f"warning: found {', '.join(waiting)}. A channel whose publishers have moved refuses replays, so run"
            " `stan-admin dead-letters replay` first, or move the publishers back for it later"
        )


async def _count_messages(data: DataLink, channel: str) -> int:
    try:
        page = await data.request(ReadChannels(channel=channel))
    except RefusedError as error:
        if error.code == ErrorCode.NO_CHANNEL:  # the first dead letter creates it
            return 0
        raise
    return sum(info.messages for info in page.channels)
