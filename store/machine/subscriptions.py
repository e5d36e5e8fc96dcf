"""Creates, resumes, closes and removes subscriptions (B280 to B291, B350), and records their progress. Pure.

A *plain* subscription is one that is not in a queue group. Its *progress* is the last sequence sent, the *floor* up to
which no message is pending, and the ranges above the floor that were acknowledged out of order.
"""

from collections.abc import Iterable, Sequence

from store.entries.operations import CloseSubscription, Progress, SetDelays, Subscribe, Unsubscribe
from store.entries.ranges import Ranges
from store.entries.tallies import TallyPages
from store.machine import queue_groups, refusals
from store.machine.handlers import applies
from store.machine.state import Channel, Refusal, Result, State, Subscription


@applies(Subscribe)
def subscribe(state: State, operation: Subscribe) -> Result:
    """Resume an offline durable if the subscription ID exists; otherwise create a subscription or queue member."""
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None:
        return refusals.UNKNOWN_CHANNEL
    if operation.client_id not in state.clients:
        return refusals.UNKNOWN_CLIENT_ID
    existing = state.subscriptions.get(operation.subscription_id)
    if existing is not None:
        return _resume(state, existing, operation)
    return _create(state, channel, operation)


@applies(CloseSubscription)
def close(state: State, operation: CloseSubscription, time_ns: int) -> Result:
    """Close an online subscription. A durable goes offline at `time_ns`, and any other subscription is removed."""
    subscription = state.subscriptions.get(operation.subscription_id)
    if subscription is None or not subscription.is_online:
        return refusals.INVALID_SUBSCRIPTION
    _detach_from_client(state, subscription)
    end(state, [subscription], time_ns)
    return None


@applies(Unsubscribe)
def unsubscribe(state: State, operation: Unsubscribe) -> Result:
    """Remove a subscription, whether it is online or offline."""
    subscription = state.subscriptions.get(operation.subscription_id)
    if subscription is None:
        return refusals.INVALID_SUBSCRIPTION
    remove(state, [subscription])
    return None


def end(state: State, subscriptions: Iterable[Subscription], time_ns: int) -> None:
    """Close subscriptions. The caller is responsible for removing them from their client's list.

    Durables (B282) and durable queue groups (B315) go offline and retain their position and acks. Others are deleted.
    """
    removed = []
    for subscription in subscriptions:
        if subscription.queue_group or not subscription.durable_name:
            removed.append(subscription)
        else:
            subscription.is_online = False
            subscription.offline_since_ns = time_ns
            state.changes.subscriptions.add(subscription.subscription_id)
    _remove(state, removed, is_unsubscribe=False, time_ns=time_ns)


def remove(state: State, subscriptions: Iterable[Subscription]) -> None:
    """Delete subscriptions with their progress (B288). A queue group is removed with its last member (B315)."""
    removed = list(subscriptions)
    for subscription in removed:
        if subscription.is_online:
            _detach_from_client(state, subscription)
    _remove(state, removed, is_unsubscribe=True)


def _detach_from_client(state: State, subscription: Subscription) -> None:
    del state.clients[subscription.client_id].subscription_ids[subscription.subscription_id]


def _remove(state: State, subscriptions: Sequence[Subscription], *, is_unsubscribe: bool, time_ns: int = 0) -> None:
    """Delete subscriptions from the state and from their queue groups.

    Closing a client can remove thousands of subscriptions at once, so the work per subscription is kept small.
    """
    members: dict[int, list[Subscription]] = {}
    channels = state.channels_by_id
    existing = state.subscriptions
    for subscription in subscriptions:
        subscription_id = subscription.subscription_id
        if subscription.queue_group:
            members.setdefault(subscription.group_id, []).append(subscription)
        elif subscription.durable_name:
            del state.durables[subscription.client_id, subscription.channel_id, subscription.durable_name]
        del channels[subscription.channel_id].subscription_ids[subscription_id]
        del existing[subscription_id]

    state.changes.removed += subscriptions
    state.changes.subscriptions.update([removed.subscription_id for removed in subscriptions])
    state.changes.progress.update([removed.subscription_id for removed in subscriptions if not removed.queue_group])

    for group_id, leaving in members.items():
        queue_groups.leave(state, state.groups[group_id], leaving, is_unsubscribe=is_unsubscribe, time_ns=time_ns)


def _create(state: State, channel: Channel, operation: Subscribe) -> Result:
    """Create a subscription at the start position that the leader has resolved to `operation.last_sent` (B223)."""
    if operation.subscription_id < state.next_subscription_id:
        return Refusal(f"subscription id {operation.subscription_id} is not above all earlier ones")
    is_durable = bool(operation.durable_name) and not operation.queue_group
    key = (operation.client_id, operation.channel_id, operation.durable_name)
    if is_durable and key in state.durables:
        return refusals.DUPLICATE_DURABLE
    if operation.last_sent > channel.last_seq:
        return Refusal(f"subscription starts behind {operation.last_sent}, the channel ends with {channel.last_seq}")

    subscription = Subscription(
        subscription_id=operation.subscription_id,
        channel_id=operation.channel_id,
        client_id=operation.client_id,
        inbox=operation.inbox,
        ack_inbox=operation.ack_inbox,
        durable_name=operation.durable_name,
        queue_group=operation.queue_group,
        max_in_flight=operation.max_in_flight,
        ack_wait_s=operation.ack_wait_s,
        is_online=True,
        last_sent=operation.last_sent,
        floor=operation.last_sent,
        acked=Ranges(),
        maybe_sent_to=operation.maybe_sent_to,
    )
    if subscription.queue_group:
        group = queue_groups.find_or_create(state, channel, subscription, operation.last_sent)
        if queue_groups.is_full(group):
            return refusals.TOO_MANY_SUBSCRIPTIONS
        # A queue member's progress is recorded in its queue group.
        subscription.last_sent = subscription.floor = subscription.maybe_sent_to = 0
        queue_groups.assign_slot(state, group, subscription)
    else:
        state.changes.progress.add(subscription.subscription_id)

    state.add_subscription(subscription)
    state.changes.subscriptions.add(subscription.subscription_id)
    state.next_subscription_id = subscription.subscription_id + 1
    state.changes.is_counter_changed = True
    return None


