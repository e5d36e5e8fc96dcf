"""Handles subscribe, unsubscribe and subscription close requests (B80 to B104).

A request is checked against the stored state together with the *unapplied* operations, which are on their way through
the log. It then becomes such an operation itself, and is answered once that is applied.
"""

import logging
from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Final

from google.protobuf.message import DecodeError

from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.progress import succession
from server.broker.delivery.router import DeliveryRouter
from server.broker.ingest.open_batch import LiveChannel
from server.broker.ingest.parser import IngestParser
from server.broker.loading import after_load
from server.broker.requests import subscription_log
from server.broker.requests.partition import CLOSE, SUBSCRIBE, UNSUBSCRIBE, AbandonedInboxes, ChannelRequest, Partition
from server.broker.requests.start_position import last_sent_for
from server.broker.retention.skipped_jobs import SkippedJobs
from server.broker.retention.sweeper import Sweeper
from server.broker.shell import Cancellable
from server.broker.unapplied import AnySubscription, UnappliedChanges
from server.errors import RequestError
from server.nats import reserved
from server.nats.reader import NO_SID, Message
from server.protocol import names, responses, stan_pb2
from server.protocol.stan_pb2 import SubscriptionRequest, SubscriptionResponse, UnsubscribeRequest
from server.protocol.tokens import new_token
from store.entries.message import timestamp_ns
from store.entries.operations import CloseSubscription, Progress, Subscribe, Unsubscribe
from store.errors import CorruptionError, NotLoadedError
from store.machine.state import DurableKey, QueueGroup, Refusal, Result, State, group_key

logger = logging.getLogger(__name__)

SEARCHED_PER_WORK: Final = 200
"""The number of subscriptions that can be searched for an inbox in one unit of the work budget."""

WAIT_MAX_S: Final = 2.0
"""Maximum time that a subscribe request waits to be proposed. By then its client has timed out (B81)."""

_START_POSITIONS = frozenset(stan_pb2.StartPosition.values())


