"""Runs one seed: clients and operators under faults, then healing, one failover, and the checks of the history.

After healing, a publish must succeed within RECOVERY_S, and after the leader of a healthy cluster dies, within
FAILOVER_S. All nodes must converge, and all subscribers catch up, within CONVERGENCE_S (R19), plus the time that the
remaining poison messages need for their attempts.

No node may stop with an error or log a traceback. At the end:

- Every channel accepts publishes, and is stored by exactly one cluster group.
- Every subscriber has acked or given up every message (R19).
- Each store that was opened after a crash or installed from a snapshot equals a replay of the log, unless it is
  flagged as an incomplete copy.
- Only limits, purges and acks have removed messages (R1, R17).
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, Final, Self

from raft.engine import Timing
from raft.snapshot.exchange import UNUSABLE_RETRY_S
from server.protocol.dead_letter import DeadLetter
from server.protocol.stan_pb2 import MsgProto
from server.protocol.subjects import OUTBOX_PREFIX
from store.files.directory import private_directory
from store.files.random_reads import RandomReads
from store.machine.state import Channel
from store.store import Store
from tests.support.checkers.history import Acked, Calm, Conditions, History, Kind, Outcome, Recording, check

from .client import Client, Link, unique_id
from .clock import ProcessLoop, VirtualTime
from .group import Group
from .host import EPOCH_NS, Process, simulated
from .jobs import Jobs
from .network import Connection, Network
from .ordering import Ordering, Sent, recorded_trials
from .pauses import Pauses
from .profile import JUDGED, LISTS, Profile
from .retention import MESSAGE_OVERHEAD, Retention
from .stores import DirectReads, Pace
from .users import Users
from .violation import ViolationError
from .worker import check_terminated, dropped

RECOVERY_S: Final = 20.0
FAILOVER_S: Final = 5.0
CONVERGENCE_S: Final = 60.0

LOOK_S: Final = 0.05
"""The interval at which the simulation samples the cluster's state, to find the periods without disturbances."""

SLACK_NS: Final = 250_000_000
"""The slack of the history checker. It exceeds the longest round trip plus the delay before progress is logged."""


