"""Decides whether a subscriber's client is *unresponsive*, from the outcomes of heartbeats and probes (O901). Pure.

A client whose handler hangs normally still answers heartbeats. One that does not has exited, is disconnected, or has
blocked its only thread. Only a "no responders" status rules out the last cause, and old NATS servers never send one.
"""

from typing import Final

from server.broker.delivery.clients.subscriber import ClientContact, Subscriber

from .stuck import GRACE_NS, is_late

UNANSWERED_NS: Final = GRACE_NS // 2
"""The age at which an unanswered probe counts. Its timeout may end only after the consumer is found stuck."""


def unresponsive_since_ns(contact: ClientContact, now_ns: int) -> int | None:
    """Return the time since which the client has not answered, or None if there is no reason to doubt it."""
    probe, failed_ns = contact.probe, contact.failed_ns
    if probe is None or now_ns - probe.waiting_since_ns < UNANSWERED_NS:
        return failed_ns
    return probe.waiting_since_ns if failed_ns is None else min(failed_ns, probe.waiting_since_ns)


def is_lost(subscriber: Subscriber, now_ns: int) -> bool:
    """Return whether the client has been unresponsive for longer than a job that blocks its thread could explain."""
    if (since_ns := unresponsive_since_ns(subscriber.contact, now_ns)) is None:
        return False
    return is_late(since_ns, subscriber.ack_wait_ns, now_ns) or _is_disconnected(subscriber.contact, now_ns)


def _is_disconnected(contact: ClientContact, now_ns: int) -> bool:
    """Return whether NATS has found nobody listening for the client's heartbeats for GRACE_NS.

    A client that has ended an earlier failure with an ack, and answered no probe since, may just ignore heartbeats.
    """
    if contact.failed_ns is None or contact.probe is None or not contact.probe.is_lost:
        return False
    return now_ns - contact.failed_ns >= GRACE_NS and contact.returned_ns <= contact.answered_ns
