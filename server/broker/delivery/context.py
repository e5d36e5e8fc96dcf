"""Holds the dependencies and counters that all message dispatchers share while this node is the leader."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from server.broker.channels import Channels
from server.broker.delivery.ages import PendingAges
from server.broker.delivery.clients.probes import Probes
from server.broker.delivery.clients.reservations import Reservations
from server.broker.delivery.dead_letter_channels import DeadLetterChannels
from server.broker.delivery.progress import ProgressQueue
from server.broker.delivery.scheduler import Scheduler
from server.broker.ingest.batches import Batches
from server.broker.ingest.trace import Trace
from server.broker.recent_counts import GivenUp, GivenUpCounts
from server.broker.shell import Shell
from server.nats.output_buffer import OutputBuffer
from stan_common.memory_budget import scaled
from store.errors import CorruptionError
from store.machine.reading import ReadCursor
from store.machine.state import Channel
from store.store import Store

FLUSH_BYTES: Final = scaled(4 * 1024 * 1024, at_least=128 * 1024)
"""The size at which buffered deliveries are written to NATS early, so that a slow connection can pause delivery.

The memory is measured each time, because deliveries can fill it faster than a timer would notice."""


@dataclass(slots=True)
class DeliveryTotals:
    """The counts of one leadership, for monitoring. No decision depends on them."""

    delivered: int = 0
    redelivered: int = 0
    lost: int = 0
    """The number of messages that channel limits removed before a subscription acknowledged them."""
    dead_letters: int = 0
    dropped: int = 0
    """The number of messages that reached `max_deliveries` and were dropped for lack of a dead-letter channel."""
    sent_bytes: int = 0


@dataclass(slots=True, kw_only=True)
class DeliveryContext:
    """The components and counters that all message dispatchers share while this node is the leader."""

    store: Store
    shell: Shell
    output: OutputBuffer
    batches: Batches
    scheduler: Scheduler[Any]
    progress: ProgressQueue[Any]
    probes: Probes
    reservations: Reservations
    monotonic_ns: Callable[[], int]
    wall_ns: Callable[[], int]
    max_payload: int
    on_unreadable: Callable[[CorruptionError], None]
    read_max_bytes: int
    """The configured maximum size of one store read, in bytes. 0 means one message per read (O545)."""
    channels: Channels
    dead_letter_channels: DeadLetterChannels
    created_ns: int
    """The Unix time from which `totals` and `given_up` count."""
    trace: Trace | None = None
    totals: DeliveryTotals = field(default_factory=DeliveryTotals)
    given_up: GivenUpCounts = field(default_factory=GivenUpCounts)
    ages: dict[int, PendingAges] = field(default_factory=dict)
    """The watchdog's samples, by the ID of each subscription or queue group that has pending messages."""
    unflushed_bytes: int = 0

    def set_max_payload(self, max_payload: int) -> None:
        self.max_payload = max_payload

    def read(
        self, channel: Channel, seq: int, max_count: int, max_bytes: int, cursor: ReadCursor
    ) -> tuple[int, list[bytes]]:
        """Read consecutive messages from `seq` on, and return the first one's sequence and the messages.

        That sequence is above `seq` if messages have expired or were removed.
        """
        if expired := self.channels.expired:
            seq = max(seq, expired.get(channel.channel_id, 0))

        # A limit of 0 does not restrict the bytes.
        max_bytes = min(max_bytes, self.read_max_bytes or max_bytes, self.probes.share.limit_bytes or max_bytes)
        if not self.read_max_bytes:
            max_count = 1
        return self.store.reads.read_messages(channel, seq, max_count, max_bytes, cursor)

    def count_dropped(self, given_up: GivenUp) -> None:
        self.totals.dropped += 1
        given_up.dropped.add(1, self.monotonic_ns())

    def count_dead_letters(self, given_up: GivenUp, count: int) -> None:
        self.totals.dead_letters += count
        given_up.dead_letters.add(count, self.monotonic_ns())

    def resent(self, frames: list[bytes]) -> None:
        self.totals.redelivered += len(frames)
        self.sent(sum(map(len, frames)))

    def sent(self, size: int) -> None:
        """Count `size` bytes of deliveries in the output buffer, and flush it whenever FLUSH_BYTES have accumulated."""
        self.totals.sent_bytes += size
        self.unflushed_bytes += size
        if self.unflushed_bytes >= FLUSH_BYTES:
            self.unflushed_bytes = 0
            self.output.flush()
            self.probes.check_memory()