class Simulation:
    """The simulated cluster, network and clients of one seed.

    Use it in a `with` block. Its methods raise ViolationError.
    """

    group_type = Group

    def __init__(self, seed: int, profile: Profile, *, is_traced: bool = False) -> None:
        self.profile = profile
        self.trace: list[str] | None = [str(profile)] if is_traced else None
        self.random = Random(seed)
        self.read_random = Random(f"loads {seed}")
        """A separate generator, so that the number of pages that a node reads does not change the faults."""
        self.time = VirtualTime()
        self.numbers = count(1)
        self.counts: Counter[str] = Counter()
        self.network = Network(self.time, self.random.random, self.disturb)
        self.network.places |= {f"c{number}": place for number, place in enumerate(profile.places)}
        if profile.weather == "planned":
            self.network.places["distant"] = 0.25
        if profile.shares_nats:
            self.network.shared = {f"us{one}": f"eu{min(one, profile.node_counts[0])}" for one in (1, 2, 3)}
        self.pace = Pace(profile.write_s, profile.snapshot_failure)
        self.open_files: dict[Path, list[RandomReads]] = defaultdict(list)
        """The data files that were opened in each directory from `new_directory`, so that a kill can close them."""
        self.loop = ProcessLoop(self.time, 0)
        """The event loop of all clients and operators."""
        self.links: list[Link] = []
        self.history = History()
        self.users = Users(self)
        self.jobs = Jobs(self)
        self.retention = Retention(self)
        self.pauses = Pauses(self, Random(f"pauses {seed}"))
        self.sent: dict[tuple[str, str], list[Sent]] = defaultdict(list)
        """The deliveries to each queue group with `single_active`, by its channel and name."""
        self.trials: set[tuple[str, int]] = set()
        """The inbox and sequence of each delivery of a suspect that is not in `sent`."""
        self.link_faults: list[tuple[int, int]] = []
        """The periods in which the links between clients and a running leader may lose or delay messages."""
        self.leader_changes: list[int] = []
        """The times at which a node began to lead, or a cluster group adopted a channel."""
        self.paused_at = 0.0
        """The last time at which a planned change waited for a node, because the trailing log was too short (B467)."""
        self._disturbed: list[tuple[int, int]] = []
        self._stored_ranges: list[tuple[int, range]] = []
        """The sequences that the channel `limited` held at each sample."""
        self._stack = ExitStack()
        if is_traced:
            self.network.watch = self._note_message

    def __enter__(self) -> Self:
        self._directory = self._stack.enter_context(private_directory())
        self._stack.enter_context(simulated(self))
        self._stack.enter_context(recorded_trials(self.trials))
        names = LISTS if len(self.profile.node_counts) > 1 else [""]
        self.groups = [self.group_type(self, *pair) for pair in zip(names, self.profile.node_counts, strict=True)]
        for group in self.groups:
            self._watch_calm(group, None, 0)
            group.on_entry = self.retention.applied
        self.counts.update(f"seeds with {name}" for name in self.profile.settings)
        return self

    def __exit__(self, *_error: object) -> None:
        with self._stack:
            self.loop.kill()
            for group in self.groups:
                for host in group.hosts.values():
                    if host.process is not None:
                        host.process.kill()

    # ---- services

    def new_directory(self) -> Path:
        """Return the path of a directory that does not exist yet."""
        return self._directory / str(next(self.numbers))

    def open_file(self, path: Path) -> RandomReads:
        file = RandomReads(path)
        self.open_files[self._directory / path.relative_to(self._directory).parts[0]].append(file)
        return file

    def note(self, text: str) -> None:
        if self.trace is not None:
            self.trace.append(f"{self.time.now:11.6f} {text}")

    def _note_message(self, receiver: Connection, subject: str, reply: str, payload: bytes | None) -> None:
        if not receiver.is_raft:
            self.note(f"    {receiver.server} gets {subject} {reply} {payload and payload[:80]!r}")

    def record(
        self, channel: str, kind: Kind, name: str = "", *, max_in_flight: int = 1000, ack_wait_s: int = 2
    ) -> Recording:
        """Begin the record of a new subscription, durable or queue group."""
        recording = Recording(name or f"{kind}{next(self.numbers)}", channel, kind, max_in_flight, ack_wait_s * 10**9)
        if channel in JUDGED:
            self.history.recordings.append(recording)
        return recording

    def disturb(self, begin_s: float, end_s: float) -> None:
        """Record a period in which clients may lose messages or wait for them."""
        self._disturbed.append((round(begin_s * 1e9), round(end_s * 1e9)))

    def note_link_fault(self, seconds: float) -> None:
        """Record a fault that begins now, during which a healthy client may seem to hang."""
        self.link_faults.append((self.time.now_ns, self.time.now_ns + round(seconds * 1e9)))

    def _watch_calm(self, group: Group, before: Process | None, last_index: int) -> None:
        """Record a disturbance unless the same leader still serves, and has applied all it had at the last sample.

        A stalled load on the leader is a disturbance too.
        """
        if self.profile.may_pause and (
            group.needs_a_catch_up_for_a_quorum() or group.has_a_successor_that_needs_a_catch_up()
        ):
            self.paused_at = self.time.now
            self.disturb(self.time.now - LOOK_S, self.time.now + LOOK_S)
        leader = group.leader()
        is_serving = leader is not None and leader is before and leader.serves_clients
        if not is_serving or leader.node.last_applied < last_index or leader.stalled_until > self.time.now:
            if self.profile.weather != "planned":
                self.disturb(self.time.now - LOOK_S, self.time.now + LOOK_S)
        elif (channel := leader.store.state.channels.get("limited")) and "limited" not in leader.store.state.arriving:
            self._stored_ranges.append((self.time.now_ns, range(channel.first_seq, channel.last_seq + 1)))
        self.time.later(LOOK_S, self._watch_calm, group, leader, 0 if leader is None else leader.log[-1][1])

    # ---- passing time

    def wait(self, seconds: float) -> None:
        self.time.run_until(lambda: False, self.time.now + seconds)

    def until(self, is_over: Callable[[], object], text: str, within_s: float = 10.0) -> None:
        """Run until `is_over` holds, which is checked after every callback. After `within_s`, fail with `text`."""
        if not self.time.run_until(is_over, self.time.now + within_s):
            raise ViolationError("R19", f"{text} within {within_s} s: {'; '.join(map(str, self.groups))}")

    def settle(self, unrest: Callable[[], str], within_s: float = CONVERGENCE_S) -> None:
        """Run until `unrest` returns an empty string. It is polled, because it is too expensive for every callback."""
        end = self.time.now + within_s
        while text := unrest():
            if self.time.now > end:
                raise ViolationError("R19", f"after {within_s} s, {text}: {'; '.join(map(str, self.groups))}")
            self.wait(5 * LOOK_S)

    def do(self, work: Coroutine[Any, Any, Any], text: str = "a client did not finish", within_s: float = 60.0) -> Any:
        """Run a client's coroutine to its end."""
        task = self.loop.start(work)
        self.until(task.done, text, within_s)
        return task.result()

    # ---- the run

    def form(self) -> None:
        """Start all hosts, and wait until they serve clients."""
        for group in self.groups:
            for host in group.hosts.values():
                group.start(host)
        self.settle(lambda: "" if all(group.is_converged() for group in self.groups) else "no cluster was formed")

    def elect_outdated(self) -> None:
        """Give a follower the older configuration, and transfer leadership to it (B478)."""
        self.form()
        (group,) = self.groups
        follower = next(one for one in group.running() if one is not group.leader())
        group.outdated = follower.host
        follower.loop.call_soon(follower.reload)
        group.leader().give_way(follower.host.node_id)
        self.until(lambda: group.leader() is follower, "the outdated node did not take over")
        self.counts["outdated leaders"] += 1
        self.form()

    def update_outdated(self) -> None:
        """Reload the outdated node with the current configuration, because as leader it may keep finished jobs."""
        (group,) = self.groups
        group.outdated = None
        for process in group.running():
            process.loop.call_soon(process.reload)
        self.wait(2.0)

    def _fail_over(self, prober: Client) -> None:
        """Kill the leader, and require a PubAck within FAILOVER_S, plus one election timeout after a split vote."""
        (group,) = self.groups
        host, term = group.leader().host, group.leader().node.term
        self.note(f"-- failover: kill {host.node_id}")
        host.process.kill()
        host.is_wanted = False

        killed_at = self.time.now
        text = f"after the leader {host.node_id} died, no publish succeeded"
        answered_at = self.do(self._probe(prober), text, FAILOVER_S + Timing().election_max_s)
        was_vote_split = any(one.node.term > term + 1 for one in group.running())
        if not was_vote_split and answered_at > killed_at + FAILOVER_S:
            raise ViolationError("R19", f"{text} within {FAILOVER_S} s")
        host.is_wanted = True

    def run(self) -> None:
        """Run the random workload and faults of the profile, and check the result."""
        profile, prober = self.profile, Client(self, "prober")
        if profile.outdated:
            self.form()
            self.do(self._probe(prober))  # a channel is a work queue only if a leader has had it with those settings
            self.elect_outdated()
        elif profile.weather == "rough" and self.random.random() < 0.3:  # faults may also hit a cluster that is forming
            for group in self.groups:
                for host in group.hosts.values():
                    self.time.later(self.random.random(), group.restart, host)
        else:
            self.form()
        elections = self.counts["elections"]
        self.network.faults = profile.network
        self.users.begin()
        for group in self.groups:
            group.faults.begin()
        self.wait(profile.busy_s)
        if profile.weather in ("calm", "harmless") and self.counts["elections"] != elections:
            raise ViolationError("F16", "there was an election although no node failed")
        self.note("-- heal")
        self.users.is_over = True
        self.network.heal()
        self.pace.snapshot_failure = 0.0
        for group in self.groups:
            group.faults.heal()
        pause_s = max(0.0, self.pace.failed_at + UNUSABLE_RETRY_S - self.time.now)  # a member may wait this long
        self.do(self._probe(prober), "after healing, no publish succeeded", RECOVERY_S + pause_s)
        self.settle(lambda: "" if all(group.is_whole() for group in self.groups) else "not all nodes are members")
        if profile.weather == "rough" and profile.node_counts[0] > 1 and len(self.groups) == 1:
            self._fail_over(prober)
        if profile.outdated:
            self.come_to_rest()
            self.update_outdated()
        if profile.queues:
            self.come_to_rest()
            self.retention.drain()
        self.finish()

    async def _probe(self, client: Client) -> float:
        """Publish until every channel has acknowledged a message, or has refused it because it is full.

        Returns the time of the last response, which the probe notices only after its pause.
        """
        latest, refused = dict.fromkeys(JUDGED, ""), self.retention.refused
        while waiting := [
            name
            for name, guid in latest.items()
            if not (guid and (self.history.publishes[guid].ack_count or guid in refused))
        ]:
            await client.connect()
            latest |= {name: client.publish(name) for name in waiting}
            await asyncio.sleep(0.5)
        return max(self.history.publishes[guid].returned_ns or self.time.now_ns for guid in latest.values()) / 1e9

    # ---- final checks

    def stored(self, name: str) -> list[tuple[Store, Channel]]:
        """Return the channel in each cluster group that has it."""
        stores = [group.leader().store for group in self.groups]
        return [(store, store.state.channels[name]) for store in stores if name in store.state.channels]

    def _read(self, name: str) -> list[MsgProto]:
        messages: list[MsgProto] = []
        for store, channel in self.stored(name):
            if name in store.state.arriving:  # an incomplete copy, which may have placeholders
                continue
            while (seq := channel.first_seq + len(messages)) <= channel.last_seq:
                if not (found := DirectReads(store).read_messages(channel, seq, 10_000, 10**9)[1]):
                    raise ViolationError("R1", f"message {seq} of {name} cannot be read")
                messages += map(MsgProto.FromString, found)
        return messages

    def _unrest(self) -> str:
        """Describe an unfinished activity, or return "". This also updates the recordings from the channels."""
        for group in self.groups:
            if not group.is_converged():
                return "not all nodes are alike"
            if unready := [f"{one.host.node_id}: {one.unready}" for one in group.running() if one.unready]:
                return f"not all nodes are ready: {unready}"
            if moving := group.leader().store.state.arriving or group.leader().store.state.offered:
                return f"{group.name} still moves {moving}"
            channels = group.leader().store.state.channels
            if any(one.count for name, one in channels.items() if name.startswith(OUTBOX_PREFIX)):
                return f"an outbox of {group.name} is not empty"
        if twice := [name for name in (*JUDGED, "dead.jobs") if len(self.stored(name)) > 1]:
            return f"both cluster groups have {twice}"
        if any(link.open for link in self.links if isinstance(link, Client)):
            return "publishes are open"
        for recording, left in self._unsettled():
            return f"{recording.name} has neither acked nor given up {min(left)} of {recording.channel}"
        return ""

    def _unsettled(self) -> Iterator[tuple[Recording, set[int]]]:
        """Update the recordings, and yield each that has sequences left to ack or give up, with those sequences."""
        letters = defaultdict(list)
        for message in self._read("dead.jobs"):
            letter = DeadLetter.decode(message.reply)
            letters[letter.channel, letter.durable].append((letter.sequence, unique_id(message.data)))
        for recording in self.history.recordings:
            for _, channel in self.stored(recording.channel):
                recording.first_kept = self.retention.first_offered(recording, channel.first_seq)
                recording.dead_letters = letters[recording.channel, recording.name]
                done = {one.sequence for one in recording.events if isinstance(one, Acked)} | {
                    *dict(recording.dead_letters)
                }
                done |= dropped(recording)
                if recording.name in self.jobs.new_only and recording.name not in self.profile.named:
                    recording.start_sequence = min([channel.last_seq + 1, *recording.seen, *self.jobs.owed(recording)])
                first = max(recording.first_kept, recording.start_sequence)
                if not recording.is_abandoned and (left := {*range(first, channel.last_seq + 1)} - done):
                    yield recording, left

    def _poison_s(self) -> float:
        """Return the time that the slowest consumer may need to give up its remaining poison messages (B453).

        At worst, each must become the oldest, wait for its running ack wait to end, and then have all its attempts.
        """
        if not all(group.leader() for group in self.groups):  # only scenarios finish during an election
            return 0.0
        attempts, longest_ns = self.profile.max_deliveries, 0
        for recording, left in self._unsettled():
            poison = left & {one.sequence for one in self._read(recording.channel) if one.data.startswith(b"poison")}
            longest_ns = max(longest_ns, len(poison) * (1 + attempts) * recording.ack_wait_ns)
        return longest_ns / 1e9

    def come_to_rest(self) -> None:
        """Wait until all nodes have converged, and every subscriber has acked or given up every message."""
        self.settle(self._unrest, CONVERGENCE_S + self._poison_s())

    def finish(self) -> None:
        """Wait until all activity has finished, and check the stores and the history."""
        self.come_to_rest()
        appended = [message for group in self.groups for message in group.checks.finish()]
        self._note_only_attempts(appended)
        self.retention.check_refused(appended)
        read = {}
        for name in JUDGED:
            first = next((channel.first_seq for _, channel in self.stored(name)), 1)
            removed = [one for one in appended if one.subject == name and one.sequence < first]
            self._check_limits(name, removed, kept := self._read(name))
            read[name] = [(one.sequence, unique_id(one.data)) for one in (*removed, *kept)]
        for recording in self.history.recordings:
            recording.hidden = self.retention.hidden_from(recording)
        conditions = Conditions(
            calm=Calm.except_for(self._disturbed, before_ns=SLACK_NS, after_ns=SLACK_NS),
            holds_back=True,
            resets_counts=self.profile.weather == "planned",
            slack_ns=SLACK_NS,
            deferral_ns=(self.profile.ack_flush_interval_ms - Profile().ack_flush_interval_ms) * 10**6,
            stored={"limited": self._deliverable_ranges()} if self._is_unpaced() else {},
        )
        for violation in check(self.history, read, conditions):
            raise ViolationError(violation.invariant, f"{violation.channel}: {violation.text}")
        for recording in self.history.recordings:
            check_terminated(recording, self.jobs.purged_to[recording.channel])
            if sent := self.sent.get((recording.channel, recording.name)):
                Ordering(self, recording, sent).check()
        self.counts["acked publishes"] = self.history.count(Outcome.OK)
        self.counts["dead letters"] = len(self._read("dead.jobs"))

    def _deliverable_ranges(self) -> list[tuple[int, range]]:
        """Return the samples of `limited`, except while messages may be held back.

        A new leader may do that with `single_active` (B481), and any leader once a pause has been requested.
        """
        holds = [(one, one + self.profile.ack_wait_s * 10**9) for one in self.leader_changes]
        free = Calm.except_for(holds if self.profile.single_active else (), before_ns=SLACK_NS, after_ns=0)
        end_ns = self.pauses.first_requested_ns.get("limited", 2**63)
        return [
            (at_ns, stored) for at_ns, stored in self._stored_ranges if at_ns < end_ns and free.covers(at_ns, at_ns)
        ]

    def _is_unpaced(self) -> bool:
        """Whether every subscriber must get its whole window at once, because none can have been paced (B465)."""
        profile = self.profile
        may_seem_dropped = profile.weather == "rough" and (profile.transit_bytes or profile.padding_max_bytes > 5000)
        return profile.pacing == "never" or (profile.pacing == "auto" and not may_seem_dropped)

    def _note_only_attempts(self, appended: list[MsgProto]) -> None:
        """Add to the recordings the time at which each message that had a single attempt was given up."""
        recordings = {(one.channel, one.name): one for one in self.history.recordings}
        for message in sorted(appended, key=lambda one: one.timestamp):
            letter = DeadLetter.decode(message.reply)
            if (
                letter is not None
                and letter.deliveries == 1
                and (key := (letter.channel, letter.durable)) in recordings
            ):
                recordings[key].only_attempts.setdefault(letter.sequence, message.timestamp - EPOCH_NS)

    def _check_limits(self, name: str, removed: list[MsgProto], kept: list[MsgProto]) -> None:
        """Check that only limits, operators and acks removed messages (R1, R17).

        Only the first cluster group has limits.
        """
        max_msgs, max_age_s = self.profile.max_msgs, self.profile.max_age_s
        last = max((one.sequence for one in (*removed, *kept)), default=0)
        sizes = {one.sequence: one.ByteSize() + MESSAGE_OVERHEAD for one in (*removed, *kept)}
        for one in (one for one in removed if one.sequence >= self.jobs.purged_to[name]):
            is_large = 0 < self.profile.max_bytes < sum(size for seq, size in sizes.items() if seq >= one.sequence)
            is_old = max_age_s and one.timestamp + max_age_s * 10**9 <= EPOCH_NS + self.time.now_ns
            if name == "limited" and (is_large or is_old or 0 < max_msgs <= last - one.sequence):
                continue
            if name not in self.profile.queues:
                raise ViolationError("R1", f"message {one.sequence} of {name} was removed without a reason")
            self.retention.check_removal(one)
        if name == "limited" and name in self.groups[0].leader().store.state.channels and 0 < max_msgs < len(kept):
            raise ViolationError("R17", f"{name} has {len(kept)} messages, and max_msgs is {max_msgs}")


def run_seed(
    seed: int, profile: Profile, *, is_traced: bool = False, kind: type[Simulation] = Simulation
) -> tuple[Simulation, ViolationError | None]:
    """Run a seed to its end or to its first violation."""
    with kind(seed, profile, is_traced=is_traced) as simulation:
        try:
            simulation.run()
        except ViolationError as violation:
            return simulation, violation
        except Exception as error:  # noqa: BLE001  a long run must name the seed and continue
            crash = ViolationError("crash", repr(error))
            crash.__cause__ = error
            return simulation, crash
    return simulation, None
