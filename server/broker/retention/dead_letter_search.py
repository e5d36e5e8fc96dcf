"""Checks whether an inactive channel holds dead letters, in which case it must not be deleted (O680).

The search reads the stored messages instead of the configuration, because the `dead_letters` setting that named the
channel may have changed since, or may differ on this node.
"""

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from server.protocol.dead_letter import PREFIX, DeadLetter
from server.protocol.stan_pb2 import MsgProto
from store.machine.state import Channel
from store.store import Store

SEARCH_MAX_COUNT: Final = 500
SEARCH_MAX_BYTES: Final = 256 * 1024
"""One search step reads at most SEARCH_MAX_COUNT messages and at most this many bytes."""

_PREFIX: Final = PREFIX.encode()


class Finding(Enum):
    """The result of one search step: a dead letter was found, there is none, or more messages must be read."""

    FOUND = auto()
    NONE = auto()
    UNFINISHED = auto()


@dataclass(slots=True)
class DeadLetterSearch:
    """Tracks how far each channel has been searched for dead letters. Not persisted: a new leader starts again."""

    store: Store
    _next_seqs: dict[int, int] = field(default_factory=dict)
    """The next sequence to search, by channel ID. No message below it is a dead letter."""

    def step(self, channel: Channel) -> Finding:
        """Search the next messages of `channel` for a dead letter. Raises CorruptionError if they cannot be read."""
        seq = max(self._next_seqs.get(channel.channel_id, 0), channel.first_seq)
        if seq > channel.last_seq:
            return Finding.NONE
        first, messages = self.store.read_messages(channel, seq, SEARCH_MAX_COUNT, SEARCH_MAX_BYTES)
        for seq, message in enumerate(messages, first):
            if _PREFIX in message and DeadLetter.decode(MsgProto.FromString(message).reply) is not None:
                self._next_seqs[channel.channel_id] = seq
                return Finding.FOUND
        seq = self._next_seqs[channel.channel_id] = first + len(messages)
        return Finding.UNFINISHED if messages and seq <= channel.last_seq else Finding.NONE

    def forget(self, channel_id: int) -> None:
        self._next_seqs.pop(channel_id, None)
