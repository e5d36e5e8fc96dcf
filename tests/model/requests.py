"""The reference model's rules for `in_progress`, `nak` and `term` (B460 to B464)."""

from typing import Final

from tests.model.reference import Model
from tests.model.rules import WORKING, Subscription

TERM_NS: Final = 60_000_000
"""The time limit for the reply to a message request, and for the dead letter that the request causes."""


def is_predictable(model: Model, one: Subscription, action: str, seqs: list[int]) -> bool:
    """Return whether the specification determines the request's outcome, and the model can attribute it."""
    if min(seqs) < one.channel.first or (one.group_name and not model.group_of(one).is_holder_known):  # B267
        return False
    if not model.is_open and any(other.inherited_ns >= model.opened_ns for other in model.place(one).pending.values()):
        return False  # a departed member's messages are handed over only once deliveries are possible
    if action == "in_progress":  # a crash may have undone the redelivery that followed a delay
        return not any(
            seq in one.pending and one.pending[seq].is_old and len(one.pending[seq].promises) > 1 for seq in seqs
        )
    if action == "nak":
        return True
    is_named = bool(one.group_name) or sum(other.key == one.key for other in model.subscriptions) == 1
    is_reachable = model.clients[one.client_id].reachable_since(model.now_ns) < model.now_ns
    return is_named and is_reachable and model.is_open and not model.place(one).disturbed_ns


def apply(model: Model, one: Subscription, action: str, seqs: list[int], delay_ns: int) -> bool:
    """Apply a request to the messages that the subscriber holds, and return whether the request succeeds."""
    if action == "term" and one.key in model.pauses.paused:  # it would make a dead letter (B502)
        return False

    now_ns, attempts = model.now_ns, model.attempts
    held = [seq for seq in seqs if seq in one.pending]
    if held:
        model.acted(one, {})
    affected = [seq for seq in held if action != "in_progress" or not one.pending[seq].is_postponed]
    for seq in affected:
        pending = one.pending[seq]
        model.acted(one, attempts.restart_behind(one.inbox, seq, jobs=affected if action == "in_progress" else ()))
        one.first_pass = [other for other in one.first_pass if other != seq]
        pending.is_rejected, pending.is_handed_over = action != "in_progress", False
        if action == "in_progress":
            attempts.extended(one.inbox, seq)
            pending.low = pending.high = pending.requested_ns = now_ns + one.ack_wait_ns
            pending.promise(WORKING, logged_from_ns=0)
        elif action == "nak":
            attempts.rejected(one.inbox, seq, is_final=False)
            pending.low = pending.high = pending.requested_ns = now_ns + delay_ns
            pending.has_failed, pending.is_postponed = True, delay_ns > 0
            pending.promise(now_ns + delay_ns if delay_ns else 0, logged_from_ns=0 if delay_ns else now_ns)
            if pending.may_be_last:
                pending.high = max(0 if attempts.is_exhausted(one.key, seq) else pending.high, now_ns + TERM_NS)
        elif model.rules.has_dead_letters:
            attempts.rejected(one.inbox, seq, is_final=True)
            pending.high, pending.requested_ns = now_ns + TERM_NS, now_ns + 2 * TERM_NS
        else:
            model.ack(one, seq)
    return held == seqs
