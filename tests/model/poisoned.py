"""Workers that crash, close or hang on poison messages, or leave them unacknowledged, run against the real core.

Each subscription of a worker processes its messages one at a time in arrival order, and acknowledges each afterwards.
Its buffer may hold several ack waits of work. For any subscriptions, timing and server restarts, exactly the poison
messages must become dead letters. Only a hung handler costs other messages: one per `max_deliveries` ack waits.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import pytest
from hypothesis import strategies as st

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from tests.model.attempts import Attempts, Listener, Place
from tests.model.core import POISON, Core, Event
from tests.model.pauses import Pauses
from tests.model.retention import REMOVAL_NS
from tests.model.rules import PROGRESS_NS, Condition, DisagreementError
from tests.support.clocks.moved_loop import NS

TICK_MS: Final = 20

HANG_S: Final = 4
"""How long a handler hangs. The ack wait is one second."""

MESSAGES_MAX: Final = 24
TICKS_MAX: Final = 7500
"""The time limit of 150 s, which is three times as long as the trials of any scenario take."""


@dataclass(frozen=True)
class Scenario:
    """The parameters of one run. Each worker subscribes to every channel, and every channel gets the same messages."""

    max_deliveries: int
    channels: tuple[str, ...]
    group: str
    """The queue group's name, or empty for plain durables."""
    max_in_flight: int
    count: int
    poison: frozenset[tuple[str, int]]
    """The channel and sequence of each poison message."""
    effect: str
    """What a poison message causes besides a missing ack: "nothing", a "crash", a "close", or a single "hang"."""
    handler_ticks: int
    down_ticks: tuple[int, ...]
    """The number of ticks that each worker takes to restart after a crash."""
    restarts: dict[int, bool]
    """Maps the tick of each restart to True for a crash, or False for a clean shutdown."""
    remove_acked: bool = False
    single_active: bool = False


scenarios = st.builds(
    Scenario,
    max_deliveries=st.integers(1, 3),
    channels=st.sampled_from([("foo",), ("foo",), ("foo", "bar")]),
    group=st.sampled_from(["", "g"]),
    max_in_flight=st.sampled_from([1, 3, 1024]),
    count=st.integers(1, MESSAGES_MAX),
    poison=st.frozensets(st.tuples(st.sampled_from(["foo", "foo", "bar"]), st.integers(1, 12)), min_size=1, max_size=4),
    effect=st.sampled_from(["crash", "crash", "close", "nothing", "hang"]),
    handler_ticks=st.sampled_from([1, 1, 10]),
    down_ticks=st.lists(st.integers(1, 120), min_size=1, max_size=3).map(tuple),
    restarts=st.dictionaries(st.integers(1, 400), st.booleans(), max_size=3),
    remove_acked=st.sampled_from([False, False, True]),
    single_active=st.booleans(),
)


@dataclass
class Handler:
    """The thread that handles one subscription's messages. Probes are answered on another thread."""

    ack_inbox: str = ""
    buffer: deque[pb.MsgProto] = field(default_factory=deque)
    hangs_until: int = 0
    """The tick at which a hung handler resumes."""


@dataclass
class Worker:
    """A worker with a fixed client ID, which is restarted as a new process after each crash."""

    client_id: str
    down_ticks: int
    starts_at: int = 0
    """The tick at which its next process starts."""
    handlers: dict[str, Handler] = field(default_factory=dict)
    """The subscriptions of the worker's latest process, by delivery inbox."""
    close_bytes: Callable[[], bytes] = bytes
    """Encodes the close request of the latest process."""


