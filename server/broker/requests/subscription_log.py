"""Logs the subscriptions that start and end (O217).

The debug lines cost no work unless debug logging is enabled.
"""

import logging
from collections.abc import Sequence
from typing import Final

from server.broker.requests.start_position import start_text
from server.protocol.stan_pb2 import SubscriptionRequest
from store.entries.operations import Subscribe
from store.machine.state import State, Subscription, group_key

logger = logging.getLogger(__name__)

LINE_FORMAT: Final = "[Client:%s] %s %s, subject=%s, inbox=%s%s, subid=%d%s"


def is_enabled() -> bool:
    return logger.isEnabledFor(logging.DEBUG)


def started(
    state: State,
    subscription: Subscription,
    channel: str,
    request: SubscriptionRequest,
    *,
    is_resumed: bool,
    now_ns: int,
) -> None:
    """Log that a subscription has started, resumed a durable, or joined a queue group."""
    if not is_enabled():
        return

    last_sent = subscription.last_sent
    has_pending = subscription.pending_count() > 0
    joins_others = False
    if subscription.queue_group:
        group = state.groups[subscription.group_id]
        last_sent = group.last_sent
        has_pending = subscription.slot in group.holders.counts()
        joins_others = next(iter(group.members.values())) is not subscription
        is_resumed = group.group_id != subscription.subscription_id  # the two IDs are equal if it created the group

    if joins_others:
        _log("Added member to", subscription, channel)
        return
    if not is_resumed:
        _log("Started new", subscription, channel, f", {start_text(request, last_sent + 1, now_ns)}")
        return

    _log("Resumed", subscription, channel)
    if has_pending:
        name = _names(subscription).partition("=")[2]
        logger.debug(
            "[Client:%s] Redelivering to subid=%d, durable=%s",
            subscription.client_id,
            subscription.subscription_id,
            name,
        )


def ended(state: State, subscriptions: Sequence[Subscription | Subscribe], *, is_unsubscribe: bool) -> None:
    """Log the end of subscriptions that ended in one operation.

    If they leave a queue group without members, the last of its members is logged as the end of the queue group.
    """
    if not subscriptions or not is_enabled():
        return

    last = {group_key(subscription): subscription for subscription in subscriptions if subscription.queue_group}
    for subscription in subscriptions:
        key = group_key(subscription)
        group = state.groups_by_key.get(key)
        has_members = group is not None and group.members
        is_last_to_leave = not has_members and last.get(key) is subscription
        if subscription.queue_group and not is_last_to_leave:
            verb = "Removed member from"
        elif is_unsubscribe or not subscription.durable_name:
            verb = "Removed"
        else:
            verb = "Suspended"
        channel = state.channels_by_id.get(subscription.channel_id)
        _log(verb, subscription, "" if channel is None else channel.name)


def _log(verb: str, subscription: Subscription | Subscribe, channel: str, start: str = "") -> None:
    logger.debug(
        LINE_FORMAT,
        subscription.client_id,
        verb,
        _kind(subscription),
        channel,
        subscription.inbox,
        _names(subscription),
        subscription.subscription_id,
        start,
    )


def _kind(subscription: Subscription | Subscribe) -> str:
    durable = "durable " if subscription.durable_name else ""
    queue = "queue " if subscription.queue_group else ""
    return f"{durable}{queue}subscription"


def _names(subscription: Subscription | Subscribe) -> str:
    """Format the queue group or durable name. A durable queue group is `durable:group`, as in monitoring (O340)."""
    if subscription.queue_group:
        prefix = f"{subscription.durable_name}:" if subscription.durable_name else ""
        return f", queue={prefix}{subscription.queue_group}"
    return f", durable={subscription.durable_name}" if subscription.durable_name else ""
