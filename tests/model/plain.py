"""The reference model's rules for subscriptions that are not in a queue group (B230 to B268)."""

from tests.model.rules import SLACK_NS, Client, DisagreementError, Pending, Subscription


def saw_new(subscription: Subscription, seq: int, now_ns: int, shown: str) -> None:
    """Check a new delivery: it is the next message, and the window has room."""
    firsts = (subscription.channel.first_on_its_way(now_ns), subscription.channel.first)
    expected = [max(subscription.next_seq, first) for first in firsts]  # B230, B235
    if seq not in expected:
        raise DisagreementError(f"B230 B246 {shown}: {subscription}: next is {expected}")
    if subscription.pending_stored() >= subscription.max_in_flight:
        raise DisagreementError(f"B232 {shown}: stalled: {subscription}")
    if subscription.waiting_first():
        raise DisagreementError(f"B284 B363 {shown}: pending ones come first: {subscription}")
    due_ns = now_ns + subscription.ack_wait_ns  # B234
    subscription.pending[seq] = Pending(due_ns, due_ns, 0, now_ns)
    subscription.sent[seq] = now_ns
    subscription.next_seq = seq + 1


def saw_again(
    subscription: Subscription, seq: int, client: Client, now_ns: int, shown: str, *, is_judged: bool
) -> None:
    """Check the time and order of a redelivery. `is_judged` is `Rules.judges_expiry`."""
    pending = subscription.pending[seq]
    if subscription.is_overtaking(seq, now_ns):
        raise DisagreementError(f"B284 B363 {shown}: it must first get {subscription.waiting_first()}")
    if seq in subscription.first_pass:
        subscription.first_pass.remove(seq)
    elif not subscription.disturbed_ns:
        if now_ns < pending.low - SLACK_NS:
            raise DisagreementError(f"B422 {shown}: due from {pending.low - now_ns} ns on")
        if client.is_failing(now_ns) and not pending.is_overdue_after_pause:
            raise DisagreementError(f"B268 {shown}: the client is failing")
        if not is_judged:  # otherwise all that waited for one probe are due together (B453)
            subscription.check_round(pending, seq, now_ns, shown)
    if client.reachable_since(now_ns) >= pending.sent_ns:  # B268: the rhythm may restart
        pending.high = max(pending.high, now_ns)
    if is_judged:  # B453
        pending.low = pending.high = now_ns


def pass_deadlines(subscription: Subscription, seq: int, now_ns: int, *, able_ns: int, committed_ns: int) -> None:
    """Handle deadlines without a redelivery: the message waits for its client (B268) or was removed (B267).

    Redeliveries have been possible since `able_ns`, and dead letters since `committed_ns`.
    """
    pending = subscription.pending[seq]
    while pending.may_be_last and pending.high <= committed_ns + SLACK_NS:
        pending.high += subscription.ack_wait_ns
    if max(pending.high, able_ns) + SLACK_NS < now_ns:
        if subscription.channel.must_redeliver(seq, now_ns):
            raise DisagreementError(f"B260 at {now_ns}: {seq} not sent again: {subscription}")
        subscription.unlogged[seq] = subscription.pending.pop(seq)
