"""Reads the evidence from which a mirror decides where to resume: a stream's state and its messages' headers."""

import asyncio
from base64 import b64decode
from collections.abc import Callable
from contextlib import aclosing, suppress
from typing import Final

from server.extensions.jetstream.api import NO_MESSAGE_FOUND, JetStream, JetStreamError, time_ns
from server.extensions.jetstream.frames import Mark, mark_of
from server.extensions.jetstream.reading import probe, read_batches
from server.extensions.jetstream.resume import StreamView
from server.extensions.jetstream.streams import Info
from store.machine.state import Channel
from store.store import Store

LISTED_SEQUENCE_BYTES: Final = 12
"""Upper estimate of the size of one sequence in a JSON list, in bytes."""


def stored_message(store: Store, channel: Channel, seq: int) -> bytes:
    """Return a stored message, or b"" if the channel does not have it."""
    if not channel.first_seq <= seq <= channel.last_seq:
        return b""
    first, messages = store.read_messages(channel, seq, 1, 1)
    return messages[0] if first == seq else b""


def view_of(jetstream: JetStream, info: Info, now_ns: int, size_of: Callable[[int], int]) -> StreamView:
    """Return a view of the stream that `info`, which has just arrived, describes.

    `size_of` returns the size of the channel's message that belongs at a stream sequence, or 0 if there is none.
    """
    name, state = info["config"]["name"], info["state"]
    skew_ns = now_ns - time_ns(info["ts"]) if "ts" in info else 0
    small_bytes = jetstream.link.connection.max_payload // 2

    def local(remote_ns: int) -> int:
        return remote_ns + skew_ns if remote_ns > 0 else 0

    marks: dict[int, Mark] = {}

    async def read_ahead(first: int, last: int) -> None:
        marks.update(await _marks_of(jetstream, info, first, last, local))

    async def read(seq: int) -> Mark | None:
        if seq in marks:
            await asyncio.sleep(0)  # the caller compares each mark with the store
            return marks[seq]
        # A request is cheaper than a consumer, but its reply has the payload in base64. A leaf node closes its
        # connection if that exceeds max_payload.
        if state["bytes"] > small_bytes and not 0 < (size := size_of(seq)) <= small_bytes:
            if info["config"]["retention"] != "workqueue":
                found = await probe(jetstream, name, seq)
                return mark_of(found.headers, local(found.timestamp_ns)) if found and found.sequence == seq else None
            if size:
                return None
        try:
            message = (await jetstream.request(f"STREAM.MSG.GET.{name}", seq=seq))["message"]
        except JetStreamError as error:
            if error.code != NO_MESSAGE_FOUND:
                raise
            return None
        return mark_of(b64decode(message.get("hdrs", "")), local(time_ns(message["time"])))

    first_seq = state["first_seq"] if state["messages"] else state["last_seq"] + 1
    return StreamView(name, first_seq, state["last_seq"], local(time_ns(state["last_ts"])), read, read_ahead)


async def _marks_of(
    jetstream: JetStream, info: Info, first: int, last: int, local: Callable[[int], int]
) -> dict[int, Mark]:
    """Return the marks from `first` to `last` by sequence. After an error, the remaining ones are omitted."""
    marks: dict[int, Mark] = {}
    if info["config"]["retention"] != "limits":  # reading would consume the messages
        return marks
    with suppress(JetStreamError):
        async with aclosing(read_batches(jetstream, info["config"]["name"], first)) as batches:
            async for messages in batches:
                marks |= {one.sequence: mark_of(one.headers, local(one.timestamp_ns)) for one in messages}
                if messages[-1].sequence >= last:
                    break
    return marks


def hole_count(info: Info) -> int:
    """Return the number of messages that are missing after a stream's first one, unless consumers remove messages."""
    return int(info["state"].get("num_deleted", 0)) if info["config"].get("retention") == "limits" else 0


async def holes_of(jetstream: JetStream, info: Info, first: int) -> list[tuple[int, int]]:
    """Return the ranges of missing messages that `hole_count` counts, from sequence `first`. Raises JetStreamError.

    After a power failure, JetStream can keep its last sequence but lose the newest messages, as if they were deleted.
    """
    count, last = hole_count(info), info["state"]["last_seq"]
    if count > jetstream.link.connection.max_payload // LISTED_SEQUENCE_BYTES:  # too many to list, so assume a tail
        return [(max(first, last - count + 1), last)] if last >= first else []
    state = (await jetstream.request(f"STREAM.INFO.{info['config']['name']}", deleted_details=True))["state"]
    ranges: list[tuple[int, int]] = []
    for seq in sorted(state.get("deleted") or ()):
        if first <= seq <= last:
            ranges.append((ranges.pop()[0] if ranges and ranges[-1][1] == seq - 1 else seq, seq))
    return ranges
