"""Handles the data API's requests that compare a channel with the stream that mirrors it.

A comparison is a series of requests, each of which reads both sides for a limited time. The server keeps nothing
between them, so a new leader can continue it.
"""

from bisect import bisect_right
from collections.abc import Iterator
from contextlib import aclosing
from functools import partial
from operator import itemgetter
from typing import Any, Final

from server.broker.loading import read_loaded, until_loaded
from server.errors import RequestError, ServerError
from server.extensions.jetstream.client.api import JetStreamError, briefly, stream_info
from server.extensions.jetstream.client.reading import read_batches
from server.extensions.jetstream.leadership.bridge import Bridge
from server.extensions.jetstream.mirrors.comparison import Copy, Range, compare, complete, limits_exclude, merged
from server.extensions.jetstream.mirrors.mirror import Mirror
from server.protocol.data_api import InvalidValueError, allowed_sequences, format_value
from server.protocol.data_requests import BeginComparison, CompareMessages, ComparisonStart
from store.entries.stream_offset import Offset
from store.errors import CorruptionError, UnreadableError
from store.machine.state import Channel

MIRROR_TIMEOUT_S: Final = 4.0
"""Time for which a request waits for the mirror, in seconds.

Together with the timeout of a JetStream request, it is below the time after which `stan-admin` repeats a request.
"""

STEP_NS: Final = 1_000_000_000
"""Time after which a request stops comparing and replies, in nanoseconds."""

RANGES_MAX: Final = 32

READ_MAX: Final = 256
READ_MAX_BYTES: Final = 256 * 1024
"""The maximum size of the messages that are read and compared in one step, without yielding to the event loop."""

_CHANGED: Final = "the channel or its stream was deleted or moved during the comparison: run the command again"


