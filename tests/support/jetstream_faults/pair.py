"""A channel and its stream in the JetStream fault test, with their publisher and the damage that they can suffer."""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from tests.support.jetstream_faults.checker import Checker, Excuse, Reading
from tests.support.jetstream_faults.clients import (
    MESSAGE_NOT_FOUND,
    STREAM_NOT_FOUND,
    Channels,
    JetStreamStalledError,
    StalledError,
    Streams,
    payload,
    until,
)
from tests.support.jetstream_faults.topology import MAX_PAYLOAD

SMALL: Final = 40
"""Size of an ordinary payload, in bytes."""

FITTING_MAX: Final = MAX_PAYLOAD - 2000
"""Size of the largest payload that must be copied, in bytes. Larger ones may be reported as lost instead."""

LARGEST_PUBLISHES: Final = (MAX_PAYLOAD - 150, MAX_PAYLOAD - 70)
"""Sizes of payloads that a channel accepts, but that leave room for only some or none of a mirror's headers."""

LOAD_BATCH: Final = 3
LOAD_PAUSE_S: Final = 0.03

SHORT_AGE_NS: Final = 200_000_000

DELETION_FAILED: Final = 10057
"""JetStream's error code for deleting a message that does not exist."""


@dataclass(slots=True)
class Pair:
    """The channel and stream of one mirror or source. Hold `publishing` while reading the origin or doing damage."""

    checker: Checker
    stream: str
    channels: Channels
    streams: Streams
    publishing: asyncio.Lock = field(default_factory=asyncio.Lock)
    _published: int = 0

    @property
    def channel(self) -> str:
        """The name of the channel, which is also the subject of the stream."""
        return self.checker.channel

    # ---- publishing

    async def _publish(self, size: int) -> bool:
        self._published = number = self._published + 1
        data, sequence = payload(self.channel, number, size), None
        if self.checker.is_mirror:
            is_acknowledged = await self.channels.publish(self.channel, data)
        else:
            is_acknowledged = (sequence := await self.streams.publish(self.channel, data)) is not None
        if size > FITTING_MAX:
            self.checker.allow_loss(number)
        if is_acknowledged:
            self.checker.acknowledge(number, time.time_ns(), sequence)
        return is_acknowledged

    async def burst(self, sizes: Sequence[int]) -> None:
        """Publish messages of these sizes at once. Replace those that are not acknowledged with new ones."""

        async def attempt() -> object:
            nonlocal sizes
            outcomes = await asyncio.gather(*map(self._publish, sizes))
            sizes = [size for size, is_acknowledged in zip(sizes, outcomes, strict=True) if not is_acknowledged][-5:]
            return sizes

        async with self.publishing:
            error = StalledError if self.checker.is_mirror else JetStreamStalledError
            await until(attempt, f"publishes to {self.channel} are acknowledged", error)

    async def load(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            async with self.publishing:
                await asyncio.gather(*(self._publish(SMALL) for _ in range(LOAD_BATCH)))
            await asyncio.sleep(LOAD_PAUSE_S)

    async def publish_large(self) -> None:
        """Publish a large message that must be copied, and then the largest that the origin allows."""
        await self.burst([FITTING_MAX, SMALL, *(LARGEST_PUBLISHES if self.checker.is_mirror else [MAX_PAYLOAD])])

    # ---- reading

    async def read_stream(self, excuse: Excuse | None = None) -> Reading:
        """Read the stream for the checker. `excuse` is set if a fault has removed messages from it."""
        reading = await self.streams.read(self.stream, self.channel)
        return self._record(reading, excuse, is_origin=not self.checker.is_mirror)

    async def read_channel(self, excuse: Excuse | None = None) -> Reading:
        """Read the channel for the checker. `excuse` is set if a fault has removed messages from it."""
        return self._record(await self.channels.read(self.channel), excuse, is_origin=self.checker.is_mirror)

    def _record(self, reading: Reading, excuse: Excuse | None, *, is_origin: bool) -> Reading:
        if is_origin:
            self.checker.read_origin(reading, time.time_ns(), excuse)
        else:
            self.checker.read_copy(reading, is_damaged=excuse is not None)
        return reading

    async def wait_for_newest(self) -> None:
        """Publish a message, and wait until it is copied, without requesting the status."""
        await self.burst([SMALL])

        async def obstacle() -> object:
            if self.checker.is_mirror:
                reading = await self.streams.read(self.stream, self.channel, newest=5)
            else:
                reading = await self.channels.read(self.channel, newest=5)
            numbers = [entry.number for entry in reading.entries]
            return self._published not in numbers and f"the copy ends with {numbers}"

        await until(obstacle, f"message {self._published} of {self.channel} is copied")

    # ---- damage. `share` is a number from 0 to 1.

    async def purge_stream(self, share: float) -> None:
        """Purge the oldest messages of the stream, or all of them."""
        await self.streams.request(f"STREAM.PURGE.{self.stream}", {"seq": _first_kept(await self.read_stream(), share)})
        await self.read_stream(Excuse.REPORT)

    async def expire_stream(self, _share: float) -> None:
        """Give the stream a short `max_age` until its messages have expired."""
        last = (await self.read_stream()).last

        async def obstacle() -> object:
            # The edit is repeated because a mirror may restore the limits of its stream.
            await self.streams.edit(self.stream, max_age=SHORT_AGE_NS, duplicate_window=SHORT_AGE_NS)
            state = (await self.streams.request(f"STREAM.INFO.{self.stream}"))["state"]
            return state["messages"] and state["first_seq"] <= last and state

        await until(obstacle, f"the messages of {self.stream} expire", JetStreamStalledError)
        await self.streams.edit(self.stream, max_age=0)
        await self.read_stream(Excuse.REPORT)

    async def delete_messages(self, share: float) -> None:
        """Delete the stream's last message, and two others."""
        entries = (await self.read_stream()).entries
        for entry in {*entries[-1:], *entries[-3:-2], *entries[int(share * len(entries)) :][:1]}:
            fields = {"seq": entry.sequence, "no_erase": True}
            accepted = (MESSAGE_NOT_FOUND, DELETION_FAILED)
            await self.streams.request(f"STREAM.MSG.DELETE.{self.stream}", fields, accepted=accepted)
        await self.read_stream(Excuse.REPORT)

    async def delete_stream(self, _share: float) -> None:
        """Delete the stream. The server recreates a mirror's stream, and the application a source's."""
        await self.read_stream()
        await self.streams.request(f"STREAM.DELETE.{self.stream}", accepted=[STREAM_NOT_FOUND])
        if self.checker.is_mirror:
            self.checker.delete_copy()
        else:
            await self.streams.create(self.stream, self.channel)
            await self.read_stream(Excuse.NOTHING)

    async def edit_stream(self, share: float) -> None:
        """Change a setting that has no effect on the messages."""
        await self.streams.edit(self.stream, max_consumers=-1, description=f"edit {share}")

    async def purge_channel(self, share: float) -> None:
        """Purge the oldest messages of the channel, or all of them."""
        first = _first_kept(await self.read_channel(), share)
        if (info := await self.channels.info(self.channel)) is not None:
            await self.channels.result("change.channels.purge", channel=self.channel, id=info["id"], first=first)
        await self.read_channel(Excuse.REPORT)

    async def delete_channel(self, _share: float) -> None:
        """Delete the channel. The server may refuse that for a channel that has a source."""
        last, info = (await self.read_channel()).last, await self.channels.info(self.channel)
        if info is None:
            return
        fields = {"channel": self.channel, "id": info["id"], "last": last}
        if self.checker.is_mirror:
            del fields["last"]  # a publish that timed out may still be stored
            await self.channels.result("change.channels.delete", **fields)
            await self.read_channel(Excuse.WARNING)
        elif "result" in await self.channels.request("change.channels.delete", **fields):
            self.checker.delete_copy()


def _first_kept(reading: Reading, share: float) -> int:
    """Return the first sequence that a purge keeps. Most purges reach the newest messages, which may be uncopied."""
    return max(reading.last + 1 - (0, 0, 1, 10, 100)[int(share * 5)], 2)
