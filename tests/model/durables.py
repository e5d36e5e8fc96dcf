"""The reference model's rules for creating and deleting the durables of a work queue (B473, B476, B477)."""

from tests.model.groups import Group
from tests.model.rules import Channel, Rules, Subscription

Place = Subscription | Group


def full_name(place: Place) -> str:
    """Return the name by which `keep_for` refers to a durable or durable queue group."""
    _, durable, group = place.key
    return f"{durable}:{group}" if group else durable


def first_unfinished(place: Place) -> int:
    """Return the oldest stored or future sequence that the consumer has not acknowledged."""
    first = place.channel.first
    return min((seq for seq in place.pending if seq >= first), default=max(place.next_seq, first))


def is_waiting(consumers: list[Place], rules: Rules) -> bool:
    names = {full_name(one) for one in consumers if one.durable}
    return not names or not names.issuperset(rules.keep_for)


def first_visible(channel: Channel, consumers: list[Place], rules: Rules, now_ns: int) -> int:
    """Return the sequence after the messages that only positions keep, which a new consumer skips (B477)."""
    needed = [channel.last + 1, *(one.oldest_unacked for one in consumers)]
    if is_waiting(consumers, rules):
        needed.append(channel.mark + 1)
    first = channel.first
    if rules.remove_acked and any(position < min(needed) for position in channel.positions.values()):
        # The timestamps of a burst run ahead of the clock, which matters only with `min_age`.
        while first < min(needed) and max(now_ns - channel.timestamps[first], 0) >= rules.min_age_ns:
            first += 1
    return first


def begin(place: Place, asked: int, others: list[Place], rules: Rules) -> None:
    """Set the start of a new consumer that requests the sequence `asked`, and what it gets as redeliveries (B473)."""
    place.next_seq = asked
    if not (rules.is_work_queue and place.durable):
        return
    channel = place.channel
    _move_mark(others, rules)
    namesakes = _namesakes(place, others)
    predecessors = namesakes + _namesakes(place, channel.deleted)
    own = channel.positions.pop(_identity(place), None)
    if own is not None:
        place.next_seq = min(asked, own)
    elif namesakes:
        furthest = max(channel.left_at.get(full_name(place), 0), *(one.oldest_unacked for one in namesakes))
        place.next_seq = min(asked, furthest, *(one.oldest_unacked for one in namesakes if one.is_online))
    if not namesakes and is_waiting(others, rules):
        place.next_seq = min(place.next_seq, channel.mark + 1)
        if _is_service(place, rules):
            predecessors += [one for one in channel.deleted if _is_service(one, rules)]
    place.next_seq = max(place.next_seq, channel.first)
    _inherit_flags(place, predecessors)


def replace(former: Subscription, place: Subscription, consumers: list[Place], rules: Rules) -> bool:
    """Start `place` instead of resuming another client's durable, if it has a position of its own (B477)."""
    if former.client_id == place.client_id or _identity(place) not in place.channel.positions:
        return False
    begin(place, former.oldest_unacked, consumers, rules)
    _leave_position(former, is_expected=True)
    place.channel.deleted.append(former)
    return True


def _identity(place: Place) -> tuple[str, str]:
    return full_name(place), "" if isinstance(place, Group) else place.client_id


def _leave_position(place: Place, *, is_expected: bool) -> None:
    first = max(place.oldest_unacked, place.channel.first)
    if is_expected or first <= place.channel.last:
        place.channel.positions[_identity(place)] = first


def pass_on(place: Subscription, client_id: str, consumers: list[Place], rules: Rules) -> None:
    """Give a resumed durable to its client. For another client it is flagged like a new durable (B477)."""
    if client_id != place.client_id:
        _move_mark(consumers, rules)
        _leave_position(place, is_expected=False)
        _inherit_flags(place, _namesakes(place, place.channel.deleted))
    place.client_id = client_id
    place.is_unsubscribed = False


def _inherit_flags(place: Place, predecessors: list[Place]) -> None:
    for one in predecessors:
        place.repeats.update(seq for seq in one.sent if seq > place.channel.mark)
        place.maybe_sent_to = max(place.maybe_sent_to, one.maybe_sent_to, one.next_seq - 1)


def unsubscribe(place: Place, consumers: list[Place], rules: Rules) -> bool:
    """Record the unsubscribe of a subscription or queue member, and return whether it deletes `place` (B477)."""
    if isinstance(place, Group) and len(place.members) > 1:
        return False
    if not (rules.is_work_queue and place.durable):
        return True
    _move_mark(consumers, rules)
    is_needed = full_name(place) in rules.keep_for or first_unfinished(place) <= place.channel.last
    if is_needed and _is_service(place, rules) and not _namesakes(place, consumers):
        return False
    _leave_position(place, is_expected=full_name(place) in rules.keep_for)
    place.channel.left_at[full_name(place)] = place.oldest_unacked if _namesakes(place, consumers) else 0
    place.channel.deleted.append(place)
    return True


def _is_service(place: Place, rules: Rules) -> bool:
    return full_name(place) in rules.keep_for if rules.keep_for else bool(place.durable)


def _namesakes(place: Place, consumers: list[Place]) -> list[Place]:
    return [one for one in consumers if one is not place and one.key == place.key]


def _move_mark(consumers: list[Place], rules: Rules) -> None:
    """Bring the mark up to date before a channel's durables change. Until then, a crash can undo their acks (B476)."""
    if not is_waiting(consumers, rules):
        channel = consumers[0].channel
        channel.mark = max(channel.mark, min(first_unfinished(one) for one in consumers if _is_service(one, rules)) - 1)