class Subscriptions:
    """Handles subscription requests. The store and `DeliveryRouter` hold the subscriptions themselves."""

    def __init__(
        self,
        context: DeliveryContext,
        parser: IngestParser,
        delivery: DeliveryRouter,
        sweeper: Sweeper,
        unapplied: UnappliedChanges,
        partition: Partition | None,
        *,
        skipped_jobs: SkippedJobs,
        replace_durable: bool,
    ) -> None:
        self.delivery = delivery
        self.sweeper = sweeper
        self.work_queues = sweeper.capacity.work_queues
        self.unapplied = unapplied
        self.partition = partition
        self.skipped_jobs = skipped_jobs
        self.replace_durable = replace_durable
        """Whether a request for a durable that is online closes that durable, instead of being refused (B292)."""
        self.parser = parser
        self.store = context.store
        self.state = unapplied.state
        self.channels = context.channels
        self.batches = context.batches
        self.output = context.output
        self.wall_ns = context.wall_ns
        self.refusal_log = self.channels.refusal_log
        self._postponed: dict[tuple[str, str], Cancellable] = {}
        """The timeouts of the requests that wait for the store or for the log, by client ID and inbox."""

    @property
    def ack_inbox_prefix(self) -> str:
        """The prefix of the subjects to which subscribers send acks. It is the same under every leader (B17)."""
        return f"_INBOX.{self.state.ack_inbox_token}"

    # ---- subscribe

    def subscribe(self, message: Message, received_ns: int = 0) -> None:
        """Handle a client's subscribe request: register the subscription, or reply with an error (B82, B83).

        `received_ns` is the wall clock time at which the request arrived, if it had to wait for the store. Every retry
        passes a time.
        """
        has_just_arrived = not received_ns and message.sid != NO_SID
        received_ns = received_ns or self.wall_ns()
        try:
            request = _validated(message.payload, self.state)
            if self.partition is not None and has_just_arrived:
                self.partition.clients.note_subscribe(request.clientID, request.inbox)
            self._subscribe(message, request, received_ns)
        except NotLoadedError as missing:
            after_load(self.batches.shell, missing.load, self._postpone(message, received_ns))
        except RequestError as error:
            self._refuse(message, error.wire_text)

    def _postpone(self, message: Message, received_ns: int) -> Callable[[], None]:
        """Return a function that retries a subscribe request. Without a call in WAIT_MAX_S, it is refused (B81)."""
        shell = self.batches.shell
        request = SubscriptionRequest.FromString(message.payload)
        key = (request.clientID, request.inbox)
        sender = self.unapplied.client(request.clientID)

        def end(*, is_ready: bool) -> None:
            # Only the first of the retry, the timeout and a close by the client takes effect.
            if self._postponed.get(key) is not timeout:
                return
            self._postponed.pop(key).cancel()
            if not is_ready:
                self._refuse(message, responses.WAITED_TOO_LONG)
            elif self.partition is None and self.unapplied.client(request.clientID) is not sender:
                # The client's next connection must not inherit the request (O1095). With partitioning, `sender` may
                # have been out of date, so the order of arrival decides.
                self._refuse(message, responses.UNKNOWN_CLIENT_ID)
            else:
                self.subscribe(message, received_ns)

        timeout = shell.call_later(WAIT_MAX_S, lambda: end(is_ready=False))
        self._postponed[key] = timeout
        return lambda: end(is_ready=True)

    def _refuse(self, message: Message, text: str) -> None:
        self.refusal_log.subscribe(message, text)
        self._answer(message.reply, text)

    def _refuse_early(self, message: Message, request: SubscriptionRequest) -> None:
        self.refusal_log.early_subscribe(request)
        self._answer(message.reply, responses.INVALID_SUBSCRIPTION_REQUEST)

    def _subscribe(self, message: Message, request: SubscriptionRequest, received_ns: int) -> None:
        if self.partition is not None:
            self._subscribe_partitioned(self.partition, message, request, received_ns)
        elif self.unapplied.client(request.clientID) is None:
            raise RequestError(responses.UNKNOWN_CLIENT_ID, field="clientID", value=request.clientID)
        else:
            self._admit(request, message, self.channels.find_or_create(request.subject), received_ns)

    def _subscribe_partitioned(
        self, partition: Partition, message: Message, request: SubscriptionRequest, received_ns: int
    ) -> None:
        """With partitioning, serve a subscribe request for a local channel once its client is confirmed connected."""
        if not partition.handles_locally(request.subject, ChannelRequest(SUBSCRIBE, message.reply, message.payload)):
            return
        # The client may have given up, with a close request that has overtaken this one (O787).
        if partition.abandoned.has(request.clientID, request.inbox):
            raise RequestError(responses.INVALID_SUBSCRIPTION_REQUEST, field="inbox", value=request.inbox)

        # The client may have reconnected through another server. A subscription that is registered under its earlier
        # connection would end silently with that one, so wait until the registration is known to be current (O793).
        partition.clients.connect_if_missed(request.clientID)
        client = None if request.clientID in self.unapplied.contested else self.unapplied.client(request.clientID)
        if client is None or not (partition.was_registered or partition.registration_check.check_alive(client)):
            later = message if client is None else self._with_fixed_start(message, request)
            partition.registration_check.look_up_soon(request.clientID)
            partition.early_requests.hold(
                request.clientID,
                len(message.payload),
                retry=lambda: self.subscribe(later, self.wall_ns()),
                refuse=lambda: self._refuse_early(message, request),
                always_waits=True,
                channel=request.subject,
            )
            return
        if partition.clients.arrivals.subscribe_precedes(request.clientID, request.inbox, client.digest):
            # The request is from an earlier connection, so nobody reads its inbox (O1095).
            raise RequestError(responses.INVALID_SUBSCRIPTION_REQUEST, field="inbox", value=request.inbox)

        channel = self.channels.find_or_create(request.subject)
        # During a channel move, another copy of the request may have created the subscription (O770).
        known = self.unapplied.subscriptions_of(client) if partition.has_arrived(channel.name) else []
        is_duplicate = any(other.inbox == request.inbox and other.channel_id == channel.channel_id for other in known)
        if not is_duplicate:
            self._admit(request, message, channel, received_ns)

    def _admit(self, request: SubscriptionRequest, message: Message, channel: LiveChannel, received_ns: int) -> None:
        """Create or resume a subscription, if its durable name and the channel's limit allow it."""
        durable = None
        is_resumed = False
        key = (channel.channel_id, request.durableName, request.qGroup)
        if request.qGroup:
            if ":" in request.durableName:
                raise RequestError(responses.INVALID_DURABLE_NAME, field="durableName", value=request.durableName)
            self._refuse_moved(self.state.groups_by_key.get(key))
            is_resumed = self.unapplied.is_offline(key)
        elif request.durableName:
            durable = self._offline_durable((request.clientID, channel.channel_id, request.durableName))
            if durable is None and self._resume_unsubscribed(request, message, channel, received_ns):
                return
            is_resumed = durable is not None

        # Resuming a durable is exempt from the subscription limit (B83).
        if not is_resumed:
            max_subs = self.channels.limits.of(channel.name).max_subs
            if max_subs and not self.unapplied.can_add_subscription(channel.channel_id, max_subs):
                raise RequestError(responses.TOO_MANY_SUBSCRIPTIONS, field="subject", value=channel.name)

        # A resumed durable, or a member of an existing queue group, ignores the requested start position.
        is_joining = self.unapplied.will_exist(key)
        is_new = durable is None and not is_joining
        last_sent = self._visible_start(request, channel, received_ns) if is_new else 0
        subscription_id = self.unapplied.new_subscription_id() if durable is None else durable.subscription_id
        maybe_sent_to = 0
        if is_new and request.durableName and self.channels.limits.of(channel.name).is_work_queue:
            # A work queue may start the durable earlier, so that it gets the jobs that were kept for it (B473).
            last_sent, maybe_sent_to = self.work_queues.begin(
                channel, key, request.clientID, subscription_id, last_sent
            )

        operation = self._operation(request, channel, subscription_id, last_sent, maybe_sent_to)
        self._register(request, message, channel, operation, is_resumed=durable is not None)

    def _refuse_moved(self, durable: AnySubscription | QueueGroup | None) -> None:
        """Refuse to resume a durable that has moved to JetStream, or whose mark is proposed (O1660).

        Only the leader can refuse this: applying a Subscribe clears the mark, as it must for stored log entries.
        """
        if durable is None or isinstance(durable, Subscribe):
            return
        if durable.moved is not None or self.unapplied.may_change_mark(durable):
            raise RequestError(responses.DURABLE_HAS_MOVED, field="durableName", value=durable.durable_name)

    def _resume_unsubscribed(
        self, request: SubscriptionRequest, message: Message, channel: LiveChannel, received_ns: int
    ) -> bool:
        """Resume the durable that a work queue has kept after another client's unsubscribe, if there is one (B477).

        The store identifies a durable by its client ID, so one log entry replaces it with a copy. Returns False if
        there is no such durable, so that the caller must still serve the request.
        """
        former = self.work_queues.unsubscribed(channel, request.durableName)
        if former is None:
            return False
        self._refuse_moved(former)
        if isinstance(former, Subscribe) or former.is_online or self.unapplied.is_ending(former):
            # The copy needs the durable's final acks. They precede this empty operation in the log, so retry after it.
            retry = self._postpone(message, received_ns)
            self.batches.add(Progress(former.subscription_id, 0, 0, ()), lambda _: self.batches.shell.call_soon(retry))
            return True

        subscription_id = self.unapplied.new_subscription_id()
        is_returning = self.work_queues.pass_on(channel, former, request.clientID)
        start, sent_to = self.work_queues.begin(
            channel, group_key(former), request.clientID, subscription_id, former.floor
        )
        last_sent = start if is_returning else former.floor
        operation = self._operation(request, channel, subscription_id, last_sent, sent_to)
        self._register(request, message, channel, operation, is_resumed=True)
        if self.unapplied.registering(channel.channel_id, operation.ack_inbox) is None:
            return True  # it was refused at once

        # Pass the former durable's delivery counts and acks on to the copy, and then remove it.
        self.batches.keep(operation)
        counts = self.channels.offline_counts
        counts[subscription_id] = counts.pop(former.subscription_id, {})
        *copies, removal = succession(former, subscription_id)
        if not is_returning:  # otherwise the other client's acks would hide this one's unfinished jobs
            for copy in copies:
                self.batches.add(copy)
        self.unapplied.end(former.ack_inbox, is_removed=True)
        self.batches.add(removal, lambda _: self.unapplied.ended(former.ack_inbox))
        return True

    def _with_fixed_start(self, message: Message, request: SubscriptionRequest) -> Message:
        """Pin a request's "new only" or "last" start to a sequence, so that it misses nothing while it waits (B126)."""
        if request.startPosition not in (stan_pb2.NewOnly, stan_pb2.LastReceived):
            return message
        channel = self.channels.by_name.get(request.subject)
        fixed = SubscriptionRequest.FromString(message.payload)
        fixed.startSequence = 1 if channel is None else self.resolve_start(request, channel) + 1
        fixed.startPosition = stan_pb2.SequenceStart
        return Message(message.sid, message.subject, message.reply, b"", fixed.SerializeToString())

    def _offline_durable(self, key: DurableKey) -> AnySubscription | None:
        """Return the durable to resume, or None if it does not exist.

        If it is online, the request is refused (B290), or with `replace_durable` the durable is closed first (B292).
        """
        durable = self.unapplied.durable(key)
        if durable is None:
            return None
        self._refuse_moved(durable)
        is_online = isinstance(durable, Subscribe) or durable.is_online
        if is_online and not self.unapplied.is_ending(durable):
            if not self.replace_durable:
                _, _, durable_name = key
                raise RequestError(responses.DUPLICATE_DURABLE, field="durableName", value=durable_name)
            self._end(durable, CloseSubscription(durable.subscription_id), lambda _result: None)
        if isinstance(durable, Subscribe):
            self.batches.keep(durable)
        return durable

    def _operation(
        self,
        request: SubscriptionRequest,
        channel: LiveChannel,
        subscription_id: int,
        last_sent: int,
        maybe_sent_to: int,
    ) -> Subscribe:
        return Subscribe(
            subscription_id=subscription_id,
            channel_id=channel.channel_id,
            client_id=request.clientID,
            inbox=request.inbox,
            ack_inbox=f"{self.ack_inbox_prefix}.{new_token()}",
            durable_name=request.durableName,
            queue_group=request.qGroup,
            max_in_flight=request.maxInFlight,
            ack_wait_s=request.ackWaitInSecs,
            last_sent=last_sent,
            maybe_sent_to=maybe_sent_to,
        )

    def _register(
        self,
        request: SubscriptionRequest,
        message: Message,
        channel: LiveChannel,
        operation: Subscribe,
        *,
        is_resumed: bool,
    ) -> None:
        """Propose a Subscribe operation. Once it is applied, reply to the client and start the delivery."""
        self.unapplied.register(operation)

        def applied(result: Result) -> None:
            self.unapplied.registered(operation)
            if isinstance(result, Refusal):
                self._refuse(message, result.text)
                return

            # The reply precedes the first delivery, and the server is already subscribed to the ack inbox (B80).
            self.output.send(message.reply, SubscriptionResponse(ackInbox=operation.ack_inbox).SerializeToString())

            record = self.state.subscriptions.get(operation.subscription_id)
            if record is None or record.ack_inbox != operation.ack_inbox or not record.is_online:
                return  # a later operation in the same entry ended the subscription
            subscription_log.started(
                self.state, record, channel.name, request, is_resumed=is_resumed, now_ns=self.wall_ns()
            )
            if not self.unapplied.is_ending(operation) and self.channels.get(channel.name) is not None:
                self.delivery.start(record, channel)
                self.skipped_jobs.report(operation)

        self.batches.add(operation, applied, wait_max_s=WAIT_MAX_S)

    def _visible_start(self, request: SubscriptionRequest, channel: LiveChannel, now_ns: int) -> int:
        """Like `resolve_start`, but skip the finished jobs that are kept only for an unsubscribed durable (B477).

        That applies to *workers*, which are durables and queue members. A plain subscription can read every message
        that monitoring reports.
        """
        requested = self.resolve_start(request, channel, now_ns)
        is_worker = request.durableName or request.qGroup
        if requested >= channel.seq or not is_worker:
            return requested
        hidden_to = self.work_queues.hidden_to(channel)
        if hidden_to <= requested:
            return requested

        # Messages younger than `min_age` would be kept anyway, so they stay visible.
        min_age_ns = self.channels.limits.of(channel.name).min_age_ns
        if min_age_ns:
            young = SubscriptionRequest(startPosition=stan_pb2.TimeDeltaStart, startTimeDelta=min_age_ns - 1)
            hidden_to = min(hidden_to, self.resolve_start(young, channel, now_ns))
        return max(requested, hidden_to)

    def resolve_start(self, request: SubscriptionRequest, channel: LiveChannel, now_ns: int = 0) -> int:
        """Return the sequence before a new subscription's first message (B220).

        Messages that are accepted but not yet applied count as part of the channel (B126). A start by time counts back
        from `now_ns` (0 means now), and raises NotLoadedError if the store must first read messages.
        """
        record = self.state.channels_by_id.get(channel.channel_id)

        def first_at_or_after(time_ns: int) -> int:
            applied = 0
            if record is not None:
                seq = self.sweeper.arrivals.first_at_or_after(record, time_ns)
                if seq <= record.last_seq:
                    return seq
                applied = record.last_seq

            # Search the unproposed batches. Messages of the entry in flight cannot be searched, so they count as
            # being at or after `time_ns` (B128).
            for first_seq, messages in self.batches.waiting(channel):
                if timestamp_ns(messages[0]) < time_ns:
                    return first_seq + bisect_left(messages, time_ns, key=timestamp_ns)
            return channel.seq + 1 if time_ns > channel.timestamp_ns else applied + 1

        try:
            last_sent = last_sent_for(
                request,
                first_seq=1 if record is None else record.first_seq,
                last_seq=channel.seq,
                now_ns=now_ns or self.wall_ns(),
                first_at_or_after=first_at_or_after,
            )
        except CorruptionError as error:
            logger.error("Error looking up messages of %s: %s", channel.name, error)  # noqa: TRY400  not a bug
            raise RequestError(
                responses.MESSAGE_UNREADABLE, field="startTimeDelta", value=request.startTimeDelta
            ) from error

        # A subscription never starts at a message that is being removed or has expired (B470, B328).
        first_unexpired = self.channels.expired.get(channel.channel_id, 0)
        return max(last_sent, channel.kept_from - 1, first_unexpired - 1)

    # ---- unsubscribe and close

    def unsubscribe(self, message: Message) -> None:
        """Handle an unsubscribe request, which ends a subscription and deletes a durable (B100, B288)."""
        self._end_request(message, UNSUBSCRIBE)

    def close(self, message: Message) -> None:
        """Handle a subscription close request, which ends a subscription and takes a durable offline (B100, B282)."""
        self._end_request(message, CLOSE)

    def _end_request(self, message: Message, kind: str) -> None:
        reply = message.reply
        try:
            match = self._find(message, kind)
        except RequestError as error:
            self.refusal_log.ending(message, "unsub" if kind == UNSUBSCRIBE else "sub close", error.wire_text)
            self._answer(reply, error.wire_text)
            return
        if match is None:
            return

        subscription, channel = match
        # A work queue may turn an unsubscribe into a close, so that the durable keeps its jobs (B477).
        is_removed = kind == UNSUBSCRIBE and self.work_queues.release(subscription, channel)
        operation_type = Unsubscribe if is_removed else CloseSubscription
        self._end(
            subscription,
            operation_type(subscription.subscription_id),
            lambda result: self._answer(reply, result.text if isinstance(result, Refusal) else ""),
        )

    def _find(self, message: Message, kind: str) -> tuple[AnySubscription, LiveChannel] | None:
        """Return the subscription that an unsubscribe or close request refers to, and its channel.

        Return None if, with partitioning, another server handles its channel. Raises RequestError if the request is
        malformed, or its channel, subscription or client ID does not match (B101).
        """
        try:
            request = UnsubscribeRequest.FromString(message.payload)
        except DecodeError:
            raise RequestError(responses.INVALID_UNSUBSCRIBE, field="payload", value=message.payload[:64]) from None

        timeout = self._postponed.pop((request.clientID, request.inbox), None)
        if timeout is not None:
            timeout.cancel()  # the client has given up its subscribe request

        channel_request = ChannelRequest(kind, message.reply, message.payload)
        if self.partition is not None:
            is_local = self.partition.handles_locally(request.subject, channel_request)
            if kind == CLOSE and not message.reply:
                # stan.go sends this after a subscribe timeout, and it can overtake the subscribe request (O787).
                self.partition.abandoned.add(request.clientID, request.inbox)
                # Repeating it is harmless, so it is served here even if a channel move has taken it too.
                is_local = self.partition.has(request.subject) and self.channels.get(request.subject) is not None
            if not is_local:
                return None

        channel = self.channels.get(request.subject)
        if channel is None:
            raise RequestError(responses.UNKNOWN_CHANNEL, field="subject", value=request.subject)

        # Match by ack inbox, or else by delivery inbox. If several subscriptions match, use the latest (B89, B100).
        record = self._by_ack_inbox(channel.channel_id, request.inbox)
        if record is None:
            self.parser.charge(self.unapplied.count_in(channel.channel_id) // SEARCHED_PER_WORK)
            record = self.unapplied.latest_with_inbox(channel.channel_id, request.inbox)
            if record is None:
                raise RequestError(responses.INVALID_SUBSCRIPTION, field="inbox", value=request.inbox)
        if record.client_id != request.clientID:
            raise RequestError(responses.UNKNOWN_CLIENT_ID, field="clientID", value=request.clientID)
        return record, channel

    def close_abandoned(self, channel_id: int, abandoned: AbandonedInboxes) -> Iterator[None]:
        """After a channel has moved here, close the subscriptions whose clients timed out while subscribing (O787)."""
        for subscription in self.unapplied.known_in(channel_id):
            if subscription is not None and abandoned.has(subscription.client_id, subscription.inbox):
                is_open = self._by_ack_inbox(channel_id, subscription.ack_inbox) is subscription
                if is_open:
                    self._end(subscription, CloseSubscription(subscription.subscription_id), lambda _result: None)
            yield

    def _by_ack_inbox(self, channel_id: int, ack_inbox: str) -> AnySubscription | None:
        """Return the subscription with this ack inbox if it is online or being registered, and is not ending."""
        record: AnySubscription | None = self.unapplied.registering(channel_id, ack_inbox)
        if record is None:
            window = self.parser.ack_subjects.get(ack_inbox.encode())
            if window is None or window.channel.channel_id != channel_id:
                return None
            record = self.state.subscriptions[window.subscription_id]
        return None if self.unapplied.is_ending(record) else record

    def _end(
        self, subscription: AnySubscription, operation: Unsubscribe | CloseSubscription, done: Callable[[Result], None]
    ) -> None:
        """Stop delivery now, and replicate the unsubscribe or close `operation` with the latest acks (B352)."""
        if isinstance(subscription, Subscribe):
            self.batches.keep(subscription)
        cost = 1 + self.delivery.begin_ending(subscription, is_clean=True)
        ack_inbox = subscription.ack_inbox  # saved here, because resuming a durable replaces it
        is_removed = isinstance(operation, Unsubscribe) or not subscription.durable_name
        self.unapplied.end(ack_inbox, is_removed=is_removed)

        def applied(result: Result) -> None:
            self.unapplied.ended(ack_inbox)
            self.delivery.ended(subscription, is_removed=is_removed)
            if not isinstance(result, Refusal):
                subscription_log.ended(self.state, [subscription], is_unsubscribe=isinstance(operation, Unsubscribe))
            done(result)

        self.batches.add(operation, applied, cost=cost)

    # ---- replies

    def _answer(self, reply: bytes, text: str) -> None:
        self.output.send(reply, SubscriptionResponse(error=text).SerializeToString())


def _exists(request: SubscriptionRequest, state: State) -> bool:
    """Return whether the requested durable or queue group exists, which exempts its name from the length limit."""
    channel = state.channels.get(request.subject)
    if channel is None:
        return False
    if request.qGroup:
        return (channel.channel_id, request.durableName, request.qGroup) in state.groups_by_key
    return (request.clientID, channel.channel_id, request.durableName) in state.durables


def _validated(payload: bytes, state: State) -> SubscriptionRequest:
    """Decode and validate a subscribe request (B82), including its inbox and names (B85, B66).

    The naming rules do not apply to channels, durables and queue groups that already exist in `state`.
    """
    try:
        request = SubscriptionRequest.FromString(payload)
    except DecodeError:
        raise RequestError(responses.INVALID_SUBSCRIPTION_REQUEST, field="payload", value=payload[:64]) from None

    # The client sees only the first error, so the order of these checks is part of the protocol (B82).
    if not request.clientID:
        raise RequestError(responses.CLIENT_ID_MISSING, field="clientID", value="")
    if request.ackWaitInSecs < 1:
        raise RequestError(responses.INVALID_ACK_WAIT, field="ackWaitInSecs", value=request.ackWaitInSecs)
    if request.maxInFlight < 1:
        raise RequestError(responses.INVALID_MAX_IN_FLIGHT, field="maxInFlight", value=request.maxInFlight)
    if request.startPosition not in _START_POSITIONS:
        raise RequestError(responses.INVALID_START_POSITION, field="startPosition", value=request.startPosition)
    if not (names.is_channel(request.subject) or request.subject in state.channels):
        raise RequestError(responses.INVALID_SUBJECT, field="subject", value=request.subject)
    if not names.is_inbox(request.inbox) or reserved.refuses(request.inbox):
        raise RequestError(responses.INVALID_SUBSCRIPTION_REQUEST, field="inbox", value=request.inbox)
    do_names_fit = names.fits(request.durableName) and names.fits(request.qGroup)
    if not (do_names_fit or _exists(request, state)):
        raise RequestError(responses.INVALID_SUBSCRIPTION_REQUEST, field="durableName", value=request.durableName)
    return request
