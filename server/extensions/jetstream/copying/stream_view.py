"""Reads and searches a stream, so that a mirror or source can decide where to resume.

`info` is JetStream's reply with a stream's config and state. An *anchor* is a message's sequence and timestamp.
"""

from base64 import b64decode
from collections.abc import Callable
from typing import Final

from server.extensions.jetstream.client.api import JetStream, if_found, time_ns
from server.extensions.jetstream.client.reading import StreamMessage, probe
from server.extensions.jetstream.client.streams import CLUSTER_KEY, Info, metadata_of, nats_version
from server.extensions.jetstream.copying.frames import HeaderStamp, stamp_of
from server.extensions.jetstream.copying.resume import StreamView
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.records.binding import Binding, binding_of
from server.extensions.jetstream.records.position import (
    NO_ANCHOR,
    Anchor,
    SourcePosition,
    StreamState,
    anchor_of,
    is_renumbered,
)
from store.entries.message import timestamp_ns
from store.entries.ranges import Ranges
from store.machine.state import Channel
from store.store import Store

LISTED_SEQUENCE_BYTES: Final = 12
"""Upper estimate of the size of one sequence in a JSON list, in bytes."""

EXACT_CREATED_VERSION: Final = (2, 15)
"""The first NATS version in which editing a stream never changes its creation time."""


def stored_message(store: Store, channel: Channel, seq: int) -> bytes:
    """Return a stored message, or b"" if the channel does not have it."""
    if not channel.first_seq <= seq <= channel.last_seq or channel.channel_id not in store.state.channels_by_id:
        return b""
    first, messages = store.reads.read_messages(channel, seq, 1, 1)
    return messages[0] if first == seq else b""


def view_of(shared: Shared, info: Info, channel: Channel, binding: Binding) -> StreamView:
    """Return the sequence range of `channel`'s mirror stream, with functions that fetch its messages' headers.

    `info` must be fresh, because its timestamp is used to convert JetStream's times to this node's clock.
    """
    config, state = info["config"], info["state"]
    reader = _StampReader(shared, info, channel, binding)
    first_seq = state["first_seq"] if state["messages"] else state["last_seq"] + 1
    last_ns = reader.local_ns(time_ns(state["last_ts"]))
    return StreamView(config["name"], first_seq, state["last_seq"], last_ns, reader.read)


class _StampReader:
    """Fetches the stamps of a mirror stream's messages, with their times converted to this node's clock."""

    def __init__(self, shared: Shared, info: Info, channel: Channel, binding: Binding) -> None:
        self._jetstream = shared.jetstream
        self._store = shared.port.store
        self._channel = channel
        self._binding = binding
        self._config = info["config"]
        self._name = self._config["name"]
        self._skew_ns = shared.port.shell.wall_ns() - time_ns(info["ts"]) if "ts" in info else 0
        self._small_bytes = self._jetstream.link.connection.max_payload // 2
        self._is_stream_large = info["state"]["bytes"] > self._small_bytes

    def local_ns(self, remote_ns: int) -> int:
        return remote_ns + self._skew_ns if remote_ns > 0 else 0

    async def read(self, seq: int) -> HeaderStamp | None:
        # A request is cheaper than a consumer, but its reply has the payload in base64. A leaf node closes its
        # connection if that exceeds max_payload.
        if not self._is_stream_large:
            return await self._request(seq)
        size = len(stored_message(self._store, self._channel, self._binding.in_channel(seq)))
        if 0 < size <= self._small_bytes:
            return await self._request(seq)
        if self._config["retention"] != "workqueue":
            return await self._probe(seq)
        # JetStream refuses a probe's consumer on a work-queue stream, so a message known to be large is not read.
        return None if size else await self._request(seq)

    async def _request(self, seq: int) -> HeaderStamp | None:
        message = (await if_found(self._jetstream.request(f"STREAM.MSG.GET.{self._name}", seq=seq))).get("message")
        if not message:
            return None
        return stamp_of(b64decode(message.get("hdrs", "")), self.local_ns(time_ns(message["time"])))

    async def _probe(self, seq: int) -> HeaderStamp | None:
        message = await probe(self._jetstream, self._name, seq)
        return self._stamp(message) if message and message.sequence == seq else None

    def _stamp(self, message: StreamMessage) -> HeaderStamp:
        return stamp_of(message.headers, self.local_ns(message.timestamp_ns))


def hole_count(info: Info) -> int:
    """Return the number of deleted messages after a stream's first, or 0 if its retention policy deletes on ack."""
    return int(info["state"].get("num_deleted", 0)) if info["config"].get("retention") == "limits" else 0


