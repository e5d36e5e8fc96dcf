"""Runs one build as a standalone server, an FT pair or a cluster on loopback, and performs an operator's actions.

Nodes are chosen by role, and all nodes end an action with the same settings. The winner of an election therefore has no
effect on the outcome.
"""

import importlib.metadata
import os
import re
import shutil
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from server.cluster.ft.group import STANDBY_LINE
from tests.support.cluster import leadership
from tests.support.comparison.plans import CHANNELS, LIMITS, Action, Settings, Step, Topology
from tests.support.monitoring import pages
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.processes import LoggedProcess
from tests.support.servers.server_process import READY_TEXT
from tests.support.servers.warm_python import ROOT, SERVER, host_for

DEADLINE_S: Final = 120.0
POLL_S: Final = 0.25
NODE_IDS: Final = {Topology.STANDALONE: "a", Topology.FT: "ab", Topology.CLUSTER: "abc"}
RAFT_TIMEOUTS: Final = """cluster {
  raft_heartbeat_timeout: "5s", raft_election_timeout: "5s", raft_lease_timeout: "4800ms", raft_commit_timeout: "1s"
}"""
"""Timeouts with which a busy machine causes no election, and an idle cluster uses little CPU."""

RELOAD_RESULT: Final = re.compile(
    r'Reloaded:|Reload: work queue "(?P<queue>\w+)" has \d+ unfinished job\(s\), which the new (?P<setting>\w+)'
)

CLOCK_CHANNEL: Final = "clock"
CLOCK_AGE_MS: Final = 1100
"""The `max_age` of the clock channel. It exceeds the interval at which a leader checks its queues and its limits."""


class NotServingError(Exception):
    """A node has exited, a request or command has failed, or a condition did not hold by the deadline."""


