"""Reads the state of a source's stream, and searches the stream for the place to continue."""

from collections.abc import Callable
from typing import Any

from server.extensions.jetstream.api import NO_MESSAGE_FOUND, JetStream, JetStreamError, time_ns
from server.extensions.jetstream.position import NO_ANCHOR, Anchor, StreamState, anchor_of
from server.extensions.jetstream.reading import StreamMessage, probe


def state_of(info: dict[str, Any]) -> StreamState:
    """Extract the state from the reply to a STREAM.INFO request."""
    state = info["state"]
    last_ns, created_ns = time_ns(state["last_ts"]), time_ns(info["created"])
    return StreamState(state["first_seq"], state["last_seq"], state["messages"], last_ns, created_ns)


async def anchor_in(jetstream: JetStream, stream: str, state: StreamState, anchor: Anchor) -> Anchor:
    """Return the sequence and timestamp of the message that has the sequence of `anchor` now, or NO_ANCHOR."""
    if not state.removed_to < anchor[0] <= state.last:
        return NO_ANCHOR
    found = anchor_of(await probe(jetstream, stream, anchor[0]))
    return found if found[0] == anchor[0] else NO_ANCHOR


async def find_boundary(
    jetstream: JetStream, stream: str, state: StreamState, is_old: Callable[[StreamMessage], bool]
) -> tuple[Anchor, Anchor]:
    """Return the last old message and the first other one, by a binary search. The old messages must come first.

    JetStream's own search by time can miss messages in a stream with holes.
    """
    last_old = first_new = None
    low, high, middle = state.removed_to, state.last, state.removed_to + 1  # most often, no message is old
    while low < high:
        found = await probe(jetstream, stream, middle)
        if found is not None and is_old(found):
            low, last_old = found.sequence, found
        else:
            high, first_new = middle - 1, found
        middle = (low + high + 1) // 2
    return anchor_of(last_old), anchor_of(first_new)


async def has_messages_after(jetstream: JetStream, stream: str, sequence: int) -> bool:
    """Return whether the stream has a message after `sequence`."""
    if await probe(jetstream, stream, sequence + 1) is not None:
        return True
    try:  # the probe may have read a replica that lags, whereas the stream's leader answers this request
        await jetstream.request(f"STREAM.MSG.GET.{stream}", seq=sequence + 1, next_by_subj=">")
    except JetStreamError as error:
        if error.code != NO_MESSAGE_FOUND:
            raise
        return False
    return True
