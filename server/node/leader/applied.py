"""Delivers the messages of each applied log entry to their subscribers, and then sends the entry's PubAcks (B212).

One entry may have messages for a hundred thousand subscriptions. The scheduler spends as many time slices on them as it
needs, and later entries wait.
"""

import logging
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from server.broker.delivery.router import DeliveryRouter
from server.broker.ingest.batches import Creation
from server.broker.ingest.open_batch import LiveChannel
from server.broker.retention.sweeper import Sweeper
from server.node.leader.shell import LeaderShell
from server.protocol import responses
from store.entries.operations import GroupProgress, Progress
from store.store import Store

logger = logging.getLogger(__name__)

BEHIND_MAX: Final = 4
"""The most applied entries that may await delivery before proposals pause. They hold their messages in memory."""

CHANNELS_PER_STEP: Final = 64
"""The number of an entry's channels that one step handles if they have no subscriptions to deliver to."""

STORE_PENDING_MAX_BYTES: Final = 64 * 1024 * 1024
"""Maximum size of applied data not yet written to the database before the leader pauses proposals."""


@dataclass(slots=True)
class AppliedBatch:
    """A summary of an applied log entry, from which the leader acknowledges publishes and delivers new messages."""

    creations: list[Creation]
    """The entry's operations that create channels, including those that were refused."""
    channels: list[LiveChannel]
    """The channels that have new messages."""
    acks: list[bytes]
    """Byte strings that concatenate to the NATS messages that acknowledge the batch's publishes (PubAcks)."""
    progress: list[Progress | GroupProgress]


@dataclass(slots=True)
class AppliedEntries:
    """The queue of applied log entries whose deliveries and PubAcks are still outstanding, in log order."""

    store: Store
    delivery: DeliveryRouter
    sweeper: Sweeper
    shell: LeaderShell
    _entries: deque[AppliedBatch] = field(default_factory=deque)

    def __post_init__(self) -> None:
        self.shell.at_end(self.acknowledge_all)

    def add(self, batch: AppliedBatch) -> None:
        """Queue a newly applied log entry, so that its messages are delivered and then acknowledged to publishers."""
        self._entries.append(batch)
        self.delivery.context.scheduler.submit(self._deliver_and_answer(batch))
        if self.shell.is_suspended or self.shell.is_ended:
            self.acknowledge_all()

    def is_behind(self) -> bool:
        """Return whether proposing should pause because delivery or the store's backend is lagging."""
        return len(self._entries) > BEHIND_MAX or self.store.pending_bytes > STORE_PENDING_MAX_BYTES

    def refuse(self, acks: list[bytes], text: str) -> None:
        """Send error PubAcks with `text` for publishes that the end of the leadership left unresolved.

        These publishes were either never proposed (B400), or it is unknown whether they are in the log (B402).
        """
        self.shell.answer(responses.refused_pub_acks(acks, text, self.delivery.context.max_payload))

    def acknowledge_all(self) -> None:
        """Send the outstanding PubAcks without waiting for the deliveries, which are suspended or have ended.

        Their log entries are committed, so the messages are stored (B401).
        """
        for batch in self._entries:
            self._acknowledge(batch)
        self.shell.answer()

    def _deliver_and_answer(self, batch: AppliedBatch) -> Iterator[None]:
        """Deliver the oldest entry's messages, one dispatcher per step, and then write its PubAcks."""
        try:
            for operation in batch.creations:
                self.sweeper.note_activity(operation.channel_id)
            channels = self.store.state.channels_by_id
            for number, live in enumerate(batch.channels, 1):
                channel = channels.get(live.channel_id)
                has_subscriptions = channel is not None and channel.subscription_ids
                if has_subscriptions:
                    yield from self.delivery.deliver_channel(live.channel_id)
                self._note_appended(live.channel_id)
                if has_subscriptions or not number % CHANNELS_PER_STEP:
                    yield
            if batch.progress:
                self.delivery.progress_applied(batch.progress)
            if self.shell.confirm():  # otherwise the deliveries are held, and the PubAcks were sent without them
                self._acknowledge(batch)
                self.shell.answer()
            self._entries.popleft()
        except Exception as error:  # noqa: BLE001  the scheduler would only log it, but publishers are waiting
            self.shell.on_fatal(error)

    def _note_appended(self, channel_id: int) -> None:
        """Report a channel's new messages to retention and to extensions, and warn if its limits begin to drop some.

        The copy of another cluster group's channel starts at that channel's first sequence, which is not a loss.
        """
        state, sweeper = self.store.state, self.sweeper
        channel = state.channels_by_id.get(channel_id)
        if channel is None:
            return
        sweeper.note_messages(channel_id)
        if channel.name in state.arriving:
            sweeper.limit_warnings.note_first_seq(channel)
            return
        for observer in sweeper.channels.observers:
            observer(channel_id)
        if channel.first_seq > 1 and (warning := sweeper.limit_warnings.appended(channel)) is not None:
            logger.warning("%s", warning)

    def _acknowledge(self, batch: AppliedBatch) -> None:
        acks, batch.acks = batch.acks, []
        trace = self.delivery.context.trace
        if trace is not None:
            trace.acknowledged(acks)
        self.shell.output.parts += acks
