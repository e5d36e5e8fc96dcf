"""Delivers a channel to a queue group, each message to one of its members (B300 to B319).

Each member has a *slot* number, and each pending message is held by one slot. The leader's view of the holders is ahead
of the replicated state. When a member leaves, it keeps its messages in the leader's view until its removal is applied.
The leader then copies the new holders from the replicated state, so the two views agree (B313).
"""

from array import array
from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import compress, count, cycle, islice
from typing import Final

from server.broker.delivery.active_role import ActiveRole
from server.broker.delivery.clients.subscriber import Subscriber
from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.dispatcher import STEP_MAX_MESSAGES, Dispatcher
from server.broker.delivery.member_choice import Candidate, MemberChoice
from server.broker.delivery.redelivery.redelivery import TRANSFER_NS, PendingPage, StartReason
from server.broker.ingest.ack_windows import GroupWindow, MemberWindow
from server.broker.ingest.open_batch import LiveChannel
from server.config.models.channel_limits import EffectiveLimits
from server.nats.output_buffer import delivery_frames_to
from store.entries.holders import Holders
from store.entries.operations import GroupProgress
from store.machine.state import Channel, QueueGroup, State

REASSIGNED_PER_REQUEST: Final = 1000
"""The number of pending messages whose reassignment takes about as long to apply as one client request."""

REASSIGNED_MAX: Final = 40_000
"""The most pending messages that one log entry may reassign to other queue members when it closes a client with
several members in a queue group. Reassigning that many takes about 50 ms (B445)."""

PAGES_PER_REPORT: Final = 256
"""The most ranges of 256 sequences that one step searches for departed members' messages. That takes about 3 ms."""

SMALL_BYTES: Final = 4096
"""The mean message size up to which the bytes sent to each queue member are estimated instead of counted."""


@dataclass(slots=True, eq=False)
class QueueMember(Candidate):
    """An online queue member, as a candidate for messages."""

    subscriber: Subscriber


