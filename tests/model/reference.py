"""The reference model of the delivery rules: a slow model of channels, clients, subscriptions and queue groups.

The model is written from the specification only. It receives every operation and every message that the server sent, in
order, each with its wall-clock time in nanoseconds. A forbidden event, or a required event that is missing, raises
DisagreementError with the number of the rule.

Deadlines are intervals `low..high` that cover every choice the rules allow, plus SLACK_NS. Only a disturbed
subscription with `max_deliveries` or a backoff has no deadlines: see `Model.disturb`.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from server.protocol.dead_letter import DeadLetter
from server.protocol.stan_pb2 import MsgProto
from tests.model import durables, plain
from tests.model.attempts import Attempts, Listener, Place
from tests.model.groups import Group
from tests.model.ordered import OrderedGroup
from tests.model.pauses import Pauses
from tests.model.rules import (
    PROGRESS_NS,
    SLACK_NS,
    STALL_NS,
    Channel,
    Client,
    Condition,
    DisagreementError,
    Rules,
    Subscription,
    Survived,
    latest_expiry,
)  # fmt: skip


@dataclass
class Model:
    """The state that the server should have at `now_ns`."""

    rules: Rules
    now_ns: int
    clients: dict[str, Client] = field(default_factory=dict)
    channels: dict[str, Channel] = field(default_factory=dict)
    subscriptions: list[Subscription] = field(default_factory=list)
    """The online subscriptions, including all queue members, and the offline durables."""
    groups: dict[tuple[str, str, str], Group] = field(default_factory=dict)
    is_connected: bool = True
    has_room: bool = True
    """Whether the connection's buffer accepts deliveries. Requests and responses are unaffected."""
    opened_ns: int = 0
    """When the connection's state last changed. Deliveries that became due while it was closed are late (B236)."""
    held_since_ns: int | None = None
    """The time since which commits have been blocked."""
    released_ns: int = 0
    """When commits were last unblocked."""
    pauses: Pauses = field(default_factory=Pauses)
    attempts: Attempts = field(init=False)

    def __post_init__(self) -> None:
        self.attempts = Attempts(self.rules.max_deliveries, is_enabled=self.rules.judges_expiry)
        self.attempts.advance(self.now_ns)

    # ---- clients (B340 to B345)

    def connect(self, client_id: str) -> None:
        self.clients[client_id] = Client(
            client_id, self.now_ns + self.rules.heartbeat_ns, self.rules.heartbeat_timeout_ns
        )

    def end_client(self, client_id: str) -> None:
        """Remove a client that closed or timed out. Its subscriptions are closed, not unsubscribed (B345)."""
        for subscription in self.online():
            if subscription.client_id == client_id:
                self.end(subscription, is_unsubscribe=False)
        del self.clients[client_id]

    def changed(self, client_id: str, condition: Condition) -> None:
        """Record the true condition of a client."""
        self.attempts.changed(client_id, condition)
        if (client := self.clients.get(client_id)) is not None:
            client.condition, client.changed_ns = condition, self.now_ns

    def heartbeat_sent(self, client_id: str) -> None:
        client = self.clients[client_id]
        if abs(self.now_ns - client.heartbeat_due_ns) > SLACK_NS or client.heartbeat_sent_ns:
            raise DisagreementError(f"B340 heartbeat of {client} at {self.now_ns}")
        client.heartbeat_sent_ns = self.now_ns

    def heartbeat_answered(self, client_id: str) -> None:
        """Record a timely reply, which resets the failure count (B342). A late reply does not count (B340)."""
        client = self.clients.get(client_id)
        if client is not None and client.heartbeat_sent_ns:
            self.sign_of_life(client)
            client.heartbeat_ended(self.now_ns + self.rules.heartbeat_ns)

    def heartbeat_failed(self, client_id: str) -> None:
        """Record a heartbeat that timed out or got "no responders" (B341)."""
        client = self.clients[client_id]
        client.heartbeat_ended(self.now_ns + self.rules.heartbeat_ns)
        client.failures += 1
        self._fail(client)
        if client.failures > self.rules.heartbeat_failures:
            self.end_client(client_id)

    def _heartbeats_until(self, now_ns: int) -> None:
        """Account for the unanswered heartbeats strictly before `now_ns`."""
        while True:
            waiting: list[tuple[int, Client]] = []
            for client in self.clients.values():
                if not client.heartbeat_sent_ns and not self.is_connected and client.heartbeat_due_ns <= now_ns:
                    client.heartbeat_sent_ns = (
                        client.heartbeat_due_ns
                    )  # it is sent while disconnected, so no event reports it
                if client.heartbeat_sent_ns:
                    waiting.append((client.heartbeat_sent_ns + self.rules.heartbeat_timeout_ns, client))
            if not waiting:
                return
            due_ns, client = min(waiting, key=lambda pair: pair[0])
            if due_ns >= now_ns:
                return
            self.now_ns = due_ns
            self.attempts.advance(due_ns)
            self.heartbeat_failed(client.client_id)

    # ---- probes (B450 to B452)

    def probe_sent(self, client_id: str) -> None:
        if (client := self.clients.get(client_id)) is not None:
            client.probed_ns, client.unanswered = self.now_ns, client.unanswered + 1
            client.asked_ns = client.asked_ns or self.now_ns

    def probe_answered(self, client_id: str) -> None:
        self._heartbeats_until(self.now_ns + 1)  # the probe may be due to a timeout at this very moment
        if (client := self.clients.get(client_id)) is not None:
            self.sign_of_life(client)
            if client.unanswered > 1:  # only now does the server learn when the outage ended
                self.attempts.blur(client_id)
            client.forget_probes(self.now_ns)

    def probe_bounced(self, client_id: str) -> None:
        if (client := self.clients.get(client_id)) is not None:
            self._fail(client)

    def delivery_bounced(self, inbox: str) -> None:
        for one in self.online():
            if one.inbox == inbox:
                one.bounces += 1
                one.bounced_ns = one.bounced_ns or self.now_ns
                self.disturb(self.place(one))
                one.recall(self.clients[one.client_id], self.now_ns)

    def sign_of_life(self, client: Client, *, is_answer: bool = True) -> None:
        """Record a probe or heartbeat reply, an ack or a message request.

        The client is then no longer failing (B450).
        """
        self._note_unreachable()
        if client.is_failing(self.now_ns) and (client.has_missed_probe(self.now_ns) or not is_answer):
            self.attempts.outage(client.client_id)
        client.revive(self.now_ns)
        for one in self.subscriptions:
            if one.client_id == client.client_id:
                one.traced, one.bounces, one.bounced_ns = [], 0, 0

    def _fail(self, client: Client) -> None:
        client.failing_ns = client.failing_ns or self.now_ns
        for one in self.online():
            if one.client_id == client.client_id:
                one.recall(client, self.now_ns)

    def _note_unreachable(self) -> None:
        """Mark the subscriptions and queue groups of clients that may be failing as disturbed."""
        for group in self.groups.values():
            group.observe(self.clients, self.now_ns)
        online = [(one.client_id, self.place(one)) for one in self.online() if self.rules.judges_expiry]
        latest_ns = dict.fromkeys(self.clients, 0)
        for client_id, place in online:
            client = self.clients[client_id]
            is_awaited = 0 < client.asked_ns < self.now_ns  # B453: redeliveries wait for its answer
            if is_awaited or client.reachable_since(self.now_ns) == self.now_ns:
                self.attempts.blur(client_id, is_lost=True)
                self.disturb(place)
            if place.disturbed_ns > latest_ns[client_id] and place.pending:
                latest_ns[client_id] = place.disturbed_ns
        for client_id, place in online:  # B455: a trial pauses the other subscriptions of its client
            place.disturbed_ns = max(place.disturbed_ns, latest_ns[client_id])

    def disturb(self, place: Subscription | Group) -> None:
        """Record that deliveries may have been lost or interrupted, which permits suspects and trials (B453 to B456).

        With `max_deliveries` or a backoff, the order and time of redeliveries are then unconstrained until nothing is
        pending. `attempts` still checks the dead letters, and `_settle_disturbed` checks that there is progress.
        """
        if self.rules.judges_expiry:
            place.disturbed_ns = self.now_ns

    # ---- channels (see also `retention`)

    def channel(self, name: str) -> Channel:
        """Find or create a channel, and start its inactivity timer (B338)."""
        return self.channels.setdefault(name, Channel(name, self.now_ns, max_age_ns=self.rules.max_age_ns))

    def consumers(self, channel: Channel) -> list[Subscription | Group]:
        """Return the channel's queue groups and other subscriptions, online or not."""
        singles = [one for one in self.subscriptions if not one.group_name]
        return [one for one in [*singles, *self.groups.values()] if one.channel is channel]

    # ---- subscriptions (B220, B280 to B290, B330, B350)

    def online(self) -> list[Subscription]:
        return [one for one in self.subscriptions if one.is_online]

    def durable(self, client_id: str, channel: str, name: str) -> Subscription | None:
        """Find a durable by its client ID, channel and name (B280). An unsubscribed one fits any client (B477)."""
        for one in self.subscriptions:
            if name and one.key == (channel, name, "") and (one.client_id == client_id or one.is_unsubscribed):
                return one
        return None

    def group_of(self, one: Subscription) -> Group:
        return self.groups[one.channel.name, one.durable, one.group_name]

    def place(self, one: Subscription) -> Subscription | Group:
        """Return the owner of the delivery position: the subscription or its queue group."""
        return self.group_of(one) if one.group_name else one

    def refusal(self, client_id: str, channel: str, durable: str, group: str = "") -> str:
        """Return the error that a subscribe request must get, or "" if it must succeed (B82.8, B83.3, B83.6)."""
        if client_id not in self.clients:
            return "stan: unknown clientID"
        self.channel(channel)  # B84: the channel is created even if the request is refused
        resumed = None if group else self.durable(client_id, channel, durable)
        if resumed is not None:
            return "stan: duplicate durable registration" if resumed.is_online else ""
        if group and (channel, durable, group) in self.groups and not self.groups[channel, durable, group].members:
            return ""
        # Offline durables count, too, and so do offline groups (B330).
        taken = sum(one.channel.name == channel for one in self.subscriptions)
        taken += sum(one.channel.name == channel and not one.members for one in self.groups.values())
        return "too many subscriptions per channel" if taken >= self.rules.max_subs > 0 else ""

    def subscribe(self, request: Subscription, start: str, value: int) -> Subscription:
        """Create a subscription, or resume a durable with its progress and counts but new options (B283)."""
        self._note_unreachable()
        request.joined_ns = self.now_ns
        self.attempts.subscribed(request.inbox, Listener(request.client_id, request.key, request.ack_wait_ns))
        if request.group_name:
            return self._join(request, start, value)
        resumed = self.durable(request.client_id, request.channel.name, request.durable)
        if resumed is None:
            self._begin(request, start, value)
            self.subscriptions.append(request)
            self.attempts.created(request.key)
            return request
        if durables.replace(resumed, request, self.consumers(request.channel), self.rules):
            self.subscriptions = [*(one for one in self.subscriptions if one is not resumed), request]
            self.attempts.created(request.key)
            return request
        resumed.inbox, resumed.max_in_flight, resumed.ack_wait_ns = (
            request.inbox, request.max_in_flight, request.ack_wait_ns
        )  # fmt: skip
        durables.pass_on(resumed, request.client_id, self.consumers(request.channel), self.rules)
        resumed.is_online = True
        resumed.traced, resumed.bounces, resumed.bounced_ns = [], 0, 0
        for pending in resumed.pending.values():
            pending.resume(self.now_ns, resumed.ack_wait_ns)
        resumed.first_pass = [] if self.rules.judges_expiry else resumed.overdue(self.now_ns)  # B284
        self.disturb(resumed)
        return resumed

    def _begin(self, place: Subscription | Group, start: str, value: int) -> None:
        asked = place.channel.start(start, value, self.now_ns)
        others = self.consumers(place.channel)
        if place.durable or isinstance(place, Group):
            asked = max(asked, durables.first_visible(place.channel, others, self.rules, self.now_ns))
        durables.begin(place, asked, others, self.rules)

    def _join(self, member: Subscription, start: str, value: int) -> Subscription:
        """Add a queue member. The first one determines where the queue group starts (B303, B222)."""
        key = (member.channel.name, member.durable, member.group_name)
        if key not in self.groups:
            self.attempts.created(key)
            group = (OrderedGroup if self.rules.single_active else Group)(
                member.channel, member.durable, member.group_name, is_judged=self.rules.judges_expiry
            )
            self._begin(group, start, value)
            self.groups[key] = group
        if not self.groups[key].members:
            self.disturb(self.groups[key])
        self.groups[key].join(member, self.now_ns)
        self.subscriptions.append(member)
        return member

    def end(self, subscription: Subscription, *, is_unsubscribe: bool) -> None:
        """End a subscription (B350). The inactivity timer starts when the last online one ends (B338, B353)."""
        self._note_unreachable()
        self.disturb(self.place(subscription))
        subscription.is_unsubscribed = is_unsubscribe
        consumers = self.consumers(subscription.channel)
        is_deleted = is_unsubscribe and durables.unsubscribe(self.place(subscription), consumers, self.rules)
        self.attempts.ended(subscription.inbox)
        for pending in subscription.pending.values():
            pending.promise(*(max(one, 0) for one in pending.promises), logged_from_ns=self.now_ns)
            pending.hand_over(self.now_ns, self.now_ns, self.now_ns)
        if subscription.group_name:
            group = self.group_of(subscription)
            group.leave(subscription, self.now_ns)
            if not group.members and (is_deleted or not group.durable):
                del self.groups[group.key]
        subscription.is_online = False
        subscription.first_pass = []
        subscription.channel.active_ns = self.now_ns
        if is_deleted or not subscription.durable or subscription.group_name:
            self.subscriptions.remove(subscription)
        if not any(one.client_id == subscription.client_id for one in self.online()):
            self.clients[subscription.client_id].forget_probes(self.now_ns)

    def acted(self, subscription: Subscription, restarted: dict[int, int]) -> None:
        """Record an ack or message request as a sign of life, and extend the ack waits that it may have restarted."""
        self.sign_of_life(self.clients[subscription.client_id], is_answer=False)
        subscription.active_ns = self.now_ns
        if isinstance(place := self.place(subscription), OrderedGroup):
            place.acted(subscription, self.now_ns)
        self._note_progress(self.place(subscription))
        for other, earliest_ns in restarted.items():
            if (pending := subscription.pending.get(other)) is not None:
                pending.low = max(pending.low, earliest_ns)
                pending.high = max(pending.high, latest_expiry(self.now_ns, subscription.ack_wait_ns))

    def ack(self, subscription: Subscription, seq: int) -> None:
        """Acknowledge exactly this sequence if it is pending, and otherwise do nothing (B245, B246, B252)."""
        self.acted(subscription, self.attempts.restart_behind(subscription.inbox, seq))
        if 0 < seq < self.place(subscription).next_seq:
            self.attempts.claimed(subscription.inbox, seq)
        self.attempts.acked(subscription.inbox, seq)
        if subscription.group_name:
            self.group_of(subscription).ack(seq, self.now_ns)
            return
        if subscription.is_online and seq in subscription.pending:
            subscription.unlogged[seq] = subscription.pending.pop(seq)
            subscription.acked[seq] = self.now_ns
            subscription.first_pass = [one for one in subscription.first_pass if one != seq]  # B270

    def moved(self, letter: DeadLetter, data: bytes) -> Subscription | Group | None:
        """Record a stored dead letter and return its subscription or queue group (B276, B277).

        The message must not be redelivered there. Returns None if it was acknowledged in the meantime.
        """
        seq, channel = letter.sequence, self.channels[letter.channel]
        if data != channel.datas[seq]:
            raise DisagreementError(f"B276 {letter}: published was {channel.datas[seq]!r}")
        key = (letter.channel, letter.durable, letter.group)
        self.pauses.check_dead_letter(key, seq)
        self.attempts.given_up(key, seq)
        groups = [one for one in self.groups.values() if letter.group and one.key == key]
        singles = [one for one in self.subscriptions if (one.channel.name, one.durable, one.group_name) == key]
        places: list[Subscription | Group] = [*groups, *([] if letter.group else singles)]
        holders = [(place, place.holder(seq) if isinstance(place, Group) else place) for place in places]
        found = [(place, one) for place, one in holders if one is not None and one.is_online and seq in one.pending]
        if found:
            ((place, holder),) = found
            self._note_progress(place)
            pending = holder.pending.pop(seq)
            if self.now_ns < pending.requested_ns - SLACK_NS and not pending.is_rejected:
                raise DisagreementError(f"B275 B461 {letter} at {self.now_ns}: not due before {pending.requested_ns}")
            holder.first_pass = [one for one in holder.first_pass if one != seq]
            place.acked[seq] = 0  # so long ago that no crash undoes it
            if isinstance(place, Group):
                place.gave_up_ns = self.now_ns
            return place
        if self.held_since_ns is None or not any(one.acked.get(seq, 0) >= self.held_since_ns for one in places):
            raise DisagreementError(f"B276 {letter} at {self.now_ns}: it is not pending: {places}")
        return None

    # ---- pauses (see also `pauses`)

    def pause(self, key: Place) -> None:
        self.pauses.paused.add(key)
        self.attempts.excuse(key)

    def resume(self, key: Place) -> None:
        """End a pause. The messages that became due during it are due now, and the inactivity timer starts (B503)."""
        self._note_unreachable()
        self.pauses.resume(key, self.now_ns)
        channel = self.channels[key[0]]
        channel.active_ns = self.now_ns
        for place in (one for one in self.consumers(channel) if one.key == key):
            self.disturb(place)
            for pending in place.pending.values():
                pending.high = max(pending.high, self.now_ns)
                pending.is_overdue_after_pause = pending.low - SLACK_NS <= self.now_ns or not self.is_open
            if isinstance(place, Group):
                place.resumed(self.now_ns)

    def _sendable_since(self, place: Subscription | Group) -> int:
        """Return when the connection's state last changed, or the service was resumed, whichever is later."""
        return max(self.opened_ns, self.pauses.resumed_ns.get(place.key, 0))

    def _overdue(self, place: Subscription | Group) -> list[int]:
        """Return the messages that are certainly due for a redelivery which nothing can delay."""
        members = place.members if isinstance(place, Group) else [place]
        if not all(self.clients[one.client_id].is_responsive(self.now_ns) for one in members):
            return []
        return [
            seq
            for seq, one in place.pending.items()
            if one.high <= self.now_ns and not one.may_be_last and place.channel.must_redeliver(seq, self.now_ns)
        ]

    # ---- what the server sent

    def saw(self, inbox: str, message: MsgProto, condition: Condition, *, has_reply: bool) -> None:
        """Record a delivery to a client in the given condition, and raise if the rules forbid it now."""
        seq, is_redelivered, count = message.sequence, message.redelivered, message.redeliveryCount
        shown = f"{inbox} got {seq} flag={is_redelivered} count={count} at {self.now_ns}"
        found = [one for one in self.online() if one.inbox == inbox]
        if not found:
            raise DisagreementError(f"B239 {shown}: the subscription has ended or never was")
        subscription = found[0]
        channel = subscription.channel
        if not self.is_open:
            raise DisagreementError(f"B236 {shown}: the connection takes nothing")
        self.pauses.check_delivery(subscription.key, shown)
        if not channel.first_on_its_way(self.now_ns) <= seq <= channel.last:
            raise DisagreementError(f"B235 {shown}: stored is {channel.first}..{channel.last}")
        if (message.data, message.timestamp) != (channel.datas[seq], channel.timestamps[seq]):
            raise DisagreementError(f"R2 {shown}: published was {channel.datas[seq]!r} at {channel.timestamps[seq]}")
        if is_redelivered != (count > 0):
            raise DisagreementError(f"B272 {shown}")
        self._note_unreachable()
        self._note_progress(self.place(subscription))
        client = self.clients[subscription.client_id]
        if client.is_failing(self.now_ns) and 0 < subscription.bounced_ns < self.now_ns:
            raise DisagreementError(f"B451 {shown}: the subscriber is absent")
        if not has_reply and (self.rules.max_deliveries or client.is_failing(self.now_ns)):
            raise DisagreementError(f"B451 {shown}: it has no reply subject")
        subscription.traced += [seq] * has_reply
        if isinstance(place := self.place(subscription), OrderedGroup) and place.active != inbox:
            self.attempts.replaced(inbox)
            self.disturb(place)
        self.attempts.sent(inbox, seq, condition, self.rules.backoff(count))
        if isinstance(place, OrderedGroup) and self.attempts.may_be_suspect(place.key, seq):
            place.suspects.add(seq)
        self._saw_delivery(subscription, seq, count, shown)
        subscription.pending[seq].may_be_last = self.attempts.may_be_last(subscription.key, seq)

    def _saw_delivery(self, one: Subscription, seq: int, count: int, shown: str) -> None:
        """Check the order, time and count of a delivery. Redelivery counts belong to the queue group (B271)."""
        place, now_ns = self.place(one), self.now_ns
        pending = place.pending.get(seq)
        if pending is None:
            self._check_first_count(place, seq, count, shown)
            if self.pauses.resumed_ns.get(place.key) == now_ns and (overdue := self._overdue(place)):
                raise DisagreementError(f"B500 {shown}: after the pause, it must first get {overdue}")
            if isinstance(place, Group):
                place.saw_new(one, seq, self.clients, now_ns, shown)
            else:
                plain.saw_new(one, seq, now_ns, shown)
            one.pending[seq].count = count
            return
        if isinstance(place, Group):
            place.saw_again(one, seq, self.clients, now_ns, self._sendable_since(place), shown)
        else:
            if not (one.disturbed_ns or seq in one.first_pass):
                self._pass_deadlines(one, seq)
            plain.saw_again(one, seq, self.clients[one.client_id], now_ns, shown, is_judged=self.rules.judges_expiry)
        pending.take_count(count, self.rules.max_deliveries, shown)
        self._redelivered(one, seq, shown)

    def _redelivered(self, one: Subscription, seq: int, shown: str) -> None:
        pending, backoff_ns = one.pending[seq], self.rules.backoff(one.pending[seq].count)
        if self.now_ns < pending.requested_ns - SLACK_NS:
            raise DisagreementError(f"B275 B461 to B464 {shown}: it is not due before {pending.requested_ns}")
        is_short_last = backoff_ns < one.ack_wait_ns and self.attempts.may_be_last(one.key, seq)
        is_certain = not (self.place(one).disturbed_ns or is_short_last)
        pending.redelivered(one.ack_wait_ns, self.now_ns, backoff_ns, is_certain=is_certain)

    def _note_progress(self, place: Subscription | Group) -> None:
        if place.disturbed_ns:
            self.disturb(place)

    def _check_first_count(self, place: Subscription | Group, seq: int, count: int, shown: str) -> None:
        """Check that a first delivery is not marked redelivered, unless it may have been sent before (B243, B394)."""
        allowed: tuple[int, ...] = (0,)
        if seq in place.sent or seq in place.repeats:  # before a crash that lost the record, or to another durable
            allowed = (1,)
        elif seq <= place.maybe_sent_to:
            allowed = (0, 1)
        if count not in allowed:
            raise DisagreementError(f"B243 B394 {shown}: count must be in {allowed}")

    # ---- time

    def advance(self, now_ns: int) -> None:
        """Advance the time to `now_ns` and apply its effects on clients."""
        self._heartbeats_until(now_ns)
        self.now_ns = now_ns
        self.attempts.advance(now_ns)
        if not self.is_open or self.held_since_ns is not None:
            self.attempts.blur()

    def settle(self) -> None:
        """Raise if an action that the server should have taken by now is missing."""
        self._heartbeats_until(self.now_ns + 1)
        for client in self.clients.values():
            if self.is_connected and not client.heartbeat_sent_ns and client.heartbeat_due_ns + SLACK_NS < self.now_ns:
                raise DisagreementError(f"B340 no heartbeat for {client} at {self.now_ns}")
        if self.held_since_ns is None:
            for channel in self.channels.values():
                is_used = any(one.channel is channel for one in self.online())
                is_used |= self.pauses.has_any(channel.name)  # B503
                channel.settle(self.rules, self.now_ns, self.released_ns, is_used=is_used)
        self._note_unreachable()
        if self.is_open:
            for subscription in self.online():
                if subscription.group_name:
                    continue
                subscription.check_probed(self.clients[subscription.client_id], self.now_ns, self.opened_ns)
                if subscription.key in self.pauses.paused:
                    continue
                if subscription.disturbed_ns:
                    self._settle_disturbed(subscription)
                elif not subscription.may_be_absent(self.clients[subscription.client_id], self.now_ns):
                    self._settle_subscription(subscription)
            for group in self.groups.values():
                group.committed_ns = self._committed_ns
                if group.key in self.pauses.paused:
                    continue
                if not group.disturbed_ns:
                    is_held = self.held_since_ns is not None
                    group.settle(self.clients, self.now_ns, opened_ns=self._sendable_since(group), is_held=is_held)
                elif group.members:
                    self._settle_disturbed(group)

    def _settle_disturbed(self, place: Subscription | Group) -> None:
        """Check that a disturbed consumer sends, acknowledges or gives up at least one message in every ack wait."""
        if not place.pending and max(place.next_seq, place.channel.first) > place.channel.last:
            place.disturbed_ns = 0
            return
        delayed_ns = max((one.high for one in place.pending.values() if one.promises != {0}), default=0)
        since_ns = max(place.disturbed_ns, self._sendable_since(place), self._committed_ns, delayed_ns)
        if self.now_ns - since_ns > max(one.ack_wait_ns for one in self.online()) + STALL_NS:
            raise DisagreementError(f"B455 at {self.now_ns}: no progress since {since_ns}: {place}")

    @property
    def _committed_ns(self) -> int:
        """The time until which commits were blocked, so that a due message may not have become a dead letter."""
        return self.released_ns if self.held_since_ns is None else self.now_ns

    def _settle_subscription(self, subscription: Subscription) -> None:
        if subscription.waiting_first():
            raise DisagreementError(f"B284 B363 at {self.now_ns}: not sent: {subscription}")
        subscription.first_pass = []
        for seq in list(subscription.pending):
            self._pass_deadlines(subscription, seq)
        expected = max(subscription.next_seq, subscription.channel.first)
        has_new = expected <= subscription.channel.last and len(subscription.pending) < subscription.max_in_flight
        if has_new and self.held_since_ns is None:
            raise DisagreementError(f"B230 B232 at {self.now_ns}: {expected} not sent: {subscription}")

    def _pass_deadlines(self, subscription: Subscription, seq: int) -> None:
        reachable_ns = self.clients[subscription.client_id].reachable_since(self.now_ns)
        able_ns = max(self._sendable_since(subscription), reachable_ns)
        plain.pass_deadlines(subscription, seq, self.now_ns, able_ns=able_ns, committed_ns=self._committed_ns)

    # ---- the connection

    @property
    def is_open(self) -> bool:
        """Whether the NATS connection can accept deliveries."""
        return self.is_connected and self.has_room

    def set_open(self, *, is_connected: bool, has_room: bool) -> None:
        """Record a change of the NATS connection's state. Deliveries before a reconnect may have been lost (B453)."""
        self._note_unreachable()
        was_open, is_reconnect = self.is_open, is_connected and not self.is_connected
        for subscription in self.online() if is_connected != self.is_connected else ():
            self.disturb(self.place(subscription))
        if is_connected != self.is_connected:
            self.attempts.outage()
        self.is_connected, self.has_room = is_connected, has_room
        if was_open != self.is_open:
            self.opened_ns = self.now_ns
        for client in self.clients.values() if is_reconnect else ():
            client.reconnected(self.now_ns)
        for group in (one for one in self.groups.values() if isinstance(one, OrderedGroup)):
            group.opened_ns = self._sendable_since(group)
            if is_reconnect:
                group.reconnected(self.now_ns, self.rules.heartbeat_timeout_ns)

    # ---- restart (B360 to B369, B394)

    def restarted(self, survived: Iterable[Survived], *, is_clean: bool, stopped_ns: int, now_ns: int) -> None:
        """Record that the server, down since `stopped_ns`, serves again.

        Raises if the recovered progress is invalid.
        """
        self.now_ns = now_ns
        certain_ns = stopped_ns - PROGRESS_NS if self.held_since_ns is None else self.held_since_ns - PROGRESS_NS
        self.attempts.restarted(stopped_ns + 1 if is_clean else certain_ns, now_ns)
        self.attempts.advance(now_ns)
        by_place = {id(one.subscription): one for one in survived}
        singles = [one for one in self.subscriptions if not one.group_name]
        if by_place.keys() != {id(one) for one in [*singles, *self.groups.values()]}:
            raise DisagreementError(f"B360 survived: {list(by_place.values())}, before: {singles} {self.groups}")
        self.is_connected = self.has_room = True
        self.held_since_ns = None
        for client in self.clients.values():
            self.sign_of_life(client)  # B365
            client.forget_probes(now_ns)
            client.heartbeat_ended(self.now_ns + self.rules.heartbeat_ns)
        for channel in self.channels.values():
            channel.active_ns = self.now_ns  # B338
        for place in [*singles, *self.groups.values()]:
            progress = by_place[id(place)]
            self.disturb(place)
            is_online = bool(place.members) if isinstance(place, Group) else place.is_online
            certain_ns_here = stopped_ns + 1  # B424: nothing may be missing
            if is_online and not is_clean:
                certain_ns_here = certain_ns
                place.maybe_sent_to = max(place.maybe_sent_to, place.channel.last)
            progress.check(certain_ns_here)
            if isinstance(place, Group):
                place.recovered(
                    progress.last_sent, progress.held, now_ns, certain_ns_here, self.rules.heartbeat_timeout_ns
                )
            else:
                self._recover(place, progress, certain_ns_here)

    def _recover(self, subscription: Subscription, progress: Survived, certain_ns: int) -> None:
        """Restore a subscription after a restart, which resets the redelivery counts (B365).

        If it is online, its pending messages are due in order, one ack wait after their timestamps (B363).
        """
        subscription.next_seq = progress.last_sent + 1
        for seq in [*progress.pending, *range(progress.last_sent + 1, subscription.channel.last + 1)]:
            subscription.acked.pop(seq, None)
        known = subscription.unlogged | subscription.pending
        pending = {seq: known[seq] for seq in progress.pending}
        subscription.recover(pending, certain_ns, self.now_ns, self.rules.heartbeat_timeout_ns)
        if subscription.is_online and not self.rules.judges_expiry:
            subscription.first_pass = subscription.overdue(self.now_ns)
