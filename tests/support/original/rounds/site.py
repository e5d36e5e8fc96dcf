"""Runs the nodes of one installation on a private NATS server. Each node can run the original or this server."""

import asyncio
import os
import shutil
import struct
import time
import zlib
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final, Self

from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID
from tests.support.monitoring.pages import page
from tests.support.network.nats_process import NatsProcess
from tests.support.original.rounds.plan import Setup
from tests.support.servers.server_process import READY_TEXT, ServerProcess

VARIABLE: Final = "TEST_ORIGINAL_SERVER"
KEY: Final = "the key of a round"
TIMEOUT_S: Final = 30.0
POLL_S: Final = 0.04

LIMITS: Final = "few: {max_msgs: 7}, full: {max_subs: 2}"
INACTIVITY: Final = 'idle: {max_inactivity: "400ms"}'
SMALL_FILES: Final = "slice_max_msgs: 4, compact_interval: 1, compact_min_size: 1, compact_frag: 10"
OUR_TIMEOUTS: Final = 'cluster {raft_heartbeat_timeout: "1s", raft_election_timeout: "1s", raft_lease_timeout: "900ms"}'


class ViolationError(Exception):
    """A server has broken a rule of the migration, or differs from the reference."""


async def until[T](condition: Callable[[], T], what: str, timeout_s: float = TIMEOUT_S) -> T:
    """Poll until `condition` returns a true value, and return it. Clients keep running meanwhile."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise ViolationError(f"not within {timeout_s:g} s: {what}")
        await asyncio.sleep(POLL_S)
    return result


class Node(ServerProcess):
    """One run of the original or of this server, on the directories in `home`."""

    def __init__(self, home: Path, nats_url: str | None, options: Sequence[str], *, is_original: bool) -> None:
        command = [os.environ[VARIABLE]] if is_original else []
        super().__init__(directory=home / "store", nats_url=nats_url, monitoring=True, options=options, command=command)
        self.name = f"{'the original' if is_original else 'this server'} on {home.parent.name}/{home.name}"
        self.is_original = is_original

    def show(self, endpoint: str) -> dict:
        """Return the document of a monitoring endpoint, or an empty one while the server cannot provide it."""
        try:
            return page(f"{self.monitoring_url}/streaming/{endpoint}")
        except OSError, AssertionError:
            return {}

    @property
    def has_been_ready(self) -> bool:
        return any(READY_TEXT in line for line in self.lines)

    @property
    def is_serving(self) -> bool:
        """Whether the server is a standalone server or a leader, and so accepts publishes."""
        status = self.show("serverz") if self.is_running and self.has_been_ready else {}
        return status.get("state") == "STANDALONE" or status.get("role") == "Leader"


class Site:
    """One installation: its nodes and NATS server. `homes` has each node's directory, with `store` and `log` in it."""

    def __init__(self, setup: Setup, directory: Path) -> None:
        self.setup = setup
        self.directory = directory
        self.names = "abc" if setup.topology == "three" else "a"
        self.homes = {name: directory / "first" / name for name in self.names}
        self.nodes: dict[str, Node] = {}
        self.runs: list[Node] = []
        self.nats = NatsProcess()
        self._directories = 0

    def __enter__(self) -> Self:
        self.directory.mkdir(parents=True, exist_ok=True)
        self.nats.start()
        return self

    def __exit__(self, *_: object) -> None:
        for number, node in enumerate(self.runs, 1):
            node.kill()
            (self.directory / f"{number}.log").write_text(f"{node.name}: {' '.join(node.options)}\n{node.log}\n")
        self.nats.kill()

    def new_path(self, purpose: str) -> Path:
        self._directories += 1
        return self.directory / f"{purpose}-{self._directories}"

    def options(self, name: str, *, is_original: bool) -> list[str]:
        setup, file = self.setup, self.new_path("conf")
        # A single node cannot lose its lease. Three nodes need timeouts that outlast the stalls of a busy machine.
        timeout = "500ms" if setup.topology == "three" else "30ms"
        timeouts = ", ".join(f'raft_{kind}_timeout: "{timeout}"' for kind in ("heartbeat", "election", "lease"))
        channels = ", ".join([LIMITS] * setup.has_limits + [INACTIVITY] * setup.has_inactivity)
        sections = [
            f"store_limits {{max_channels: {5 if setup.has_limits else 100}, channels {{{channels}}}}}",
            f"file {{{SMALL_FILES if setup.has_small_files else ''}}}",
            f'cluster {{{timeouts}, raft_commit_timeout: "20ms", trailing_logs: 8}}'
            * (is_original and setup.is_clustered),
            OUR_TIMEOUTS * (not is_original and setup.topology == "three"),
        ]
        file.write_text("streaming {\n" + "\n".join(sections) + "\n}\n")
        words = ["-sc", str(file)]
        words += ["-encrypt", "-encryption_key", KEY] * setup.is_encrypted
        words += ["-file_fds_limit", "4"] * setup.has_fds_limit
        words += ["-replace_durable"] * setup.replaces_durables
        if setup.is_clustered:
            peers = ",".join(self.names.replace(name, ""))
            words += ["-clustered", "-cluster_log_path", str(self.homes[name] / "log")]
            words += ["-cluster_peers", peers] if peers else ["-cluster_bootstrap"]
            words += ["-cluster_node_id", name] * (not setup.has_generated_id)
        return words

    def spawn(self, name: str, options: Sequence[str], *, is_original: bool, is_isolated: bool = False) -> Node:
        """Start a process on a node's directories. An isolated one has its own NATS server, as in another container."""
        node = Node(self.homes[name], None if is_isolated else self.nats.url, options, is_original=is_original)
        self.runs.append(node)
        node.spawn()
        return node

    def start(self, names: Iterable[str], *, is_original: bool) -> None:
        for name in names:
            self.nodes[name] = self.spawn(name, self.options(name, is_original=is_original), is_original=is_original)

    def stop(self, names: Iterable[str] | None = None, *, is_killed: bool = False) -> None:
        """Stop these nodes, or all. Followers stop first, so that no election takes place."""
        for name in sorted(self.nodes if names is None else names, key=lambda name: self.nodes[name].is_serving):
            node = self.nodes.pop(name)
            node.kill() if is_killed else node.stop()

    def serving(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.is_serving]

    async def leader(self) -> Node:
        """Wait until exactly one node serves, and return it. No node may exit meanwhile."""

        def only_one() -> Node | None:
            for node in self.nodes.values():
                if not node.is_running:
                    node.collect()
                    raise ViolationError(f"{node.name} has exited: {' '.join(node.lines[-1:])}")
            serving = self.serving()
            return serving[0] if len(serving) == 1 else None

        return await until(only_one, "exactly one node serves")

    @property
    def has_snapshot(self) -> bool:
        """Whether the original's log on some node begins with a snapshot."""
        return any(list(home.glob("log/*/snapshots/*/state.bin")) for home in self.homes.values())

    def copy(self, name: str, target: Site) -> None:
        """Give `target` a copy of a stopped node's directories."""
        shutil.copytree(self.homes[name], target.homes[name])

    def write_random_subjects(self) -> None:
        """Create the `server.dat` of a release up to 0.19, whose subjects end with a random token."""
        kinds = ("pub", "sub", "unsub", "close", "subclose", "ack")
        subjects = [f"_STAN.{kind}.Zq81LmXw4TkR7cVb02NdYe" for kind in kinds]
        fields = enumerate([DEFAULT_CLUSTER_ID, f"_STAN.discover.{DEFAULT_CLUSTER_ID}", *subjects], 1)
        record = b"".join(bytes([number << 3 | 2, len(text)]) + text.encode() for number, text in fields)
        store = self.homes["a"] / "store"
        store.mkdir(parents=True)
        (store / "server.dat").write_bytes(struct.pack("<III", 1, len(record), zlib.crc32(record)) + record)
