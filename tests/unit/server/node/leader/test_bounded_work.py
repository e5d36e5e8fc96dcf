"""One loop iteration does a bounded amount of work, whatever clients and operators do to a large state.

Work is measured in executed lines of the product, so every loop is counted. The leader's clock advances with that
count, so time slices end as they do on a real machine and every run is the same.
"""

import asyncio
import json
import random
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import server
import store
from server.broker.delivery import queue_group, router
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol.data_api import subject
from server.runtime.time_slices import TIME_SLICE_NS
from store.entries.operations import CloseClient
from store.machine.state import Subscription
from tests.support.clocks.moved_loop import NS
from tests.support.effort import examples
from tests.support.leader.harness import CLUSTER_ID, Client, Leader, leading
from tests.support.tiers import full

SLICE_LINES = 5000
"""Lines that take as long as one time slice."""

ITERATION_MAX_LINES = 100_000
"""The work limit. One loop iteration may include a read, an entry and a time slice of each kind, each of which
may overrun by its last step."""

PENDING = 30_000
"""Messages pending in each large subscription. A pass over them that takes four lines per message exceeds the bound."""

MEMBERS = 200
ACK_WAIT_S = 100
NEVER_NS = 10**18

PRODUCT = tuple(str(Path(package.__path__[0])) for package in (server, store))

ATOMIC = ("_remove_and_redistribute",)
"""The state machine reassigns messages here, within one log entry (B313). These lines are counted separately, and
have their own tests."""


class Meter:
    """Counts executed lines of the product."""

    def __init__(self) -> None:
        self.lines = 0
        self.atomic_lines = 0

    @contextmanager
    def counting(self) -> Iterator[None]:
        before = sys.gettrace()
        sys.settrace(self._enter)
        try:
            yield
        finally:
            sys.settrace(before)

    def _enter(self, frame: FrameType, _event: str, _argument: object) -> Any:
        if not frame.f_code.co_filename.startswith(PRODUCT):
            return None
        caller = frame.f_back
        is_atomic = frame.f_code.co_name in ATOMIC or (caller is not None and caller.f_trace == self._atomic_line)
        return self._atomic_line if is_atomic else self._line

    def _line(self, _frame: FrameType, event: str, _argument: object) -> Any:
        if event == "line":
            self.lines += 1
        return self._line

    def _atomic_line(self, _frame: FrameType, event: str, _argument: object) -> Any:
        if event == "line":
            self.atomic_lines += 1
        return self._atomic_line


def limits(**of_all: Any) -> StoreLimits:
    """Return limits under which unacknowledged messages of the channel `letters` become dead letters."""
    letters = ChannelLimits(max_deliveries=1, dead_letters="dead.{channel}")
    return StoreLimits(max_subs=0, channels={"letters": letters}, **of_all)


