"""The course of an endurance run: a rolling upgrade, and then cycles of events that each end with an idle period."""

import json
import os
import random
import shutil
import signal
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from tests.support.clients.builds import ClientProgram
from tests.support.cluster.base import ClusterBase
from tests.support.cluster.disks import run_directory
from tests.support.disks.hosts import Host, create_image, running_host
from tests.support.endurance import verdicts
from tests.support.endurance.applications import CHANNEL_LIMITS, PUBLISHED, Applications
from tests.support.endurance.nodes import InstalledNode
from tests.support.environments import Environment
from tests.support.network.ports import HOST, free_port
from tests.support.servers.installations import installed_environment
from tests.support.servers.server_process import SIGTERM_STATUS
from tests.support.servers.three_nodes import CLUSTER_ID, NODE_IDS
from tests.support.stores.cold_stores import AGE_NS, PAYLOAD, Contents, Period, add_messages

DEADLINE_S: Final = 180.0
"""The deadline of a wait. It allows for a busy machine, and for problems that `status` lists for a minute."""

WHOLE_STORE_S: Final = 1800.0
"""The deadline of work that can read the whole store."""

SATURATED_WAIT_S: Final = 20.0
POLL_S: Final = 0.25
COMMAND_POLL_S: Final = 3.0
VOLUME_BYTES: Final = 3 << 30
MEMORY_MIB: Final = 384
HISTORY: Final = Contents(channels=20, count=9400)
REPLAYED_COUNT: Final = 4000
CYCLES_PER_BACKUP: Final = 6

LONG_LOG: Final = ("-cluster_trailing_logs", "1000000")
"""Options of the former release. If a slow restart outlasted its log, there would be no room for a whole snapshot."""

COPIED_TEXT: Final = "copied the missing messages"
SCRUBBED_METRIC: Final = "stan_store_scrub_finished_timestamp_seconds"

SPARED: Final = "a"
"""The node that is never restarted after the upgrade, because a restart would hide a leak."""


class EnduranceError(Exception):
    """The run has failed. The message has a line for each violation."""


def require_none(violations: Sequence[str]) -> None:
    if violations:
        raise EnduranceError("\n".join(violations))


