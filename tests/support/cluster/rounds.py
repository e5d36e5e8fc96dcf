"""Runs one round: startup, load, faults drawn from a seed, healing, draining and all checks.

The same seed draws the same faults with the same pauses, but the state of the nodes at each fault is not repeatable. A
failed round therefore saves its history, deliveries, timeline, logs and stores.
"""

import random
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from pathlib import Path
from typing import Final

from server.broker.delivery.watchdog import STUCK_TEXT
from server.runtime.loop_timing import BLOCKED_TEXT
from store.store import Store
from tests.support.checkers.history import Calm, Conditions, Outcome, Violation, check
from tests.support.clients.load_programs import Crowd, GeneratorError
from tests.support.clocks import speeds
from tests.support.cluster import artefacts, capabilities, churn, crowd, leadership, offline
from tests.support.cluster.client_loop import ClientLoop
from tests.support.cluster.cluster import NODES, Cluster
from tests.support.cluster.faults import FAULTS
from tests.support.cluster.leadership import CLUSTER
from tests.support.cluster.load import CHANNELS, Load, LoadSettings
from tests.support.cluster.node import Node, NodeSettings
from tests.support.cluster.publishers import UNKNOWN_CLIENT_TEXT
from tests.support.cluster.scene import Scene
from tests.support.servers.log_reader import WaitError
from tests.support.stores.store_digest import digest

HEAL_BOUND_S: Final = 20.0
"""The time after healing within which publishing must work again (R19)."""

LOG_EXCERPT_LINES: Final = 60
"""The length of the log excerpt in a violation. Only the first failed round of a campaign keeps its logs."""

CLIENTS_TIMEOUT_S: Final = 90.0
"""The timeout of requests that clients retry. It far exceeds R19's bound, so that R19 is reported first."""

SILENCE_S: Final = 1.0
"""The idle time before the stores are compared, in which Raft heartbeats bring every follower up to date."""

MEMORY_MAX_BYTES: Final = 512 * 1024 * 1024
OPEN_FILES_MAX: Final = 128
"""The resource limits of one streaming server under this load (R20). Idle, it needs about 60 MiB and 15 files."""

GROUPS: Final = {"eu": (CHANNELS[0], CHANNELS[1], "crowd.>"), "us": CHANNELS[2:]}
"""The channels of each cluster group, before they are moved."""

BEFORE_NS: Final = 1_000_000_000
AFTER_NS: Final = 3_000_000_000
"""The margins around a disturbance, which cover work in flight before it and settling after it."""


@dataclass(frozen=True, slots=True)
class RoundSettings:
    """The parameters of a round. Two rounds with equal settings draw the same faults."""

    seed: int
    classes: tuple[str, ...]
    """One fault class, or several that run at the same time."""
    names: tuple[str, ...] = NODES
    groups: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """The channels of each cluster group, which has a node on every machine. Empty without partitioning."""
    quiet_s: float = 2.0
    """The duration of the load before the first fault and after the last one."""
    faults_s: float = 20.0
    """New faults begin during this many seconds."""
    hold_s: tuple[float, float] = (0.3, 5.0)
    """The range of the pause after each step of a fault."""
    load: LoadSettings = field(default_factory=LoadSettings)

    @property
    def label(self) -> str:
        """The fault classes, as they are written on the command line."""
        return "+".join(self.classes)

    @property
    def speeds(self) -> tuple[str, ...]:
        """The paths that the seed forces. A round with the crowd forces none, because it measures the failover."""
        return () if any(FAULTS[name].has_crowd for name in self.classes) else speeds.draw(self.seed)


@dataclass(slots=True)
class RoundResult:
    """The result of a round. If it was not run, `unavailable` gives the reason and all other fields are empty."""

    settings: RoundSettings
    unavailable: str = ""
    acked: int = 0
    unknown: int = 0
    faults: int = 0
    kills: int = 0
    terms: int = 0
    moves: int = 0
    """The number of channel moves."""
    compactions: int = 0
    interrupted_compactions: int = 0
    seconds: float = 0.0
    takeovers_s: list[float] = field(default_factory=list)
    violations: list[Violation] = field(default_factory=list)
    folder: Path | None = None


def unavailable(classes: Sequence[str]) -> str:
    """Return the reason why these fault classes cannot run on this machine, or "" if they can."""
    missing = capabilities.missing()
    needs = {need for name in classes for need in FAULTS[name].needs}
    return "; ".join(f"{need} not available: {missing[need]}" for need in sorted(needs) if need in missing)


