"""The reference model's queue group rules (B300 to B319): choosing a queue member, joining and leaving."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from tests.model.rules import SLACK_NS, Channel, Client, DisagreementError, Pending, Subscription

TRANSFER_NS: Final = 100_000_000
"""The messages of a departing queue member are redelivered within this time (B312)."""


@dataclass
class Group:
    """A queue group: one position in the channel, and queue members that hold the pending messages.

    A queue group without members is offline (B315).
    """

    channel: Channel
    durable: str
    name: str
    next_seq: int = 1
    members: list[Subscription] = field(default_factory=list)
    resting: dict[int, Pending] = field(default_factory=dict)
    """The pending messages of an offline queue group."""
    sent: dict[int, int] = field(default_factory=dict)
    acked: dict[int, int] = field(default_factory=dict)
    unlogged: dict[int, Pending] = field(default_factory=dict)
    """The messages that are no longer pending, but may be again after a crash."""
    moved: dict[int, int] = field(default_factory=dict)
    """When each sequence last moved to another queue member."""
    repeats: set[int] = field(default_factory=set)
    """The jobs that another durable had received when this one was created (B473)."""
    maybe_sent_to: int = 0
    began_ns: int = -SLACK_NS
    """When the server started or the queue group resumed. Messages due within the slack are in the first pass."""
    is_resuming: bool = False
    """Whether the queue group has resumed but could not be sent anything yet, which delays its first pass."""
    is_blurred: bool = False
    """The holders of the pending messages are uncertain: messages were distributed among the queue members, and the
    server may choose whether to include removed messages (B267).
    """
    max_in_flight: int = 10**9
    """The limit for all queue members together. It is so high that the check never fails."""
    is_judged: bool = False
    """See `Rules.judges_expiry`."""
    disturbed_ns: int = 0
    """See `Model.disturb`."""
    paused_ns: int = 0
    """When all members were last absent (B451)."""
    gave_up_ns: int = -1
    """When a message last became a dead letter. Queue members chosen at that moment still held it."""
    committed_ns: int = 0
    """Until this time, commits were blocked, so a due message may not have become a dead letter yet."""

    def __repr__(self) -> str:
        held = {one.inbox: sorted(one.pending) for one in self.members}
        return (
            f"group {self.durable}/{self.name} on {self.channel.name} next={self.next_seq} held={held or self.resting}"
        )

    @property
    def key(self) -> tuple[str, str, str]:
        """The channel, durable name and queue name that identify the queue group (B300 to B302)."""
        return self.channel.name, self.durable, self.name

    @property
    def pending(self) -> dict[int, Pending]:
        found = dict(self.resting)
        for one in self.members:
            found |= one.pending
        return found

    @property
    def oldest_unacked(self) -> int:
        return min(self.pending, default=self.next_seq)

    @property
    def is_holder_known(self) -> bool:
        """Whether the model knows which queue member holds each pending message."""
        return not self.is_blurred

    def holder(self, seq: int) -> Subscription | None:
        return next((one for one in self.members if seq in one.pending), None)

    def waiting_first(self) -> bool:
        """Whether any redelivery must precede new messages (B316, B363)."""
        return any(one.waiting_first() for one in self.members)

    # ---- members

    def join(self, member: Subscription, now_ns: int) -> None:
        """Add a queue member. The first one receives all pending messages at once, in order (B316)."""
        if not self.members:
            member.pending, self.resting = self.resting, {}
            self.is_resuming = bool(member.pending)
            for pending in member.pending.values():
                pending.resume(now_ns, member.ack_wait_ns)
            member.first_pass = [] if self.is_judged else member.overdue(now_ns)
        self.members.append(member)

    def leave(self, member: Subscription, now_ns: int) -> None:
        """Remove a queue member and distribute its messages round-robin among the others (B312).

        The last one leaves its messages with the queue group (B314, B315).
        """
        self.members.remove(member)
        self.is_blurred |= any(seq < self.channel.first for seq in member.pending)
        if not self.members:
            self.resting = member.pending
        for number, seq in enumerate(sorted(member.pending) if self.members else ()):
            pending = member.pending[seq]
            pending.hand_over(now_ns, now_ns + TRANSFER_NS, now_ns)
            pending.inherited_ns = now_ns
            self.members[number % len(self.members)].pending[seq] = pending
            self.moved[seq] = now_ns
        member.pending = {}

    def resumed(self, now_ns: int) -> None:
        """Record the end of an operator's pause, which begins a first pass as soon as messages can be sent."""
        self.began_ns = now_ns
        self.is_resuming = True

    def observe(self, clients: dict[str, Client], now_ns: int) -> None:
        """Record the time if all queue members may be absent, which pauses deliveries."""
        if all(one.may_be_absent(clients[one.client_id], now_ns) for one in self.members):
            self.paused_ns = now_ns

    def _serving(self) -> list[Subscription]:
        """Return the queue members that may be sent messages."""
        return self.members

    def ack(self, seq: int, now_ns: int) -> None:
        """Acknowledge a message, whichever queue member holds it (B248)."""
        holder = self.holder(seq)
        if holder is not None:
            self.unlogged[seq] = holder.pending.pop(seq)
            holder.first_pass = [one for one in holder.first_pass if one != seq]
            self.acked[seq] = now_ns

    # ---- what the server sent

    def saw_new(self, member: Subscription, seq: int, clients: dict[str, Client], now_ns: int, shown: str) -> None:
        """Check a new delivery: one shared position (B303), and the least loaded queue member (B305 to B307)."""
        firsts = (self.channel.first_on_its_way(now_ns), self.channel.first)
        expected = [max(self.next_seq, first) for first in firsts]
        if seq not in expected:
            raise DisagreementError(f"B300 B303 {shown}: next is {expected}: {self}")
        if self.waiting_first():
            raise DisagreementError(f"B316 B363 {shown}: pending ones come first: {self}")
        if member.certainly_held(now_ns) >= member.max_in_flight:
            raise DisagreementError(f"B232 B307 {shown}: {member} is full")
        self._check_choice("B305 B306", member, clients, now_ns, shown)
        due_ns = now_ns + member.ack_wait_ns
        member.pending[seq] = Pending(due_ns, due_ns, 0, now_ns)
        self.sent[seq] = now_ns
        self.next_seq = seq + 1

    def saw_again(
        self, member: Subscription, seq: int, clients: dict[str, Client], now_ns: int, opened_ns: int, shown: str
    ) -> None:
        """Check a redelivery, which goes to the best queue member (B309), and makes that member the holder (B310).

        Only in the first pass after a resume or restart do messages go to their former holders, in sequence order.
        """
        holder = self.holder(seq)
        assert holder is not None
        pending = holder.pending[seq]
        if self.is_resuming and now_ns == opened_ns:
            self.began_ns = now_ns
        self.is_resuming = False
        if holder.is_overtaking(seq, now_ns):
            raise DisagreementError(f"B316 B363 {shown}: {holder.inbox} must first get {holder.waiting_first()}")
        if seq in holder.first_pass:
            if member is not holder and not holder.may_be_absent(clients[holder.client_id], now_ns):
                raise DisagreementError(f"B316 B363 {shown}: its holder is {holder.inbox}")
            holder.first_pass.remove(seq)
        elif not self.disturbed_ns:
            self.pass_deadlines(holder, seq, now_ns, opened_ns=opened_ns)
            if now_ns < pending.low - SLACK_NS:
                raise DisagreementError(f"B422 {shown}: due from {pending.low - now_ns} ns on")
            is_first_pass = member is holder and now_ns <= self.began_ns
            if not is_first_pass:
                self._check_choice("B309", member, clients, now_ns, shown)
        if self.paused_ns >= pending.sent_ns:  # the redelivery timer may have restarted
            pending.high = max(pending.high, now_ns)
        if self.is_judged or member is not holder:  # a full ack wait starts now
            pending.low = pending.high = now_ns
        if member is not holder:
            member.pending[seq] = holder.pending.pop(seq)
            self.moved[seq] = now_ns

    def _check_choice(
        self, rule: str, chosen: Subscription, clients: dict[str, Client], now_ns: int, shown: str
    ) -> None:
        """Check that no other eligible queue member holds fewer messages. Removed messages may count as held (B267)."""
        self.is_blurred = self.is_blurred and bool(self.pending)
        if self.is_blurred or self.disturbed_ns or self.gave_up_ns == now_ns:
            return
        is_able = chosen.certainly_held(now_ns) < chosen.max_in_flight
        is_healthy = not clients[chosen.client_id].is_failing(now_ns)
        for other in self._surely_able(clients, now_ns):
            if other is chosen:
                continue
            if not (is_able and is_healthy) or len(other.pending) < chosen.certainly_held(now_ns):
                raise DisagreementError(f"{rule} {shown}: {other.inbox} has {len(other.pending)}: {self}")

    def _surely_able(self, clients: dict[str, Client], now_ns: int) -> Iterator[Subscription]:
        for one in self.members:
            if len(one.pending) < one.max_in_flight and clients[one.client_id].reachable_since(now_ns) < now_ns:
                yield one

    # ---- time

    def pass_deadlines(self, holder: Subscription, seq: int, now_ns: int, *, opened_ns: int) -> None:
        """Handle deadlines that passed without a redelivery, which means that the message was removed (B267).

        Queue groups are never paused (B269).
        """
        pending = holder.pending[seq]
        while pending.may_be_last and pending.high <= self.committed_ns + SLACK_NS:
            pending.high += holder.ack_wait_ns
        if max(pending.high, opened_ns, self.paused_ns) + SLACK_NS < now_ns:
            if self.channel.must_redeliver(seq, now_ns):
                raise DisagreementError(f"B260 B312 at {now_ns}: {seq} not sent again: {pending} {self}")
            self.unlogged[seq] = holder.pending.pop(seq)

    def settle(self, clients: dict[str, Client], now_ns: int, *, opened_ns: int, is_held: bool) -> None:
        """Check that all due messages were sent, unless every queue member is full (B307)."""
        present = [one for one in self._serving() if not one.may_be_absent(clients[one.client_id], now_ns)]
        for one in self.members if present else ():
            if one.waiting_first():
                raise DisagreementError(f"B316 B363 at {now_ns}: not sent: {one}")
            one.first_pass = []
            for seq in list(one.pending):
                self.pass_deadlines(one, seq, now_ns, opened_ns=opened_ns)
        expected = max(self.next_seq, self.channel.first)
        has_room = any(len(one.pending) < one.max_in_flight for one in present)
        if has_room and expected <= self.channel.last and not is_held:
            raise DisagreementError(f"B307 at {now_ns}: {expected} not sent: {self}")

    # ---- restart

    def recovered(self, last_sent: int, held: dict[int, str], now_ns: int, certain_ns: int, timeout_ns: int) -> None:
        """Restore the queue group after a restart (B363).

        `held` has the inbox of the replicated holder of each pending sequence, and is empty if the queue group is
        offline.
        """
        self.began_ns = now_ns
        self.is_blurred, was_blurred = False, self.is_blurred
        self.next_seq = last_sent + 1
        for seq in [*held, *range(last_sent + 1, self.channel.last + 1)]:
            self.acked.pop(seq, None)
        before = {seq: one.inbox for one in self.members for seq in one.pending}
        for seq, inbox in held.items():
            if (
                self.members
                and not was_blurred
                and before.get(seq, inbox) != inbox
                and self.moved.get(seq, 0) < certain_ns
            ):
                raise DisagreementError(f"B363 {seq} is with {inbox}, was with {before[seq]}: {self}")
        pending = self.unlogged | self.pending
        if not self.members:
            self.resting = {seq: pending[seq].recovered(now_ns, now_ns, certain_ns, now_ns) for seq in held}
        for one in self.members:
            own = {seq: pending[seq] for seq, inbox in held.items() if inbox == one.inbox}
            one.recover(own, certain_ns, now_ns, timeout_ns)
            one.first_pass = [] if self.is_judged else one.overdue(now_ns)
