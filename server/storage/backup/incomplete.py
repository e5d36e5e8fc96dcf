"""Salvages the copy of a store whose node was still copying messages from the leader (O982).

Its channels may be ahead of its journal, whose entries then repeat messages. The state machine refuses those.
"""

from typing import Final

from raft.state_machine import CommittedEntry
from store.entries import block
from store.entries.entry import decode
from store.entries.operations import Append, CreateChannel, ReceiveChannel
from store.machine import catch_up
from store.machine.catch_up import FetchedPart, MissingRange, PartKind
from store.store import Store

INCOMPLETE: Final = "the node was still copying messages from the leader, so its store is incomplete"

LOSS: Final = (
    f"{INCOMPLETE}: channels may lack messages, and the positions of durables and JetStream sources may be missing or"
    " older than the messages, which they then receive or copy again"
)


def prepare_for(store: Store, entry: CommittedEntry) -> bool:
    """Add the rest of any block of `entry` that the store has in part. Return False if it was never committed."""
    if entry.is_configuration or not entry.data:
        return True
    decoded, channels, offset = decode(entry.data), store.state.channels_by_id, 0
    for operation in decoded.operations:
        if isinstance(operation, CreateChannel | ReceiveChannel):
            if channels.get(operation.channel_id, operation).name != operation.name:
                return False
        elif isinstance(operation, Append):
            channel, end = channels.get(operation.channel_id), operation.first_seq + operation.count
            if channel is not None and operation.first_seq <= channel.last_seq < end - 1:
                rest = range(channel.last_seq + 1, end)
                data = block.cut(bytes(decoded.blocks[offset : offset + operation.size]), operation.first_seq, rest)
                catch_up.add(
                    store.state, MissingRange(channel.channel_id, rest), FetchedPart(PartKind.BLOCK, len(rest), data)
                )
                store.flush()
            offset += operation.size
    return True
