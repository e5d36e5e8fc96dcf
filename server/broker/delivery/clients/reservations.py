"""Keeps a client's other subscriptions idle while one of them is in a trial (B455).

In a *trial*, a message that may be crashing its subscribers is delivered alone, so that a crash can be blamed on it.
"""

from dataclasses import dataclass, field
from typing import Final

from server.broker.delivery.clients.probes import Probes
from server.broker.delivery.clients.subscriber import ClientContact, Subscriber

CHECKS_PER_STEP: Final = 128
"""The most subscriptions that one step examines when checking that a client is idle before a trial."""


@dataclass(slots=True)
class Reservations:
    """The clients that are reserved for a trial. Their other subscriptions with `max_deliveries` receive nothing."""

    probes: Probes
    _reserved: dict[ClientContact, tuple[Subscriber, list[Subscriber]]] = field(default_factory=dict)
    """For each reserved client, the subscriber chosen for the trial, and those that may have messages in flight."""

    def holder(self, contact: ClientContact) -> Subscriber | None:
        """Return the subscriber for which the client is reserved, if any."""
        return self._reserved[contact][0] if contact in self._reserved else None

    def reserve(self, subscriber: Subscriber, now_ns: int) -> bool:
        """Reserve the subscriber's client. Return whether its other subscriptions have nothing in flight."""
        contact = subscriber.contact
        if contact not in self._reserved:
            others = [other for other in contact.subscribers.values() if other is not subscriber]
            self._reserved[contact] = subscriber, others
            self.probes.notify(others)

        # Only subscriptions with `max_deliveries` count, and those receive nothing now, so an idle one stays idle.
        _, unchecked = self._reserved[contact]
        for _ in range(min(len(unchecked), CHECKS_PER_STEP)):
            other = unchecked[-1]
            if contact.subscribers.get(other.record.subscription_id) is other:
                other.dispatcher.reconsider(other)  # its notification may still be queued
                if other.dispatcher.in_flight(other, now_ns):
                    return False
            unchecked.pop()
        return not unchecked

    def release(self, subscriber: Subscriber) -> None:
        """Resume the client's other subscriptions, if it was reserved for `subscriber`."""
        if self.holder(subscriber.contact) is subscriber:
            del self._reserved[subscriber.contact]
            self.probes.notify(subscriber.contact.subscribers.values())