class Endurance(ClusterBase[InstalledNode]):
    """One run. `former` and `tested` are the command directories of two installations, and may be the same."""

    def __init__(self, former: Path, tested: Path, directory: Path, seed: int, environment: Environment) -> None:
        self.nodes = {}
        self._environment = environment
        self._former, self._tested, self._directory = former, tested, directory
        self._chance = random.Random(seed)
        self._conf = directory / "stan.conf"
        self._stack = ExitStack()
        self._started_s = time.monotonic()
        self._applications: Applications | None = None
        self._counts = Counter[str]()
        self._scrub_starts_s: list[float] = []
        self._scrubs_at_start: dict[str, verdicts.ScrubState] = {}
        self._series = defaultdict[tuple[str, str], list[int]](list)

    def start(self) -> None:
        """Create the nodes. Their volumes are in memory, so that an fsync is as fast as on a local SSD."""
        images = run_directory()
        self._stack.callback(shutil.rmtree, images, ignore_errors=True)
        routes = {name: f"nats://{HOST}:{free_port()}" for name in NODE_IDS}
        self._configure()
        for name in NODE_IDS:
            create_image(images / name, VOLUME_BYTES)
            host = self._stack.enter_context(
                running_host(images / name, memory_bytes=MEMORY_MIB << 20, has_overlay="overlayfs" in self._environment)
            )
            host.cgroups.update(self._environment.limit_cgroups(self._stack))
            self.nodes[name] = InstalledNode(name, host, routes, self._conf)
            self._stack.callback(self[name].kill)

    def close(self) -> None:
        self._stack.close()

    def run(self, programs: Mapping[str, ClientProgram], minutes: float, cycles: int) -> None:
        """Run cycles until both `minutes` and `cycles` are reached. Raises EnduranceError at the first violation."""
        self._fill()
        self._launch(self._former, *self.nodes.values(), options=LONG_LOG)
        urls = [node.url for node in self.nodes.values()]
        self._applications = Applications(programs, urls, self._directory, self._stack)
        self._serve("light", 3)
        self._serve("saturated", 0)
        self._upgrade()
        while self._counts["cycle"] < cycles or time.monotonic() < self._started_s + minutes * 60:
            self._cycle()
        self._await_scrubs()
        for node in self.nodes.values():
            self._stop(node)
        for node in self.nodes.values():
            self._admin("verify", node.directory)
        self.say("events: " + ", ".join(f"{name} {count}" for name, count in sorted(self._counts.items())))
        self._judge_growth()

    def keep_data(self) -> None:
        """Kill the nodes, and copy their data next to their logs."""
        for node in self.nodes.values():
            node.kill()
        for node in self.nodes.values():
            node.poll()
            subprocess.run(["cp", "--archive", node.home, self._directory], check=False)  # it keeps files sparse

    def say(self, text: str) -> None:
        line = f"{time.strftime('%X')} {time.monotonic() - self._started_s:5.0f} s  {text}"
        print(line, flush=True)
        with (self._directory / "timeline.log").open("a") as file:
            print(line, file=file)

    def _announce(self, event: str, details: object = "") -> None:
        self._counts[event] += 1
        self.say(f"[{self._applications.traffic}] {event} {details}".rstrip())

    # ---- waiting, during which the clients and nodes are checked

    def _pass(self, duration_s: float) -> None:
        end_s = time.monotonic() + duration_s
        while True:
            found = [text for node in self.nodes.values() for text in node.poll()]
            require_none(found + (self._applications.poll() if self._applications else []))
            if (left_s := end_s - time.monotonic()) <= 0:
                return
            time.sleep(min(left_s, POLL_S))

    def _await_none(
        self, violations: Callable[[], list[str]], poll_s: float = POLL_S, deadline_s: float = DEADLINE_S
    ) -> None:
        end_s = time.monotonic() + deadline_s
        while (found := violations()) and time.monotonic() < end_s:
            self._pass(poll_s)
        require_none([f"after {deadline_s:g} s: {text}" for text in found])

    def _await(
        self, condition: Callable[[], object], failure: str, poll_s: float = POLL_S, deadline_s: float = DEADLINE_S
    ) -> None:
        """Wait for a node's own work, which saturated traffic on a busy machine could delay indefinitely."""
        ease_s = time.monotonic() + SATURATED_WAIT_S
        while self._applications and self._applications.traffic == "saturated":
            if condition():
                return
            self._pass(poll_s)
            if time.monotonic() > ease_s:
                self._applications.set_traffic("light")
                self._announce("eased traffic", f"because {failure}")
        self._await_none(lambda: [] if condition() else [failure], poll_s, deadline_s)

    def _serve(self, traffic: str, duration_s: float) -> None:
        """Wait until every publisher of this traffic has got a new PubAck, and let them continue for a while."""
        self._applications.set_traffic(traffic)
        self._pass(POLL_S)
        acked = self._applications.checker.acked
        before = {name: count for name, count in acked().items() if name in PUBLISHED[traffic]}
        self._await_none(lambda: [f"no PubAck on {name}" for name, n in acked().items() if n == before.get(name)])
        self._pass(duration_s)

    # ---- the operator's tools

    def _admin(
        self, *words: str | Path, may_fail: bool = False, host: Host | None = None
    ) -> subprocess.CompletedProcess[str]:
        command = [str(word) for word in (self._tested / "stan-admin", *words)]
        with (
            ThreadPoolExecutor() as pool,
            subprocess.Popen(
                host.command(*command) if host else command,
                env=installed_environment(),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
            ) as process,
        ):
            output = pool.submit(process.communicate)
            try:
                self._await(output.done, f"stan-admin {words[0]} is still running", deadline_s=WHOLE_STORE_S)
            finally:
                process.kill()
        done = subprocess.CompletedProcess(command, process.returncode, *output.result())
        self._pass(0)
        if done.returncode:
            text = f"stan-admin {words[0]} exited with status {done.returncode}: {done.stderr.strip()}"
            if not may_fail or verdicts.fatal_lines("stan-admin", done.stderr.splitlines()):
                raise EnduranceError(f"{text}\n{done.stdout}")
            self.say(text)
        return done

    def _request(self, *words: str) -> bool:
        """Send a command over NATS, and return whether it succeeded. An election can make it fail."""
        return not self._admin(*words, "--server", self[SPARED].url, "--cluster", CLUSTER_ID, may_fail=True).returncode

    def _monitors(self) -> str:
        return "--monitor=" + ",".join(node.monitoring_url for node in self.nodes.values())

    def _status(self) -> list[dict[str, Any]]:
        return json.loads(self._admin("status", "--json", self._monitors(), may_fail=True).stdout)

    def _configure(self) -> None:
        limits = f"max_channels: 0, max_subs: {1000 + self._counts['reload']}, channels {{{CHANNEL_LIMITS}}}"
        self._conf.write_text(f"streaming {{ store_limits {{ {limits} }} }}\n")

    def _launch(self, installation: Path, *nodes: InstalledNode, options: Sequence[str] = ()) -> None:
        for node in nodes:
            node.command = tuple(node.host.command(str(installation / "nats-streaming-server"), *options))
            self._scrubs_at_start[node.name] = node.saved_scrub()
            node.spawn()
        for node in nodes:
            self._await(node.is_ready, f"{node.name} is not ready")
            node.watch_nats()
            self.say(f"{node.name} is ready, and runs {node.wait_for_log('Git commit').split()[-1]}")

    def _stop(self, node: InstalledNode) -> None:
        self._pass(0)
        node.expect_end()
        os.kill(node.pid, signal.SIGTERM)
        self._await(lambda: not node.is_running, f"{node.name} is still running after SIGTERM")
        status = node.wait_end()
        self._pass(0)
        if status != SIGTERM_STATUS:
            raise EnduranceError(f"exit: {node.name} exited with status {status} after SIGTERM")

    def _let_lead(self, node: InstalledNode) -> None:
        def leads() -> bool:
            if self.find_leader() is not node:
                self._announce("transfer", f"to {node.name}")
                self._request("cluster", "transfer", node.name, "--yes")
            return self.find_leader() is node

        self._await(leads, f"{node.name} has not become the leader", COMMAND_POLL_S)

    def _described(self, *nodes: InstalledNode) -> str:
        leader = self.find_leader()
        return "of " + ", ".join(f"{'leader' if node is leader else 'follower'} {node.name}" for node in nodes)

    # ---- events

    def _fill(self) -> None:
        """Form the cluster, stop it, and write the same old messages to every store."""
        self._launch(self._former, *self.nodes.values())
        self._pass(3)  # the followers apply the entry that initialises the store
        for node in self.nodes.values():
            self._stop(node)
        period = Period(time.time_ns() - AGE_NS, time.time_ns())
        for node in self.nodes.values():
            add_messages(node.directory, HISTORY, period)
            self._empty_cache(node)

    def _empty_cache(self, node: InstalledNode) -> None:
        self._await(lambda: not node.has_processes(), f"the NATS server of {node.name} is still running")
        node.host.reboot()
        self.say(f"{node.name} has {node.cached_bytes() >> 20} MiB of its store cached")

    def _upgrade(self) -> None:
        """Upgrade a follower and let it lead, so that no other node restarts under a leader of the former release."""
        leader = self.find_leader()
        nodes = sorted(self._chance.sample(list(self.nodes.values()), 3), key=lambda node: node is leader)
        for node in nodes:
            self._serve("light", 3)
            self._announce("restart" if self._former == self._tested else "upgrade", self._described(node))
            self._stop(node)
            compresses = "compression" in self._environment and node.name == SPARED
            self._launch(self._tested, node, options=("-file_compress",) if compresses else ())
            self._let_lead(nodes[0])

    def _pause(self, *names: str, shortest_s: float = 0.1) -> None:
        nodes = [self[name] for name in names or self._chance.sample(NODE_IDS, self._chance.randint(1, 3))]
        duration_s = shortest_s * (5 / shortest_s) ** self._chance.random()
        self._announce("disk pause", f"{self._described(*nodes)} for {duration_s:.1f} s")
        with ExitStack() as stack:
            for node in nodes:
                stack.enter_context(node.frozen())
            self._pass(duration_s)

    def _kill(self, *, as_leader: bool = False) -> None:
        node = self[self._chance.choice([name for name in NODE_IDS if name != SPARED])]
        self._let_lead(node if as_leader else self[SPARED])
        self._pass(self._chance.uniform(0, 2))
        self._announce("kill", self._described(node))
        node.kill()
        self._pass(self._chance.uniform(0, 8))
        self._launch(self._tested, node)

    def _reboot(self) -> None:
        """Keep a node down until no other node's log has the entries that it lacks."""
        node = self[self._chance.choice([name for name in NODE_IDS if name != SPARED])]
        others, traffic = [one for one in self.nodes.values() if one is not node], self._applications.traffic
        self._announce("reboot", self._described(node))
        node.kill()
        self._empty_cache(node)
        self._serve("saturated", 0)
        indexes = [0.0]

        def is_trimmed() -> bool:
            if not min(indexes):
                indexes[:] = [one.metric("stan_raft_last_index") for one in others]
                return False
            return all(one.metric("stan_journal_first_index") > max(indexes) + 1 for one in others)

        self._await_none(lambda: [] if is_trimmed() else [f"a log still has the entries that {node.name} lacks"], 1)
        self.say(f"the logs no longer have entry {max(indexes):.0f}, which {node.name} lacks")
        self._applications.set_traffic(traffic)
        self._launch(self._tested, node)
        self._await(lambda: COPIED_TEXT in "".join(node.lines), f"{node.name} has not copied the missing messages")
        require_none(verdicts.whole_snapshots(node.name, node.lines))
        self._announce("copy", f"by {node.name}:{node.wait_for_log(COPIED_TEXT).partition(COPIED_TEXT)[2]}")

    def _replay(self) -> None:
        channel = HISTORY.names[self._counts["replay"] % HISTORY.channels]
        start = self._chance.randint(1, HISTORY.count - REPLAYED_COUNT)
        self._announce("replay", f"of {channel} from {start}")
        host = (self.find_leader() or self[SPARED]).host
        before = host.reads()
        self._applications.replay(channel, range(start, start + REPLAYED_COUNT), PAYLOAD)
        self._await(lambda: not self._applications.is_replaying, f"the replay of {channel} is incomplete")
        self.say(f"the replay is complete, and the leader has read {(host.reads() - before).bytes >> 20} MiB meanwhile")

    def _back_up(self) -> None:
        """Back a node up within its memory limit. From outside, that would load the whole store into the page cache."""
        node, file = self[self._chance.choice(NODE_IDS)], self._directory / "backup"
        self._announce("backup", self._described(node))
        words = ("backup", file, "--dir", node.directory, self._monitors(), "--wait", f"{DEADLINE_S:g}", "--yes")
        # It needs a leader, and a busy machine causes elections.
        if self._admin(*words, may_fail=True, host=node.host).returncode:
            self._serve("light", 5)
            self._announce("repeated backup")
            self._admin(*words, host=node.host)
        self.say(f"the backup has {file.stat().st_size >> 20} MiB")
        self._admin("verify", file)
        file.unlink()

    def _reload(self) -> None:
        self._announce("reload")
        self._configure()
        marks = {node: node.mark() for node in self.nodes.values()}
        for node in marks:
            os.kill(node.pid, signal.SIGHUP)
        self._await(
            lambda: all("Reloaded: limits" in "".join(node.lines[mark:]) for node, mark in marks.items()),
            "a node has not reloaded its limits",
        )

    def _scrub(self) -> None:
        """Start a scrub, which runs beside the following events. A request would restart one that is in progress."""
        if self[SPARED].metric(SCRUBBED_METRIC) >= max(self._scrub_starts_s, default=0):
            self._announce("scrub")
            self._scrub_starts_s.append(time.time())
            self._await(lambda: self._request("scrub"), "the scrub is refused", COMMAND_POLL_S)

    def _await_scrubs(self) -> None:
        """Wait for a whole pass only on the spared node, because a restart returns a scrub to its scheduled pace."""

        def is_done() -> bool:
            return self[SPARED].metric(SCRUBBED_METRIC) >= self._scrub_starts_s[0]

        def faults() -> list[str]:
            starts = self._scrubs_at_start.items()
            return [text for name, at in starts for text in verdicts.scrub_faults(name, at, self[name].saved_scrub())]

        self._await(is_done, f"{SPARED} has not finished a scrub", COMMAND_POLL_S, WHOLE_STORE_S)
        self._await_none(faults, COMMAND_POLL_S)
        self._await_none(lambda: verdicts.problems(self._status()), COMMAND_POLL_S)
        self.say(f"{SPARED} has scrubbed its whole store, and every node's scrub has advanced without findings")

    def _cycle(self) -> None:
        """Run the events, and return to the same state, so that the samples of all cycles are comparable."""
        self._announce("cycle", self._counts["cycle"] + 1)
        for name in NODE_IDS * 2:  # repeated, because the effect depends on what the node is doing at that moment
            self._serve("light", 1.5)
            self._pause(name, shortest_s=0.5)
        events = [self._pause, self._kill, lambda: self._kill(as_leader=True), self._reboot]
        events += [self._replay, self._reload, self._scrub]
        if self._counts["cycle"] % CYCLES_PER_BACKUP == 1:
            events.append(self._back_up)
        self._chance.shuffle(events)
        for event in events:
            self._serve(self._chance.choice(("idle", "light", "light", "saturated", "saturated")), 2)
            event()
        self._serve("light", 0)
        self._let_lead(self[SPARED])
        self._serve("saturated", 10)
        self._serve("idle", 12)  # longer than the publishers' timeout, and than the life of an unused channel
        self._await_none(self._applications.checker.losses)
        self._await_none(lambda: verdicts.problems(self._status()), COMMAND_POLL_S)
        self.say(f"nothing is lost, and the status is clean; acked: {self._applications.checker.acked()}")
        self._sample()

    # ---- growth

    def _sample(self) -> None:
        for name, node in self.nodes.items():
            values = node.sample()
            self.say(f"use {self._described(node)}: " + ", ".join(f"{key} {value}" for key, value in values.items()))
            with (self._directory / "samples.jsonl").open("a") as file:
                print(json.dumps({"time": time.time(), "node": name, "pid": node.pid, **values}), file=file)
            require_none(verdicts.fits_in_memory(name, values, MEMORY_MIB))
            for quantity in verdicts.TOLERANCES:
                if name == SPARED or quantity == "disk MiB":
                    self._series[name, quantity].append(values[quantity])

    def _judge_growth(self) -> None:
        found = []
        for (name, quantity), samples in self._series.items():
            verdict = verdicts.growth(f"{quantity} of {name}", samples, verdicts.TOLERANCES[quantity])
            if verdict is None:
                self.say(f"NOT JUDGED growth: it needs {verdicts.SAMPLES_MIN} cycles, and this run had {len(samples)}")
                return
            self.say(f"{quantity} of {name} {'keeps growing' if verdict else 'is within its tolerance'}: {samples}")
            found += verdict
        require_none(found)
