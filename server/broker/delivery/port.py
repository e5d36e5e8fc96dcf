"""Bundles what message delivery writes to: the NATS connection for messages, and the Raft log for delivery state."""

from dataclasses import dataclass

from server.broker.ingest.batches import Batches
from server.broker.ingest.lease_gate import LeaseGate
from server.nats.connection import NatsConnection
from server.nats.outbox import Outbox


@dataclass(frozen=True, slots=True)
class Port:
    """The outputs that message delivery uses, and the leader lease that permits using them.

    Messages go to subscribers over NATS, and the records of what was sent and acknowledged go to the Raft log. Code
    that is started by a timer or a callback must check that the lease is valid before it sends anything (B401).
    """

    connection: NatsConnection
    outbox: Outbox
    batches: Batches
    lease: LeaseGate

    def is_open(self) -> bool:
        """Return whether NATS is connected, the write buffer has space, and the leader's lease is valid."""
        return self.lease.is_open and self.connection.is_connected and self.connection.is_writable
