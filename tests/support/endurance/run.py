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
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from tests.support.client_builds import ClientProgram
from tests.support.cluster.base import ClusterBase
from tests.support.cluster.disks import ImageDisk, run_directory
from tests.support.endurance import verdicts
from tests.support.endurance.applications import CHANNEL_LIMITS, PUBLISHED, Applications
from tests.support.endurance.nodes import InstalledNode
from tests.support.installations import installed_environment
from tests.support.ports import HOST, free_port
from tests.support.server_process import SIGTERM_STATUS
from tests.support.three_nodes import CLUSTER_ID, NODE_IDS

DEADLINE_S: Final = 180.0
"""The deadline of every wait. It allows for a busy machine, and for problems that `status` lists for a minute."""

SATURATED_WAIT_S: Final = 20.0
POLL_S: Final = 0.25
COMMAND_POLL_S: Final = 3.0
VOLUME_BYTES: Final = 2 << 30

SPARED: Final = "a"
"""The node that is never restarted after the upgrade, because a restart would hide a leak."""


class EnduranceError(Exception):
    """The run has failed. The message has a line for each violation."""


def require_none(violations: Sequence[str]) -> None:
    if violations:
        raise EnduranceError("\n".join(violations))


class Endurance(ClusterBase[InstalledNode]):
    """One run. `former` and `tested` are the command directories of two installations, and may be the same."""

    def __init__(self, former: Path, tested: Path, directory: Path, seed: int) -> None:
        self.nodes = {}
        self._former, self._tested, self._directory = former, tested, directory
        self._chance = random.Random(seed)
        self._conf = directory / "stan.conf"
        self._stack = ExitStack()
        self._started_s = time.monotonic()
        self._applications: Applications | None = None
        self._counts = Counter[str]()
        self._series = defaultdict[tuple[str, str], list[int]](list)

    def start(self) -> None:
        """Create the nodes. Their volumes are in memory, so that an fsync is as fast as on a local SSD."""
        images = run_directory()
        self._stack.callback(shutil.rmtree, images, ignore_errors=True)
        routes = {name: f"nats://{HOST}:{free_port()}" for name in NODE_IDS}
        self._configure()
        for name in NODE_IDS:
            disk = ImageDisk(images / name, VOLUME_BYTES)
            self._stack.callback(disk.close)
            self.nodes[name] = InstalledNode(name, disk, routes, self._conf)
            self._stack.callback(self[name].kill)

    def close(self) -> None:
        self._stack.close()

    def run(self, programs: Mapping[str, ClientProgram], minutes: float) -> None:
        """Run at least one cycle, and start none after `minutes`. Raises EnduranceError at the first violation."""
        self._launch(self._former, *self.nodes.values())
        urls = [node.url for node in self.nodes.values()]
        self._applications = Applications(programs, urls, self._directory, self._stack)
        self._serve("light", 3)
        self._serve("saturated", 3)
        self._upgrade()
        while not self._counts["cycle"] or time.monotonic() < self._started_s + minutes * 60:
            self._cycle()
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

    def _await_none(self, violations: Callable[[], list[str]], poll_s: float = POLL_S) -> None:
        end_s = time.monotonic() + DEADLINE_S
        while (found := violations()) and time.monotonic() < end_s:
            self._pass(poll_s)
        require_none([f"after {DEADLINE_S:g} s: {text}" for text in found])

    def _await(self, condition: Callable[[], object], failure: str, poll_s: float = POLL_S) -> None:
        """Wait for a node's own work, which saturated traffic on a busy machine could delay indefinitely."""
        ease_s = time.monotonic() + SATURATED_WAIT_S
        while self._applications and self._applications.traffic == "saturated":
            if condition():
                return
            self._pass(poll_s)
            if time.monotonic() > ease_s:
                self._applications.set_traffic("light")
                self._announce("eased traffic", f"because {failure}")
        self._await_none(lambda: [] if condition() else [failure], poll_s)

    def _serve(self, traffic: str, duration_s: float) -> None:
        """Wait until every publisher of this traffic has got a new PubAck, and let them continue for a while."""
        self._applications.set_traffic(traffic)
        self._pass(POLL_S)
        acked = self._applications.checker.acked
        before = {name: count for name, count in acked().items() if name in PUBLISHED[traffic]}
        self._await_none(lambda: [f"no PubAck on {name}" for name, n in acked().items() if n == before.get(name)])
        self._pass(duration_s)

    # ---- the operator's tools

    def _admin(self, *words: str | Path, may_fail: bool = False) -> subprocess.CompletedProcess[str]:
        command, variables = (self._tested / "stan-admin", *words), installed_environment()
        done = subprocess.run(
            command, env=variables, input="", capture_output=True, text=True, timeout=2 * DEADLINE_S, check=False
        )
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

    def _launch(self, installation: Path, *nodes: InstalledNode) -> None:
        for node in nodes:
            node.command = (str(installation / "nats-streaming-server"),)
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

    def _upgrade(self) -> None:
        for name in self._chance.sample(NODE_IDS, 3):
            self._serve("light", 3)
            self._announce("restart" if self._former == self._tested else "upgrade", self._described(self[name]))
            self._stop(self[name])
            self._launch(self._tested, self[name])

    def _pause(self, *names: str, shortest_s: float = 0.1) -> None:
        nodes = [self[name] for name in names or self._chance.sample(NODE_IDS, self._chance.randint(1, 3))]
        duration_s = shortest_s * (5 / shortest_s) ** self._chance.random()
        self._announce("disk pause", f"{self._described(*nodes)} for {duration_s:.1f} s")
        with ExitStack() as stack:
            for node in nodes:
                stack.enter_context(node.disk.frozen())
            self._pass(duration_s)

    def _kill(self, *, as_leader: bool = False) -> None:
        node = self[self._chance.choice([name for name in NODE_IDS if name != SPARED])]
        self._let_lead(node if as_leader else self[SPARED])
        self._pass(self._chance.uniform(0, 2))
        self._announce("kill", self._described(node))
        node.kill()
        self._pass(self._chance.uniform(0, 8))
        self._launch(self._tested, node)

    def _back_up(self) -> None:
        node, file = self[self._chance.choice(NODE_IDS)], self._directory / "backup"
        self._announce("backup", self._described(node))
        words = ("backup", file, "--dir", node.directory, self._monitors(), "--wait", f"{DEADLINE_S:g}", "--yes")
        if self._admin(*words, may_fail=True).returncode:  # it needs a leader, and a busy machine causes elections
            self._serve("light", 5)
            self._announce("repeated backup")
            self._admin(*words)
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
        if "scrubbed" not in self._status()[0]:
            self.say("NOT RUN scrub: this commit has no such command")
            return
        self._announce("scrub")
        began_s = time.time()
        self._await(lambda: self._request("scrub"), "the scrub is refused", COMMAND_POLL_S)

        def is_done() -> bool:
            status = self._status()
            if any(node["scrub_findings"] for node in status):
                require_none(verdicts.problems(status))
            return all((node["scrubbed"] or 0) > began_s for node in status)

        self._await(is_done, "a node has not finished its scrub", COMMAND_POLL_S)

    def _cycle(self) -> None:
        """Run every kind of event, and return to the same state, so that the samples of all cycles are comparable."""
        self._announce("cycle", self._counts["cycle"] + 1)
        for name in NODE_IDS * 2:  # repeated, because the effect depends on what the node is doing at that moment
            self._serve("light", 1.5)
            self._pause(name, shortest_s=0.5)
        events = [self._pause, self._kill, lambda: self._kill(as_leader=True), self._back_up, self._reload, self._scrub]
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
            for quantity, value in values.items():
                if name == SPARED or quantity == "disk MiB":
                    self._series[name, quantity].append(value)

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