class QueueGroupDispatcher(Dispatcher):
    """Delivers a channel's messages to the online members of one queue group."""

    record: QueueGroup
    window: GroupWindow

    def __init__(
        self, record: QueueGroup, channel: Channel, live: LiveChannel, context: DeliveryContext, state: State
    ) -> None:
        self.record = record
        self.window = GroupWindow(live, record.holders.copy())
        super().__init__(record.group_id, channel, context)
        self._stored = state.subscriptions

        self._members: dict[int, QueueMember] = {}
        """The online members by slot, reachable or not, with the same keys as `subscribers`. A new member is added only
        once the messages of its slot's previous owner are reassigned."""
        self._choice: MemberChoice[QueueMember] = MemberChoice(self.window.held, self.window.changed)
        self._present: set[int] = set()
        """The slots of the members that are neither absent nor standbys. Redelivery waits while there are none.

        Invariant: like the slots in `_choice` and `_congested`, they are in `_members`.
        """
        self._congested: set[int] = set()
        """The slots whose clients were congested at their last `refresh`. Like `_choice`, it lags behind a recovery."""
        self._congestions = context.probes.congestions
        self._ack_waits: Counter[int] = Counter()
        """For each ack wait in use, in nanoseconds, the number of active queue members that have it."""

        self._owners = {slot: member.subscription_id for slot, member in record.members.items()}
        """The subscription ID of the member in each slot. A departed member stays until its messages are reassigned."""
        self._is_vacate_queued = False
        self._vacating: set[int] = set()
        """The slots of the removed members whose messages are being reassigned."""
        self._joining: dict[int, QueueMember] = {}
        """The new members that wait, in order, until the messages of their slot's previous owner are reassigned.

        Invariant: none of their slots is in `_members`.
        """

        if self.limits.single_active:
            self.role = ActiveRole(self)

    # ---- members

    def join(self, subscriber: Subscriber, start: StartReason | None) -> MemberWindow:
        record = subscriber.record
        assert record.slot not in self._members
        assert record.slot not in self._joining

        if start is not None:
            waits_ns = {slot: member.ack_wait_s * 1_000_000_000 for slot, member in self.record.members.items()}
            self.redelivery.start(start, self._count(self.window.holders.copy()), waits_ns)
            if self.role is not None and start is not StartReason.SUBSCRIBED:
                self.role.inherit(self.window.holders.last, max(waits_ns.values()))
            elif self.role is not None and len(waits_ns) == 1:
                self.role.active = subscriber  # no leader could choose another, so this need not wait for the log
                self.role.review(self.context.monotonic_ns())  # record it now: steps wait for a full write buffer

        self._joining[record.slot] = QueueMember(record.slot, record.max_in_flight, subscriber)
        self._activate_joining()
        return MemberWindow(self.window.channel, record.subscription_id, record.max_in_flight, self.window, record.slot)

    def _count(self, pending: Holders) -> Iterator[PendingPage]:
        """Count each queue member's pending messages at the start, and yield them.

        `pending` must be a copy that acks do not change, or an ack between two steps would lower a count twice.
        """
        for base, page in pending.pages():
            slots = list(filter(None, page))
            for slot, number in Counter(slots).items():
                self.window.count(slot, number)
            yield list(compress(count(base), page)), slots

    def _activate_joining(self) -> None:
        """Start delivering to new members in order, up to the first whose slot still holds a predecessor's messages."""
        while self._joining:
            slot, member = next(iter(self._joining.items()))
            subscription_id = member.subscriber.record.subscription_id
            if slot in self._vacating:
                return
            owner_id = self._owners.setdefault(slot, subscription_id)
            if owner_id != subscription_id:
                return

            del self._joining[slot]
            self._members[slot] = member
            self.subscribers[slot] = member.subscriber
            self._ack_waits[member.subscriber.ack_wait_ns] += 1
            self.reconsider(member.subscriber)

    def has_available(self) -> bool:
        return bool(self._choice.members)

    def is_unreachable(self) -> bool:
        return not self._present

    def is_congested(self) -> bool:
        self._skip_congested()
        if self.redelivery.in_first_pass:  # that pass goes to the holders (B363)
            return not self._present.isdisjoint(self._congested)
        return bool(self._present) and self._present <= self._congested

    def _skip_congested(self) -> None:
        """Remove the members whose clients have become congested from the candidates for delivery."""
        if self._congestions != self._probes.congestions:
            self._congestions = self._probes.congestions
            for subscriber in self.subscribers.values():
                if subscriber.contact.congested_by:
                    self.refresh(subscriber)

    def refresh(self, subscriber: Subscriber) -> None:
        """Add the member to the candidates for delivery, or remove it, according to its availability."""
        super().refresh(subscriber)
        slot = subscriber.record.slot
        choice = self._choice

        if self.is_available(subscriber):
            if slot not in choice.members:
                choice.add(self._members[slot])
            choice.set_failing(self._members[slot], is_failing=subscriber.contact.failed_ns is not None)
        elif slot in choice.members:
            choice.remove(slot)

        if subscriber.contact.congested_by:
            self._congested.add(slot)
        else:
            self._congested.discard(slot)

        is_standby = self.role is not None and self.role.active is not subscriber
        if subscriber.is_absent or is_standby:
            self._present.discard(slot)
        else:
            self._present.add(slot)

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
        if self.redelivery.in_first_pass and leaving:  # `held` may be incomplete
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
            # Collect one step's worth of messages whose holder has left. Slot 0 marks a message that is not pending.
            seqs = array("Q")
            searched = 0
            for base, page in islice(pages, PAGES_PER_REPORT):
                searched += 1
                if removed := set(page).difference(members) - {0}:
                    seqs.extend(compress(count(base), map(removed.__contains__, page)))
                if len(seqs) >= STEP_MAX_MESSAGES:
                    break
            if seqs:
                self._move(seqs, self._successors(closing), self.context.monotonic_ns() + TRANSFER_NS)

            if searched:
                yield
            elif self.orphaned_count() > REASSIGNED_MAX:  # they inherited more, or other members have left
                pages = self.window.holders.pages()
                yield
            else:
                return

    def _move(self, seqs: array[int], successors: list[int], due_ns: int) -> None:
        """Distribute the pending `seqs` among the slots `successors`, and schedule their redelivery for `due_ns`."""
        window = self.window
        holders = window.holders
        successors.sort(key=window.held.__getitem__)  # least loaded first: there may be more members than sequences
        slots = array("H", islice(cycle(successors), len(seqs)))

        changes = Counter(slots)
        changes.subtract(Counter(map(holders.at, seqs)))
        for slot, difference in changes.items():
            window.count(slot, difference)
        for seq, slot in zip(seqs, slots, strict=True):
            holders.put(seq, slot)

        # Messages that are not reported as sent yet need no move: their first report names the new holder.
        window.moved.update(seqs[: bisect_right(seqs, window.reported_last)])
        self._schedule_reassigned(seqs, slots, due_ns)

    def _schedule_reassigned(self, seqs: array[int], slots: array[int], due_ns: int) -> None:
        self.deadlines.add(due_ns, seqs, slots)
        self.alarm.set(due_ns)
        if self.redelivery.retries is not None:
            self.redelivery.retries.reassigned(seqs, slots)
            self._progress_queue.changed[self.key] = self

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
        assert self.redelivery.in_first_pass or self.window.held[slot] >= 0

        ack_wait_ns = self._members.pop(slot).subscriber.ack_wait_ns
        self._ack_waits[ack_wait_ns] -= 1
        if not self._ack_waits[ack_wait_ns]:
            del self._ack_waits[ack_wait_ns]

        if slot in self._choice.members:
            self._choice.remove(slot)
        if self.role is not None and self.role.active is self.subscribers[slot]:
            self.role.vacate()
        del self.subscribers[slot]
        self._present.discard(slot)
        self._congested.discard(slot)
        self.deadlines.suspend(slot)

    @property
    def is_over(self) -> bool:
        """Whether the queue group has no members left, even in the replicated state. It can still resume (B316)."""
        if self._members or self._joining:
            return False
        return not any(map(self._stored.__contains__, self._owners.values()))

    def members_ended(self) -> None:
        """React to the removal of queue members: start handing their pending messages to the others (B312)."""
        if not self._is_vacate_queued:  # start the delay now: steps wait while the write buffer is full
            self._is_vacate_queued = True
            self.redelivery.add_task(self._vacate(self.context.monotonic_ns() + TRANSFER_NS))

    def _vacate(self, due_ns: int) -> Iterator[None]:
        """Give the pending messages of removed queue members to the remaining members, in small steps."""
        self._is_vacate_queued = False
        ended = [slot for slot, subscription_id in self._owners.items() if subscription_id not in self._stored]
        for slot in ended:
            del self._owners[slot]
        self.deadlines.reset(ended)

        self._vacating = {slot for slot in ended if self.window.held[slot]}
        if self._vacating:
            for index, (base, page) in enumerate(self.window.holders.pages()):
                if index:
                    yield
                orphaned = list(compress(count(base), map(self._vacating.__contains__, page)))
                self._take_over(orphaned, due_ns)

        self._vacating = set()
        self._activate_joining()

    def _take_over(self, seqs: list[int], due_ns: int) -> None:
        """Schedule messages `seqs` for redelivery at `due_ns` to the members that the replicated state has chosen."""
        window = self.window
        record = self.record
        taken = array("Q")
        slots = array("H")
        for seq in seqs:
            slot = record.holders.at(seq)
            window.count(window.holders.at(seq), -1)
            window.holders.put(seq, slot)
            if not slot:  # the message is not pending in the replicated state
                window.forget(seq)
            else:
                window.count(slot, 1)
                # There is no owner if an SQL store has applied the last member's removal and has not reported it yet.
                owner = record.members.get(slot)
                self._owners.setdefault(slot, 0 if owner is None else owner.subscription_id)
                taken.append(seq)
                slots.append(slot)

        if taken:
            self._schedule_reassigned(taken, slots, due_ns)

    # ---- the active member

    def adopt_limits(self, limits: EffectiveLimits) -> Iterator[None]:
        is_changed = limits.single_active != self.limits.single_active
        yield from super().adopt_limits(limits)
        if is_changed:
            self.role = ActiveRole(self, is_reloaded=True) if limits.single_active else None
            for subscriber in self.subscribers.values():  # in one step, or a standby could be sent new messages
                self.reconsider(subscriber)

    def wake_at(self, due_ns: int) -> None:
        self.alarm.set(due_ns)

    def demote(self, subscriber: Subscriber) -> None:
        """Stop delivering to the member that has lost the active role. Its deliveries end as if it had left."""
        self.redelivery.left(subscriber)
        self._reservations.release(subscriber)
        self.reconsider(subscriber)
        self.hand_pending_to(subscriber)  # restores their deadlines, in case a reload leaves the role unfilled

    def hand_pending_to(self, subscriber: Subscriber) -> None:
        """Redeliver all pending messages to the new active member, in order and before any new message (B481)."""
        self.redelivery.begin_pass(self._gather(subscriber))

    def _gather(self, subscriber: Subscriber) -> Iterator[None]:
        """Make all pending messages due now at `subscriber`, one page of sequences per step. Stop if it leaves."""
        slot = subscriber.record.slot
        due_ns = self.context.monotonic_ns()
        for base, page in self.window.holders.pages():
            if self.subscribers.get(slot) is not subscriber:
                return
            if seqs := array("Q", compress(count(base), page)):
                self._move(seqs, [slot], due_ns)
                self.deadlines.postpone(seqs, due_ns)  # the slot may have held some of them, with other deadlines
                self.log.unreported += len(seqs)
                self._progress_queue.changed[self.key] = self
            yield

    # ---- sending

    def capacity(self) -> int:
        if self._congestions != self._probes.congestions:  # saves a call on the hot path
            self._skip_congested()
        if self.role is not None and self.role.holds_back(self.window):
            return 0
        return self._choice.capacity()

    def pending_seqs(self) -> Iterator[int]:
        for base, page in self.window.holders.pages():
            yield from compress(count(base), page)

    def send_new(self, first: int, messages: list[bytes], size: int) -> None:
        """Choose a member for each new message (B305), and add the messages to the output in sequence order (B319)."""
        deadlines = self.deadlines
        holders = self.window.holders
        assert first == holders.last + 1

        chosen = self._choice.distribute(len(messages))
        seqs = range(first, first + len(messages))
        slots = array("H", [member.slot for member in chosen])
        holders.append(slots)
        now_ns = self._write(chosen, seqs, messages, size, is_new=True)

        if len(self._ack_waits) == 1:  # all members have the same ack wait, so the messages share a deadline
            due_ns = now_ns + chosen[0].subscriber.ack_wait_ns
            deadlines.add(due_ns, seqs, slots)
        else:
            due_ns = now_ns  # a lower bound of the deadlines
            deadlines_ns = [now_ns + member.subscriber.ack_wait_ns for member in chosen]
            deadlines.add_each(zip(seqs, slots, deadlines_ns, strict=True))
        if due_ns < self.alarm.due_ns:
            self.alarm.set(deadlines.next_due_ns)

    def withhold(self, seq: int) -> Subscriber:
        assert seq == self.window.holders.last + 1
        (member,) = self._choice.distribute(1)
        self.window.holders.append(array("H", [member.slot]))
        return member.subscriber

    def resend(self, seqs: list[int], frames: list[bytes], subscriber: Subscriber | None) -> list[Subscriber]:
        """Queue redeliveries to `subscriber`, or else to members chosen by load, and return the receiver of each.

        Any member may be chosen, even a failing one (B269, B309). In the first pass, such as after a restart, each
        message goes to its holder if that is available (B363).
        """
        window = self.window
        members = self._choice.members
        slots = list(map(window.holders.at, seqs))
        if subscriber is not None:
            chosen = [members[subscriber.record.slot]] * len(seqs)
            for slot in slots:
                window.count(slot, -1)
            window.count(subscriber.record.slot, len(seqs))
        elif self.redelivery.in_first_pass:
            chosen = [members.get(slot) or self._choice.redistribute([slot])[0] for slot in slots]
        else:
            chosen = self._choice.redistribute(slots)

        self._write(chosen, seqs, frames, sum(map(len, frames)), is_new=False)

        # Record the new holders. The log needs a move only for the messages that are already reported as sent.
        for seq, slot, member in zip(seqs, slots, chosen, strict=True):
            if member.slot != slot:
                window.holders.put(seq, member.slot)
                if seq <= window.reported_last:
                    window.moved.add(seq)
                    self.log.unreported += 1
        self._progress_queue.changed[self.key] = self
        return [member.subscriber for member in chosen]

    def _write(
        self, chosen: list[QueueMember], seqs: Sequence[int], frames: list[bytes], size: int, *, is_new: bool
    ) -> int:
        """Add each message to the output for its chosen member, and return the time."""
        context = self.context
        now_ns = context.monotonic_ns()
        delivery_frames_to([member.subscriber.frame_head for member in chosen], frames, context.output.parts)

        # `Probes` tracks the bytes in transit. For small messages, each receiver is charged an equal part of the batch.
        is_small = size <= SMALL_BYTES * len(frames)
        indexes: dict[Subscriber, list[int]] = {}  # for those whose own sequences and sizes must be recorded
        estimated: list[Subscriber] = []
        receivers = dict.fromkeys(chosen)
        for member in receivers:
            if is_small and member.subscriber.receipts is None:
                estimated.append(member.subscriber)
            else:
                indexes[member.subscriber] = []
        context.probes.note_sent(estimated, seqs, size // len(receivers), now_ns, is_new=is_new)

        if indexes:
            for index, member in enumerate(chosen):
                if member.subscriber in indexes:
                    indexes[member.subscriber].append(index)
            for subscriber, own in indexes.items():
                own_size = sum(map(len, map(frames.__getitem__, own)))
                own_seqs = list(map(seqs.__getitem__, own))
                context.probes.note_sent([subscriber], own_seqs, own_size, now_ns, is_new=is_new)

        if context.trace is not None:
            for member, seq in zip(chosen, seqs, strict=True):
                context.trace.delivered(member.subscriber.record, self.channel.name, [seq], is_redelivery=not is_new)
        return now_ns

    # ---- reports

    def progress(self) -> GroupProgress | None:
        window = self.window
        holders = window.holders
        holders.advance()
        last = holders.last
        floor = holders.floor
        self.deadlines.forget_below(floor + 1)
        assert window.reported_floor <= floor <= last
        assert window.reported_last <= last
        assert len(self._choice.members) <= len(self._present) <= len(self._members) == len(self.subscribers)

        is_same_position = last == window.reported_last and floor == window.reported_floor
        tallies, lost = self._take_counts()
        if is_same_position and not (window.acked or window.moved or tallies or lost):
            return None

        # Each report continues from the previous one. Up to `known`, it lists only the acks and changes of holder.
        # Above that, it lists the holder of every message.
        known = max(window.reported_last, floor)
        acked: tuple[int, ...] = ()
        moved: tuple[tuple[int, int], ...] = ()
        if floor < known:  # otherwise the floor covers every message of the earlier reports
            acked = tuple([seq for seq in window.acked if floor < seq <= known])
            moved = tuple([(seq, slot) for seq in sorted(window.moved) if (slot := holders.at(seq))])
        sent = holders.slots_from(known + 1) if known < last else b""
        first_sent = known + 1 if sent else 0

        window.reported_last = last
        window.reported_floor = floor
        window.acked.clear()
        window.moved.clear()
        return GroupProgress(self.key, last, floor, acked, moved, first_sent, sent, tallies, lost)

    def close(self) -> None:
        super().close()
        self.window.acked_by_other = None
        self._members.clear()
        self._joining.clear()
        self._choice.members.clear()
