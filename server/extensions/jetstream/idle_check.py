"""Notices when the stream of an idle mirror loses messages, is written to or is deleted.

A mirror that sends messages learns this from JetStream's acks, and every mirror checks its stream after a reconnect.
Neither happens if the channel is idle and JetStream restarts behind a leaf node or on another node of a NATS cluster.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

from server.errors import ServerError
from server.extensions.jetstream.api import JetStream
from server.extensions.jetstream.mirror import Mirror
from server.extensions.jetstream.shared import Shared
from server.extensions.jetstream.stream_view import hole_count
from server.extensions.jetstream.streams import Info

State: TypeAlias = tuple[int, int]
"""A stream's last sequence and `hole_count`."""

INTERVAL_S: Final = 5.0
"""Pause between two rounds, in seconds. Each mirror adds `INTERVAL_PER_MIRROR_S`, which bounds the load."""

INTERVAL_PER_MIRROR_S: Final = 0.002

LISTED_FROM: Final = 16
"""Number of idle mirrors from which all streams are listed, 256 per request, instead of being queried one by one."""

PAGE_MAX_BYTES: Final = 1024 * 1024
"""Upper estimate of the size of a page of streams. A leaf node disconnects if a reply exceeds its max_payload."""


async def check_idle_mirrors(shared: Shared, mirrors: Callable[[], Sequence[Mirror]]) -> None:
    """Periodically make each mirror check its stream, unless a cheaper request shows that the stream is as expected."""
    shell = shared.port.shell
    while True:
        await asyncio.sleep(INTERVAL_S + INTERVAL_PER_MIRROR_S * len(mirrors()))
        idle: list[tuple[Mirror, State]] = []
        await shell.run_in_slices(_find_idle(mirrors(), idle))
        states = await _states(shared.jetstream, idle)
        await shell.run_in_slices(_compare(idle, states))


def _find_idle(mirrors: Iterable[Mirror], idle: list[tuple[Mirror, State]]) -> Iterator[None]:
    for mirror in mirrors:
        if mirror.is_outdated():
            mirror.check_soon()
        elif (state := mirror.idle_state()) is not None:
            idle.append((mirror, state))
        yield


async def _states(jetstream: JetStream, idle: Sequence[tuple[Mirror, State]]) -> dict[str, State]:
    """Return the states of streams by name. After an error, the remaining streams are omitted."""
    states: dict[str, State] = {}
    with suppress(ServerError):
        if len(idle) < LISTED_FROM or jetstream.link.connection.max_payload < PAGE_MAX_BYTES:
            for mirror, _ in idle:
                states[mirror.stream] = _state_of(await jetstream.request(f"STREAM.INFO.{mirror.stream}"))
            return states
        offset, total = 0, 1
        while offset < total:
            page = await jetstream.request("STREAM.LIST", offset=offset)
            states |= {one["config"]["name"]: _state_of(one) for one in page["streams"] or ()}
            offset, total = offset + page["limit"], page["total"]
    return states


def _state_of(info: Info) -> State:
    return info["state"]["last_seq"], hole_count(info)


def _compare(idle: Iterable[tuple[Mirror, State]], states: dict[str, State]) -> Iterator[None]:
    for mirror, state in idle:
        if states.get(mirror.stream) != state == mirror.idle_state():
            mirror.check_soon()
        yield