class Verification:
    """Compares channels with their streams. Its methods raise ServerError or CorruptionError."""

    def __init__(self, bridge: Bridge) -> None:
        self.bridge = bridge
        self.port = bridge.port
        self.jetstream = bridge.jetstream

    async def begin(self, request: BeginComparison) -> ComparisonStart:
        channel, mirror = self._find(request.channel)
        last = channel.deliverable_seq
        if request.first is not None and not 1 <= request.first <= last:
            raise InvalidValueError("first", request.first, allowed_sequences(channel.name, 1, last))
        if not self.jetstream.link.connection.is_connected:
            raise JetStreamError("the server is not connected to JetStream")
        await briefly(mirror.refresh(), MIRROR_TIMEOUT_S)
        status = mirror.bridge_status()
        try:
            stream, _ = await self._span(status.stream, Offset(status.offset))
        except JetStreamError as error:
            raise JetStreamError(status.trouble or str(error)) from error
        return ComparisonStart(
            id=channel.channel_id,
            mirror=status,
            first=request.first or min(self.port.first_unexpired(channel), max(stream.start, mirror.start), last + 1),
            last=last,
            extra=(channel.last_seq + 1, stream.stop - 1) if stream.stop > channel.last_seq + 1 else None,
        )

    async def step(self, request: CompareMessages) -> list[Range]:
        channel, mirror = self._find(request.channel)
        if mirror.offset != request.offset:
            await briefly(mirror.refresh(), MIRROR_TIMEOUT_S)  # a new leader may not have found the position yet
        self._check_unchanged(request, mirror)
        first, last, name = request.first, request.last, mirror.stream
        if not 1 <= last <= channel.last_seq:
            raise InvalidValueError("last", last, allowed_sequences(channel.name, 1, channel.last_seq))
        if not 1 <= first <= last:
            raise InvalidValueError("first", first, f"1 to {last}, the value of last")
        offset = Offset(request.offset)
        stream, info = await self._span(name, offset)
        if first >= stream.stop and not mirror.bridge_status().trouble:
            await briefly(mirror.wait_for_sequence(first), MIRROR_TIMEOUT_S)
            stream, info = await self._span(name, offset)
        if max(first, stream.start) < mirror.start:  # only the latest offset is known
            return [("shifted", first, min(last, mirror.start - 1))]
        compared: list[Range] = []
        if first < stream.stop:
            # The consumer may be placed on a replica that still has messages that the stream's leader removed.
            begin = max(first, stream.start)
            compared, last = await self._read(channel, name, offset, begin, min(last, stream.stop - 1))
            stream, info = await self._span(name, offset)
        is_limited = False
        if self.port.first_unexpired(channel) < stream.start <= channel.last_seq + 1:
            _, stored = await read_loaded(self.port.shell, partial(self._stored, channel, stream.start - 1))
            is_limited = bool(stored) and limits_exclude(info, stored[0], self.port.shell.wall_ns())
        self._check_unchanged(request, mirror)
        ranges = complete(
            compared,
            first,
            last,
            channel_first=self.port.first_unexpired(channel),
            stream=stream,
            is_limited=is_limited,
        )
        return ranges[:RANGES_MAX]

    def _find(self, name: str) -> tuple[Channel, Mirror]:
        if name in self.port.feeds:
            text = f"channel {format_value(name)} has a source: only a mirrored channel can be compared with its stream"
            raise RequestError(text, field="channel", value=name)
        channel = self.port.admin.channel(name)
        return channel, self.bridge.runners.mirror_of(channel)

    def _check_unchanged(self, request: CompareMessages, mirror: Mirror) -> None:
        channel = self.port.state.channels_by_id.get(request.id)
        if channel is None or channel.name != request.channel or mirror.offset != request.offset:
            raise ServerError(_CHANGED)

    async def _span(self, stream: str, offset: Offset) -> tuple[range, dict[str, Any]]:
        """Return the channel sequences from the stream's first message to its last, and the stream's description."""
        info = await stream_info(self.jetstream, stream)
        if (retention := info["config"]["retention"]) != "limits":
            raise JetStreamError(
                f"stream {format_value(stream)} has the retention policy {format_value(retention)}, which removes "
                'consumed messages: only a stream with the policy "limits" can be compared'
            )
        state = info["state"]
        end = offset.in_channel(state["last_seq"] + 1)
        span = range(offset.in_channel(state["first_seq"]) if state["messages"] else end, end)
        if state["messages"] < len(span):
            for replica in info.get("cluster", {}).get("replicas", ()):
                if not (replica["current"] or replica.get("offline")):
                    raise JetStreamError(
                        f"messages were deleted from stream {format_value(stream)}, but its replica "
                        f"{format_value(replica['name'])} is behind and may still have them: try again later"
                    )
        return span, info

    async def _read(
        self, channel: Channel, stream: str, offset: Offset, first: int, last: int
    ) -> tuple[list[Range], int]:
        """Compare messages `first` to `last` until time runs out. Return the results, and the last sequence done."""
        shell = self.port.shell
        end_ns = shell.monotonic_ns() + STEP_NS
        ranges: list[Range] = []

        async def compare_rest(copies: list[Copy]) -> None:
            await shell.run_in_slices(self._compare(channel, copies, ranges))

        async with aclosing(read_batches(self.jetstream, stream, offset.in_stream(first))) as batches:
            async for messages in batches:
                copies = [(offset.in_channel(seq), headers, payload) for seq, _, _, headers, payload in messages]
                await until_loaded(shell, partial(compare_rest, [copy for copy in copies if copy[0] <= last]))
                if copies[-1][0] >= last:
                    return ranges, last
                ranges = merged(ranges)
                if len(ranges) >= RANGES_MAX or shell.monotonic_ns() >= end_ns:
                    break
        return ranges, ranges[-1][2] if ranges else last

    def _compare(self, channel: Channel, copies: list[Copy], ranges: list[Range]) -> Iterator[None]:
        """Compare the stream messages `copies` with the channel in steps, emptying it and extending `ranges`."""
        while copies:
            seq = copies[0][0]
            first, stored = self._stored(channel, seq)
            last = first - 1 if seq < first else first + len(stored) - 1
            count = min(bisect_right(copies, last, key=itemgetter(0)), READ_MAX)
            part = copies[:count]
            del copies[:count]
            is_damaged = self.port.first_unexpired(channel) <= seq < first
            ranges += [("unreadable", seq, part[-1][0])] if is_damaged else compare(part, first, stored)
            yield

    def _stored(self, channel: Channel, seq: int) -> tuple[int, list[bytes]]:
        """Return the first sequence from `seq` on that is not removed or corrupt, and any messages read from there."""
        if channel.channel_id not in self.port.state.channels_by_id:
            raise ServerError(_CHANGED)
        if seq < (oldest := self.port.first_unexpired(channel)):
            return oldest, []
        try:
            return self.port.store.reads.read_messages(channel, seq, READ_MAX, READ_MAX_BYTES)
        except UnreadableError:
            raise
        except CorruptionError:
            return self.port.store.reads.next_block(channel, seq), []
