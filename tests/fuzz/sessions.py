"""Fuzz target `sessions`: clients and an operator send valid requests in any order, while time passes and faults occur.

Several requests may arrive in one read, a read may end at any byte, and commits may be slow. Every run is checked by
`tests.fuzz.promises`. A run without faults is also checked by `tests.fuzz.history`, which predicts each response.

The reference model in `tests/model` predicts the time of each delivery as well. It can do so only if every request is
committed before the next one arrives, so requests that overtake each other and lost leaderships are tested here.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from random import Random
from typing import Final

import pytest
from hypothesis import strategies as st

from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from server.runtime.time_slices import TIME_SLICE_NS
from store.entries.entry import EncodedEntry
from store.machine.state import Result
from store.machine.tail import Block
from tests.fuzz.history import History
from tests.fuzz.promises import Promises
from tests.fuzz.traffic import ACK_WAITS_S, NAMES, Part, Traffic
from tests.fuzz.world import without_tracebacks
from tests.support.clocks.moved_loop import NS
from tests.support.leader.harness import FakeLog, Frame, Leader, assert_ended

STEPS: Final = 250

HOLD_MAX_S: Final = 4.0
"""The maximum time for which commits are blocked in a run without faults. It exceeds the wait of requests (B81)."""

SMALL_STEPS: Final = {
    "server.node.leader.promotion.SEND_AHEAD_MAX": 4,
    "server.broker.delivery.dispatcher.SEND_AHEAD_MAX": 4,
    "server.broker.delivery.dispatcher.STEP_MAX_BYTES": 200,
    "server.broker.delivery.context.FLUSH_BYTES": 400,
}
"""Bounds on delivery that a few messages reach."""

SMALL_BATCHES: Final = {
    "server.broker.ingest.batches.BATCH_MAX_BYTES": 400,
    "server.broker.ingest.batches.WAITING_MAX_BYTES": 2000,
    "server.broker.ingest.backpressure.WAITING_MAX_BYTES": 2000,
    "server.broker.ingest.batches.REQUESTS_MAX_BYTES": 10_000,
    "server.broker.ingest.batches.CHANNELS_MAX": 2,
    "server.broker.ingest.batches.REQUESTS_MAX": 3,
    "server.node.leader.proposer.PROGRESS_MAX": 2,
    "server.node.leader.proposer.LARGE_ENTRY_CHANNELS": 2,
    "server.broker.ingest.parser.WORK_BUDGET": 30,
    "server.node.leader.proposer.BEHIND_MAX": 1,
}
"""Bounds on log entries and their backlog that a few requests reach."""

# The weights of the methods of `Traffic` in a read, and of the methods of `Session` in a run.
REQUESTS: Final = {"publish": 20, "ack": 16, "subscribe": 14, "end": 8, "connect": 6, "close": 2, "ping": 1}
OPERATOR: Final = REQUESTS | {"change": 12}
CALM: Final = {"read": 50, "wait": 20, "hold": 8, "commit_one": 8, "release": 8}
FAULTS: Final = CALM | {"disconnect": 3, "fill_buffer": 3, "reconnect": 10, "crash": 1, "restart": 1}
ELECTIONS: Final = {"change_leader": 5, "lapse_lease": 4, "renew_lease": 10}


@dataclass(frozen=True)
class Profile:
    """The faults and features that a run may use."""

    actions: Mapping[str, int]
    requests: Mapping[str, int] = field(default_factory=REQUESTS.copy)
    limits: Mapping[str, object] = field(default_factory=dict)
    reports_late: bool = False
    """Whether an entry is applied long before its result is reported, as when a database is the commit point (O522)."""
    steps: int = STEPS


PROFILES: Final = {
    "calm": Profile(CALM, steps=STEPS // 3),
    "faults": Profile(FAULTS),
    "elections": Profile(FAULTS | ELECTIONS),
    "max_subs": Profile(FAULTS | ELECTIONS, limits={"max_subs": 3}),
    "max_msgs": Profile(FAULTS | ELECTIONS, limits={"max_msgs": 10}),
    "max_age": Profile(FAULTS | ELECTIONS, limits={"max_age_ns": 3 * NS}),
    "inactivity": Profile(FAULTS | ELECTIONS, REQUESTS | {"end": 20}, {"max_inactivity_ns": NS, "max_channels": 2}),
    "dead letters": Profile(
        FAULTS | ELECTIONS | {"wait": 70},
        REQUESTS | {"ack": 3},
        {"max_deliveries": 2, "dead_letters": "dead.{channel}"},
    ),
    "operator": Profile(CALM | {"change_leader": 2}, OPERATOR, {"max_inactivity_ns": 10 * NS}),
    "operator and faults": Profile(FAULTS | ELECTIONS, OPERATOR),
    "late results": Profile(CALM, OPERATOR, {"max_inactivity_ns": 10 * NS}, reports_late=True),
}

Run = tuple[str, int, list[int]]
"""The name of a profile, a number whose bits select options, and a seed for each step. Any step can be left out."""

inputs = st.tuples(
    st.sampled_from(list(PROFILES)),
    st.integers(0, 15),
    st.integers(1, STEPS).flatmap(lambda size: st.lists(st.integers(0, 2**24), min_size=size, max_size=size)),
)


def fixed_run(name: str, seed: int) -> Run:
    """Return a run of full length. The first two seeds have each option both on and off."""
    return name, (7 + seed * 5) % 16, Random(f"{name} {seed}").sample(range(2**24), PROFILES[name].steps)


def check(run: Run) -> None:
    """Play the steps, end all faults, and check the result."""
    name, options, seeds = run
    with without_tracebacks(), pytest.MonkeyPatch.context() as patches:
        session = Session(PROFILES[name], options, patches)
        try:
            for seed in seeds:
                session.step(seed)
            session.settle()
            session.check()
        except Exception as error:
            error.add_note(session.history.transcript())
            raise
        finally:
            session.leader.store.close()


def _report_late(patches: pytest.MonkeyPatch) -> None:
    propose, commit, results = FakeLog.propose, FakeLog._commit, deque()

    def withhold(log: FakeLog, applied: list[Result], sign: int) -> list[Result]:
        """Hide or reveal the entry's messages, as an SQL store hides messages until the database has committed them."""
        for block in applied:
            if isinstance(block, Block) and (channel := log.store.state.channels_by_id.get(block.channel_id)):
                channel.hidden += sign * block.count
        return applied

    def propose_and_commit(log: FakeLog, *arguments: object) -> int:
        propose(log, *arguments)
        results.append(withhold(log, commit(log, log.proposed[-1]), 1))
        return 0

    patches.setattr(FakeLog, "propose", propose_and_commit)
    patches.setattr(FakeLog, "_commit", lambda log, _: withhold(log, results.popleft(), -1))


