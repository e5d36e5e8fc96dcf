"""Reads the position of a *consumer*, a plain subscription or a queue group, and decides whether it is stuck. Pure."""

from typing import Final

from server.broker.delivery.dispatcher import Dispatcher
from server.broker.recent_counts import Consumer
from server.config.units import SECOND_NS
from store.machine.state import Channel, Group, Subscription

Record = Subscription | Group

GRACE_S: Final = 10
"""The time beyond its ack wait in which a consumer may acknowledge a redelivery before it counts as stuck."""

NAME_MAX: Final = 256
"""The length at which a client ID, durable name or queue group name is truncated in the text of a problem."""


def id_of(record: Record) -> int:
    return record.group_id if isinstance(record, Group) else record.subscription_id


def unsettled(record: Record) -> range:
    """Return the sequences from the oldest pending message to the last one sent. It is empty if none is pending."""
    if isinstance(record, Group):
        return range(record.holders.floor + 1, record.holders.last + 1)
    return range(record.floor + 1, record.last_sent + 1)


def lag(record: Record, channel: Channel) -> int:
    return max(channel.last_seq + 1 - max(unsettled(record).stop, channel.first_seq), 0)


def is_online(record: Record) -> bool:
    return bool(record.members) if isinstance(record, Group) else record.is_online


def no_progress_s(dispatcher: Dispatcher | None) -> int:
    """Return for how long a consumer has held messages without an ack or in-progress request, or 0 if unknown."""
    ages = None if dispatcher is None else dispatcher.context.ages.get(dispatcher.key)
    return 0 if ages is None else ages.stalled_ns // SECOND_NS


def age_s(dispatcher: Dispatcher, seq: int) -> int:
    ages = dispatcher.context.ages.get(dispatcher.key)
    return 0 if ages is None else ages.age_ns(seq, dispatcher.context.monotonic_ns()) // SECOND_NS


def is_stuck(dispatcher: Dispatcher) -> bool:
    """Return whether an online consumer is overdue (O850). Postponing a message that blocks nothing does not count."""
    if (overdue_s := no_progress_s(dispatcher) - GRACE_S) <= 0:
        return False
    oldest = unsettled(dispatcher.record).start
    slot = dispatcher.window.holder_of(oldest)
    holder = None if slot is None else dispatcher.subscribers.get(slot)
    if holder is None or overdue_s < holder.record.ack_wait_s:
        return False
    is_blocking = dispatcher.window.next_seq <= dispatcher.channel.last_seq
    return is_blocking or bool(dispatcher.counts.get(oldest)) or holder.contact.failed_ns is not None


def describe(consumer: Consumer) -> str:
    _, client_id, durable, group = (name if len(name) <= NAME_MAX else f"{name[:NAME_MAX]}..." for name in consumer)
    if group:
        return f'queue group "{durable}:{group}"' if durable else f'queue group "{group}"'
    return f'durable "{durable}" of client "{client_id}"' if durable else f'subscription of client "{client_id}"'