class Run:
    def __init__(self, scenario: Scenario, patches: pytest.MonkeyPatch) -> None:
        self.scenario = scenario
        settings = ChannelLimits(remove_acked=scenario.remove_acked, single_active=scenario.single_active)
        channels = dict.fromkeys(scenario.channels, settings)
        limits = StoreLimits(max_deliveries=scenario.max_deliveries, dead_letters="dead", channels=channels)
        self.core = Core(limits, None, patches)
        self.attempts = Attempts(scenario.max_deliveries)
        self.pauses = Pauses()
        self.disruptions = len(scenario.restarts)
        """The number of events on the server that can each excuse a delivery."""
        self.workers = {f"w{index}": Worker(f"w{index}", ticks) for index, ticks in enumerate(scenario.down_ticks)}
        self.acked: set[tuple[Place, int]] = set()
        self.letters: Counter[tuple[Place, int]] = Counter()
        self.answers: dict[str, bytes] = {}
        self.hangs: set[tuple[Place, str, int]] = set()
        """The subscription or queue group, the client ID and the sequence of each hang."""
        self.crashes: Counter[tuple[Place, int]] = Counter()
        self.places = {self._place(one, channel) for one in self.workers.values() for channel in scenario.channels}

    def check(self) -> None:
        """Raises unless every poison message becomes one dead letter, and all others are acknowledged."""
        scenario, seqs = self.scenario, range(1, self.scenario.count + 1)
        publisher = self.core.client("publisher")
        for seq in seqs:
            for channel in scenario.channels:
                self.core.feed(publisher.publish_bytes(channel, POISON if (channel, seq) in scenario.poison else b"ok"))
        everything = {(place, seq) for place in self.places for seq in seqs}
        poison = {(place, seq) for place, seq in everything if (place[0], seq) in scenario.poison}
        for tick in range(TICKS_MAX):
            self._tick(tick)
            healthy = self.letters.keys() - poison
            for place, lost in Counter(place for place, _ in healthy).items():
                if lost > HANG_S * sum(hang[0] == place for hang in self.hangs) // scenario.max_deliveries:
                    raise DisagreementError(f"B453 B455 healthy messages were given up: {sorted(healthy)}")
            if self.acked | self.letters.keys() == everything and not self.core.leader.delivery().pending:
                break
        else:
            raise DisagreementError(f"B455 never finished: {sorted(everything - self.acked - self.letters.keys())}")
        if self.letters != Counter(poison | healthy):
            raise DisagreementError(f"B277 the dead letters are {self.letters}, the poison is {sorted(poison)}")
        most = scenario.max_deliveries + 2 + self.disruptions
        if scenario.effect == "close" and scenario.group:  # each other worker is excused once, and all after a restart
            most += (len(self.workers) - 1) * scenario.max_deliveries + len(self.workers) * self.disruptions
        if max(self.crashes.values(), default=0) > most:
            raise DisagreementError(f"B455 too many crashes: {self.crashes}")
        self.core.move(REMOVAL_NS / NS)
        for name in scenario.channels:
            if (first := self.core.leader.channel(name).first_seq) != 1 + scenario.count * scenario.remove_acked:
                raise DisagreementError(f"B470 {name} begins at {first} after all work is done")
        if self.core.lost():
            raise DisagreementError(f"B470 {self.core.lost()} messages count as lost")

    def _tick(self, tick: int) -> None:
        if tick in self.scenario.restarts:
            self._restart(is_crash=self.scenario.restarts[tick])
        for worker in self.workers.values():
            if tick == worker.starts_at:
                self._start(worker, tick)
            elif not tick % self.scenario.handler_ticks:
                for inbox, handler in worker.handlers.items():
                    if handler.buffer and tick >= max(handler.hangs_until, worker.starts_at):
                        self._process(worker, inbox, tick)
                        self._take_events()
            self._take_events()
        self.core.move(TICK_MS / 1000)
        self._take_events()
        self.core.check_healthy()

    def _restart(self, *, is_crash: bool) -> None:
        if is_crash:
            self.core.crash(0)
        else:
            self.core.stop(b"")
        self._take_events()
        self.attempts.restarted(self.core.wall_ns() - PROGRESS_NS, self.core.wall_ns())
        self.core.rebuild(0)
        self.core.begin()
        self._take_events()

    def _place(self, worker: Worker, channel: str) -> Place:
        return channel, self.scenario.group or worker.client_id, self.scenario.group

    def _start(self, worker: Worker, tick: int) -> None:
        for inbox in worker.handlers:
            self.attempts.ended(inbox)
        worker.handlers = {}
        client = self.core.client(worker.client_id)
        worker.close_bytes = client.close_bytes
        for channel in self.scenario.channels:
            inbox, place = f"in.{worker.client_id}.{channel}.{tick}", self._place(worker, channel)
            worker.handlers[inbox] = Handler()
            self.attempts.subscribed(inbox, Listener(worker.client_id, place, NS))
            self.core.feed(
                client.subscribe_bytes(
                    channel,
                    inbox,
                    durable=place[1],
                    group=place[2],
                    max_in_flight=self.scenario.max_in_flight,
                    ack_wait_s=1,
                )
            )
            self._take_events()
            answer = pb.SubscriptionResponse.FromString(self.answers.pop(f"r.sub.{inbox}"))
            assert not answer.error, answer.error
            worker.handlers[inbox].ack_inbox = answer.ackInbox

    def _process(self, worker: Worker, inbox: str, tick: int) -> None:
        handler = worker.handlers[inbox]
        message = handler.buffer.popleft()
        place, seq = self._place(worker, message.subject), message.sequence
        if message.data == POISON:
            if self.scenario.effect == "crash":
                self.crashes[place, seq] += 1
                self.core.change(worker.client_id, Condition.CRASHED)
                worker.starts_at = tick + worker.down_ticks
            elif self.scenario.effect == "close":
                self.crashes[place, seq] += 1
                for own in worker.handlers:
                    self.attempts.ended(own, is_clean=True)
                self.core.feed(worker.close_bytes())
                worker.starts_at = tick + worker.down_ticks
            elif self.scenario.effect == "hang" and (place, worker.client_id, seq) not in self.hangs:
                self.hangs.add((place, worker.client_id, seq))
                handler.hangs_until = tick + HANG_S * 1000 // TICK_MS
            return
        self.acked.add((place, seq))
        self.attempts.restart_behind(inbox, seq)
        self.attempts.acked(inbox, seq)
        ack = pb.Ack(subject=message.subject, sequence=message.sequence)
        self.core.feed(self.core.leader.message(handler.ack_inbox, ack, ""))

    def _take_events(self) -> None:
        for event in self.core.take_events():
            self.attempts.advance(event.at_ns)
            if event.kind == "changed":
                self.attempts.changed(event.subject, event.condition)
            elif event.kind == "stored" and event.subject == "dead":
                self._take_letters(event)
            elif event.kind == "expired":
                self._check_finished(event.subject, event.seq, "B470 removed")
            elif event.kind == "frame" and event.subject.startswith("in."):
                message = pb.MsgProto.FromString(event.payload)
                worker = self.workers[event.subject.split(".")[1]]
                shown = f"{event.subject} got {message.sequence}"
                self.pauses.check_delivery(self._place(worker, message.subject), shown)
                if self.scenario.single_active and self.scenario.group:
                    self.attempts.replaced(event.subject)
                self.attempts.sent(event.subject, message.sequence, event.condition)
                if self.scenario.single_active and self.scenario.group and self.scenario.max_in_flight == 1:
                    self._check_finished(message.subject, message.sequence, f"B484 sent to {event.subject}")
                if event.condition.is_receiving:
                    worker.handlers[event.subject].buffer.append(message)
            elif event.kind == "frame":
                self.answers[event.subject] = event.payload
        self.attempts.advance(self.core.wall_ns())

    def _check_finished(self, channel: str, end: int, shown: str) -> None:
        """Raise unless every consumer of the channel has acknowledged or given up all messages before `end`."""
        earlier = {(place, seq) for place in self.places if place[0] == channel for seq in range(1, end)}
        if unfinished := earlier - self.acked - self.letters.keys():
            raise DisagreementError(f"{shown} up to {end}, but these are unfinished: {sorted(unfinished)}")

    def _take_letters(self, event: Event) -> None:
        for seq in range(self.letters.total() + 1, event.seq + 1):
            letter, _ = self.core.dead_letter("dead", seq)
            place = (letter.channel, letter.durable, letter.group)
            self.pauses.check_dead_letter(place, letter.sequence)
            self.attempts.given_up(place, letter.sequence)
            self.letters[place, letter.sequence] += 1


def check_scenario(scenario: Scenario) -> None:
    """Raises DisagreementError unless exactly the poison messages become dead letters."""
    with pytest.MonkeyPatch.context() as patches:
        run = Run(scenario, patches)
        try:
            run.check()
        finally:
            run.core.close()
