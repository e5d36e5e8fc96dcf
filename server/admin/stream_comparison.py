"""Verifies that a channel has been copied correctly to its JetStream stream, by comparing their messages."""

from typing import Any, Final

from server.admin.cluster_requests import run_connected
from server.admin.connection_options import ClusterAddress
from server.admin.data_requests import send_request
from server.admin.output import fail
from server.admin.stored_messages import Gap, fetch
from server.extensions.jetstream.api import JetStream
from server.extensions.jetstream.reading import read_stream
from server.nats.link import Link
from server.protocol.data_requests import ReadJetStream

SHOWN_MAX: Final = 20
"""Maximum number of differences between a channel and its JetStream stream that a comparison reports."""


def compare(address: ClusterAddress, channel: str) -> dict[str, Any]:
    """Compare a channel with its stream. Return the number of `equal` messages, and the first `differences`.

    Messages after the last one in the stream are ignored, so the channel may receive messages during the comparison.
    """
    mirrors = {one.channel: one for one in send_request(address, ReadJetStream()) if one.direction == "to"}
    if channel not in mirrors:
        fail(f'channel "{channel}" is not mirrored to a JetStream stream, so there is nothing to compare')
    stored = run_connected(address, lambda link: _stored(link, mirrors[channel].stream))
    equal = 0
    differences: list[str] = []
    end = max(stored, default=0)
    begin = end + 1  # stream messages older than the channel's oldest are ignored too
    for message in fetch(address, channel, count=None):
        if isinstance(message, Gap):
            differences.append(str(message))
            continue
        if message.sequence > end:
            break
        begin = min(begin, message.sequence)
        other = stored.pop(message.sequence, None)
        if other == message.data:
            equal += 1
        else:
            differences.append(
                f"message {message.sequence} {'is missing' if other is None else 'differs'} in the stream"
            )
    differences += [f"message {seq} is in the stream only" for seq in stored if seq >= begin]
    return {"channel": channel, "equal": equal, "differences": differences[:SHOWN_MAX]}


async def _stored(link: Link, stream: str) -> dict[int, bytes]:
    """Return the payloads in a stream, by sequence."""
    return {seq: payload async for seq, payload in read_stream(JetStream(link), stream)}
