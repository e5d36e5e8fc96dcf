"""Delivers a channel to a queue group, each message to one of its members (B300 to B319).

Each member has a *slot* number, and each pending message is held by one slot. The leader's view of the holders is ahead
of the replicated state. When a member leaves, it keeps its messages in the leader's view until its removal is applied.
The leader then copies the new holders from the replicated state, so the two views agree (B313).
"""

from array import array
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import compress, count, cycle, islice
from typing import Final

from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.dispatcher import STEP_MAX_MESSAGES, Dispatcher
from server.broker.delivery.member_choice import Candidate, MemberChoice
from server.broker.delivery.publish_times import publish_times
from server.broker.delivery.queue_group_schedule import FIRST_EPOCH, Deadline, QueueGroupSchedule
from server.broker.delivery.schedule import RANGE_MAX
from server.broker.delivery.subscriber import Subscriber
from server.broker.ingest.ack_windows import GroupWindow, MemberWindow
from server.broker.ingest.open_batch import LiveChannel
from server.nats.output_buffer import delivery_frames_to
from store.entries.holders import PAGE, Holders
from store.entries.operations import GroupProgress
from store.machine.state import Channel, Group

TRANSFER_NS: Final = 100_000_000
"""The delay before the pending messages of a departed queue member are redelivered (B312, B425)."""

REASSIGNED_PER_REQUEST: Final = 1000
"""The number of pending messages whose reassignment takes about as long to apply as one client request."""

REASSIGNED_MAX: Final = 40_000
"""The most pending messages that one log entry may reassign to other queue members when it closes a client with
several members in a queue group. Reassigning that many takes about 50 ms (B445)."""

PAGES_PER_REPORT: Final = 256
"""The most ranges of 256 sequences that one step searches for departed members' messages. That takes about 3 ms."""

SMALL_BYTES: Final = 4096
"""The mean message size up to which the bytes sent to each queue member are estimated instead of counted."""

SetDeadlines = Callable[[list[int], list[int]], Iterator[None]]
"""A generator function that schedules the messages pending at a dispatcher's start, given their sequences and slots."""


@dataclass(slots=True, eq=False)
class QueueMember(Candidate):
    """The delivery state of one online queue member."""

    subscriber: Subscriber
    ack_wait_ns: int
    resent: set[int] = field(default_factory=set)
    """The sequences that were redelivered to the queue member since it last acked or answered a probe."""


