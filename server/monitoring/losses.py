"""Counts the messages that retention limits removed before a subscriber received them (O342). Pure.

Only the leader knows the current position of an online subscription. The replicated position lags, so by that measure
every busy subscription would seem to lose messages. Followers therefore report only the total that the leader has
replicated.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from server.broker.delivery.dispatcher import Dispatcher
from store.machine.state import Channel, Group, Subscription

Dispatchers = Mapping[int, Dispatcher]
"""The objects that deliver messages on the leader (dispatchers), keyed by subscription ID or queue group ID."""

NO_DISPATCHERS: Final[Dispatchers] = MappingProxyType({})
"""The empty mapping for a node that is not the leader, and so has no dispatchers delivering messages."""


def lost_count(record: Subscription | Group, channel: Channel | None, dispatchers: Dispatchers) -> int:
    """Return the number of messages that a plain subscription or a queue group will never receive.

    `channel` is None if the channel was deleted after the record was looked up.
    """
    if isinstance(record, Group):
        key, is_online, last_sent = record.group_id, bool(record.members), record.holders.last
    else:
        key, is_online, last_sent = record.subscription_id, record.is_online, record.last_sent
    if not is_online:
        return record.lost + (0 if channel is None else max(channel.first_seq - 1 - last_sent, 0))
    dispatcher = dispatchers.get(key)
    return record.lost if dispatcher is None else dispatcher.lost_total()  # which includes `record.lost`
