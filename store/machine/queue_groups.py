"""Manages the members and the delivery progress of queue groups (B300 to B319). Pure.

When a queue member leaves, the same operation redistributes its pending messages to the remaining members. As long as a
queue group has members, every pending message therefore has a holder (B312, B313).

A *slot* is a small number that identifies a member within its queue group. `QueueGroup.holders` records the slot that
holds each sent message, or 0 once it is acknowledged. No message up to the *floor* is pending.
"""

from array import array
from collections import defaultdict
from collections.abc import Sequence
from itertools import chain, count, islice

from store.entries.holders import SLOT_MAX, Holders
from store.entries.operations import GroupProgress, SetActiveMember
from store.entries.tallies import TallyPages
from store.machine import refusals
from store.machine.handlers import applies
from store.machine.state import Channel, FormerMember, QueueGroup, Refusal, Result, State, Subscription, group_key


def find_or_create(state: State, channel: Channel, member: Subscription, last_sent: int) -> QueueGroup:
    """Return the queue group that `member` subscribes to. A new queue group starts after `last_sent` (B303)."""
    key = group_key(member)
    group = state.groups_by_key.get(key)
    if group is None:
        group = QueueGroup(
            group_id=member.subscription_id,
            channel_id=channel.channel_id,
            durable_name=member.durable_name,
            name=member.queue_group,
            holders=Holders(last_sent),
            maybe_sent_to=member.maybe_sent_to,
        )
        state.add_group(group)
        state.changes.groups.add(group.group_id)
        state.changes.group_progress.add(group.group_id)
    return group


def is_full(group: QueueGroup) -> bool:
    return len(group.members) >= SLOT_MAX


def assign_slot(state: State, group: QueueGroup, member: Subscription) -> None:
    """Give `member` the queue group's lowest free slot, before it is added to the state.

    The first member to join an offline queue group takes over all its pending messages (B316).
    """
    member.group_id = group.group_id
    member.slot = next(slot for slot in count(group.free_slot) if slot not in group.members)
    group.free_slot = member.slot + 1
    if not group.members:
        group.holders.assign_all(member.slot)
        group.last_member = FormerMember()
        group.peak_in_flight = 0
        group.moved = None
        state.changes.groups.add(group.group_id)
        state.changes.group_progress.add(group.group_id)


def leave(
    state: State, group: QueueGroup, leaving: Sequence[Subscription], *, is_unsubscribe: bool, time_ns: int
) -> None:
    """Remove the members in `leaving`, in order, and redistribute their pending messages to the others (B312).

    If no member remains, a durable queue group goes offline. The queue group is removed instead if it is not durable or
    if the last member unsubscribed (B314, B315).
    """
    slots = [member.slot for member in leaving]
    group.free_slot = min(group.free_slot, *slots)
    if group.durable_name and len(group.members) > 1 and group.max_in_flight > group.peak_in_flight:
        group.peak_in_flight = group.max_in_flight
        state.changes.counts.add(group.group_id)
    group.max_in_flight -= sum(member.max_in_flight for member in leaving)

    if len(slots) < len(group.members):
        _remove_and_redistribute(state, group, slots)
        return

    # No member remains. The queue group is counted as offline even if it is removed, because `remove` subtracts it.
    group.members.clear()
    state.channels_by_id[group.channel_id].offline_groups += 1
    if is_unsubscribe or not group.durable_name:
        remove(state, group)
        return

    last = leaving[-1]
    group.last_member = FormerMember(
        last.client_id, last.inbox, last.ack_inbox, last.max_in_flight, last.ack_wait_s, time_ns
    )
    state.changes.groups.add(group.group_id)
    if len(slots) > 1:  # the last member to leave has inherited all pending messages
        group.holders.assign_all(last.slot)
        state.changes.group_progress.add(group.group_id)


def remove(state: State, group: QueueGroup) -> None:
    """Remove a queue group that has no members."""
    channel = state.channels_by_id[group.channel_id]
    channel.offline_groups -= 1
    del channel.group_ids[group.group_id]
    del state.groups[group.group_id]
    del state.groups_by_key[group.channel_id, group.durable_name, group.name]
    state.changes.groups.add(group.group_id)
    state.changes.group_progress.add(group.group_id)


@applies(SetActiveMember)
def set_active(state: State, operation: SetActiveMember) -> Result:
    """Make a subscription the only active member of its queue group."""
    chosen = state.subscriptions.get(operation.subscription_id)
    if chosen is None or not chosen.group_id:
        return refusals.INVALID_SUBSCRIPTION
    for member in state.groups[chosen.group_id].members.values():
        is_chosen = member is chosen
        if member.is_active != is_chosen:
            member.is_active = is_chosen
            state.changes.subscriptions.add(member.subscription_id)
    return None