class QueueGroupDispatcher(Dispatcher):
    """Delivers a channel's messages to the online members of one queue group, and redelivers unacknowledged ones.

    After constructing it, call one of `resend_pending`, `adopt_pending` and `recover` to schedule redeliveries.
    """

    record: Group
    window: GroupWindow

    def __init__(self, record: Group, channel: Channel, live_channel: LiveChannel, context: DeliveryContext) -> None:
        super().__init__(record.group_id, channel, context, record.lost, record.holders.last)
        self.record = record
        self.window = GroupWindow(live_channel, record.holders.copy())
        self._schedule = QueueGroupSchedule(self.window.holders)
        self._members: dict[int, QueueMember] = {}
        """The online members by slot, reachable or not, with the same keys as `subscribers`. A new member is added only
        once the messages of its slot's previous owner are reassigned."""
        self._choice: MemberChoice[QueueMember] = MemberChoice(self.window.held, self.window.changed)
        self._present: set[int] = set()
        """The slots of the reachable members, including any in a trial. Redelivery pauses while there are none."""
        self._congestions = context.probes.congestions
        self._recalled: dict[int, range] = {}
        """For each slot that NATS could not deliver to, the sequences to search for its messages, to resend them."""
        self._ack_waits: Counter[int] = Counter()
        """For each ack wait in use, in nanoseconds, the number of active queue members that have it."""
        self._owners = {slot: member.subscription_id for slot, member in record.members.items()}
        """The subscription ID of the member in each slot. A departed member stays until its messages are reassigned."""
        self._transfer_due_ns: int | None = None
        """The time at which to redeliver removed members' messages, or None if none are waiting to be reassigned."""
        self._vacating: set[int] = set()
        """The slots of the removed members whose messages are being reassigned."""
        self._joining: dict[int, QueueMember] = {}
        """The new members that wait, in order, until the messages of their slot's previous owner are reassigned."""

    @property
    def next_seq(self) -> int:
        return self.window.holders.last + 1

    # ---- messages that are pending at the start

    def resend_pending(self) -> None:
        """Redeliver all pending messages immediately, before new ones, when an offline queue group resumes (B316)."""
        self.last_inherited_seq, self.inherited_interruptions = self.window.holders.last, 1
        ack_wait_s = max(member.ack_wait_s for member in self.record.members.values())
        due_ns = self.context.monotonic_ns() - ack_wait_s * 1_000_000_000

        def schedule(seqs: list[int], slots: list[int]) -> Iterator[None]:
            self._schedule.add(due_ns, array("Q", seqs), array("H", slots), FIRST_EPOCH)
            yield

        self._load(schedule)

    def adopt_pending(self) -> None:
        """Start a full ack wait for each unacknowledged message of a channel moved here from another cluster group."""
        self.last_inherited_seq = self.window.holders.last
        now_ns = self.context.monotonic_ns()
        due_ns = {slot: now_ns + member.ack_wait_s * 1_000_000_000 for slot, member in self.record.members.items()}

        def schedule(seqs: list[int], slots: list[int]) -> Iterator[None]:
            self._schedule.add_each(zip(seqs, slots, map(due_ns.__getitem__, slots), strict=True), FIRST_EPOCH)
            yield

        self._load(schedule)

    def recover(self) -> None:
        """Schedule redelivery of the pending messages after this node has become the leader (B363).

        Each goes to the queue member that it was last sent to. Messages that are already due precede new ones.
        """
        self.last_inherited_seq = self.window.holders.last
        now_ns, wall_ns = self.context.monotonic_ns(), self.context.wall_ns()
        waits_ns = {slot: member.ack_wait_s * 1_000_000_000 for slot, member in self.record.members.items()}
        # Earlier deadlines make no difference (B264), so they share an entry.
        long_past_ns = now_ns - max(waits_ns.values())

        def schedule(seqs: list[int], slots: list[int]) -> Iterator[None]:
            slot_of = dict(zip(seqs, slots, strict=True))
            for found in publish_times(self, seqs, now_ns, wall_ns):
                self._schedule.add_each(
                    [(seq, slot_of[seq], max(at_ns + waits_ns[slot_of[seq]], long_past_ns)) for seq, at_ns in found],
                    FIRST_EPOCH,
                )
                yield

        self._load(schedule)

    def _load(self, schedule: SetDeadlines) -> None:
        if self.window.holders.floor < self.window.holders.last:
            self.in_first_pass = True
            self._bookkeeping = self._count_and_schedule(self.window.holders.copy(), schedule)

    def _count_and_schedule(self, pending: Holders, schedule: SetDeadlines) -> Iterator[None]:
        """On starting, count each queue member's pending messages and schedule their redelivery, in steps.

        `pending` must be a copy that acks do not change, or an ack between two steps would lower a count twice.
        """
        for base, page in pending.pages():
            slots = list(filter(None, page))
            for slot, number in Counter(slots).items():
                self.window.count(slot, number)
            yield from schedule(list(compress(count(base), page)), slots)
        yield from self._vacate()

    # ---- members

    def join(self, subscriber: Subscriber) -> MemberWindow:
        """Add a queue member, and return the object that records its acks."""
        record = subscriber.record
        assert record.slot not in self._members
        assert record.slot not in self._joining
        window = MemberWindow(
            self.window.channel, record.subscription_id, record.max_in_flight, self.window, record.slot
        )
        self._joining[record.slot] = QueueMember(record.slot, record.max_in_flight, subscriber, subscriber.ack_wait_ns)
        self._activate_joining()
        return window

    def _activate_joining(self) -> None:
        """Start delivering to new members in order, up to the first whose slot still holds a predecessor's messages."""
        while self._joining:
            slot, member = next(iter(self._joining.items()))
            number = member.subscriber.record.subscription_id
            if slot in self._vacating or self._owners.setdefault(slot, number) != number:
                return
            del self._joining[slot]
            self._members[slot], self.subscribers[slot] = member, member.subscriber
            self._ack_waits[member.ack_wait_ns] += 1
            self._set_frame_head(member.subscriber)
            self.refresh(member.subscriber)
            if self.triage is not None:
                self.triage.consider(member.subscriber)

    def held(self, slot: int) -> int:
        return self.window.held[slot]

    def has_available(self) -> bool:
        return bool(self._choice.members)

    def holder_of(self, seq: int) -> int | None:
        return self.window.holders.at(seq) or None

    def is_congested(self) -> bool:
        self._skip_congested()
        if (self._choice.members and not self.in_first_pass) or not self._present:
            return False
        congested = (self.subscribers[slot].contact.is_congested for slot in self._present)
        return any(congested) if self.in_first_pass else all(congested)  # the first pass goes to the holders (B363)

    def _skip_congested(self) -> None:
        if self._congestions != self.context.probes.congestions:
            self._congestions = self.context.probes.congestions
            for subscriber in self.subscribers.values():
                if subscriber.contact.is_congested:
                    self.refresh(subscriber)

    def refresh(self, subscriber: Subscriber) -> None:
        """Add the member to the candidates for delivery, or remove it, according to its availability."""
        slot, choice = subscriber.record.slot, self._choice
        if self.subscribers.get(slot) is not subscriber:
            return
        if self.is_available(subscriber):
            if slot not in choice.members:
                choice.add(self._members[slot])
            choice.set_failing(self._members[slot], is_failing=subscriber.contact.is_silent)
            self._present.add(slot)
        else:
            if slot in choice.members:
                choice.remove(slot)
            if (subscriber.trial or subscriber.contact.is_congested) and subscriber.contact.is_reachable:
                self._present.add(slot)
            else:
                self._present.discard(slot)

    def cost_of_leaving(self, slot: int) -> int:
        """Estimate the time needed to reassign a departing queue member's messages, as a multiple of one request.

        The member may still inherit messages from other departing members, and finding its messages requires a quick
        scan of all pending ones.
        """
        size = self.window.holders.size
        held = max(self.window.held[slot], size // max(len(self._members), 1))
        return (held + size // 64) // REASSIGNED_PER_REQUEST

    def orphaned_count(self, leaving: Collection[int] = ()) -> int:
        """Return how many messages need a new holder if the slots `leaving` also depart, or 0 if no member remains."""
        staying = self._members.keys() - leaving
        if not staying:
            return 0
        if self.in_first_pass and leaving:  # `held` may be incomplete
            return self.window.holders.size
        return sum(number for slot, number in self.window.held.items() if slot not in staying)

    def reassign_early(self, closing: Collection[str]) -> Iterator[None]:
        """Hand departing queue members' unacked messages to the others in steps, to keep each log entry short (B445).

        `closing` names the clients being closed. A member removal that is already proposed may assign the same messages
        differently, but these reassignments come later in the Raft log and override it.
        """
        members = self._members
        pages = self.window.holders.pages()
        while members:
            seqs, searched = array("Q"), 0
            for base, page in islice(pages, PAGES_PER_REPORT):
                searched += 1
                if removed := set(page).difference(members) - {0}:
                    seqs.extend(compress(count(base), map(removed.__contains__, page)))
                if len(seqs) >= STEP_MAX_MESSAGES:
                    break
            if seqs:
                self._move(seqs, self._successors(closing))
            if searched:
                yield
            elif self.orphaned_count() > REASSIGNED_MAX:  # they inherited more, or other members have left
                pages = self.window.holders.pages()
                yield
            else:
                return

    def _move(self, seqs: "array[int]", successors: list[int]) -> None:
        window, holders = self.window, self.window.holders
        successors.sort(key=window.held.__getitem__)  # least loaded first: there may be more members than sequences
        slots = array("H", islice(cycle(successors), len(seqs)))
        due_ns = self.context.monotonic_ns() + TRANSFER_NS
        changes = Counter(slots)
        changes.subtract(Counter(map(holders.at, seqs)))
        for slot, difference in changes.items():
            window.count(slot, difference)
        for seq, slot in zip(seqs, slots, strict=True):
            holders.put(seq, slot)
        window.moved.update(seqs[: bisect_right(seqs, window.reported_last)])
        self._schedule.add(due_ns, seqs, slots)
        self._note_reassigned(seqs, slots)
        self.alarm.set(due_ns)

    def _successors(self, closing: Collection[str]) -> list[int]:
        """Return the slots that should take over the pending messages of departing members.

        So that no message moves twice, the `closing` clients are skipped. If all are closing, the last one takes over.
        """
        order = {client_id: number for number, client_id in enumerate(closing)}
        ranks = {
            slot: order.get(subscriber.record.client_id, len(order)) for slot, subscriber in self.subscribers.items()
        }
        last = max(ranks.values())
        return [slot for slot, rank in ranks.items() if rank == last]

    def remove(self, slot: int) -> None:
        """Stop delivering to the member in `slot`. Its pending messages move once its removal is applied."""
        if self._joining.pop(slot, None) is not None:
            return
        assert self.in_first_pass or self.window.held[slot] >= 0
        ack_wait_ns = self._members.pop(slot).ack_wait_ns
        self._ack_waits[ack_wait_ns] -= 1
        if not self._ack_waits[ack_wait_ns]:
            del self._ack_waits[ack_wait_ns]
        if slot in self._choice.members:
            self._choice.remove(slot)
        del self.subscribers[slot]
        self._present.discard(slot)
        self._schedule.suspend(slot)

    @property
    def is_over(self) -> bool:
        """Whether the queue group has no members left, even in the replicated state. It can still resume (B316)."""
        known = self.context.store.state.subscriptions
        return not (self._members or self._joining or any(map(known.__contains__, self._owners.values())))

    def members_ended(self) -> None:
        """React to the removal of queue members: start handing their pending messages to the others (B312)."""
        if self._transfer_due_ns is None:  # start the delay now: steps wait while the write buffer is full
            self._transfer_due_ns = self.context.monotonic_ns() + TRANSFER_NS
        if self._bookkeeping is None:
            self._bookkeeping = self._vacate()

    def _vacate(self) -> Iterator[None]:
        """Give the pending messages of removed queue members to the remaining members, in small steps."""
        known, held = self.context.store.state.subscriptions, self.window.held
        while (due_ns := self._transfer_due_ns) is not None:
            self._transfer_due_ns = None
            ended = [slot for slot, number in self._owners.items() if number not in known]
            for slot in ended:
                del self._owners[slot]
            self._schedule.reset(ended)
            self._vacating = {slot for slot in ended if held[slot]}
            for number, (base, page) in enumerate(self.window.holders.pages() if self._vacating else ()):
                if number:
                    yield
                self._take_over(list(compress(count(base), map(self._vacating.__contains__, page))), due_ns)
            self._vacating = set()
            if self._joining:
                self._activate_joining()
                self.context.scheduler.wake(self)

    def _take_over(self, seqs: list[int], due_ns: int) -> None:
        """Schedule messages `seqs` for redelivery at `due_ns` to the members that the replicated state has chosen."""
        window, record = self.window, self.record
        taken: list[Deadline] = []
        for seq in seqs:
            slot = record.holders.at(seq)
            window.count(window.holders.at(seq), -1)
            window.holders.put(seq, slot)
            if not slot:
                window.forget(seq)
            else:
                window.count(slot, 1)
                # There is no owner if an SQL store has applied the last member's removal and has not reported it yet.
                owner = record.members.get(slot)
                self._owners.setdefault(slot, 0 if owner is None else owner.subscription_id)
                taken.append((seq, slot, due_ns))
        if taken:
            self._schedule.add_each(taken)
            self._note_reassigned([seq for seq, _, _ in taken], [slot for _, slot, _ in taken])
            self.alarm.set(due_ns)

    def _note_reassigned(self, seqs: Iterable[int], slots: Iterable[int]) -> None:
        if self.limits.max_deliveries or self.triage is not None:
            self.ensure_triage().reassigned(seqs, slots)
            self._note_tallies()

    # ---- new messages

    def capacity(self) -> int:
        if self._congestions != self.context.probes.congestions:  # saves a call on the hot path
            self._skip_congested()
        return 0 if self.triage is not None and self.triage.blocks_new else self._choice.capacity()

    def skip_to(self, seq: int) -> None:
        self.window.holders.skip(seq - 1)

    def mark_acked(self, seq: int) -> bool:
        return self.window.gone(seq)

    def send_new(self, first: int, messages: list[bytes], size: int) -> None:
        """Choose a member for each new message (B305), and add the messages to the output in sequence order (B319)."""
        context, schedule, holders = self.context, self._schedule, self.window.holders
        assert first == holders.last + 1
        chosen = self._choice.distribute(len(messages))
        delivery_frames_to([member.subscriber.frame_head for member in chosen], messages, context.output.parts)
        seqs, slots = range(first, first + len(messages)), array("H", [member.slot for member in chosen])
        holders.append(slots)
        now_ns = context.monotonic_ns()
        self._note_sent(chosen, messages, size, first, now_ns)
        if holders.floor >= schedule.floor:
            schedule.forget_below(holders.floor + 1)
        if len(self._ack_waits) == 1:
            due_ns = now_ns + chosen[0].ack_wait_ns
            schedule.add(due_ns, seqs, slots)
        else:
            due_ns = now_ns
            schedule.add_each(zip(seqs, slots, [now_ns + member.ack_wait_ns for member in chosen], strict=True))
        if due_ns < self.alarm.due_ns:
            self.alarm.set(schedule.next_due_ns)
        if context.trace is not None:
            self._trace(chosen, seqs, is_redelivery=False)

    def _note_sent(self, chosen: list[QueueMember], sent: list[bytes], size: int, next_seq: int, now_ns: int) -> None:
        sizes = dict.fromkeys(chosen, 0)
        share = size // len(sizes) if size <= SMALL_BYTES * len(sent) else 0
        for member, message in () if share else zip(chosen, sent, strict=True):
            sizes[member] += len(message)
        if self.limits.max_deliveries:  # only then does NATS report the deliveries that have no responders
            for member, number in Counter(chosen).items():
                if member.subscriber.quiet_since_ns is None:
                    member.resent, member.subscriber.unbounced = set(), 0
                member.subscriber.unbounced += number
        for member, exact in sizes.items():
            self.context.probes.note_sent(member.subscriber, next_seq, share or exact, now_ns)

    # ---- redelivery

    def is_paused(self) -> bool:
        """Return whether redelivery is paused because no queue member is reachable. A new member resumes it."""
        return not self._present

    def redeliver(self, now_ns: int) -> int | None:
        """Redeliver the messages whose ack wait has expired, and return the next redelivery deadline.

        Any queue member may receive them, even one that misses heartbeats (B269, B309). Messages left unacknowledged
        from before this dispatcher started first go to the member that they were last sent to.
        """
        schedule = self._schedule
        schedule.forget_below(self.window.holders.floor + 1)
        self.send_due(schedule.take_due(now_ns), now_ns)
        return schedule.next_due_ns

    def send_again(self, due: list[Deadline], now_ns: int, subscriber: Subscriber | None = None) -> None:
        """Redeliver as many `due` messages as one read from the store returns, and set new deadlines for all."""
        if subscriber is None and not self._choice.members:  # a reload removed `max_deliveries` during a trial
            self.postpone([seq for seq, _, _ in due], now_ns + TRANSFER_NS)
            return
        done, seqs, frames = self.redelivery_frames([seq for seq, _, _ in due], now_ns)
        if frames:
            self._send_again(seqs, frames, now_ns, subscriber)
        self._schedule.add_each(self._next_deadlines(due[:done], now_ns))
        self._schedule.add_each((seq, self.window.holders.at(seq), due_ns) for seq, _, due_ns in due[done:])

    def postpone(self, seqs: list[int], due_ns: int) -> None:
        if seqs:
            self._schedule.add(due_ns, array("Q", seqs), array("H", map(self.window.holders.at, seqs)))

    def reschedule(self, seqs: list[int], due_ns: int) -> None:
        self._schedule.cancel(seqs, self.window.holders.is_any_held)
        self.postpone(seqs, due_ns)

    def reconsider(self, subscriber: Subscriber) -> None:
        if subscriber.contact.is_absent and subscriber.quiet_since_ns is not None and not subscriber.unbounced:
            self._recall(subscriber)
        super().reconsider(subscriber)

    def _recall(self, subscriber: Subscriber) -> None:
        """Redeliver at once what a member was sent since its last sign of life, because none of it arrived (B452).

        NATS must have reported "no responders" for each delivery. After only a failed probe, the member may still be
        processing the messages. Members that fail at the same time share one scan of the pending messages.
        """
        slot = subscriber.record.slot
        if self.subscribers.get(slot) is not subscriber:
            return
        member, subscriber.quiet_since_ns = self._members[slot], None
        if member.resent:
            self._reschedule_in_steps(self._recall_resent(slot, member.resent))
            member.resent = set()
        if not self._recalled:
            self._reschedule_in_steps(self._recall_new())
        first = self._recalled[slot].start if slot in self._recalled else subscriber.quiet_from_seq
        self._recalled[slot] = range(first, self.next_seq)

    def _recall_resent(self, slot: int, resent: set[int]) -> Iterator[None]:
        seqs = sorted(resent)
        for start in range(0, len(seqs), RANGE_MAX):
            self._make_due([seq for seq in seqs[start : start + RANGE_MAX] if self.window.holders.at(seq) == slot])
            yield

    def _recall_new(self) -> Iterator[None]:
        recalled, self._recalled = self._recalled, {}
        first = min(seqs.start for seqs in recalled.values())
        for base, page in self.window.holders.pages():
            if base + PAGE > first:
                self._make_due([seq for seq, slot in enumerate(page, base) if seq in recalled.get(slot, ())])
                yield

    def _make_due(self, seqs: list[int]) -> None:
        if seqs:
            for seq in seqs:
                self.ensure_triage().undelivered(seq, self.window.holders.at(seq))
            self.reschedule(seqs, self.context.monotonic_ns())

    def cap_deadlines(self, longest_backoff_ns: int) -> Iterator[None]:
        return self._schedule.cap(self.context.monotonic_ns() + max([longest_backoff_ns, *self._ack_waits]))

    def _send_again(self, seqs: list[int], frames: list[bytes], now_ns: int, subscriber: Subscriber | None) -> None:
        window, members = self.window, self._choice.members
        slots = list(map(window.holders.at, seqs))
        if subscriber is not None:
            chosen = [members[subscriber.record.slot]] * len(seqs)
            for slot in slots:
                window.count(slot, -1)
            window.count(subscriber.record.slot, len(seqs))
        elif self.in_first_pass:
            chosen = [members.get(slot) or self._choice.redistribute([slot])[0] for slot in slots]
        else:
            chosen = self._choice.redistribute(slots)
        delivery_frames_to([member.subscriber.frame_head for member in chosen], frames, self.context.output.parts)
        self._note_sent(chosen, frames, sum(map(len, frames)), self.next_seq, now_ns)
        for seq, slot, member in zip(seqs, slots, chosen, strict=True):
            if member.subscriber.has_limit:
                member.resent.add(seq)
            if member.slot != slot:
                window.holders.put(seq, member.slot)
                if seq <= window.reported_last:
                    window.moved.add(seq)
                    self.unreported += 1
        self.context.scheduler.note_change(self)
        self._trace(chosen, seqs, is_redelivery=True)
        self.note_redelivered(frames)

    def _next_deadlines(self, due: list[Deadline], now_ns: int) -> Iterator[Deadline]:
        """Yield the next deadline of each redelivered message.

        A message resent to the same queue member stays on its periodic schedule (B260). One sent to another member is
        due after that member's ack wait (B310). A configured backoff overrides both rules.
        """
        has_own_waits = bool(self.limits.redelivery_backoff_ns or self.limits.max_deliveries)
        at, members = self.window.holders.at, self._members
        for seq, former, due_ns in due:
            slot = at(seq)
            if not slot:
                continue
            if slot not in members:  # not sent, because its holder is joining or leaving
                yield seq, slot, now_ns + TRANSFER_NS
            elif has_own_waits and (wait_ns := self.own_wait_ns(seq, members[slot].ack_wait_ns)):
                yield seq, slot, now_ns + wait_ns
            elif slot == former:
                yield seq, slot, self.next_periodic_deadline(due_ns, members[slot].ack_wait_ns, now_ns)
            else:
                yield seq, slot, now_ns + members[slot].ack_wait_ns

    def _trace(self, chosen: list[QueueMember], seqs: Iterable[int], *, is_redelivery: bool) -> None:
        trace = self.context.trace
        if trace is not None:
            for member, seq in zip(chosen, seqs, strict=True):
                trace.delivered(member.subscriber.record, self.channel.name, [seq], is_redelivery=is_redelivery)

    # ---- reports

    def progress(self) -> GroupProgress | None:
        group, holders = self.window, self.window.holders
        holders.advance()
        last, floor = holders.last, holders.floor
        assert group.reported_floor <= floor <= last
        assert group.reported_last <= last
        assert len(self._choice.members) <= len(self._present) <= len(self._members) == len(self.subscribers)
        is_same = last == group.reported_last and floor == group.reported_floor
        tallies, lost = self._take_report_fields()
        if is_same and not (group.acked or group.moved or tallies or lost):
            return None
        known = max(group.reported_last, floor)
        acked: tuple[int, ...] = ()
        moved: tuple[tuple[int, int], ...] = ()
        if floor < known:  # otherwise the floor covers every message of the earlier reports
            acked = tuple([seq for seq in group.acked if floor < seq <= known])
            moved = tuple([(seq, slot) for seq in sorted(group.moved) if (slot := holders.at(seq))])
        sent = holders.slots_from(known + 1) if known < last else b""
        group.reported_last, group.reported_floor = last, floor
        group.acked.clear()
        group.moved.clear()
        return GroupProgress(self.key, last, floor, acked, moved, known + 1 if sent else 0, sent, tallies, lost)

    def acknowledgement(self, seqs: list[int]) -> GroupProgress:
        return GroupProgress(group_id=self.key, last_sent=0, floor=0, acked=tuple(seqs), moved=(), first=0, sent=b"")

    @property
    def names(self) -> tuple[str, str]:
        return self.record.durable_name, self.record.name

    def statistics(self) -> tuple[int, int]:
        """Return the number of messages pending at the online members, and the number of members at MaxInflight."""
        held, members = self.window.held, self._members
        stalled = sum(held[slot] >= member.max_in_flight for slot, member in members.items())
        return max(sum(held[slot] for slot in members), 0), stalled