class Session:
    """A leader, the other node that may take over, NATS and the clients."""

    def __init__(self, profile: Profile, options: int, patches: pytest.MonkeyPatch) -> None:
        self.profile, self.random = profile, Random(options)
        self.is_calm = profile is PROFILES["calm"]
        has_small_steps = bool(options & 3)
        has_small_batches, replaces_durables, is_slow = (bool(options & bit) and not self.is_calm for bit in (2, 4, 8))
        for name, value in (*SMALL_STEPS.items(),) * has_small_steps + (*SMALL_BATCHES.items(),) * has_small_batches:
            patches.setattr(name, value)
        if profile.reports_late:
            _report_late(patches)
        self.leader = leader = Leader(
            limits=StoreLimits(**profile.limits),
            replace_durable=replaces_durables,
            allow_data_requests=True,
            **({} if self.is_calm else {"hb_interval_ns": NS, "hb_timeout_ns": NS, "hb_fail_count": 3}),
        )
        leader.is_clustered = "change_leader" in profile.actions
        if is_slow:
            leader.monotonic_ns = self._slow_clock
        self.other_node = leader.other_node()
        if "fill_buffer" in profile.actions:
            leader.nats.on_write = self.other_node[1].on_write = self._fill_buffer_at_times
        self._apply, leader.store.apply = leader.store.apply, self._apply_and_note
        self.history, self.promises = History(), Promises(leader)
        self.traffic = Traffic(leader, self.promises, self.random, is_predictable=self.is_calm)
        self.unread: deque[list[Part]] = deque()
        """The reads that wait in the socket while the leader does not read."""
        self.heartbeats: list[Frame] = []
        self.fresh: dict[str, list[int]] = defaultdict(list)
        """The sequences that each inbox has received and that `settle` has yet to ack."""
        self.held_s = 0.0
        leader.begin().take()
        self._send([part for _ in NAMES for part in self.traffic.connect()])

    def _slow_clock(self) -> int:
        """Return the time, which occasionally jumps by a whole time slice."""
        if self.random.random() < 0.2:
            self.leader.loop.now_ns += TIME_SLICE_NS
        return self.leader.loop.now_ns

    def _apply_and_note(self, entries: Sequence[EncodedEntry]) -> list[list[Result]]:
        results = self._apply(entries)
        self.promises.note_subscriptions()
        for one in self.promises.online():
            self.traffic.lives[one.inbox].ack_inbox = one.ack_inbox
        return results

    def step(self, seed: int) -> None:
        self.random.seed(seed)
        self._choose(self, self.profile.actions)()
        self._collect()

    def _choose(self, owner: object, weights: Mapping[str, int]) -> Callable[[], list[Part]]:
        return getattr(owner, *self.random.choices(list(weights), list(weights.values())))

    # ---- messages in both directions

    def read(self) -> None:
        count = self.random.choice((1, 1, 2, 4, 8))
        self._send([part for _ in range(count) for part in self._choose(self.traffic, self.profile.requests)()])

    def _send(self, parts: list[Part]) -> None:
        if parts and self.leader.nats.is_connected:
            self.unread.append(parts)
        self._collect()

    def _collect(self) -> None:
        """Exchange messages until nothing is left to do. Only the latest process of a client answers heartbeats."""
        leader = self.leader
        self._take_output()
        while (self.unread or self.heartbeats) and leader.nats.is_reading:
            if self.unread:
                self._feed(self.unread.popleft())
                continue
            frame = self.heartbeats.pop(0)
            is_alive = any(one.heartbeat_inbox == frame.subject for one in self.traffic.clients.values())
            if is_alive and leader.nats.is_connected and leader.leadership.is_serving:
                leader.answer_request(frame)
                self._take_output()

    def _feed(self, parts: list[Part]) -> None:
        """Feed the bytes in chunks. A request arrives with the chunk that holds its last byte."""
        data = b"".join(encoded for _, encoded in parts)
        ends = list(accumulate(len(encoded) for _, encoded in parts))
        cuts = self.random.sample(range(len(data)), self.random.choice((0, 0, 1, 3)))
        acks = self.promises.effective_acks(sent for sent, _ in parts)
        for start, edge in pairwise(sorted({0, len(data), *cuts})):
            for end, (sent, _) in zip(ends, parts, strict=True):
                if start < end <= edge:
                    self.history.arrived(sent, self.leader.loop.time())
                    self.promises.arrived(sent)
            self.leader.feed(data[start:edge])
            self._take_output()
        self.promises.acknowledged(acks)

    def _take_output(self, *, is_lost: bool = False) -> None:
        assert self.other_node[1].writes == [], "only the leader sends"
        for frame in self.leader.take():
            self.history.received(frame, self.leader.loop.time())
            if is_lost or frame.subject.startswith(("r.", "acks")):
                sent, error = self.promises.answered(frame)
                allowed = responses.LOST | responses.LOAD_DEPENDENT if sent.verb == "publish" else responses.LOST
                assert not is_lost or error in allowed or (error and sent.verb == "change"), (sent, error)
            elif frame.subject.startswith("hb."):
                self.heartbeats.append(frame)
            elif not frame.subject.startswith("_STAN.discover."):  # the search for a second server (B146)
                message = pb.MsgProto.FromString(frame.payload)
                self.promises.delivered(frame.subject, message)
                self.fresh[frame.subject].append(message.sequence)

    # ---- time and the log

    def wait(self) -> None:
        seconds = self.random.choice((0.005, 0.03, 0.5, 0.5, 1.0, 3.0))
        if not self.leader.log.is_applying_at_once:
            self.held_s += seconds
            if self.is_calm and self.held_s > HOLD_MAX_S:
                self.release()
                self._collect()
        self.leader.loop.move(seconds)

    def hold(self) -> None:
        self.leader.log.is_applying_at_once = False

    def commit_one(self) -> None:
        if self.leader.log.proposed:
            self.leader.log.apply_next(runs=False)
            self.leader.loop.run()

    def release(self) -> None:
        self.held_s = 0.0
        self.leader.log.is_applying_at_once = True
        while self.leader.log.proposed:
            self.commit_one()

    # ---- the connection to NATS

    def disconnect(self) -> None:
        self.leader.nats.disconnect()
        self.unread.clear()
        self.promises.excuse_responses()

    def fill_buffer(self) -> None:
        self.leader.nats.is_writable = False

    def _fill_buffer_at_times(self) -> None:
        if self.random.random() < 0.1:
            self.fill_buffer()

    def reconnect(self) -> None:
        """Restore the connection and drain its buffer."""
        nats, leadership = self.leader.nats, self.leader.leadership
        if not nats.is_connected:
            nats.is_connected = True
            leadership.on_connected()
        if not nats.is_writable:
            nats.is_writable = True
            leadership.on_writable()
        self.leader.loop.run()

    # ---- restarts

    def crash(self) -> None:
        self.promises.excuse_responses()
        self.leader.log.crash(committed=self.random.randrange(2))
        self.leader.leadership.end()
        self.leader.loop.run()
        self.leader.nats.writes.clear()
        self._clear_faults()
        self.leader.restart()

    def restart(self) -> None:
        self._end_faults()
        self.leader.stop()
        self.leader.loop.run()
        self._take_output()
        self._clear_faults()
        self.leader.restart()

    def _end_faults(self) -> None:
        self.renew_lease()
        self.release()
        self.reconnect()
        self._collect()

    def _clear_faults(self) -> None:
        """Prepare for the next leadership, which gets no input that was meant for the last one."""
        leader, nats = self.leader, self.leader.nats
        self.promises.leadership_ended()
        self.unread.clear()
        self.heartbeats.clear()
        leader.is_confirmed = leader.log.is_applying_at_once = True
        nats.is_connected = nats.is_writable = nats.is_answering = True

    # ---- elections

    def lapse_lease(self) -> None:
        """Let the leader's lease lapse, with or without a notification from Raft."""
        self.leader.is_confirmed = False
        if self.random.random() < 0.5:
            self.leader.leadership.suspend()

    def renew_lease(self) -> None:
        if not self.leader.is_confirmed:
            self.leader.is_confirmed = True
            self.leader.leadership.resume()
            self.leader.loop.run()

    def change_leader(self) -> None:
        """Elect this node or the other, after any number of leaderships that end before they have begun to serve."""
        leader, random, former = self.leader, self.random, self.leader.nats
        late = b"".join(encoded for parts in (*self.unread, self.traffic.publish()) for _, encoded in parts)
        self._lose()
        for _ in range(random.randrange(4)):
            leader.log.is_applying_at_once, leader.nats.is_answering = random.random() < 0.5, random.random() < 0.5
            leader.nats.is_connected = random.random() < 0.8
            leader.begun()
            events = (self.commit_one, leader.nats.answer_barriers, self.disconnect, self.reconnect)
            for event in random.choices((*events, self.lapse_lease, self.renew_lease), k=random.randrange(8)):
                event()
                leader.loop.run()
                self._take_output()
            self._lose()
        leader.begin()
        assert leader.leadership.is_serving
        if leader.nats is former:
            leader.feed(late)  # any response fails the check, because these requests never arrived

    def _lose(self) -> None:
        """B395, B396: end the leadership, and check that the former leader sends only refusals and keeps no state."""
        leader, random = self.leader, self.random
        self._take_output()
        if not leader.is_confirmed:
            self.promises.excuse_responses()
        leader.lose(committed=random.randrange(len(leader.log.proposed) + 1), is_told_first=random.random() < 0.5)
        self._take_output(is_lost=True)
        leader.loop.run()
        assert leader.take() == []
        assert_ended(leader)
        leader.log.term += 1
        if random.random() < 0.5:
            self.other_node = leader.swap(self.other_node)
        self._clear_faults()

    # ---- the end

    def settle(self) -> None:
        """End all faults, then ack every delivery for longer than any ack wait, and until dead clients are closed."""
        self.leader.nats.on_write = lambda: None
        self._end_faults()
        for _ in range(max(ACK_WAITS_S) + 5):
            while self.fresh:
                inbox, seqs = self.fresh.popitem()
                self._send(self.traffic.acks_of(inbox, seqs))
            self.leader.loop.move(1)
            self._collect()
        self.leader.loop.run()
        assert not self.fresh, "messages come again although they were acked"

    def check(self) -> None:
        store, stored = self.leader.store, {}
        for channel in store.state.channels.values():
            messages = [pb.MsgProto.FromString(one) for one in store.reads.read_messages(channel, 1, 10**6, 10**9)[1]]
            assert [one.sequence for one in messages] == list(range(channel.first_seq or 1, channel.last_seq + 1))
            stored[channel.name] = [one.data for one in messages]
        removers = {"max_msgs", "max_age_ns", "max_inactivity_ns", "change"}
        self.promises.check_at_rest(
            {(name, data) for name, messages in stored.items() for data in messages},
            keeps_messages=removers.isdisjoint((*self.profile.limits, *self.profile.requests)),
        )
        if self.is_calm:
            self.history.check()
            assert {one.inbox for one in self.promises.online()} == self.history.online()
            assert stored == {name: self.history.stored(name) for name in stored}
