"""The Hypothesis state machine that applies random operations to the real core and the reference model."""

import json
from dataclasses import replace
from typing import Final

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from server.protocol import stan_pb2 as pb
from server.protocol.subjects import Subjects
from tests.model import requests
from tests.model.comparison import MS, Comparison
from tests.model.core import POISON
from tests.model.groups import Group
from tests.model.rules import PROGRESS_NS, Condition, DisagreementError, Rules, Subscription
from tests.model.variants import variants
from tests.model.wishes import CLIENTS, Wish, channels, clients, wishes
from tests.model.witness import History
from tests.support.clocks.moved_loop import NS
from tests.support.leader.harness import CLUSTER_ID

CALM: Final = 4
"""The minimum number of steps between two faults."""

sizes = st.sampled_from([0, 0, 40, 700])
counts = st.one_of(st.integers(1, 5), st.integers(1, 50))
milliseconds = st.one_of(
    st.integers(1, 30), st.integers(30, 400), st.sampled_from([500, 985, 999, 1000, 1001]), st.integers(1000, 7000)
)


class DeliveryMachine(Comparison, RuleBasedStateMachine):
    """Applies random operations of three clients on two channels, and compares the core with the model after each."""

    # ---- setup and teardown

    @initialize(variant=variants, is_on_disk=st.booleans(), first=st.lists(wishes, min_size=1, max_size=5))
    def start(self, variant: Rules, is_on_disk: bool, first: list[Wish]) -> None:
        self._set_up(variant, is_on_disk=is_on_disk)
        for wish in first:
            self._connect(wish.client)
            self.subscribe(wish)
        for name in CLIENTS if variant.single_active else ():  # standbys would otherwise be rare
            self._connect(name)
            self.subscribe(replace(first[0], client=name, channel="foo", group="g"))
        for name in variant.keep_for[:1] if first[0].behind else ():  # without it, nothing is ever removed
            durable, _, group = name.partition(":")
            self.subscribe(replace(first[0], durable=durable, group=group))

    def teardown(self) -> None:
        if not hasattr(self, "core"):
            return
        try:
            if self.is_agreed:
                self._drain()
        finally:
            self.core.close()
            self.patches.undo()
            if self.directory is not None:
                self.directory.cleanup()

    # ---- preconditions

    @property
    def is_free(self) -> bool:
        return self.model.is_connected and not self.is_held

    @property
    def is_calm(self) -> bool:
        """Whether enough steps have passed since the last fault to allow another."""
        return self.calm >= CALM

    @property
    def has_subscription(self) -> bool:
        return bool(self._acting())

    @property
    def is_unsteady(self) -> bool:
        """Whether the server might propose an operation on its own, such as dropping a client or a channel."""
        failing = any(client.failures for client in self.model.clients.values())
        return failing or self._any_in(*set(Condition) - {Condition.UP}) or bool(self.model.rules.max_inactivity_ns)

    def _any_in(self, *conditions: Condition) -> bool:
        return any(self.core.conditions[name] in conditions for name in self.model.clients)

    # ---- clients

    @precondition(lambda self: self.is_free and len(self.model.clients) < len(CLIENTS))
    @rule(name=clients)
    def connect(self, name: str) -> None:
        self._connect(name if name not in self.model.clients else min(set(CLIENTS) - set(self.model.clients)))

    def _connect(self, name: str) -> None:
        """Connect a new process, unless the client is registered and alive."""
        if name in self.model.clients:
            if self.core.conditions[name] is not Condition.CRASHED:
                return
            self.model.end_client(name)
        self.by_client[name] = self.core.client(name)
        self.model.connect(name)
        self._compare()
        assert not pb.ConnectResponse.FromString(self._answer(f"r.connect.{name}")).error

    @precondition(lambda self: self.is_free and self.able and self.is_calm)
    @rule(name=clients)
    def close_client(self, name: str) -> None:
        name = self._client(name)
        self.model.end_client(name)
        self.core.feed(self.by_client[name].close_bytes())
        self._compare()
        assert not pb.CloseResponse.FromString(self._answer(f"r.close.{name}")).error

    @precondition(lambda self: not self.is_held and self.is_calm and self.able)
    @rule(
        name=clients,
        condition=st.sampled_from([one for one in Condition if one is not Condition.UP]),
        ms=st.one_of(st.integers(1, 2500), st.integers(1000, 7000)),
        count=st.integers(0, 3),
        is_back=st.booleans(),
    )
    def fail_client(self, name: str, condition: Condition, ms: int, count: int, is_back: bool) -> None:
        """Make a client crash, disconnect or ignore heartbeats, temporarily or permanently.

        Other clients continue to publish.
        """
        name = self._client(name)
        self.core.change(name, condition)
        if count and self.model.is_connected:
            self.publish(name, "foo", count, count, 0)
        self.move(ms)
        if is_back:
            self._heal(name)
        self.calm = 0

    @precondition(lambda self: self.is_free and self._any_in(*set(Condition) - {Condition.UP}))
    @rule(ms=st.integers(0, 1500))
    def heal_clients(self, ms: int) -> None:
        for name in list(self.model.clients):
            self._heal(name)
        self.move(ms)

    def _heal(self, name: str) -> None:
        """Make a client reachable again. A crashed client is replaced by a new process with the same subscriptions."""
        if self.core.conditions[name] is not Condition.CRASHED:
            self.core.change(name, Condition.UP)
        elif self.is_free:
            before = [one for one in self.model.online() if one.client_id == name]
            self._connect(name)
            for one in before:
                limits = (one.max_in_flight, one.ack_wait_ns // NS)
                self.subscribe(Wish(name, one.channel.name, one.durable, one.group_name, "First", 0, *limits, 0, 0))

    @precondition(lambda self: self.is_free and self.has_subscription and self.model.rules.max_deliveries)
    @rule(index=st.integers(0, 9), around=st.integers(0, 4), pauses=st.lists(st.integers(0, 1500), max_size=5))
    def poison(self, index: int, around: int, pauses: list[int]) -> None:
        """Publish a poison message among healthy ones. The subscribers that it crashes restart after each pause."""
        one = self._subscription(index)
        starts = [b""] * around + [POISON] + [b""] * around
        self.core.is_poisonous = True
        self.core.feed(b"".join(self._publish(one.client_id, one.channel.name, start=start) for start in starts))
        self._compare()
        for ms in pauses:
            self.move(ms)
            self.heal_clients(0)
        self.core.is_poisonous = False

    # ---- messages

    @precondition(lambda self: self.model.is_connected and self.model.clients)
    @rule(
        name=clients,
        channel=channels,
        count=counts,
        other=st.integers(0, 5),
        size=sizes,
    )
    def publish(self, name: str, channel: str, count: int, other: int, size: int) -> None:
        """Feed one socket read with `count` publishes to `channel`, interleaved with a few to the other channel."""
        name = self._publisher(name)
        names = [channel] * count
        for index in range(other):
            names.insert(index * 2, "bar" if channel == "foo" else "foo")
        self.core.feed(b"".join(self._publish(name, one, size) for one in names))
        self._compare()

    @precondition(lambda self: self.is_free and self.model.clients)
    @rule(name=clients, channel=channels, gap_ms=st.integers(1, 8), count=st.integers(2, 20))
    def trickle(self, name: str, channel: str, gap_ms: int, count: int) -> None:
        """Publish single messages a few milliseconds apart."""
        for _ in range(count):
            if self.model.clients:
                self.core.feed(self._publish(self._publisher(name), channel))
                self._compare()
            self.move(gap_ms)

    @precondition(lambda self: self.is_free and self.able)
    @rule(wish=wishes)
    def subscribe(self, wish: Wish) -> None:
        """Feed one socket read that has a subscribe request with publishes before and after it."""
        if not self.able:
            return
        name, channel, ack_wait_s, max_in_flight = (
            self._client(wish.client),
            wish.channel,
            wish.ack_wait_s,
            wish.max_in_flight,
        )
        if self.model.rules.judges_expiry and not wish.group:  # attempts and dead letters are tracked by durable name
            wish = replace(wish, durable=wish.durable.removesuffix(name) + name)
        inbox = f"in.{name}.{len(self.ack_inboxes)}.{self.published}"
        value = wish.value * 100 * MS if wish.start == "TimeDeltaStart" else max(wish.value, 0)
        fields = {"startPosition": pb.StartPosition.Value(wish.start)}
        fields |= {"startTimeDelta": value} if wish.start == "TimeDeltaStart" else {"startSequence": value}
        before = b"".join(self._publish(name, channel) for _ in range(wish.before))
        error = self.model.refusal(name, channel, wish.durable, wish.group)
        if not error:
            request = Subscription(
                name, self.model.channel(channel), inbox, wish.durable, max_in_flight, ack_wait_s * NS, wish.group
            )
            place = self.model.place(self.model.subscribe(request, wish.start, value))
            self.histories.setdefault(id(place), History(place))
        data = self.by_client[name].subscribe_bytes(
            channel,
            inbox,
            durable=wish.durable,
            group=wish.group,
            max_in_flight=max_in_flight,
            ack_wait_s=ack_wait_s,
            fields=fields,
        )
        self.core.feed(before + data + b"".join(self._publish(name, channel) for _ in range(wish.behind)))
        self._compare()
        answer = pb.SubscriptionResponse.FromString(self._answer(f"r.sub.{inbox}"))
        if answer.error != error:
            raise DisagreementError(f"B82 B83 {inbox}: answer {answer.error!r}, expected {error!r}")
        if not error:
            self.ack_inboxes[inbox] = answer.ackInbox

    @precondition(lambda self: self.is_free and any(not one.is_online for one in self.model.subscriptions))
    @rule(index=st.integers(0, 9), wish=wishes)
    def resume(self, index: int, wish: Wish) -> None:
        """Resume an offline durable. After an unsubscribe, any client may do that (B477)."""
        offline = [one for one in self.model.subscriptions if not one.is_online]
        one = offline[index % len(offline)]
        name = wish.client if one.is_unsubscribed and not self.model.rules.judges_expiry else one.client_id
        self._connect(name)
        self.subscribe(replace(wish, client=name, channel=one.channel.name, durable=one.durable, group=""))

    @precondition(lambda self: self.is_free and self.able and self.model.groups)
    @rule(index=st.integers(0, 9), wish=wishes)
    def join(self, index: int, wish: Wish) -> None:
        """Add a member to a queue group, which may be offline."""
        groups = sorted(self.model.groups.values(), key=lambda one: (bool(one.members), one.key))
        one = groups[index % len(groups)]
        self.subscribe(replace(wish, channel=one.channel.name, durable=one.durable, group=one.name))

    # ---- acks

    @precondition(lambda self: self.model.is_connected and self.has_subscription)
    @rule(
        index=st.integers(0, 9),
        count=st.integers(1, 12),
        picks=st.lists(st.integers(0, 9), max_size=6),
        is_in_order=st.booleans(),
    )
    def ack(self, index: int, count: int, picks: list[int], is_in_order: bool) -> None:
        """Ack messages in order, or out of order with duplicates."""
        one = self._subscription(index)
        pending = sorted(self.model.place(one).pending if self.model.rules.single_active else one.pending)  # B483
        seqs = pending[:count]
        if picks and pending and not is_in_order:
            seqs = [pending[pick % len(pending)] for pick in picks]
        self.core.feed(self._ack(one, seqs))
        self._compare()

    @precondition(lambda self: self.model.is_connected and self.has_subscription)
    @rule(
        name=clients,
        channel=channels,
        count=counts,
        size=sizes,
        ms=milliseconds,
        share=st.sampled_from([0, 0.3, 0.7, 1]),
    )
    def work(self, name: str, channel: str, count: int, size: int, ms: int, share: float) -> None:
        """Publish, acknowledge a share of every subscription's pending messages, and advance the clock."""
        self.publish(name, channel, count, 1, size)
        for one in self._acting():
            pending = sorted(one.pending)
            self.core.feed(self._ack(one, pending[: round(len(pending) * share)]))
            self._compare()
        self.move(ms)

    @precondition(lambda self: self.model.is_connected and self.has_subscription and self.model.rules.refuse_when_full)
    @rule(index=st.integers(0, 9), rounds=st.lists(st.tuples(st.integers(1, 12), sizes), min_size=1, max_size=6))
    def refill(self, index: int, rounds: list[tuple[int, int]]) -> None:
        """Publish in the same socket read as the durables' acks, while other subscriptions fall behind (B475)."""
        one = self._subscription(index)
        for count, size in rounds:
            acks = b"".join(self._ack(other, sorted(other.pending)) for other in self._acting() if other.durable)
            self.core.feed(acks + b"".join(self._publish(one.client_id, one.channel.name, size) for _ in range(count)))
            self._compare()

    @precondition(lambda self: self.model.is_connected and self.has_subscription and self.ack_inboxes)
    @rule(index=st.integers(0, 9), inbox=st.integers(0, 99), seq=st.integers(0, 60), is_foreign=st.booleans())
    def ack_stranger(self, index: int, inbox: int, seq: int, is_foreign: bool) -> None:
        """Send an ack to another or a closed subscription, or with the wrong channel name (B246, B247, B252)."""
        one = self._subscription(index)
        inboxes = sorted(set(self.ack_inboxes) - {one.inbox})
        if is_foreign or not inboxes:
            self.core.feed(self._ack_frame(self.ack_inboxes[one.inbox], "other", seq))
        else:
            target = inboxes[inbox % len(inboxes)]
            online = [other for other in self.model.online() if other.inbox == target]
            if any(other.client_id not in self.able for other in online):
                return
            for other in online:
                self.model.ack(other, seq)
                self.histories[id(self.model.place(other))].ack(seq, self.model.now_ns)
            channel = online[0].channel.name if online else one.channel.name
            self.core.feed(self._ack_frame(self.ack_inboxes[target], channel, seq))
        self._compare()

    @precondition(lambda self: self.is_free and self.has_subscription)
    @rule(
        index=st.integers(0, 9),
        actions=st.lists(st.sampled_from(["in_progress", "nak", "nak", "term"]), min_size=1, max_size=5),
        picks=st.lists(st.integers(0, 9), min_size=1, max_size=3),
        delay_ms=st.sampled_from([0, 0, 300, 2500, 9000]),
        ms=st.integers(0, 900),
    )
    def request(self, index: int, actions: list[str], picks: list[int], delay_ms: int, ms: int) -> None:
        """Send `in_progress`, `nak` or `term` requests, also for unsent messages and those of other queue members."""
        one = self._subscription(index)
        for action in actions:
            if not one.is_online:
                return
            choices = [*sorted(one.pending)[:6], *sorted(self.model.place(one).pending)[:3], one.channel.last + 1]
            seqs = [choices[pick % len(choices)] for pick in (picks if action == "in_progress" else picks[:1])]
            if requests.is_predictable(self.model, one, action, seqs):
                self._request(one, action, seqs, delay_ms if action == "nak" else 0)
            self.move(ms)

    def _request(self, one: Subscription, action: str, seqs: list[int], delay_ms: int) -> None:
        is_held = requests.apply(self.model, one, action, seqs, delay_ms * MS)
        if is_held and action == "term":
            self.histories[id(self.model.place(one))].ack(seqs[0], self.model.now_ns)
        fields = {"action": action, "client": one.client_id, "channel": one.channel.name, "inbox": one.inbox}
        payload = json.dumps(fields | {"sequence": seqs if seqs[1:] else seqs[0], "delay": delay_ms / 1000})
        self.core.feed(self.core.leader.message(Subjects(CLUSTER_ID).ping, payload.encode(), "r.request"))
        self.move(0)
        if action == "term" or "r.request" not in self.answers:
            self.move(requests.TERM_NS // MS)
        reply = json.loads(self._answer("r.request"))
        if ("ok" in reply) != is_held or (is_held and action == "term" and seqs[0] in one.pending):
            raise DisagreementError(f"B460 B463 {payload} got {reply}: {one}")

    # ---- closing and unsubscribing

    @precondition(lambda self: self.is_free and self.has_subscription)
    @rule(
        index=st.integers(0, 9),
        is_unsubscribe=st.booleans(),
        acks=st.integers(0, 4) | st.just(60),
        count=st.sampled_from([0, 0, 2]),
    )
    def end(self, index: int, is_unsubscribe: bool, acks: int, count: int) -> None:
        """Close or unsubscribe in the same socket read as acks and publishes, which count (B103, B424, B477)."""
        one = self._subscription(index)
        client = self.model.clients[one.client_id]
        if client.may_be_failing(self.model.now_ns):  # whether such last acks are a sign of life is not specified
            acks = 0
        data = self._ack(one, sorted(one.pending)[:acks])
        if one.durable and not self.model.rules.drops_messages:  # the acks could release messages that are then removed
            data += b"".join(self._publish(one.client_id, one.channel.name) for _ in range(count))
        inbox = self.ack_inboxes[one.inbox]
        verb = "unsub" if is_unsubscribe else "subclose"
        self.model.end(one, is_unsubscribe=is_unsubscribe)
        self.core.feed(data + self.by_client[one.client_id].end_bytes(verb, one.channel.name, inbox))
        self._compare()
        answer = pb.SubscriptionResponse.FromString(self._answer(f"r.{verb}.{inbox}"))
        assert not answer.error, answer.error

    # ---- time and connection

    @rule(ms=milliseconds)
    def move(self, ms: int) -> None:
        self.core.move(min(ms, 400) / 1000 if self.is_held else ms / 1000)
        self._compare()

    @precondition(lambda self: not self.is_held and (self.is_calm or (not self.model.is_open and self.calm)))
    @rule(is_lost=st.booleans())
    def toggle_connection(self, is_lost: bool) -> None:
        """Disconnect or reconnect NATS, or fill or drain the connection's buffer."""
        model = self.model
        self.calm = 0
        if is_lost:
            model.set_open(is_connected=not model.is_connected, has_room=model.has_room)
            self.core.set_connected(is_connected=model.is_connected)
        else:
            model.set_open(is_connected=model.is_connected, has_room=not model.has_room)
            self.core.set_writable(is_writable=model.has_room)
        self._compare()

    @precondition(lambda self: self.is_free and self.model.is_open and self.is_calm)
    @rule(is_lost=st.booleans(), ms=st.integers(1, 5000), channel=channels)
    def interrupt(self, is_lost: bool, ms: int, channel: str) -> None:
        """Disconnect NATS, or fill the connection's buffer, for `ms` milliseconds."""
        self.toggle_connection(is_lost)
        if not is_lost and self.model.clients:
            self.core.feed(self._publish(self._publisher("a"), channel))
            self._compare()
        self.move(ms)
        self.toggle_connection(is_lost)

    @precondition(lambda self: (self.is_held and self.calm) or (self.is_free and self.is_calm and not self.is_unsteady))
    @rule()
    def toggle_hold(self) -> None:
        """Stall or resume the disk. Nothing is committed while it is stalled."""
        self.calm = 0
        if not self.is_held:
            self.model.held_since_ns = self.model.now_ns
            self.core.hold()
            return
        self.core.release()
        self._take_events()
        assert not self.held
        self.model.held_since_ns = None
        self.model.released_ns = self.core.wall_ns()
        self._compare()

    # ---- restarts

    @precondition(lambda self: (self.is_free and self.is_calm) or (self.is_held and self.calm))
    @rule(away_ms=st.integers(0, 4000), behind=st.integers(0, 30), channel=channels, count=st.integers(0, 4))
    def restart(self, away_ms: int, behind: int, channel: str, count: int) -> None:
        """Restart gracefully with publishes in flight. Input that was already received takes effect (B424)."""
        count = count if self.model.clients else 0
        self.core.stop(b"".join(self._publish(self._publisher("a"), channel) for _ in range(count)))
        self._restart(away_ms, behind, is_clean=True)

    @precondition(lambda self: self.is_calm or (self.is_held and self.calm))
    @rule(away_ms=st.integers(0, 4000), behind=st.integers(0, 30), surviving=st.integers(0, 1))
    def crash(self, away_ms: int, behind: int, surviving: int) -> None:
        """Kill the process. Its proposals may or may not be committed."""
        certain_ns = (self.model.held_since_ns or self.core.wall_ns()) - PROGRESS_NS
        self.is_crashing = True
        self.core.crash(surviving)
        for history in self.histories.values():
            history.crashed(certain_ns)
        self._restart(away_ms, behind, is_clean=False)

    # ---- final checks

    def _behind(self) -> list[Subscription | Group]:
        """The online subscriptions and queue groups that have not been sent everything."""
        places = map(self.model.place, self.model.online())
        return [one for one in places if max(one.next_seq, one.channel.first) <= one.channel.last]

    def _heal_server(self) -> None:
        """End everything on the server's side that prevents deliveries."""
        model = self.model
        if self.is_held:
            self.toggle_hold()
        for is_lost, is_good in ((False, model.has_room), (True, model.is_connected)):
            if not is_good:
                self.toggle_connection(is_lost)

    def _drain(self) -> None:
        """Heal all faults and ack everything, and check that every stored message is then delivered (R10)."""
        model = self.model
        self._heal_server()
        self.heal_clients(600)
        for _ in range(2 * sum(channel.last for channel in model.channels.values()) + 1):
            if todo := [one for one in model.online() if one.pending]:
                self.core.feed(b"".join(self._ack(one, sorted(one.pending)) for one in todo))
                self._compare()
            elif self._behind():
                self.move(100)  # its client may still be reserved for a trial (B455)
        assert not self._behind(), self._behind()
        self.move(4000)
        if model.rules.is_work_queue:
            self.move(1500)  # `min_age` has passed, so the last messages must be removed
