"""The reference model's rules for `in_progress`, `nak` and `term` (B460 to B464)."""

from typing import Final

from tests.model.reference import Model
from tests.model.rules import Subscription

TERM_NS: Final = 60_000_000
"""A dead letter follows a request within this time, in which the delivery is logged first."""


def is_predictable(model: Model, one: Subscription, action: str, seqs: list[int]) -> bool:
    """Return whether the specification determines the request's outcome, and the model can attribute it."""
    if min(seqs) < one.channel.first or (one.group_name and model.group_of(one).is_blurred):  # B267
        return False
    if action != "term":
        return True
    is_named = bool(one.group_name) or sum(other.key == one.key for other in model.subscriptions) == 1
    is_reachable = model.clients[one.client_id].reachable_since(model.now_ns) < model.now_ns
    return is_named and is_reachable and model.is_open and not model.place(one).disturbed_ns


def apply(model: Model, one: Subscription, action: str, seqs: list[int], delay_ns: int) -> bool:
    """Apply a request to the messages that the subscriber holds, and return whether it holds all of them."""
    now_ns, limit = model.now_ns, model.rules.max_deliveries
    held = [seq for seq in seqs if seq in one.pending]
    if held:
        model.ack(one, 0)  # a sign of life, behind which later messages wait (B458)
    for seq in held:
        pending = one.pending[seq]
        one.first_pass = [other for other in one.first_pass if other != seq]
        if action == "in_progress":
            model.attempts.extended(one.key, seq, now_ns)
            pending.low = pending.high = pending.requested_ns = now_ns + one.ack_wait_ns
        elif action == "nak":
            model.attempts.rejected(one.key, seq, is_final=False)
            pending.low = pending.high = pending.requested_ns = now_ns + delay_ns
            if pending.may_move(limit):
                pending.high = max(pending.high if pending.is_excused else 0, now_ns + TERM_NS)
        elif model.rules.has_dead_letters:
            model.attempts.rejected(one.key, seq, is_final=True)
            pending.high, pending.requested_ns = now_ns + TERM_NS, now_ns + 2 * TERM_NS
        else:
            model.ack(one, seq)
    return held == seqs
