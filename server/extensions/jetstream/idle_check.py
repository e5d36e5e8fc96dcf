"""Notices when the stream of an idle mirror loses messages, is written to or is deleted.

A mirror that sends messages learns this from JetStream's acks, and every mirror checks its stream after a reconnect.
Neither happens if the channel is idle and JetStream restarts behind a leaf node or on another node of a NATS cluster.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from server.errors import ServerError
from server.extensions.jetstream.api import JetStream
from server.extensions.jetstream.mirror import Mirror, Shared

INTERVAL_S: Final = 5.0
"""Pause between two rounds, in seconds. Each mirror adds `INTERVAL_PER_MIRROR_S`, which bounds the load."""

INTERVAL_PER_MIRROR_S: Final = 0.002

LISTED_FROM: Final = 16
"""Number of idle mirrors from which all streams are listed, 256 per request, instead of being queried one by one."""

PAGE_MAX_BYTES: Final = 1024 * 1024
"""Upper estimate of the size of a page of streams. A leaf node disconnects if a reply exceeds its max_payload."""


async def check_idle_mirrors(shared: Shared, mirrors: Callable[[], Sequence[Mirror]]) -> None:
    """Periodically make each mirror check its stream, unless a cheaper request shows that it ends where it should."""
    shell = shared.port.shell
    while True:
        await asyncio.sleep(INTERVAL_S + INTERVAL_PER_MIRROR_S * len(mirrors()))
        idle: list[tuple[Mirror, int]] = []
        await shell.run_in_slices(_find_idle(mirrors(), idle))
        ends = await _last_sequences(shared.jetstream, idle)
        await shell.run_in_slices(_compare(idle, ends))


def _find_idle(mirrors: Iterable[Mirror], idle: list[tuple[Mirror, int]]) -> Iterator[None]:
    for mirror in mirrors:
        if mirror.is_outdated():
            mirror.check_soon()
        elif (position := mirror.idle_position()) is not None:
            idle.append((mirror, position))
        yield


async def _last_sequences(jetstream: JetStream, idle: Sequence[tuple[Mirror, int]]) -> dict[str, int]:
    """Return the last sequences of streams by name. After an error, the remaining streams are omitted."""
    ends: dict[str, int] = {}
    with suppress(ServerError):
        if len(idle) < LISTED_FROM or jetstream.link.connection.max_payload < PAGE_MAX_BYTES:
            for mirror, _ in idle:
                ends[mirror.stream] = (await jetstream.request(f"STREAM.INFO.{mirror.stream}"))["state"]["last_seq"]
            return ends
        offset, total = 0, 1
        while offset < total:
            page = await jetstream.request("STREAM.LIST", offset=offset)
            ends |= {one["config"]["name"]: one["state"]["last_seq"] for one in page["streams"] or ()}
            offset, total = offset + page["limit"], page["total"]
    return ends


def _compare(idle: Iterable[tuple[Mirror, int]], ends: dict[str, int]) -> Iterator[None]:
    for mirror, position in idle:
        if ends.get(mirror.stream) != position == mirror.idle_position():
            mirror.check_soon()
        yield
