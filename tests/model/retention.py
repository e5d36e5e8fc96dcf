"""The reference model's rules for storing, refusing and removing messages (B326 to B339, B470 to B476)."""

from dataclasses import replace
from typing import Final

from tests.model.durables import first_unfinished, is_waiting
from tests.model.groups import Group
from tests.model.reference import Model
from tests.model.rules import REMOVED_NS, Channel, DisagreementError, Rules, Subscription

REMOVAL_NS: Final = 1_200_000_000
"""An acknowledged message is removed within this time (B470)."""


def fits(model: Model, name: str, data: bytes, uncommitted: list[tuple[bytes, int]]) -> bool:
    """Return whether a publish must be accepted (B474). `uncommitted` has the data and time of earlier publishes."""
    channel, rules = model.channel(name), model.rules
    if not rules.refuse_when_full:
        return True
    trial = replace(channel, datas=dict(channel.datas), timestamps=dict(channel.timestamps))
    for one in [*uncommitted, (data, model.now_ns)]:
        trial.store(*one)
    return min(_first_fitting(trial, rules), trial.last) <= _first_held(model, channel)


def publish(model: Model, name: str, data: bytes, received_ns: int) -> None:
    """Store a message, then remove the oldest ones until the limits hold. The newest is always kept (B326, B475).

    The channels are too small for the further 1/128 that a publish may displace.
    """
    channel = model.channel(name)
    channel.store(data, received_ns)
    channel.active_ns = model.now_ns
    first = min(_first_fitting(channel, model.rules), channel.last)
    if model.rules.refuse_when_full:
        channel.displaced.update(range(channel.first, first))
    channel.first = first
    _note_removed(model, channel)


def expired(model: Model, name: str, first: int) -> None:
    """Check that the messages that the server removed were old enough (B328), or that nobody needs them (B470)."""
    channel, rules = model.channels[name], model.rules
    for seq in range(channel.first, first):
        age_ns = model.now_ns - channel.timestamps[seq]
        if 0 < rules.max_age_ns <= age_ns:
            continue
        shown = f"{name}:{seq} was removed at {model.now_ns}, after {age_ns} ns"
        if not rules.is_work_queue:
            raise DisagreementError(f"B328 {shown}")
        if seq >= _first_held(model, channel):
            raise DisagreementError(f"B470 B476 {shown}: it is kept for a durable: {model.consumers(channel)}")
        if rules.refuse_when_full and seq < _first_fitting(channel, rules):
            channel.displaced.add(seq)
            continue
        for place in model.consumers(channel):
            if _needs(place, seq):
                raise DisagreementError(f"B470 {shown}: it is needed by {place}")
        if not rules.remove_acked or age_ns < rules.min_age_ns:
            raise DisagreementError(f"B472 B475 {shown}: it is history, and the channel has room")
        if any(seq >= position for position in channel.positions.values()):
            raise DisagreementError(f"B477 {shown}: it is kept for a durable that may return: {channel.positions}")
        channel.done.add(seq)
    if first > channel.first:
        channel.expired = (model.now_ns, channel.first)
        channel.first = first
        _note_removed(model, channel)


def deleted(model: Model, name: str) -> None:
    """Check that a deleted channel had no online subscription or publish for long enough (B336, B337)."""
    inactive_ns = model.now_ns - model.channels[name].active_ns
    if inactive_ns < model.rules.max_inactivity_ns or not model.rules.max_inactivity_ns:
        raise DisagreementError(f"B336 {name} deleted after {inactive_ns} ns")
    if any(one.channel.name == name for one in model.online()):
        raise DisagreementError(f"B337 {name} deleted, it has an online subscription")
    if model.pauses.has_any(name):
        raise DisagreementError(f"B503 {name} deleted, it has a paused service")
    model.subscriptions = [one for one in model.subscriptions if one.channel.name != name]
    model.groups = {key: one for key, one in model.groups.items() if one.channel.name != name}
    del model.channels[name]


def restarted(model: Model) -> None:
    """Check that a crash has undone no ack of a removed message: only replicated acks permit removal (B470)."""
    for channel in model.channels.values():
        channel.removable = (0, 0)
        for place in model.consumers(channel):
            removed = channel.done | channel.displaced if place.durable else channel.done
            if needed := [seq for seq in sorted(removed) if _needs(place, seq)]:
                raise DisagreementError(f"B470 {needed} were removed, and are needed after the restart by {place}")


def settle(model: Model) -> None:
    """Raise if an acknowledged message should have been removed by now (B470, B475)."""
    for channel in model.channels.values() if model.rules.is_work_queue else ():
        (since_ns, first), due = channel.removable, _first_kept(model, channel)
        if model.held_since_ns is not None or not channel.first < first <= due:
            channel.removable = (model.now_ns, due)
        elif model.now_ns - max(since_ns, model.released_ns) > REMOVAL_NS:
            raise DisagreementError(f"B470 B475 {channel.name}:{channel.first} has been removable since {since_ns}")


def _first_kept(model: Model, channel: Channel) -> int:
    """Return the sequence below which the server must remove all messages."""
    rules, held = model.rules, _first_held(model, channel, is_certain=True)
    floor, first = min([held, *(place.oldest_unacked for place in model.consumers(channel))]), channel.first
    floor = min([floor, *channel.positions.values()])
    while rules.remove_acked and first < floor and model.now_ns - channel.timestamps[first] >= rules.min_age_ns:
        first += 1
    return max(first, min(_first_fitting(channel, rules), held))


def _first_held(model: Model, channel: Channel, *, is_certain: bool = False) -> int:
    """Return the oldest sequence that the channel keeps for its present or future durables (B470, B476).

    With `is_certain`, a pending message that a limit has removed still counts, as it may in the server (B267).
    """
    durables = [place for place in model.consumers(channel) if place.durable]
    oldest = [place.oldest_unacked if is_certain else first_unfinished(place) for place in durables]
    if is_waiting(durables, model.rules):
        oldest.append(channel.mark + 1)
    return max(channel.first, min(oldest))


def _needs(place: Subscription | Group, seq: int) -> bool:
    return seq >= place.next_seq or seq in place.pending


def _first_fitting(channel: Channel, rules: Rules) -> int:
    """Return the lowest sequence from which the channel's messages are within `max_msgs` and `max_bytes`."""
    rest = replace(channel)
    while 0 < rules.max_msgs < rest.count or 0 < rules.max_bytes < rest.stored_bytes(rules.message_overhead):
        rest.first += 1
    return rest.first


def _note_removed(model: Model, channel: Channel) -> None:
    """Shorten the NAK delay or backoff of pending messages that a limit has removed (B462)."""
    for one in model.subscriptions:
        for seq, pending in one.pending.items() if one.channel is channel else ():
            if seq < channel.first and max(pending.promises) > 0:
                pending.high = min(pending.high, model.now_ns + max(REMOVED_NS, one.ack_wait_ns))
