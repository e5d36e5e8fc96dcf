"""Applies Progress operations, which record a plain subscription's deliveries and acks (B245, B381). Pure.

Progress never moves backwards: `last_sent` and `floor` become the maximum of the old and new values, and acknowledged
ranges are only added. An operation that acknowledges unsent messages, or reports deliveries beyond the end of the
channel, is refused as a whole, because applying it would lose messages.
"""

from store.entries.operations import Progress
from store.machine import refusals
from store.machine.handlers import applies
from store.machine.state import Refusal, Result, State, Subscription


@applies(Progress)
def advance(state: State, operation: Progress) -> Result:
    """Merge the reported deliveries and acks into the subscription.

    Acks contiguous with the ack floor, the sequence up to which all messages are acknowledged, raise the floor.
    """
    subscription = state.subscriptions.get(operation.subscription_id)
    if subscription is None or subscription.queue_group:
        return refusals.INVALID_SUBSCRIPTION
    last_sent = max(subscription.last_sent, operation.last_sent)
    reported = max(operation.floor, operation.acked[-1][1]) if operation.acked else operation.floor
    if reported > last_sent:
        return Refusal(f"progress acks up to {reported}, sent is {last_sent}")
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
    return None


def _update_counts(state: State, subscription: Subscription, operation: Progress) -> None:
    """Update how many messages limits removed unacknowledged, and how often each unacknowledged one was delivered."""
    tallies, floor = subscription.tallies, subscription.floor
    is_changed = tallies.drop(0, floor) | (operation.lost > subscription.lost)
    subscription.lost = max(subscription.lost, operation.lost)
    for first, last in operation.acked:
        is_changed |= tallies.drop(first, last)
    for seq, value in operation.tallies:
        if floor < seq <= subscription.last_sent and seq not in subscription.acked:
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