class Build:
    """A build in the virtual environment `directory`. Its processes are forked, which saves most of a run's CPU."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        packages = next(directory.glob("lib/python*/site-packages"))
        installed = importlib.metadata.distributions(name="nats-streaming-server", path=[str(packages)])
        self.version = next(iter(installed)).version
        # Without PYTHONSAFEPATH, the checkout in the working directory would hide the installed packages.
        self.host = host_for(SERVER, PYTHONSAFEPATH="1", PYTHONPATH=f"{packages}{os.pathsep}{ROOT}")


class Server(LoggedProcess):
    def __init__(self, name: str, build: Build, home: Path) -> None:
        super().__init__(name)
        self.fork_host = build.host
        self.store = str(home / "store")
        self.raft_log = str(home / "log")
        self.home = home
        self.monitoring_port = free_port()
        self.url = f"http://{HOST}:{self.monitoring_port}"

    def has_logged(self, text: str, since: int = 0) -> bool:
        return any(text in line for line in self.lines[since:])


class Deployment:
    """The servers, and their NATS server. Each action returns when all nodes but a lost one are ready again."""

    def __init__(self, build: Build, topology: Topology, directory: Path) -> None:
        self.nats = NatsProcess()
        self._topology = topology
        self._data = directory / "data"
        self._copy = directory / "copy"
        self._backup = directory / "backup"
        self._configuration = directory / "stan.conf"
        self._admin = LoggedProcess("stan-admin")
        self._admin.fork_host = build.host
        self._lost: Server | None = None
        self.rejected: set[str] = set()
        """The work queues whose new limits a node has rejected in the latest action."""
        self._last_keep_for: dict[str, tuple[str, ...]] = {}
        """For each channel, the last `keep_for` in the configuration that was not empty."""
        self.servers = [
            Server(name, build, self._data / (name if topology is Topology.CLUSTER else "shared"))
            for name in NODE_IDS[topology]
        ]

    @property
    def running(self) -> list[Server]:
        return [server for server in self.servers if server is not self._lost]

    @property
    def leader(self) -> Server:
        """The node that serves clients."""
        for server in self.running:
            if self._serves(server):
                return server
        raise NotServingError("no node serves clients")

    @property
    def followers(self) -> list[Server]:
        return [server for server in self.running if not self._serves(server)]

    def start(self, settings: Mapping[str, Settings]) -> None:
        self.nats.start()
        self._configure(settings)
        self._start(self.servers)

    def close(self) -> None:
        for process in (self._admin, *self.servers, self.nats):
            process.kill()

    def perform(self, step: Step) -> None:
        """Perform an operator's step. Raises NotServingError."""
        actions: dict[Action, Callable[[], None]] = {
            Action.RELOAD: lambda: self._reload(step.settings),
            Action.ROLLING_RESTART: lambda: self._restart_in_turn(step.settings),
            Action.KILL: lambda: self._crash(Server.kill),
            Action.ABORT: lambda: self._crash(Server.abort),
            Action.PURGE: lambda: self._purge(step.counts),
            Action.LOSE_LEADER: lambda: self._lose(self.leader),
            Action.LOSE_FOLLOWER: lambda: self._lose(self.followers[0]),
            Action.BRING_BACK: self._start_all,
            Action.REPLACE: self._replace_leader,
            Action.OUTDATED_LEADER: self._lead_with_outdated_file,
            Action.BACK_UP: self._back_up,
            Action.RESTORE: self._restore,
            Action.COPY: lambda: self._make_copy(has_empty_files=True),
            Action.COPY_NONEMPTY: lambda: self._make_copy(has_empty_files=False),
            Action.ROLL_BACK: lambda: self._use_copy(deletes_first=True),
            Action.COPY_OVER: lambda: self._use_copy(deletes_first=False),
        }
        self.rejected.clear()
        actions[step.action]()
        if self._topology is Topology.CLUSTER:
            self.wait(self._is_leader_informed, "the leader knows the state and the limits of every node")

    def wait(self, condition: Callable[[], bool], what: str) -> None:
        """Poll until `condition` holds. Raises NotServingError at the deadline, or as soon as a node exits."""
        deadline = time.monotonic() + DEADLINE_S
        while True:
            for server in self.running:
                if not server.is_running:
                    raise NotServingError(f"node {server.name} exited with status {server.wait_end()}")
            if condition():
                return
            if time.monotonic() > deadline:
                raise NotServingError(f"not within {DEADLINE_S:.0f} s: {what}")
            time.sleep(POLL_S)

    # ---- the actions

    def _reload(self, settings: Mapping[str, Settings]) -> None:
        """Reload all nodes. If one rejects a queue's setting, correct that as the error advises, and start again."""
        self._configure(settings)
        for server in (*self.followers, self.leader):
            result = self._reload_node(server)
            if not (queue := result["queue"]):
                continue
            if result["setting"] == "keep_for":
                corrected = replace(settings[queue], keep_for=self._last_keep_for[queue])
            else:
                corrected = replace(settings[queue], max_msgs=max(LIMITS))
            if corrected == settings[queue]:
                raise NotServingError(f"node {server.name} rejects the corrected {result['setting']} of {queue} too")
            self.rejected.add(queue)
            self._reload({**settings, queue: corrected})
            return

    def _reload_node(self, server: Server) -> re.Match[str]:
        """Return the reload's result, which names a `queue` and its `setting` if the node has rejected it."""
        mark = server.mark()

        def results() -> list[re.Match[str]]:
            return list(RELOAD_RESULT.finditer("\n".join(server.lines[mark:])))

        os.kill(server.pid, signal.SIGHUP)
        self.wait(lambda: bool(results()), f"node {server.name} reloads")
        return results()[0]

    def _restart_in_turn(self, settings: Mapping[str, Settings]) -> None:
        self._configure(settings)
        for server in (*self.followers, self.leader):
            server.stop()
            self._start([server])

    def _crash(self, end: Callable[[Server], object]) -> None:
        self._end_all(end)
        self._start(self.running)

    def _purge(self, kept: Mapping[str, int]) -> None:
        for channel, count in kept.items():
            self._run_admin("channels", "purge", channel, "--keep", str(count), "--yes")

    def _lose(self, server: Server) -> None:
        server.kill()
        self._lost = server
        self._wait_ready()

    def _replace_leader(self) -> None:
        server = self.leader
        self._lose(server)
        shutil.rmtree(server.home)
        self._start_all()

    def _lead_with_outdated_file(self) -> None:
        current, server = self._configuration.read_text(), self.followers[0]
        self._configure(dict.fromkeys(CHANNELS, Settings(max_msgs=1)))
        server.stop()
        self._start([server])
        if not self._serves(server):
            self._run_admin("cluster", "transfer", server.name, "--yes")
        self.wait(lambda: server.has_logged(READY_TEXT), "the outdated node leads")
        self._configuration.write_text(current)
        server.stop()
        self._start([server])

    def _back_up(self) -> None:
        self._backup.unlink(missing_ok=True)
        self._run_admin("backup", "--dir", self.leader.store, str(self._backup))

    def _restore(self) -> None:
        self._end_all(Server.stop)
        shutil.rmtree(self._data)
        first = self.servers[0]
        words = ["restore", str(self._backup), "--dir", first.store]
        if self._topology is Topology.CLUSTER:
            words += ["--clustered", "--node-id", first.name, "--log-path", first.raft_log]
        self._run_admin(*words)
        self._start_all()

    def _make_copy(self, *, has_empty_files: bool) -> None:
        self._end_all(Server.stop)
        shutil.copytree(self._data, self._copy, ignore=_sockets)
        if not has_empty_files:  # some backup tools omit them
            for file in list(self._copy.rglob("*")):
                if file.is_file() and not file.stat().st_size:
                    file.unlink()
        self._start(self.running)

    def _use_copy(self, *, deletes_first: bool) -> None:
        self._end_all(Server.stop)
        if deletes_first:
            shutil.rmtree(self._data)
        shutil.copytree(self._copy, self._data, dirs_exist_ok=True)
        shutil.rmtree(self._copy)
        self._start_all()

    # ---- the processes

    def _configure(self, settings: Mapping[str, Settings]) -> None:
        self._last_keep_for |= {channel: values.keep_for for channel, values in settings.items() if values.keep_for}
        entries = [f"{channel}: {values}" for channel, values in settings.items()]
        entries.append(f'{CLOCK_CHANNEL}: {{ max_age: "{CLOCK_AGE_MS}ms" }}')
        channels = "\n".join(entries)
        timeouts = RAFT_TIMEOUTS if self._topology is Topology.CLUSTER else ""
        limits = f"store_limits {{ max_msgs: 0, max_bytes: 0, channels {{\n{channels}\n}} }}"
        self._configuration.write_text(f"streaming {{\n{timeouts}\n{limits}\n}}\n")

    def _start(self, servers: Sequence[Server]) -> None:
        for server in servers:
            words = ["-c", str(self._configuration), "-ns", self.nats.url, "-allow_data_requests"]
            words += ["-a", HOST, "-m", str(server.monitoring_port), "-st", "FILE", "-dir", server.store]
            if self._topology is Topology.FT:
                words += ["-ft_group", "pair"]
            if self._topology is Topology.CLUSTER:
                words += ["-clustered", "-cluster_node_id", server.name, "-cluster_log_path", server.raft_log]
                words += ["-cluster_peers", ",".join(NODE_IDS[Topology.CLUSTER]), "-cluster_allow_add_remove_node"]
            server.fork_server(words)
        self._wait_ready()

    def _start_all(self) -> None:
        self._lost = None
        self._start([server for server in self.servers if not server.is_running])

    def _end_all(self, end: Callable[[Server], object]) -> None:
        for server in (*self.followers, self.leader):  # in this order, no other node takes over meanwhile
            end(server)

    def _run_admin(self, *words: str) -> None:
        addresses = {"STAN_SERVER": self.nats.url, "STAN_MONITOR": ",".join(server.url for server in self.running)}
        self._admin.fork_server(words, module="server.admin", environment=os.environ | addresses)
        if self._admin.wait_end(DEADLINE_S):
            raise NotServingError(f"stan-admin {' '.join(words)} failed: {' '.join(self._admin.lines)}")

    def _wait_ready(self) -> None:
        self.wait(
            lambda: any(map(self._serves, self.running)) and all(map(self._is_ready, self.running)),
            "one node serves clients, and the others are ready",
        )

    def _serves(self, server: Server) -> bool:
        if self._topology is Topology.CLUSTER:
            return bool(leadership.leads_in(server.lines))
        return server.has_logged(READY_TEXT)

    def _is_ready(self, server: Server) -> bool:
        if self._topology is not Topology.CLUSTER:
            return self._serves(server) or server.has_logged(STANDBY_LINE)
        try:
            return pages.fetch(f"{server.url}/healthz?kind=ready&leader=1").status == 200
        except OSError:
            return False  # the port is not open yet

    def _is_leader_informed(self) -> bool:
        """Return whether the leader has the reports that decide whether it may apply new limits."""
        status = pages.page(f"{self.leader.url}/streaming/statusz")
        reporting = {node["id"] for node in status["nodes"] if node["is_up"] and node["version"]}
        limits_differ = any(problem["kind"] == "limits_differ" for problem in status["problems"])
        return reporting == {server.name for server in self.running} and not limits_differ


def _sockets(directory: str, names: list[str]) -> list[str]:
    return [name for name in names if Path(directory, name).is_socket()]