def _resume(state: State, subscription: Subscription, operation: Subscribe) -> Result:
    """Bring an offline durable online. It retains its position and acks, and takes the request's settings (B283)."""
    identity = (subscription.client_id, subscription.channel_id, subscription.durable_name)
    if identity != (operation.client_id, operation.channel_id, operation.durable_name):
        return Refusal(f"subscription id {operation.subscription_id} belongs to another subscription")
    if subscription.is_online:
        return refusals.DUPLICATE_DURABLE

    subscription.inbox = operation.inbox
    subscription.ack_inbox = operation.ack_inbox
    subscription.max_in_flight = operation.max_in_flight
    subscription.ack_wait_s = operation.ack_wait_s
    subscription.is_online = True
    subscription.offline_since_ns = 0
    subscription.moved = None
    state.clients[subscription.client_id].subscription_ids[subscription.subscription_id] = None
    state.changes.subscriptions.add(subscription.subscription_id)
    return None


@applies(Progress)
def advance(state: State, operation: Progress) -> Result:
    """Merge the reported deliveries and acks into a plain subscription (B245, B381).

    Progress never moves backwards: `last_sent` and `floor` only rise, and acknowledged ranges are only added. An
    operation that acknowledges unsent messages, or reports deliveries beyond the end of the channel, is refused as a
    whole, because applying it would lose messages.
    """
    subscription = state.subscriptions.get(operation.subscription_id)
    if subscription is None or subscription.queue_group:
        return refusals.INVALID_SUBSCRIPTION
    last_sent = max(subscription.last_sent, operation.last_sent)
    highest_acked = operation.floor
    if operation.acked:
        _, last_in_ranges = operation.acked[-1]
        highest_acked = max(highest_acked, last_in_ranges)
    if highest_acked > last_sent:
        return Refusal(f"progress acks up to {highest_acked}, sent is {last_sent}")
    if operation.last_sent > state.channels_by_id[subscription.channel_id].last_seq:
        return Refusal(f"progress says {operation.last_sent} was sent, which is beyond the channel's end")
    if not _is_ascending(operation.acked):
        return Refusal(f"progress acks ranges that are not ascending: {operation.acked}")

    floor = max(subscription.floor, operation.floor)
    acked = subscription.acked
    for first, last in operation.acked:
        if last > floor:
            acked.add(max(first, floor + 1), last)
    subscription.floor = acked.advance_floor(floor)
    subscription.last_sent = last_sent

    state.changes.progress.add(subscription.subscription_id)
    if operation.tallies or operation.lost or subscription.tallies:
        _update_counts(state, subscription, operation)
    if subscription.delays and _drop_acknowledged(subscription.delays, subscription.floor, operation):
        state.changes.counts.add(subscription.subscription_id)
    return None


@applies(SetDelays)
def set_delays(state: State, operation: SetDelays) -> Result:
    """Set or remove the delays of a queue group's or plain subscription's pending messages."""
    number = operation.consumer_id
    if (group := state.groups.get(number)) is not None:
        changed = [group.delays.put(seq, value) for seq, value in operation.delays if group.holders.at(seq)]
    elif (plain := state.subscriptions.get(number)) is not None and not plain.queue_group:
        changed = [plain.delays.put(seq, value) for seq, value in operation.delays if _is_pending(plain, seq)]
    else:
        return refusals.INVALID_SUBSCRIPTION
    if any(changed):
        state.changes.counts.add(number)
    return None


def _is_pending(subscription: Subscription, seq: int) -> bool:
    return subscription.floor < seq <= subscription.last_sent and seq not in subscription.acked


def _drop_acknowledged(values: TallyPages, floor: int, operation: Progress) -> bool:
    """Remove the values of the messages that `operation` has acknowledged. Return whether there were any."""
    has_dropped = values.drop(0, floor)
    for first, last in operation.acked:
        has_dropped |= values.drop(first, last)
    return has_dropped


def _update_counts(state: State, subscription: Subscription, operation: Progress) -> None:
    """Store the reported number of lost messages, and the delivery counts of the messages that are still pending."""
    tallies = subscription.tallies
    is_changed = _drop_acknowledged(tallies, subscription.floor, operation)
    is_changed |= operation.lost > subscription.lost
    subscription.lost = max(subscription.lost, operation.lost)
    for seq, value in operation.tallies:
        if _is_pending(subscription, seq):
            is_changed |= tallies.put(seq, value)
    if is_changed:
        state.changes.counts.add(subscription.subscription_id)


def _is_ascending(ranges: tuple[tuple[int, int], ...]) -> bool:
    """Return whether the inclusive ranges are non-empty, disjoint and in ascending order."""
    previous = 0
    for first, last in ranges:
        if not previous < first <= last:
            return False
        previous = last
    return True
