"""Keeps a dispatcher for each online plain subscription and queue group, and routes new messages and acks to it.

All state here is rebuilt from the store for each leadership. What must survive is replicated as progress. The router
never sends a message directly, but queues work for `scheduler`.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass

from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.dead_letter_channels import DeadLetterChannels
from server.broker.delivery.dispatcher import STEP_MAX_BYTES, Dispatcher
from server.broker.delivery.plain import PlainDispatcher
from server.broker.delivery.probes import Probes
from server.broker.delivery.queue_group import REASSIGNED_MAX, QueueGroupDispatcher
from server.broker.delivery.scheduler import Scheduler
from server.broker.delivery.subscriber import LONG_AGO_NS, Subscriber
from server.broker.heartbeats import Heartbeats
from server.broker.ingest.ack_windows import AckWindow
from server.broker.ingest.open_batch import LiveChannel
from server.broker.retention.sweeper import Sweeper
from server.config.model import Options
from server.runtime.time_slices import clear_in_steps
from store.entries.operations import GroupProgress, Progress, Subscribe
from store.errors import CorruptionError
from store.machine.state import Channel, GroupKey, Subscription, group_key

AnyProgress = Progress | GroupProgress


@dataclass(frozen=True, slots=True)
class DeliveryStatistics:
    """Delivery statistics, summed over all online subscriptions."""

    subscriptions: int
    pending: int
    delivered: int
    redelivered: int
    stalled: int
    waiting: int
    """The number of dispatchers that could send messages but are not scheduled to. It is 0 in a healthy server."""


class DeliveryRouter:
    """Creates and removes the dispatchers of all online subscriptions, and routes events to them."""

    def __init__(
        self,
        *,
        options: Options,
        sweeper: Sweeper,
        heartbeats: Heartbeats,
        dead_letter_channels: DeadLetterChannels,
        max_payload: int,
        on_unreadable: Callable[[CorruptionError], None],
    ) -> None:
        shell, batches = sweeper.shell, sweeper.batches
        self.parser = batches.parser
        self.sweeper = sweeper
        self.offline_counts = sweeper.channels.offline_counts
        scheduler: Scheduler[Dispatcher] = Scheduler(shell)
        probes = Probes(
            shell=shell,
            parser=self.parser,
            alarms=scheduler.alarms,
            heartbeats=heartbeats,
            dispatchers=self,
            timeout_ns=options.hb_timeout_ns,
        )
        self.context = DeliveryContext(
            store=sweeper.store,
            output=shell.output,
            batches=batches,
            scheduler=scheduler,
            probes=probes,
            monotonic_ns=shell.monotonic_ns,
            wall_ns=shell.wall_ns,
            max_payload=max_payload,
            on_unreadable=on_unreadable,
            read_max_bytes=options.file.read_buffer_size,
            channels=sweeper.channels,
            dead_letter_channels=dead_letter_channels,
        )
        self.dispatchers: dict[int, Dispatcher] = {}
        """The dispatchers by subscription ID or queue group ID."""
        self._by_subscription: dict[int, tuple[Subscription, Dispatcher]] = {}
        """The online subscriptions by ID. Each has one ack window in the parser, and one dispatcher."""
        self._groups: dict[GroupKey, QueueGroupDispatcher] = {}
        self._by_channel: dict[int, dict[int, Dispatcher]] = {}
        self._reporting: list[Dispatcher] = []
        """The dispatchers whose progress is next to be replicated. They are taken from the end of the list."""
        self._losing_members: dict[int, Dispatcher] = {}
        """The queue groups that are losing a member. Their progress goes into the next entry, before the removal."""
        shell.at_end(self.stop_all)

    # ---- subscription life cycle

    def start(self, record: Subscription, channel: LiveChannel, *, is_resumed: bool) -> None:
        """Start delivering to a subscription whose request was accepted and answered.

        A resumed durable receives its pending messages first (B284, B316). Nothing happens if the leadership ended
        while the subscription's log entry was in flight (B396).
        """
        if self.context.scheduler.is_stopped:
            return
        joined = self._groups.get(group_key(record))
        is_busy = joined is not None and self.context.scheduler.is_waiting(joined)
        dispatcher, is_new = self._add(record, channel)
        subscriber = self.context.probes.subscribers[record.subscription_id]
        subscriber.active_ns = subscriber.subscribed_ns = self.context.monotonic_ns()
        subscriber.sent_ns = LONG_AGO_NS
        if is_new and (is_resumed or record.queue_group):
            dispatcher.resend_pending()
        if not is_busy:  # a queue group that is already queued gets no additional step
            self.context.scheduler.serve_now(dispatcher)  # the first messages leave with the response (B80)

    def recover(self) -> Iterator[None]:
        """Rebuild the dispatchers of all online subscriptions on a new leader, one subscription per step.

        Delivery starts with `resume_all`, and pending messages go first (B363). Frozen channels are skipped (O476).
        """
        state = self.context.store.state
        for record in tuple(state.subscriptions.values()):
            exists = record.subscription_id in state.subscriptions  # its channel may have been deleted between steps
            if not (record.is_online and exists):
                continue
            channel = self.context.channels.get(state.channels_by_id[record.channel_id].name)
            if channel is None:
                continue
            dispatcher, is_new = self._add(record, channel)
            if is_new:
                dispatcher.recover()
            yield

    def attach_channel(
        self, channel: Channel, live: LiveChannel, is_ending: Callable[[Subscription], bool]
    ) -> Iterator[None]:
        """Start delivering a channel that has moved to this cluster group, one subscription per step.

        Pending messages are treated as if they had just been sent. Subscriptions for which `is_ending` is true are
        skipped, because their client was closed in the meantime.
        """
        state = self.context.store.state
        for record in [state.subscriptions[number] for number in channel.subscription_ids]:
            exists = record.is_online and record.subscription_id in state.subscriptions
            if exists and not is_ending(record) and not self.context.scheduler.is_stopped:
                dispatcher, is_new = self._add(record, live)
                if is_new:
                    dispatcher.adopt_pending()
            yield

    def detach_channel(self, channel: Channel) -> list[AnyProgress]:
        """Stop delivering a channel that is moving to another cluster group, and return its final progress.

        The subscriptions stay online, and the recipient continues them.
        """
        dispatchers = tuple(self._by_channel.get(channel.channel_id, {}).values())
        progress: list[AnyProgress] = []
        for dispatcher in dispatchers:
            while (operation := dispatcher.progress()) is not None:  # each holds a limited number of delivery counts
                progress.append(operation)
        for number in channel.subscription_ids:
            known = self._by_subscription.pop(number, None)
            if known is not None:
                self.parser.remove_window(known[0].ack_inbox.encode())
                self.context.probes.remove(number)
        for dispatcher in dispatchers:
            self._drop(dispatcher, keep_counts=True)
        return progress

    def resume_all(self) -> None:
        self.context.scheduler.resume()

    def begin_ending(self, subscription: Subscription | Subscribe) -> int:
        """Stop delivery to a subscription whose end is about to be proposed, and queue its final progress for the log.

        Return the cost (see `Batches.add`) of reassigning its pending messages to other queue members.
        """
        self.sweeper.note_activity(subscription.channel_id)
        record, dispatcher = self._by_subscription.get(subscription.subscription_id, (None, None))
        cost = 0
        if record is not None and type(dispatcher) is QueueGroupDispatcher:
            cost = dispatcher.cost_of_leaving(record.slot)
        if (progress := self.stop(subscription.subscription_id)) is not None:
            self.context.batches.add(progress)
        return cost

    def overloaded_by(self, subscription_ids: Iterable[int]) -> list[QueueGroupDispatcher]:
        """Return the queue groups for which removing all these subscriptions in one log entry would be too much work.

        Removing a queue member reassigns its pending messages to the other members. If the queue groups that
        lose several members would reassign more than REASSIGNED_MAX messages in total, they are returned, so that the
        caller can reassign in advance. Call this before `stop`.
        """
        leaving: dict[QueueGroupDispatcher, list[int]] = {}
        for record, dispatcher in filter(None, map(self._by_subscription.get, subscription_ids)):
            if type(dispatcher) is QueueGroupDispatcher:
                leaving.setdefault(dispatcher, []).append(record.slot)
        left = {dispatcher: dispatcher.orphaned_count(slots) for dispatcher, slots in leaving.items() if len(slots) > 1}
        return [dispatcher for dispatcher in left if left[dispatcher]] if sum(left.values()) > REASSIGNED_MAX else []

    def reassign_early(
        self, dispatchers: list[QueueGroupDispatcher], closing: Collection[str]
    ) -> Iterator[GroupProgress]:
        """Reassign departing queue members' pending messages in steps, before the members are removed (B445).

        This keeps the log entry that removes them cheap to apply. `closing` contains the clients whose close is not
        proposed yet. After each step, this yields an empty operation for the caller to propose. Continue only when that
        operation is applied, because the step's reassignments are then applied too.
        """
        for dispatcher in dispatchers:
            steps = dispatcher.reassign_early(closing)
            while self.dispatchers.get(dispatcher.key) is dispatcher and not self.context.scheduler.is_stopped:
                if next(steps, True):
                    break
                self._losing_members[dispatcher.key] = dispatcher
                self.context.batches.want_progress(at_once=True)
                yield dispatcher.acknowledgement([])

    def stop(self, subscription_id: int) -> AnyProgress | None:
        """Stop delivering to a subscription (B239). If it is a plain durable, return its final progress.

        A queue group's progress goes into the same log entry as the member's removal, ahead of it.
        """
        known = self._by_subscription.pop(subscription_id, None)
        if known is None:
            return None
        record, dispatcher = known
        self.parser.remove_window(record.ack_inbox.encode())
        subscriber = self.context.probes.remove(subscription_id)
        if dispatcher.triage is not None:
            dispatcher.triage.left(subscriber)
        if type(dispatcher) is QueueGroupDispatcher:  # `isinstance` is slow with an ABC, and closes come in bulk
            dispatcher.remove(record.slot)
            self._losing_members[dispatcher.key] = dispatcher
            self.context.batches.want_progress(at_once=True)
            self.context.scheduler.wake(dispatcher)  # only failing members may have capacity now (B306)
            return None
        progress = dispatcher.progress() if record.durable_name else None  # only a durable's progress outlives it
        self._drop(dispatcher, keep_counts=bool(record.durable_name))
        return progress

    def ended(self, subscription: Subscription | Subscribe, *, is_removed: bool) -> None:
        """Update the delivery state after a subscription's close or unsubscribe has been applied to the store.

        For a queue member, this starts reassigning its pending messages. For any other subscription,
        `is_removed` means that it was deleted permanently, so its saved redelivery counts are discarded (B271).
        """
        if self.context.scheduler.is_stopped:
            return
        if not subscription.queue_group:
            if is_removed:
                self.forget(subscription.subscription_id)
            return
        self.members_ended([group_key(subscription)])

    def members_ended(self, groups: Iterable[GroupKey]) -> None:
        """Reassign the pending messages of members that have left these queue groups, and drop empty queue groups."""
        for key in groups:
            dispatcher = self._groups.get(key)
            if dispatcher is None or self.context.scheduler.is_stopped:
                continue
            if dispatcher.is_over:
                self._drop(dispatcher, keep_counts=dispatcher.key in self.context.store.state.groups)
            else:
                dispatcher.members_ended()
                self.context.scheduler.wake(dispatcher)

    def forget(self, key: int) -> None:
        """Discard the saved redelivery counts of a subscription or queue group that was removed permanently."""
        self.offline_counts.pop(key, None)

    def stop_all(self) -> None:
        """Stop all deliveries and timers as the leadership ends (B395, B396). `take_progress` still works."""
        self.context.probes.stop()
        self.context.scheduler.stop()

    def adopt_limits(self) -> Iterator[None]:
        for dispatcher in tuple(self.dispatchers.values()):
            if self._is_current(dispatcher) and not self.context.scheduler.is_stopped:
                for _ in dispatcher.adopt_limits(self.context.channels.limits_of(dispatcher.channel.name)):
                    yield
                    if not self._is_current(dispatcher):
                        break
            yield

    def is_holding(self, subscriber: Subscriber) -> bool:
        return self._by_subscription[subscriber.record.subscription_id][1].held(subscriber.record.slot) > 0

    def in_flight(self, subscriber: Subscriber, now_ns: int) -> int:
        return self._by_subscription[subscriber.record.subscription_id][1].in_flight(subscriber, now_ns)

    def reconsider(self, subscriber: Subscriber) -> None:
        self._by_subscription[subscriber.record.subscription_id][1].reconsider(subscriber)

    def discard_state(self) -> Iterator[None]:
        """Free the state of an ended leadership, one dispatcher per step, so that the event loop does not stall."""
        for dispatcher in self.dispatchers.values():
            dispatcher.close()
            yield
        yield from self.context.probes.discard_state()
        for kept in (
            self._by_subscription,
            self._groups,
            self._by_channel,
            self.context.scheduler.changed,
            self.context.ages,
            self.dispatchers,
        ):
            yield from clear_in_steps(kept)
        self.offline_counts.clear()
        self._reporting.clear()
        self._losing_members.clear()

    # ---- events and reports

    def deliver_channel(self, channel_id: int) -> Iterator[None]:
        """Deliver a channel's newly applied messages to its subscribers, before the PubAcks are sent (B212).

        The generator yields between steps so that other work can run, but not after the last one. If a subscription or
        queue group has more than STEP_MAX_BYTES to receive, the scheduler sends the rest later.
        """
        is_first = True
        for dispatcher in tuple(self._by_channel.get(channel_id, {}).values()):
            budget = STEP_MAX_BYTES
            while budget > 0:
                if not is_first:
                    yield
                    if not self._is_current(dispatcher):
                        break
                is_first = False
                size = dispatcher.deliver()
                if not size or dispatcher.next_seq > dispatcher.channel.deliverable_seq:
                    break
                budget -= size

    def take_acks(self, touched: dict[AckWindow, list[int]]) -> None:
        """Schedule progress and further deliveries, given the newly acked sequences of each ack window (B232, B249)."""
        scheduler, subscribers = self.context.scheduler, self.context.probes.subscribers
        now_ns = self.context.monotonic_ns()
        acked: dict[int, Dispatcher] = {}
        for window, seqs in touched.items():
            if (known := self._by_subscription.get(window.subscription_id)) is not None:
                dispatcher = known[1]
                dispatcher.acked(subscribers[window.subscription_id], seqs, now_ns)
                acked[dispatcher.key] = dispatcher
        scheduler.changed.update(acked)
        for dispatcher in acked.values():
            if dispatcher.next_seq <= dispatcher.channel.deliverable_seq:
                scheduler.wake_acked(dispatcher)

    def take_progress(self, max_count: int) -> list[AnyProgress]:
        """Return the progress of the `max_count` dispatchers that have waited longest, for the next log entry.

        Queue groups that are losing a member are always included, in addition to that count.
        """
        if not self.has_progress:
            return []
        scheduler = self.context.scheduler
        if not self._reporting:
            self._reporting = list(scheduler.changed.values())[::-1]
            scheduler.changed = {}
        taken = self._reporting[-max_count:] + list(self._losing_members.values())
        del self._reporting[-max_count:]
        self._losing_members.clear()
        if self._reporting:
            self.context.batches.want_progress(at_once=True)
        operations = [dispatcher.progress() for dispatcher in reversed(taken) if self._is_current(dispatcher)]
        return [operation for operation in operations if operation is not None]

    @property
    def has_progress(self) -> bool:
        """Whether any dispatcher has progress that is not in a log entry yet."""
        return bool(self._reporting or self._losing_members or self.context.scheduler.changed)

    def progress_applied(self, operations: Iterable[AnyProgress]) -> None:
        """Notify dispatchers that their progress is applied, which lifts their limit on unreplicated sends (B394)."""
        for operation in operations:
            key = operation.group_id if isinstance(operation, GroupProgress) else operation.subscription_id
            dispatcher = self.dispatchers.get(key)
            if dispatcher is not None:
                dispatcher.progress_applied(operation.last_sent)

    @property
    def subscription_count(self) -> int:
        return len(self._by_subscription)

    # ---- dispatchers

    def _add(self, record: Subscription, channel: LiveChannel) -> tuple[PlainDispatcher | QueueGroupDispatcher, bool]:
        """Start delivery and ack handling for a subscription. Return its dispatcher, and whether that is new."""
        dispatcher: PlainDispatcher | QueueGroupDispatcher
        window: AckWindow
        assert record.subscription_id not in self._by_subscription
        is_new = not record.queue_group or group_key(record) not in self._groups
        subscriber = self.context.probes.add(record, self.context.store.state.clients[record.client_id])
        if record.queue_group:
            dispatcher = self._add_group(record, channel) if is_new else self._groups[group_key(record)]
            window = dispatcher.join(subscriber)
        else:
            dispatcher = self._add_plain(subscriber, channel)
            window = dispatcher.window
        self._by_subscription[record.subscription_id] = (record, dispatcher)
        self.parser.add_window(record.ack_inbox.encode(), window)
        self.context.scheduler.wake(dispatcher)
        return dispatcher, is_new

    def _add_plain(self, subscriber: Subscriber, channel: LiveChannel) -> PlainDispatcher:
        record = subscriber.record
        window = AckWindow(channel, record.subscription_id, record.max_in_flight, record.floor + 1)
        dispatcher = PlainDispatcher(
            subscriber, self.context.store.state.channels_by_id[record.channel_id], window, self.context
        )
        window.counts = self.offline_counts.pop(record.subscription_id, {})
        self._register(dispatcher)
        return dispatcher

    def _add_group(self, member: Subscription, channel: LiveChannel) -> QueueGroupDispatcher:
        state = self.context.store.state
        dispatcher = QueueGroupDispatcher(
            state.groups[member.group_id], state.channels_by_id[member.channel_id], channel, self.context
        )
        dispatcher.window.counts = self.offline_counts.pop(member.group_id, {})
        self._groups[group_key(member)] = dispatcher
        self._register(dispatcher)
        return dispatcher

    def _is_current(self, dispatcher: Dispatcher) -> bool:
        """Return whether `dispatcher` is still in use, rather than removed or replaced by a newer one with its key."""
        return self.dispatchers.get(dispatcher.key) is dispatcher

    def _register(self, dispatcher: Dispatcher) -> None:
        assert dispatcher.key not in self.dispatchers
        self.dispatchers[dispatcher.key] = dispatcher
        self._by_channel.setdefault(dispatcher.channel.channel_id, {})[dispatcher.key] = dispatcher

    def _drop(self, dispatcher: Dispatcher, *, keep_counts: bool) -> None:
        """Remove a dispatcher that has no subscriptions left. With `keep_counts`, save its redelivery counts."""
        if lost := dispatcher.lost_total():  # monitoring may not have seen these losses yet
            self.context.given_up.of(dispatcher.key, dispatcher.channel.name, dispatcher.record).lost = lost
        dispatcher.close()
        self.context.scheduler.forget(dispatcher)
        del self.dispatchers[dispatcher.key]
        others = self._by_channel[dispatcher.channel.channel_id]
        del others[dispatcher.key]
        if not others:
            del self._by_channel[dispatcher.channel.channel_id]
        if type(dispatcher) is QueueGroupDispatcher:
            del self._groups[dispatcher.channel.channel_id, dispatcher.record.durable_name, dispatcher.record.name]
        if keep_counts and dispatcher.counts:
            self.offline_counts[dispatcher.key] = dispatcher.counts