async def holes_of(jetstream: JetStream, info: Info, first: int) -> list[tuple[int, int]]:
    """Return the ranges of deleted messages within a stream, from sequence `first` on. Raises JetStreamError.

    After a power failure, JetStream can keep its last sequence but lose the newest messages, as if they were deleted.
    """
    count, last = hole_count(info), info["state"]["last_seq"]
    if count > jetstream.link.connection.max_payload // LISTED_SEQUENCE_BYTES:  # too many to list, so assume a tail
        return [(max(first, last - count + 1), last)] if last >= first else []
    state = (await jetstream.request(f"STREAM.INFO.{info['config']['name']}", deleted_details=True))["state"]
    return list(Ranges((seq, seq) for seq in state.get("deleted") or () if first <= seq <= last).ranges())


def state_of(info: Info) -> StreamState:
    state, owner = info["state"], metadata_of(info["config"]).get(CLUSTER_KEY, "")
    last_ns, created_ns = time_ns(state["last_ts"]), time_ns(info["created"])
    is_exact = nats_version(info["config"]) >= EXACT_CREATED_VERSION
    return StreamState(state["first_seq"], state["last_seq"], state["messages"], last_ns, created_ns, owner, is_exact)


async def anchor_in(jetstream: JetStream, stream: str, state: StreamState, anchor: Anchor) -> Anchor:
    """Return the anchor of the message that the stream now has at `anchor`'s sequence, or NO_ANCHOR if it has none."""
    if not state.removed_to < anchor[0] <= state.last:
        return NO_ANCHOR
    current = anchor_of(await probe(jetstream, stream, anchor[0]))
    return current if current[0] == anchor[0] else NO_ANCHOR


async def has_reused_sequences(jetstream: JetStream, position: SourcePosition, state: StreamState) -> bool:
    """Return whether the stream has lost its end or was recreated since a source was at `position`."""
    anchor = (state.last, state.last_ns)
    if anchor != position.anchor:  # an idle stream needs no probe
        anchor = await anchor_in(jetstream, position.stream, state, position.anchor)
    return is_renumbered(position, state, NO_ANCHOR if anchor == position.anchor else anchor)


async def find_boundary(
    jetstream: JetStream, stream: str, state: StreamState, is_old: Callable[[StreamMessage], bool]
) -> tuple[Anchor, Anchor]:
    """Return the anchors of the last message that satisfies `is_old` and of the next one, by binary search.

    All old messages must precede the others. JetStream's own search by time can miss messages after deletions.
    """
    last_old = first_new = None
    low, high, middle = state.removed_to, state.last, state.removed_to + 1  # most often, no message is old
    while low < high:
        message = await probe(jetstream, stream, middle)
        if message is not None and is_old(message):
            low, last_old = message.sequence, message
        else:
            high, first_new = middle - 1, message
        middle = (low + high + 1) // 2
    return anchor_of(last_old), anchor_of(first_new)


async def has_messages_after(jetstream: JetStream, stream: str, sequence: int) -> bool:
    if await probe(jetstream, stream, sequence + 1) is not None:
        return True
    # The probe may have read a replica that lags, whereas the stream's leader answers this request.
    return bool(await if_found(jetstream.request(f"STREAM.MSG.GET.{stream}", seq=sequence + 1, next_by_subj=">")))


def is_mirrored_from(
    store: Store, channel: Channel, stream: str, message: StreamMessage, *, needs_binding: bool
) -> bool:
    """Return whether a mirror of `channel`, or of a deleted channel of that name, wrote `message` to `stream`.

    Headers alone are no proof, because the mirrors of other channels and clusters write the same ones. With
    `needs_binding`, the result is False unless the channel's binding names `stream`.
    """
    if b"Stan-Sequence" not in message.headers or (stamp := stamp_of(message.headers)).sequence is None:
        return False
    binding = binding_of(channel) or Binding()
    if not (is_bound := binding.stream == stream):
        binding = Binding()  # a mirror that ran below feature level 4 left none, and had no offset
    if message.sequence < binding.in_stream(binding.start):
        return True
    is_in_place = binding.in_channel(message.sequence) == stamp.sequence <= channel.last_seq
    if (needs_binding and not is_bound) or not is_in_place:
        return False
    if stamp.timestamp_ns and (stored := stored_message(store, channel, stamp.sequence)):
        return timestamp_ns(stored) == stamp.timestamp_ns
    if 0 < binding.reversed_at <= stamp.sequence:
        return False  # the channel was restored, and has reused the sequence
    return is_bound or message.subject.endswith(channel.name.encode())