@applies(GroupProgress)
def advance(state: State, operation: GroupProgress) -> Result:
    """Apply the leader's report of which messages a queue group has been sent and has acknowledged.

    The operation is refused as a whole if it would lose a message, either by acknowledging an unsent sequence or by
    leaving a gap after the sequences reported earlier.
    """
    group = state.groups.get(operation.group_id)
    if group is None:
        return refusals.INVALID_SUBSCRIPTION
    refusal = _check(state, group, operation)
    if refusal is not None:
        return refusal

    # Record the new deliveries. Those for which the report has no slot are already acknowledged.
    holders = group.holders
    reported_slots: set[int] = set()
    if operation.sent:
        sent = array("H", operation.sent)
        reported_slots.update(sent)
        holders.skip(operation.first - 1)
        holders.append(sent)
    if operation.last_sent > holders.last:
        holders.skip(operation.last_sent)

    # Record which earlier deliveries were acknowledged or reassigned.
    for seq in operation.acked:
        holders.put(seq, 0)
    for seq, slot in operation.moved:
        holders.put(seq, slot)
        reported_slots.add(slot)
    holders.advance(operation.floor)

    # The report may assign messages to queue members that have since left.
    reported_slots.discard(0)
    if reported_slots and group.members and (departed := reported_slots.difference(group.members)):
        _remove_and_redistribute(state, group, sorted(departed))

    state.changes.group_progress.add(group.group_id)
    if operation.tallies or operation.lost or group.tallies:
        _update_counts(state, group, operation)
    if group.delays and _drop_acknowledged(group.delays, holders.floor, operation):
        state.changes.counts.add(group.group_id)
    return None


def _drop_acknowledged(values: TallyPages, floor: int, operation: GroupProgress) -> bool:
    """Remove the values of the messages that `operation` has acknowledged. Return whether there were any."""
    has_dropped = values.drop(0, floor)
    for seq in chain(operation.acked, (seq for seq, slot in operation.moved if not slot)):
        has_dropped |= values.put(seq, 0)
    return has_dropped


def _update_counts(state: State, group: QueueGroup, operation: GroupProgress) -> None:
    """Store the reported number of lost messages, and the delivery counts of the messages that are still pending."""
    tallies = group.tallies
    holders = group.holders
    is_changed = _drop_acknowledged(tallies, holders.floor, operation)
    is_changed |= operation.lost > group.lost
    group.lost = max(group.lost, operation.lost)
    for seq, value in operation.tallies:
        if holders.at(seq):
            is_changed |= tallies.put(seq, value)
    if is_changed:
        state.changes.counts.add(group.group_id)


def _check(state: State, group: QueueGroup, operation: GroupProgress) -> Refusal | None:
    """Return a refusal if the report contradicts the channel or the queue group's earlier progress.

    `operation.moved` is not checked: moving a message that is not pending has no effect on the holders.
    """
    holders = group.holders
    last_sent = max(holders.last, operation.last_sent)
    if operation.last_sent > state.channels_by_id[group.channel_id].last_seq:
        return Refusal(f"progress says {operation.last_sent} was sent, which is beyond the channel's end")

    highest_acked = max(operation.floor, *operation.acked) if operation.acked else operation.floor
    if highest_acked > last_sent:
        return Refusal(f"progress acks up to {highest_acked}, sent is {last_sent}")

    # The new deliveries must directly follow the known ones. `sent` has each holder's slot, in two bytes.
    if operation.sent:
        known = max(holders.last, operation.floor)
        end = operation.first + len(operation.sent) // 2 - 1
        if operation.first != known + 1 or end > operation.last_sent:
            return Refusal(
                f"progress says who holds {operation.first} to {end}, known is {known}, sent is {operation.last_sent}"
            )
    return None


def _remove_and_redistribute(state: State, group: QueueGroup, slots: Sequence[int]) -> None:
    """Remove the queue members with these slots, in order, and assign their messages round-robin to the rest.

    A slot need not belong to a current member. At least one member must remain.
    """
    if group.holders.floor == group.holders.last:  # nothing is pending
        for slot in slots:
            group.members.pop(slot, None)
        return

    if len(slots) == 1:  # fast path: the same result without building a list of sequences
        group.members.pop(slots[0], None)
        if group.holders.redistribute(slots[0], group.members):
            state.changes.group_progress.add(group.group_id)
        return

    # A member can inherit messages and then leave too, so the new holders are stored only at the end.
    held = group.holders.held_by(slots)
    distributed: defaultdict[int, list[int]] = defaultdict(list)
    for slot in slots:
        group.members.pop(slot, None)
        seqs = sorted(held.get(slot, []) + distributed.pop(slot, []))
        for position, other in enumerate(islice(group.members, len(seqs))):
            distributed[other] += seqs[position :: len(group.members)]
    for slot, seqs in distributed.items():
        state.changes.group_progress.add(group.group_id)
        group.holders.assign(seqs, slot)