def run_round(settings: RoundSettings, keep: Path | None = None) -> RoundResult:
    """Run one round. With `keep`, a failed round is saved in a directory below that path."""
    reason = unavailable(settings.classes)
    if reason:
        return RoundResult(settings, unavailable=reason)
    return _Round(settings).run(keep)


class _Round:
    """The cluster, clients and results of a running round."""

    def __init__(self, settings: RoundSettings) -> None:
        self._settings = settings
        self._classes = [FAULTS[name] for name in settings.classes]
        self._chance = random.Random(f"{settings.seed} {settings.label}")
        self._result = RoundResult(settings)
        self._timeline: list[tuple[int, str]] = []
        self._disturbed: list[tuple[int, int]] = []
        self._pause = threading.Event()
        self._peaks: Counter[str] = Counter()
        self._crowd: Crowd | None = None
        pacing = random.Random(settings.seed).choice(("always", "never")) if settings.speeds else "auto"
        node_settings = NodeSettings(
            clustered=len(settings.names) > 1,
            options=("-pacing", pacing, *(option for one in self._classes for option in one.options)),
            is_clock_faked=any(one.is_clock_faked for one in self._classes),
            has_churn=True,
            speeds=settings.speeds,
        )
        self._clusters: list[Cluster] = []
        for group, channels in (settings.groups or {"": ()}).items():
            in_group = replace(node_settings, group=group, channels=tuple(channels))
            self._clusters.append(Cluster(settings.names, in_group, beside=next(iter(self._clusters), None)))
        first = self._clusters[0]
        self._loop = ClientLoop(first.network.clients_namespace)
        self._load = Load(
            first.urls,
            node_settings.cluster_id,
            f"load {settings.seed} {settings.label}",
            settings.load,
            list(settings.groups),
        )
        self._scenes = [Scene(cluster, self._loop, self._load, self._chance) for cluster in self._clusters]

    def run(self, keep: Path | None) -> RoundResult:
        """Run all phases, and then remove all resources."""
        result, started = self._result, time.monotonic()
        try:
            self._run_phases()
            for scene in self._scenes:
                result.violations += scene.violations
                result.takeovers_s += scene.takeovers_s
            result.violations += self._check_processes()
            result.acked = self._load.history.count(Outcome.OK)
            result.unknown = len(self._load.history.publishes) - result.acked
            result.kills = sum(cluster.kills for cluster in self._clusters)
            result.terms = sum(len({one.term for one in cluster.leaderships()}) for cluster in self._clusters)
            result.moves = sum(mover.moves for mover in self._load.movers)
            texts = [text for node in self._nodes() for text in node.server.log.splitlines()]
            result.compactions = sum(churn.FINISHED_TEXT in text for text in texts)
            result.interrupted_compactions = sum(churn.STARTED_TEXT in text for text in texts) - result.compactions
            result.seconds = time.monotonic() - started
            if result.violations and keep is not None:
                timeline = sorted(chain(self._timeline, *(mover.timeline for mover in self._load.movers)))
                result.folder = artefacts.keep(keep, self._nodes(), self._load, result, timeline)
        finally:
            for cluster in reversed(self._clusters):
                cluster.close()
        return result

    def _nodes(self) -> list[Node]:
        return [node for cluster in self._clusters for node in cluster.nodes.values()]

    def _run_phases(self) -> None:
        """Run the phases. A phase that cannot finish is a violation, and ends the round."""
        try:
            self._start()
            self._rest(self._settings.quiet_s)
            self._break_things()
            self._rest(self._settings.quiet_s)
            self._finish()
        except (WaitError, GeneratorError) as error:
            self._violate("R19", str(error))
        except TimeoutError as error:
            self._violate("R19", f"{self._timeline[-1][1]}: clients were not answered: {error!r}")
        finally:
            self._loop.close()  # from here on the history is complete

    def _start(self) -> None:
        self._note(" ".join(("start", *self._settings.speeds)))
        for cluster in self._clusters:
            cluster.start()
        for cluster in self._clusters:
            cluster.wait_leader()
        self._loop.call(self._load.start(), timeout_s=CLIENTS_TIMEOUT_S)
        self._await_service(time.monotonic_ns())
        groups = [cluster.settings.group for cluster in self._clusters]
        self._loop.call(self._load.start_churn(groups), timeout_s=CLIENTS_TIMEOUT_S)
        if any(one.has_crowd for one in self._classes):
            node = self._chance.choice(self._scenes[0].nodes)
            self._crowd = crowd.gather(node.place, node.settings.cluster_id, len(self._clusters))
            self._loop.call(self._load.publish_to(crowd.CHANNELS, crowd.RATE_PER_S), timeout_s=CLIENTS_TIMEOUT_S)
            self._note("the crowd is there")

    # ---- faults

    def _break_things(self) -> None:
        end = time.monotonic() + self._settings.faults_s
        while time.monotonic() < end:
            begun_ns = time.monotonic_ns()
            self._result.faults += 1
            for text in self._interleaved():
                self._note(text)
                self._look_at_resources()
                self._rest(self._chance.uniform(*self._settings.hold_s))
            for cluster in self._clusters:
                for text in cluster.heal():
                    self._note(text)
            self._note("healed")
            self._await_service(time.monotonic_ns())
            self._disturbed.append((begun_ns, time.monotonic_ns()))
            self._rest(self._chance.uniform(*self._settings.hold_s))

    def _interleaved(self) -> Iterator[str]:
        """Yield the steps of one fault of each class, interleaved at random.

        Each fault hits one cluster group. A fault that needs the crowd hits the first.
        """
        running = []
        for one in self._classes:
            scene = self._scenes[0] if one.has_crowd else self._chance.choice(self._scenes)
            running.append((scene.cluster.settings.group, one.inject(scene)))
        while running:
            group, steps = self._chance.choice(running)
            try:
                yield f"{group}: {next(steps)}" if group else next(steps)
            except StopIteration:
                running.remove((group, steps))

    def _await_service(self, since_ns: int) -> None:
        """Wait until publishing works again (R19)."""
        try:
            self._loop.call(self._load.wait_acked(since_ns, CHANNELS), timeout_s=HEAL_BOUND_S)
        except TimeoutError:
            self._violate("R19", f"no publish is acked {HEAL_BOUND_S} s after {self._timeline[-1][1]!r}")
            self._loop.call(self._load.wait_acked(since_ns, CHANNELS), timeout_s=CLIENTS_TIMEOUT_S)
        self._note("publishing works")

    def _look_at_resources(self) -> None:
        """Record the peak resource use of each server (R20)."""
        for node in self._nodes():
            for kind, used in (("memory", node.server.memory_bytes()), ("files", node.server.open_files())):
                key = f"{kind} of {node.server.name}"
                self._peaks[key] = max(self._peaks[key], used)

    def _rest(self, seconds: float) -> None:
        self._pause.wait(seconds)

    def _note(self, text: str) -> None:
        self._timeline.append((time.monotonic_ns(), text))

    def _violate(self, invariant: str, text: str) -> None:
        self._result.violations.append(Violation(invariant, CLUSTER, text))

    # ---- checks

    def _finish(self) -> None:
        """Stop the load, wait for all deliveries, and then check all guarantees."""
        load, result = self._load, self._result
        self._note("publishing ends")
        self._loop.call(load.finish_publishing(), timeout_s=CLIENTS_TIMEOUT_S)
        if self._crowd is not None:
            self._crowd.leave()
            self._note("the crowd has left")
        read = self._loop.call(load.read_back(), timeout_s=CLIENTS_TIMEOUT_S * 2)
        last = {channel: max((sequence for sequence, _ in pairs), default=0) for channel, pairs in read.items()}
        self._note("draining")
        self._loop.call(load.drain(last), timeout_s=None)  # it gives up by itself when deliveries stop
        self._loop.call(load.end_subscriptions(), timeout_s=CLIENTS_TIMEOUT_S)
        self._look_at_resources()
        self._loop.call(load.close(), timeout_s=CLIENTS_TIMEOUT_S)
        self._note("drained")
        calm = self._calm()
        holds_back = any(one.holds_back for one in self._classes)
        if holds_back:
            self._forget_order(calm)
        result.violations += check(load.history, read, Conditions(calm=calm, holds_back=holds_back))
        result.violations += self._check_leaders()
        result.violations += self._compare_stores()

    def _calm(self) -> Calm:
        """Compute the calm periods, which exclude faults, leader changes of any cause and lost client connections."""
        served = [one for cluster in self._clusters for one in cluster.leaderships()]
        changes = [moment for one in served for moment in (one.start_ns, one.end_ns)]
        spans = [*self._disturbed, *self._load.interruptions, *((moment, moment) for moment in changes)]
        return Calm.except_for(spans, before_ns=BEFORE_NS, after_ns=AFTER_NS)

    def _forget_order(self, calm: Calm) -> None:
        """Present each publish sent outside a calm period to the R5 check as if it had its own connection.

        A broken link breaks the connections between nats-servers, and they have been observed to keep reading from an
        abandoned connection. Messages delayed on it then arrive after messages that took the new connection.
        """
        for publish in self._load.history.publishes.values():
            if not calm.covers(publish.invoked_ns, publish.invoked_ns):
                publish.worker = f"{publish.worker} {publish.unique_id}"

    def _check_leaders(self) -> list[Violation]:
        found = []
        for cluster in self._clusters:
            if cluster.settings.clustered:
                pauses = {name: node.server.pauses for name, node in cluster.nodes.items()}
                found += leadership.check(cluster.leaderships(), pauses)
        return found

    def _compare_stores(self) -> list[Violation]:
        """Check R6 after killing all servers. A short idle period first lets every node receive the last entry.

        With cluster groups, each channel must be served by exactly one of them (O476).
        """
        self._rest(SILENCE_S)
        for node in self._nodes():
            node.server.kill()
        found: list[Violation] = []
        homes: dict[str, set[str]] = {channel: set() for channel in self._load.history.channels()}
        for cluster in self._clusters:
            found += self._compare_stores_of(cluster, homes)
        return found + [
            Violation("O476", channel, f"served by {len(groups)} groups: {sorted(groups)}; allowed: one")
            for channel, groups in homes.items()
            if len(groups) != 1
        ]

    def _compare_stores_of(self, cluster: Cluster, homes: Mapping[str, set[str]]) -> list[Violation]:
        """Check R6 for one cluster group, and record it in `homes` under the name of each channel that it serves."""
        group = cluster.settings.group

        def digest_of(one: Store) -> str:
            state = one.state
            for name in state.channels.keys() & homes.keys() - state.arriving.keys():
                if state.homes.get(name, group) == group:
                    homes[name].add(group)
            return digest(one)

        nodes = {
            name: offline.StoppedNode(node.data_directory, node.log_directory, node.is_damaged)
            for name, node in cluster.nodes.items()
        }
        try:
            comparison = offline.compare(nodes, cluster.directory / "copies", digest=digest_of)
        except Exception as error:  # noqa: BLE001  whatever opening a damaged store raises
            return [Violation("R6", CLUSTER, f"a stopped node cannot be opened: {error!r}")]
        for text in (*comparison.damage, f"stores compared at index {comparison.index}"):
            self._note(text)
        return comparison.violations

    def _check_processes(self) -> list[Violation]:
        """Check R19 and R20, and that the logs contain no forbidden lines."""
        ends = dict.fromkeys(text for cluster in self._clusters for text in cluster.unexpected_ends())
        found = [Violation("R19", CLUSTER, text) for text in ends]
        if all(one.has_crowd for one in self._classes):
            for cluster in self._clusters:
                found += leadership.check_changes(cluster.leaderships(), cluster.kills)
        memory_max_bytes = MEMORY_MAX_BYTES + (crowd.MEMORY_BYTES if self._crowd is not None else 0)
        for key, used in self._peaks.items():
            bound = memory_max_bytes if key.startswith("memory") else OPEN_FILES_MAX
            if used > bound:
                found.append(Violation("R20", CLUSTER, f"{key}: {used}; allowed: {bound}"))
        for node in self._nodes():
            lines = node.server.log.splitlines()
            bad = [
                number
                for number, text in enumerate(lines)
                if STUCK_TEXT in text or BLOCKED_TEXT in text or text.startswith("Traceback")
            ]
            if bad:
                excerpt = "\n".join(lines[max(bad[0] - 1, 0) : bad[0] + LOG_EXCERPT_LINES])
                found.append(Violation("log", CLUSTER, f"{node.server.name} logged {len(bad)} times:\n{excerpt}"))
        for text, times in self._load.errors().items():
            if UNKNOWN_CLIENT_TEXT in text:
                found.append(Violation("B390", CLUSTER, f"{times} publishes refused: {text}"))
        return found
