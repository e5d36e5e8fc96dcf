"""Keeps the replicated records of one mirror: its binding, with the losses, and its checkpoint.

A message that cannot be mirrored is recorded as lost before it is skipped. The *checkpoint* replicates the last
confirmed sequence, for a new leader that cannot reach JetStream.
"""

import logging
from collections.abc import Iterable
from typing import Final

from server.extensions.jetstream.client.api import JetStreamError
from server.extensions.jetstream.client.stream_creation import Destination
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.mirrors.after_source import reopened
from server.extensions.jetstream.records.binding import CHECKPOINT_KEY, Binding, binding_of, checkpoint_of
from server.extensions.jetstream.records.mirror_pb2 import Checkpoint
from server.extensions.jetstream.records.status import BINDING_KEY
from store.entries.operations import SetExtensionState
from store.machine.state import Channel

logger = logging.getLogger(__name__)

FLOORS_MAX: Final = 32
REMOVED: Final = "the channel no longer has them, because of its limits, a deletion or corruption"


class Ledger:
    """The records of one mirror. The asynchronous methods raise JetStreamError."""

    def __init__(self, shared: Shared, channel: Channel, destination: Destination, initial: Binding) -> None:
        self.channel = channel
        self.destination = destination
        self.binding = reopened(binding_of(channel) or initial, channel)
        """The committed binding. Below feature level 4 it exists only in memory, and its offset is 0."""
        floors = sorted(checkpoint_of(channel.extension_state).floors.items())[:FLOORS_MAX]
        self.floors = dict(floors) | {channel.last_seq: shared.port.shell.wall_ns()}
        """The floors of the next checkpoint (see `mirror.proto`). A check that finds the position clears them."""
        self.is_retired = False
        self._shared = shared
        self._port = shared.port

    @property
    def stream(self) -> str:
        """The stream's name. Before the first check, this is only the preferred name."""
        return next(iter(self.destination.candidates(self.binding.stream)), "")

    @property
    def is_served(self) -> bool:
        return not self.is_retired and self._shared.serves(self.channel)

    def require_channel(self) -> None:
        if not self.is_served:
            raise JetStreamError("the channel was deleted or has moved")

    def save_checkpoint(self, acked: int) -> None:
        """Propose a checkpoint for the confirmed stream sequence `acked`."""
        checkpoint = Checkpoint(confirmed=max(self.binding.in_channel(acked), 0), floors=self.floors)
        self.propose(CHECKPOINT_KEY, checkpoint.SerializeToString(deterministic=True))

    def propose(self, key: str, value: bytes) -> None:
        if value != self.channel.extension_state.get(key, b"") and self._port.admin.is_open(self.channel):
            self._port.propose(SetExtensionState(self.channel.channel_id, key, value))

    async def commit(self, binding: Binding) -> None:
        """Replicate `binding` and start using it. This fails if the channel is no longer served."""
        self.require_channel()
        if binding != binding_of(self.channel):
            await self._shared.record(self.channel.channel_id, BINDING_KEY, binding.encode())
            self.require_channel()
        self.binding = binding

    async def record_losses(self, ranges: Iterable[tuple[int, int]], reason: str) -> None:
        """Commit and log that the stream lacks the messages in `ranges`, which are first and last stream sequences."""
        binding, unknown = self.binding, []
        for first, last in ranges:
            if (after := binding.with_loss(first, last)) != binding:
                binding = after
                unknown.append((first, last))
        await self.commit(binding)
        for first, last in unknown:
            logger.warning(
                'Stream "%s" is missing messages %d to %d of channel "%s"%s: %s',
                self.stream, first, last, self.channel.name,
                f" (stream sequences; the offset is {binding.offset})" if binding.offset else "", reason,
            )  # fmt: skip
