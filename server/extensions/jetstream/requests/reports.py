"""Handles the data API's requests for the status of mirrors and sources.

Each mirror and source is checked against JetStream for the request. One that could not be checked has an error.
"""

import asyncio
import json
from bisect import insort
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from typing import Final

from server.extensions.jetstream.leadership.bridge import Bridge
from server.extensions.jetstream.records.status import MirrorOrSource
from server.protocol.bridge_status import BridgeStatus
from server.protocol.data_requests import BridgeStatusPage, ReadBridgeStatus
from server.protocol.sublist import Sublist

PAGE_MAX: Final = 250

CHECKING_MAX: Final = 16

CHECK_TIMEOUT_S: Final = 7.0
"""Time for all the checks of one request, in seconds.

It is longer than the timeout of a JetStream request, whose error says more, and shorter than the time after which
`stan-admin` repeats a request.
"""

ENVELOPE_MAX_BYTES: Final = 256
"""Upper bound on the size of a reply without its rows, in bytes."""

NOT_CONNECTED: Final = "not checked: the server is not connected to JetStream"
TIMED_OUT: Final = f"not checked: JetStream did not respond within {CHECK_TIMEOUT_S:.0f} s"


class BridgeReports:
    """Reports the status of the mirrors and sources of one leadership."""

    def __init__(self, bridge: Bridge) -> None:
        self.bridge = bridge
        self.port = bridge.port
        self.link = bridge.jetstream.link

    async def page(self, request: ReadBridgeStatus) -> BridgeStatusPage:
        """Check and return the mirrors and sources whose channels follow `request.after` by name."""
        selected: list[tuple[str, MirrorOrSource | None]] = []
        await self.port.shell.run_in_slices(self._select(request.after or "", selected))
        names = [name for name, _ in selected[:PAGE_MAX]]
        copies = [copy for _, copy in selected[:PAGE_MAX] if copy is not None]
        statuses, is_stalled = await self._check(copies, CHECK_TIMEOUT_S if request.check else 0)
        rows = {row.channel: row for row in statuses}
        names = names[: _fitting((rows.get(name, name) for name in names), self.port.max_payload)]
        return BridgeStatusPage(
            copies=[rows[name] for name in names if name in rows],
            unmatched=[name for name in names if name not in rows],
            is_cut=len(names) < len(selected),
            is_stalled=is_stalled,
        )

    def _select(self, after: str, selected: list[tuple[str, MirrorOrSource | None]]) -> Iterator[None]:
        """Fill `selected` with one page plus one of the mirrors and sources whose channel names sort after `after`.

        A configured `mirror` pattern that matches no channel is included too, as `(pattern, None)`.
        """

        def offer(name: str, copy: MirrorOrSource | None) -> None:
            if name > after:
                insort(selected, (name, copy), key=itemgetter(0))
                del selected[PAGE_MAX + 1 :]

        unmatched = dict.fromkeys(self.port.options.jetstream.mirror)
        entries = Sublist(unmatched)
        for copy in self.bridge.mirrors_and_sources():
            name = copy.bridge_status().channel
            offer(name, copy)
            for entry in entries.entries_of(name):
                unmatched.pop(entry, None)
            yield
        for entry in unmatched:
            offer(entry, None)
            yield

    async def _check(self, copies: Sequence[MirrorOrSource], timeout_s: float) -> tuple[list[BridgeStatus], bool]:
        """Return the current status of each of `copies`, and whether the time ran out before all checks had begun."""
        checked: dict[int, BridgeStatus] = {}
        waiting = enumerate(copies)
        is_connected = self.link.connection.is_connected
        reason = TIMED_OUT if is_connected else NOT_CONNECTED
        rows: list[BridgeStatus] = []
        finished = asyncio.Event()

        async def check_next() -> None:
            for index, copy in waiting:
                await copy.refresh()
                checked[index] = copy.bridge_status()
                await asyncio.sleep(0)  # `refresh` need not yield
            if len(checked) == len(copies):
                finished.set()

        def add_row(index: int) -> None:
            rows.append(row := checked.get(index) or copies[index].bridge_status())
            if index not in checked:
                row.trouble = f"{reason}; last error: {row.trouble}" if row.trouble else reason

        if is_connected and timeout_s:
            tasks = [self.port.shell.start(check_next, "Checking JetStream", retry_s=0) for _ in range(CHECKING_MAX)]
            timer = self.port.shell.call_later(timeout_s, finished.set)
            await finished.wait()
            for pending in (timer, *tasks):
                pending.cancel()
        await self.port.shell.run_in_slices(map(add_row, range(len(copies))))
        return rows, is_connected and next(waiting, None) is not None


def _fitting(rows: Iterable[BridgeStatus | str], max_payload: int) -> int:
    """Return how many of the first `rows` fit into one reply. The first always counts, so that paging advances."""
    count, size = 0, ENVELOPE_MAX_BYTES
    for row in rows:
        size += len(json.dumps(row if isinstance(row, str) else row.document())) + len(", ")
        if count and size > max_payload:
            break
        count += 1
    return count