class World:
    """A leader with large state, and the operations that can be done to it."""

    def __init__(self, leader: Leader, seed: int) -> None:
        self.leader = leader
        self.random = random.Random(seed)
        self.meter = Meter()
        self.history: list[str] = []
        self.inboxes = 0
        self.clock_lines = 0
        self.other = leader.client("other")

    def fill(self) -> None:
        """Create subscriptions with full windows.

        They are a large queue group, a durable queue group of two, a durable, and a client with many subscriptions.
        """
        clients = {name: self.leader.client(name) for name in ("w0", "w1", "w2", "w3", "pair", "durable", "many")}
        requests = [self.subscription(clients[f"w{number % 4}"], "jobs", group="g") for number in range(MEMBERS)]
        requests += [self.subscription(clients["pair"], "jobs", group="h", durable="d", room=PENDING) for _ in range(2)]
        requests += [
            self.subscription(clients["durable"], name, durable="d", room=PENDING) for name in ("jobs", "letters")
        ]
        requests += [self.subscription(clients["many"], "wide") for _ in range(1000)]
        self.leader.feed(b"".join(requests))
        for channel, count in (("jobs", PENDING), ("letters", 3000), ("wide", 20)):
            self.leader.feed(self.other.publish_bytes(channel) * count)
        self.leader.loop.move(0.1)

    def subscription(self, client: Client, channel: str, *, room: int = 200, **options: Any) -> bytes:
        """Return a subscribe request with a new inbox."""
        self.inboxes += 1
        return client.subscribe_bytes(
            channel, f"in.{self.inboxes}", max_in_flight=room, ack_wait_s=ACK_WAIT_S, **options
        )

    # ---- the loop

    def monotonic_ns(self) -> int:
        """The leader's clock, which the counted lines advance."""
        self.leader.loop.now_ns += (self.meter.lines - self.clock_lines) * (TIME_SLICE_NS // SLICE_LINES)
        self.clock_lines = self.meter.lines
        return self.leader.loop.now_ns

    def iterate(self, data: bytes = b"") -> bool:
        """Run one loop iteration with one socket read, check its work, and return whether it had anything to do."""
        leader, before = self.leader, self.meter.lines
        with self.meter.counting():
            is_busy = leader.loop.iterate()
            if data or leader.parser._rest:
                leader.feed_once(data)
        leader.nats.writes.clear()
        lines = self.meter.lines - before
        assert lines <= ITERATION_MAX_LINES, f"one iteration ran {lines} lines after: {', '.join(self.history)}"
        return is_busy or bool(data or leader.parser._rest)

    def feed(self, data: bytes) -> None:
        """Let the leader read all of `data`."""
        self.iterate(data)
        while self.leader.parser._rest:
            self.iterate()

    def run(self, iterations: int) -> None:
        """Let the leader work for a while. Time passes while it is idle."""
        for _ in range(iterations):
            if not self.iterate():
                self.leader.loop.now_ns += NS // 20

    # ---- operations

    def online(self, channel: str = "jobs") -> list[Subscription]:
        """Return the online subscriptions of a channel."""
        state = self.leader.store.state
        ids = state.channels[channel].subscription_ids if channel in state.channels else ()
        return [state.subscriptions[one] for one in ids if state.subscriptions[one].is_online]

    def client(self, name: str) -> Client:
        """Return the named client, and connect it first if necessary."""
        client = Client(self.leader, name)
        if name not in self.leader.store.state.clients:
            self.feed(client.connect_bytes())
            self.run(4)
        return client

    def everything_is_due(self) -> None:
        self.leader.loop.now_ns += ACK_WAIT_S * NS

    def members_join(self) -> None:
        client = self.client(f"w{self.random.randrange(4)}")
        self.feed(b"".join(self.subscription(client, "jobs", group="g") for _ in range(self.random.choice((1, 100)))))

    def members_leave(self) -> None:
        members = [one for one in self.online() if one.queue_group == "g"]
        leaving = self.random.sample(members, min(self.random.choice((1, 100)), len(members)))
        self.end(leaving)

    def large_member_leaves(self) -> None:
        self.end([one for one in self.online() if one.queue_group == "h"][:1])

    def end(self, leaving: list[Subscription]) -> None:
        self.feed(
            b"".join(Client(self.leader, one.client_id).end_bytes("subclose", "jobs", one.ack_inbox) for one in leaving)
        )

    def client_closes(self) -> None:
        self.feed(self.client(self.random.choice(("w0", "w1", "many"))).close_bytes())

    def durable_resumes(self) -> None:
        self.resume("durable")

    def durable_group_resumes(self) -> None:
        self.resume("pair", group="h")

    def resume(self, name: str, **options: str) -> None:
        self.feed(self.client(name).close_bytes())
        self.run(10)
        self.feed(self.subscription(self.client(name), "jobs", durable="d", room=PENDING, **options))

    def newcomer_reads_all(self) -> None:
        self.feed(self.subscription(self.other, "jobs", room=PENDING, group=self.random.choice(("", "new"))))

    def acks_arrive(self) -> None:
        for one in self.random.sample(self.online(), min(3, len(self.online()))):
            self.feed(self.other.ack_bytes(one, *self.random.sample(range(1, PENDING), 300)))

    def publishes_arrive(self) -> None:
        self.feed(self.other.publish_bytes("jobs") * 1000 + self.other.publish_bytes("wide") * 10)

    def connection_is_full(self) -> None:
        self.leader.nats.is_writable = False
        self.everything_is_due()
        self.run(10)
        self.leader.nats.is_writable = True
        self.leader.loop.call_soon(self.leader.leadership.on_writable)

    def log_stalls(self) -> None:
        log = self.leader.log
        log.is_applying_at_once = False
        self.everything_is_due()
        self.run(100)
        log.is_applying_at_once = True
        if log.proposed:
            self.leader.loop.call_soon(partial(log.apply_next, runs=False))

    def leader_changes(self) -> None:
        leader = self.leader
        leader.loop.call_soon(leader.lose)
        self.run(2)
        leader.log.term += 1
        self.everything_is_due()
        task = asyncio.Task(leader.build().begin(), loop=leader.loop)
        while not task.done():
            self.run(1)
        task.result()

    def limits_change(self) -> None:
        new = limits(
            max_msgs=self.random.choice((0, PENDING // 2)),
            redelivery_backoff_ns=self.random.choice(((), (ACK_WAIT_S * NS,))),
            max_deliveries=self.random.choice((0, 2)),
        )
        self.leader.loop.call_soon(self.leader.leadership.adopt_limits, new)

    def clients_die_or_return(self) -> None:
        self.leader.absent = {f"hb.{name}" for name in self.leader.store.state.clients if self.random.random() < 0.5}
        self.leader.loop.now_ns += NS

    def operator_purges(self) -> None:
        self.ask("change.channels.purge", "jobs", first=self.random.randrange(PENDING // 2))

    def operator_deletes(self) -> None:
        self.ask("change.channels.delete", self.random.choice(("wide", "letters")), close_clients=True)

    def ask(self, verb: str, name: str, **fields: object) -> None:
        channel = self.leader.store.state.channels.get(name)
        if channel is not None:
            request = json.dumps({"channel": name, "id": channel.channel_id, **fields}).encode()
            self.feed(self.leader.message(subject(CLUSTER_ID, verb), request, "r.data"))


OPERATIONS: list[Callable[[World], None]] = [
    World.clients_die_or_return,
    World.everything_is_due, World.members_join, World.members_leave, World.large_member_leaves, World.client_closes,
    World.durable_resumes, World.durable_group_resumes, World.newcomer_reads_all, World.acks_arrive,
    World.publishes_arrive, World.connection_is_full, World.log_stalls, World.leader_changes, World.limits_change,
    World.operator_purges, World.operator_deletes,
]  # fmt: skip


@contextmanager
def world_of(seed: int) -> Iterator[World]:
    """Yield an empty `World` whose leader's clock advances with the number of executed lines."""
    with leading(limits=limits(), hb_interval_ns=NEVER_NS, allow_data_requests=True) as leader:
        world = World(leader, seed)
        leader.lose()
        leader.monotonic_ns = world.monotonic_ns  # type: ignore[method-assign]
        leader.regain()
        yield world
        assert leader.fatal == []


@pytest.mark.spec("B440", "B442")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(examples(2)))
def test_work_per_event_loop_iteration_is_bounded_under_mixed_load(seed: int) -> None:
    """Each kind of bulk operation starts once, in random order, while earlier ones are still running."""
    with world_of(seed) as world:
        world.fill()
        world.everything_is_due()
        for operation in world.random.sample(OPERATIONS, len(OPERATIONS)):
            world.history.append(operation.__name__)
            operation(world)
            world.run(world.random.choice((2, 10, 40)))
        delivery = world.leader.leadership.components.delivery.context
        wanted = delivery.totals.redelivered + 1000
        world.everything_is_due()
        for _ in range(3000):
            if delivery.totals.redelivered < wanted:
                world.run(1)
        assert delivery.totals.redelivered >= wanted, "a leader that does nothing would keep the bound, too"


def lines_per_redelivery(members: int, room: int) -> float:
    """Let 10,000 messages come due twice in a queue group, and count everything until the leader is idle."""
    with world_of(0) as world:
        leader = world.leader
        leader.feed(b"".join(world.subscription(world.other, "jobs", group="g", room=room) for _ in range(members)))
        leader.feed(world.other.publish_bytes("jobs") * 10_000)
        for _ in range(2):
            world.everything_is_due()
            while world.iterate():
                pass
        assert leader.delivery().redelivered == 20_000
        return world.meter.lines / 20_000


@pytest.mark.spec("B441")
@pytest.mark.full
@pytest.mark.parametrize("is_full", [True, False])
def test_redelivery_cost_does_not_grow_with_the_size_of_the_queue_group(is_full: bool) -> None:
    """The cost is compared for 50 and 1000 queue members, both at and below their MaxInflight."""
    small, large = (lines_per_redelivery(members, 10_000 // members if is_full else 10_000) for members in (50, 1000))
    assert large <= 1.2 * small


@pytest.mark.spec("B313")
def test_cost_of_a_member_leaving_does_not_depend_on_the_messages_of_other_members() -> None:
    with world_of(0) as world:
        world.fill()
        world.end([one for one in world.online() if one.queue_group == "g"][:1])
        world.run(10)
        assert 0 < world.meter.atomic_lines < PENDING // 5


@pytest.mark.spec("B440")
@pytest.mark.full
@pytest.mark.parametrize("how", ["close", "time out"])
def test_simultaneous_closes_of_queue_members_are_spread_over_log_entries(how: str) -> None:
    """A closing member passes its messages to the others, so a single entry would reassign them many times."""
    with world_of(0) as world:
        leader = world.leader
        workers = [leader.client(f"w{number}") for number in range(60)]
        leader.feed(b"".join(world.subscription(one, "jobs", group="g", room=10**6) for one in [*workers, world.other]))
        for _ in range(20):
            leader.feed(world.other.publish_bytes("jobs") * 10_000)
        leader.loop.move(0.1)
        leader.log.applied.clear()
        if how == "close":
            leader.feed(b"".join(one.close_bytes() for one in workers))
        else:
            for one in workers:
                leader.leadership.components.clients.time_out(one.client_id)
        leader.loop.run()
        members, passed_on = len(workers) + 1, []
        for entry in leader.log.applied:
            leaving = sum(isinstance(one, CloseClient) for one in entry)
            passed_on.append(sum(200_000 // count for count in range(members - leaving + 1, members + 1)))
            members -= leaving
        assert members == 1
        assert max(passed_on) <= 200_000
        assert leader.delivery().pending == 200_000


def fill_crowd(world: World, monkeypatch: pytest.MonkeyPatch) -> list[Client]:
    """Two clients with 100 members each share PENDING messages with one member of `world.other`. Returns the two."""
    for module in router, queue_group:
        monkeypatch.setattr(module, "REASSIGNED_MAX", PENDING // 10)
    leader = world.leader
    crowds = [leader.client("first"), leader.client("second")]
    leader.feed(b"".join(world.subscription(one, "jobs", group="g") for one in [*crowds * 100, world.other]))
    leader.feed(world.other.publish_bytes("jobs") * PENDING)
    leader.loop.move(0.1)
    leader.log.applied.clear()
    return crowds


@pytest.mark.spec("B445")
@pytest.mark.slow
@pytest.mark.parametrize(
    "meanwhile", [None, World.everything_is_due, World.acks_arrive, *full([World.members_join, World.publishes_arrive])]
)
def test_closing_a_client_with_many_members_reassigns_their_messages_in_bounded_steps(
    meanwhile: Callable[[World], None] | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    with world_of(0) as world:
        leader = world.leader
        small = leader.client("small")
        world.feed(b"".join(one.close_bytes() for one in [*fill_crowd(world, monkeypatch), small]))
        world.run(3)
        if meanwhile is not None:
            meanwhile(world)
        while "second" in leader.store.state.clients:
            assert world.iterate()
        world.run(5)
        closed = [one.client_id for entry in leader.log.applied for one in entry if isinstance(one, CloseClient)]
        assert world.meter.atomic_lines < 3 * PENDING  # one search for each close, which finds nothing
        assert closed == ["small", "first", "second"]
        leader.loop.move(0.05)
        (record,) = leader.store.state.groups.values()
        counts = record.holders.counts()
        assert counts.keys() <= record.members.keys()
        assert sum(counts.values()) == leader.delivery().pending >= PENDING - 900


@pytest.mark.spec("B445")
@pytest.mark.slow
@pytest.mark.parametrize("interruption", ["leader changes", "last other member leaves"])
def test_every_message_keeps_a_holder_when_reassignment_is_interrupted(
    interruption: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with world_of(0) as world:
        leader = world.leader
        crowds = fill_crowd(world, monkeypatch)
        world.feed(b"".join(one.close_bytes() for one in crowds))
        world.run(3)
        assert "first" in leader.store.state.clients
        if interruption == "leader changes":
            world.leader_changes()
            world.feed(crowds[0].close_bytes())
        else:
            world.feed(world.other.close_bytes())
        while "first" in leader.store.state.clients:
            (record,) = leader.store.state.groups.values()
            assert world.iterate()
            counts = record.holders.counts()
            assert sum(counts.values()) == PENDING
            assert not record.members or counts.keys() <= record.members.keys()
