"""Compares the stored messages that a durable has not acknowledged with their copies in the stream (O1287)."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import Final

from server.broker.loading import read_loaded
from server.config.units import quote
from server.errors import Cause, ServerError
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client.api import JetStream
from server.extensions.jetstream.client.reading import StreamMessage, read_batches
from server.extensions.jetstream.durables.counterpart import Counterpart
from server.extensions.port import BrokerPort
from store.entries.ranges import Ranges
from store.machine.state import Channel

READ_MAX: Final = 64
READ_MAX_BYTES: Final = 64 * 1024
"""The maximum size of the messages that are read and compared without yielding to the event loop."""

Report = Callable[[int, int], None]
"""Receives the number of sequences that have been compared, and their total."""


@dataclass(slots=True)
class Differences:
    """The result of a comparison. `first` and `last` are the channel sequences of missing messages, or 0."""

    total: int
    """The number of sequences from the backlog's start to its end."""
    is_complete: bool = True
    missing: int = 0
    first: int = 0
    last: int = 0
    first_copy: int = 0
    """The channel sequence of the first message that was found, or 0."""
    start: int = 0
    """The backlog's first stream sequence if other subjects lie between its messages, and otherwise 0."""


class BacklogComparison:
    """One comparison of the backlog of a durable at `position` with the stream of a located `counterpart`."""

    def __init__(
        self, port: BrokerPort, channel: Channel, counterpart: Counterpart, position: DurablePosition, last: int
    ) -> None:
        self._port = port
        self._channel = channel
        self._counterpart = counterpart
        self._acked = Ranges(position.acked)
        self._last = last
        self._next = position.first
        """The first channel sequence that has not been compared."""
        self._result = Differences(total=max(last + 1 - position.first, 0))

    def read(self, jetstream: JetStream) -> AsyncGenerator[list[StreamMessage]]:
        """Return the stream's messages from the place at which the counterpart's offset puts the backlog."""
        return read_batches(jetstream, self._counterpart.stream, max(self._counterpart.in_stream(self._next), 1))

    async def run(
        self, batches: AsyncGenerator[list[StreamMessage]], report: Report, *, time_max_ns: int = 0
    ) -> Differences:
        """Compare the backlog, for at most `time_max_ns` unless that is 0. Raises ServerError or CorruptionError."""
        result, clock = self._result, self._port.shell.monotonic_ns
        end_ns = clock() + time_max_ns
        if self._next > self._last:
            return result

        async with aclosing(batches):
            async for messages in batches:
                await self._compare(messages)
                if self._next > self._last:
                    break
                report(result.total - (self._last + 1 - self._next), result.total)
                if time_max_ns and clock() >= end_ns:
                    result.is_complete = False
                    return result
        self._pass_missing(self._last)
        return result

    async def _compare(self, messages: Sequence[StreamMessage]) -> None:
        counterpart = self._counterpart
        first = 0
        stored: Sequence[bytes] = ()
        for message in messages:
            seq = counterpart.in_channel(message.sequence)
            if seq > self._next:
                self._pass_missing(seq - 1)
            if seq > self._last:
                return

            if seq not in self._acked:
                if seq >= first + len(stored):
                    await asyncio.sleep(0)
                    first, stored = await read_loaded(self._port.shell, partial(self._read, seq))
                is_removed = seq < first
                if not is_removed and counterpart.is_copy(message, seq, stored[seq - first]):
                    self._result.first_copy = self._result.first_copy or seq
                elif not is_removed:
                    self._pass_missing(seq)
            self._next = seq + 1

    def _pass_missing(self, last: int) -> None:
        """Advance past `last`, and count the messages up to it as missing if the durable would still receive them."""
        result, last = self._result, min(last, self._last)
        first = max(self._next, self._port.first_unexpired(self._channel))
        for low, high in self._acked.gaps(first, last) if first <= last else ():
            result.missing += high + 1 - low
            result.first = result.first or low
            result.last = high
        self._next = max(self._next, last + 1)

    def _read(self, seq: int) -> tuple[int, list[bytes]]:
        """Return the first sequence from `seq` on that the channel still has, and some messages from there."""
        channel = self._channel
        if channel.channel_id not in self._port.state.channels_by_id:
            raise ServerError(f"channel {quote(channel.name)} was deleted or moved in the meantime", Cause.TRANSIENT)
        seq = max(seq, self._port.first_unexpired(channel))
        if seq > channel.last_seq:
            return seq, []
        first, stored = self._port.store.reads.read_messages(channel, seq, READ_MAX, READ_MAX_BYTES)
        if first == seq and not stored:
            raise ServerError(f"message {seq} of channel {quote(channel.name)} cannot be read")
        return first, stored
