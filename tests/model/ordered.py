"""The reference model's rules for a queue group with one active member (B480 to B484).

Clients cannot see the role, only the deliveries. The model therefore keeps the *candidates*: the members that may be
active now. Each delivery must go to a candidate, which then becomes the only one. While the active member is known and
nothing is being taken over, the deadlines of an ordinary queue group apply. Otherwise only order and progress are
checked.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from tests.model.groups import Group
from tests.model.rules import SLACK_NS, STALL_NS, Client, DisagreementError, Subscription


@dataclass(repr=False)
class OrderedGroup(Group):
    """A queue group on a channel with `single_active`. Members are named by their inboxes."""

    replaced: dict[str, bool] = field(default_factory=dict)
    """The members that this leader may have replaced (B482), and whether it certainly has."""
    active: str = ""
    """The member that got the latest delivery, or else the first member."""
    candidates: set[str] = field(default_factory=set)
    vacated: set[str] = field(default_factory=set)
    """The members that may have stopped being active since the latest delivery."""
    doubted_ns: int = 0
    """When it was last uncertain which member is active."""
    owed: list[int] = field(default_factory=list)
    """The pending messages that the active member has taken over and not yet received, in order."""
    is_interrupted: bool = False
    """Whether a restart may have interrupted a takeover, which the new leader does not finish (B481)."""
    suspects: set[int] = field(default_factory=set)
    """The sequences that may be sent ahead of older ones, in a trial (B455)."""
    silent_ns: dict[str, int] = field(default_factory=dict)
    """When each member got the first delivery after its latest ack or request."""
    grace_ns: int = 0
    """No member is replaced before this time, because the server has restarted or reconnected (B482)."""
    inherited: frozenset[int] = frozenset()
    """The messages that were pending at the last restart. New messages may wait for their acks (B481)."""
    inherited_until_ns: int = 0
    """When that wait ends at the latest, which is one ack wait after the restart."""
    opened_ns: int = 0
    """See `Model._sendable_since`."""
    progress_ns: int = 0
    """When a message was last sent or acknowledged, or the server last had no reason to send one."""

    def __repr__(self) -> str:
        return f"{super().__repr__()} active={self.active} candidates={self.candidates} owed={self.owed}"

    @property
    def is_holder_known(self) -> bool:
        return not (self.is_blurred or self.vacated or self._waiting())

    def _member(self, inbox: str) -> Subscription | None:
        return next((one for one in self.members if one.inbox == inbox), None)

    def _waiting(self) -> list[int]:
        """Return the part of `owed` that is still pending and stored."""
        pending = self.pending if self.owed else {}
        self.owed = [seq for seq in self.owed if seq in pending and seq >= self.channel.first]
        return self.owed

    def _serving(self) -> list[Subscription]:
        return [one for one in self.members if one.inbox == self.active]

    # ---- the role

    def join(self, member: Subscription, now_ns: int) -> None:
        """Add a standby, or the first member, which is active (B480)."""
        if not self.members:
            self.candidates, self.progress_ns = {member.inbox}, now_ns
        super().join(member, now_ns)
        member.first_pass = []  # `owed` replaces it
        self.active = self.active or member.inbox

    def leave(self, member: Subscription, now_ns: int) -> None:
        super().leave(member, now_ns)
        if member.inbox in self.candidates:
            self.candidates.remove(member.inbox)
            self.vacated.add(member.inbox)
            self.progress_ns = now_ns

    def acted(self, member: Subscription, now_ns: int) -> None:
        """Record an ack or a message request from this queue member."""
        self.silent_ns.pop(member.inbox, None)
        self.progress_ns = now_ns

    def reconnected(self, now_ns: int, timeout_ns: int) -> None:
        self.grace_ns, self.progress_ns = now_ns + timeout_ns, now_ns

    def resumed(self, now_ns: int) -> None:
        super().resumed(now_ns)
        self.opened_ns = now_ns

    def observe(self, clients: dict[str, Client], now_ns: int) -> None:
        """Add to the candidates every member that may have become active by now."""
        super().observe(clients, now_ns)
        for _ in self.members:  # a successor may have been replaced in turn
            for one in self.members:
                if one.inbox in self.candidates and self._may_be_replaced(one, clients, now_ns):
                    self.vacated.add(one.inbox)
                    self.replaced.setdefault(one.inbox, False)
            self.candidates.update(self._successors(clients, now_ns) if self.vacated else ())
        if self.vacated:
            self.doubted_ns = now_ns
        if (
            self.vacated
            or self._waiting()
            or any(clients[one.client_id].may_be_failing(now_ns) for one in self._serving())
        ):
            self.paused_ns = now_ns
        if not any(clients[one.client_id].is_responsive(now_ns) for one in self.members):
            self.progress_ns = now_ns

    def _may_be_replaced(self, one: Subscription, clients: dict[str, Client], now_ns: int) -> bool:
        """Whether B482 allows the server to replace this member."""
        if now_ns < self.grace_ns - SLACK_NS or len(self.members) == 1:
            return False
        limit_ns = now_ns + SLACK_NS - one.ack_wait_ns
        if clients[one.client_id].may_be_failing(now_ns):
            return one.active_ns <= limit_ns
        is_due = any(
            pending.requested_ns <= now_ns + SLACK_NS or 0 < pending.sent_ns <= limit_ns  # a backoff may continue
            for pending in self.pending.values()
        )
        return is_due and self.silent_ns.get(one.inbox, now_ns) <= limit_ns

    def _successors(self, clients: dict[str, Client], now_ns: int) -> Iterator[str]:
        """Yield the members, newest first and replaced ones last, up to one that is certain to be chosen (B481)."""
        newest_first = self.members[::-1]
        for one in sorted(newest_first, key=lambda one: self.replaced.get(one.inbox, False)):
            yield one.inbox
            if one.inbox not in self.replaced and clients[one.client_id].is_responsive(now_ns):
                return

    def _sent_to(self, member: Subscription, clients: dict[str, Client], now_ns: int, shown: str) -> None:
        """Check that the recipient may be the active member. A newly active member takes over all pending messages."""
        if member.inbox not in self.candidates:
            raise DisagreementError(f"B480 B481 B482 {shown}: it is a standby: {self}")
        if member.inbox != self.active:
            if self.active in self.replaced and not self.is_interrupted:
                self.replaced[self.active] = True
            self.owed = [] if self.is_interrupted else sorted(self.pending)
            self.silent_ns.pop(member.inbox, None)
        for pending in self.pending.values() if self.vacated else ():
            pending.hand_over(min(pending.low, now_ns), max(pending.high, now_ns), now_ns)
            pending.has_failed = pending.has_failed or None  # its ack wait may have expired first (B482)
        for one in self.members:
            if one is not member:
                self.moved |= dict.fromkeys(one.pending, now_ns)
                member.pending |= one.pending
                one.pending, one.first_pass = {}, []
        self.active, self.candidates, self.vacated = member.inbox, {member.inbox}, set()
        self.is_interrupted = False
        self.silent_ns.setdefault(member.inbox, now_ns)
        self.progress_ns = now_ns

    def _is_overdue(self, member: Subscription, clients: dict[str, Client], now_ns: int) -> bool:
        """Whether the active member has been idle for so long, with a standby ready, that it must be replaced."""
        since_ns = now_ns - 2 * member.ack_wait_ns - STALL_NS
        is_ready = any(
            max(clients[one.client_id].responsive_since(now_ns), one.joined_ns) < since_ns
            for one in self.members
            if one is not member
        )
        silent_ns = max(self.silent_ns.get(member.inbox, now_ns), self.grace_ns, self.committed_ns, self.opened_ns)
        return is_ready and silent_ns < since_ns

    # ---- what the server sent

    def saw_new(self, member: Subscription, seq: int, clients: dict[str, Client], now_ns: int, shown: str) -> None:
        """Check a new delivery. The member holds all pending messages, so its window limits the queue group (B484)."""
        self._sent_to(member, clients, now_ns, shown)
        self._check_order(seq, shown)
        if member.pending_stored() >= member.max_in_flight:
            raise DisagreementError(f"B232 B484 {shown}: the window is full: {self}")
        super().saw_new(member, seq, clients, now_ns, shown)

    def saw_again(
        self, member: Subscription, seq: int, clients: dict[str, Client], now_ns: int, opened_ns: int, shown: str
    ) -> None:
        if member.inbox == self.active and self._is_overdue(member, clients, now_ns):
            raise DisagreementError(f"B482 {shown}: it has been silent since {self.silent_ns[member.inbox]}: {self}")
        self._sent_to(member, clients, now_ns, shown)
        self._check_order(seq, shown)
        if seq in self.owed:
            self.owed.remove(seq)
            member.pending[seq].low = member.pending[seq].high = now_ns
        super().saw_again(member, seq, clients, now_ns, opened_ns, shown)

    def _check_order(self, seq: int, shown: str) -> None:
        """Check that a delivery overtakes no inherited message, except delayed ones and due dead letters (B481)."""
        older = ((one, self.pending[one]) for one in self._waiting() if one < seq)
        ahead = [one for one, pending in older if pending.promises == {0} and not pending.may_be_last]
        if ahead and seq not in self.suspects:
            raise DisagreementError(f"B481 {shown}: it must first get {ahead}: {self}")

    def _check_choice(
        self, rule: str, chosen: Subscription, clients: dict[str, Client], now_ns: int, shown: str
    ) -> None:
        """Do nothing, because the load of the standbys does not matter."""

    # ---- time

    def settle(self, clients: dict[str, Client], now_ns: int, *, opened_ns: int, is_held: bool) -> None:
        """Check the redelivery deadlines. While the active member changes, check only that the group makes progress."""
        if self.paused_ns < now_ns:
            may_wait = now_ns <= self.inherited_until_ns + SLACK_NS and not self.inherited <= self.acked.keys()
            super().settle(clients, now_ns, opened_ns=opened_ns, is_held=is_held or may_wait)
            return
        stored = [one for seq, one in self.pending.items() if seq >= self.channel.first]
        if not self.members or not (stored or max(self.next_seq, self.channel.first) <= self.channel.last):
            self.progress_ns = now_ns
            return
        delayed_ns = max((one.high for one in self.pending.values() if one.promises != {0}), default=0)
        ready_ns = min(clients[one.client_id].responsive_since(now_ns) for one in self.members)
        since_ns = max(self.progress_ns, ready_ns, opened_ns, self.committed_ns, delayed_ns)
        if now_ns - since_ns > max(one.ack_wait_ns for one in self.members) + STALL_NS:
            raise DisagreementError(f"B481 B482 at {now_ns}: no progress since {since_ns}: {self}")

    def recovered(self, last_sent: int, held: dict[int, str], now_ns: int, certain_ns: int, timeout_ns: int) -> None:
        """Restore the queue group. The active member stays the same, unless a crash undid a recent change (B480)."""
        if self.doubted_ns >= certain_ns:
            self.vacated.add(self.active)
            self.candidates = {one.inbox for one in self.members}
        self.is_blurred |= bool(self.vacated or self.owed)
        super().recovered(last_sent, held, now_ns, certain_ns, timeout_ns)
        self.owed, self.is_interrupted, self.replaced = [], bool(self.vacated), {}
        self.inherited = frozenset(held)
        self.inherited_until_ns = now_ns + max((one.ack_wait_ns for one in self.members), default=0)
        if self.vacated or self.paused_ns >= certain_ns:
            self.paused_ns = now_ns
            for one in self.members:
                one.first_pass = []
        self.reconnected(now_ns, timeout_ns)
