"""Starts the systems that the benchmark compares: streaming servers and JetStream, with one node or three."""

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Protocol

from benchmarks.loads import Load, Row, Target, Traffic, connected, fill
from benchmarks.processes import GeneratorError
from benchmarks.routes import cluster_section, free_routes
from tests.support.cluster.leadership import LEADS_TEXT, READY_TEXT
from tests.support.nats_process import NatsProcess
from tests.support.processes import LoggedProcess, wait_until
from tests.support.raw_nats import NoRespondersError, RawNats

NATS_CONFIGURATION: Final = 'max_pending: 512MB\nwrite_deadline: "30s"\n'
"""Full publish windows exceed the default max_pending (64 MB), and NATS would disconnect the server."""

UNLIMITED: Final = ("-mc", "0", "-msu", "0", "-mm", "0", "-mb", "0")
"""Options that lift the limits on channels, subscriptions and messages."""

CHANNEL_BYTES: Final = 128 << 20
"""The limit of a channel of this server. It bounds the disk use, and lets the store reuse its pages.

In a virtual machine, writing to page cache that is new to the guest was measured to cost eight times the CPU per byte.
"""

CLUSTER_ID: Final = "bench"
STREAM: Final = "orders"
START_TIMEOUT_S: Final = 60.0


def channel_of(load: Load) -> str:
    """The prefix of a load's channels. Loads with the same number of channels share them."""
    return f"{STREAM}.of{load.channels}"


class System(Protocol):
    """A system that can be started, and then takes one load at a time."""

    def running(self, nodes: int, directory: Path) -> AbstractContextManager[Target]:
        """Run the system with its data below `directory`."""

    def clients(self, target: Target, load: Load) -> AbstractContextManager[Traffic]:
        """Connect the clients of a load."""

    def clean_up(self, target: Target) -> None:
        """Remove what a measurement has left that would disturb the next one."""


@dataclass(frozen=True, slots=True)
class Streaming:
    """A NATS Streaming server that fsyncs before it acknowledges. All its nodes share one NATS server."""

    command: Sequence[str]
    environment: Mapping[str, str] = field(default_factory=dict)
    channel_bytes: int = 0
    """If not 0, the limit of each channel. The first channel is then filled beyond it before any measurement."""

    @contextmanager
    def running(self, nodes: int, directory: Path) -> Iterator[Target]:
        """Run the servers, and wait until one of them serves clients."""
        names = "abc"[:nodes]
        with NatsProcess(configuration=NATS_CONFIGURATION) as nats, ExitStack() as stack:
            servers = [LoggedProcess(name) for name in names]
            for server in servers:
                home = directory / server.name
                home.mkdir(parents=True)
                # Clients do not answer heartbeats while another system is measured.
                words = ["-ns", nats.url, "-cid", CLUSTER_ID, "-hbi", "1h", "-st", "FILE", "-dir", str(home / "data")]
                words += [*UNLIMITED[:-1], str(self.channel_bytes)]
                if nodes > 1:
                    words += ["-clustered", "-cluster_sync", "-cluster_log_path", str(home / "log")]
                    words += ["-cluster_node_id", server.name]
                    words += ["-cluster_peers", ",".join(name for name in names if name != server.name)]
                server.execute([*self.command, *words], environment={**os.environ, **self.environment}, directory=home)
                stack.callback(server.kill)
            text = LEADS_TEXT if nodes > 1 else READY_TEXT
            wait_until(lambda: any(text in one.log for one in servers), text, *servers, timeout_s=START_TIMEOUT_S)
            if self.channel_bytes:
                fill(nats, CLUSTER_ID, channel_of(Load()), 2 * self.channel_bytes // 8192, size=8192)
            yield Target(nats, CLUSTER_ID, tuple(server.pid for server in servers))

    def clients(self, target: Target, load: Load) -> AbstractContextManager[Traffic]:
        """Connect the clients of a load."""
        return connected(target, load, channel_of(load))

    def clean_up(self, target: Target) -> None:
        """Nothing remains to be written once the servers are idle."""


def checkout_server(checkout: Path, *, is_pure_python: bool = False, channel_bytes: int = 0) -> Streaming:
    """The server of a checkout, run by this interpreter. -P keeps the current directory off the module path."""
    environment = {"PYTHONPATH": str(checkout), "STAN_PURE_PYTHON": str(int(is_pure_python))}
    return Streaming((sys.executable, "-P", "-m", "server"), environment, channel_bytes)


def prepare_checkout(checkout: Path) -> None:
    """Compile a checkout's inner loop if it has one. Raises ValueError unless its own code would then be run."""
    has_inner_loop = (checkout / "tools" / "compile").exists()
    if has_inner_loop:
        subprocess.run([checkout / "tools" / "compile", sys.executable], stdout=sys.stderr, check=False)
    script = "import server; print(server.__file__)"
    if has_inner_loop:
        script += "; import store.compiled; print(store.compiled.IS_COMPILED)"
    environment = {**os.environ, **checkout_server(checkout).environment}
    done = subprocess.run([sys.executable, "-Pc", script], env=environment, capture_output=True, text=True, check=False)
    lines = done.stdout.splitlines()
    if done.returncode or not Path(lines[0]).is_relative_to(checkout):
        raise ValueError(f"{checkout} has no server package: {done.stdout}{done.stderr}")
    if has_inner_loop and lines[1] != "True":
        raise ValueError(f"the inner loop of {checkout} could not be compiled")


@dataclass(frozen=True, slots=True)
class JetStream:
    """NATS servers with one stream in file storage, which captures all channels and has a replica on each server.

    JetStream fsyncs before it acknowledges only with `sync_interval: always`. The default is every two minutes.
    """

    is_syncing: bool

    @contextmanager
    def running(self, nodes: int, directory: Path) -> Iterator[Target]:
        """Run the servers. Clients connect to the stream's leader, which saves them a hop."""
        routes = free_routes(nodes)
        with ExitStack() as stack:
            servers = {}
            for name, port in zip("abc", routes, strict=False):
                text = f'{NATS_CONFIGURATION}server_name: "{name}"\njetstream {{\nstore_dir: "{directory / name}"\n'
                text += "sync_interval: always\n}\n" if self.is_syncing else "}\n"
                servers[name] = NatsProcess(configuration=text + (cluster_section(port, routes) if nodes > 1 else ""))
                servers[name].start()
                stack.callback(servers[name].kill)
            stream = {"name": STREAM, "subjects": [f"{STREAM}.>"], "storage": "file", "num_replicas": nodes}
            created: Row = {}

            def is_created() -> bool:
                """A cluster refuses or ignores requests until it has elected its leader and knows its peers."""
                with suppress(GeneratorError):
                    created.update(_request(servers["a"], f"STREAM.CREATE.{STREAM}", stream, timeout_s=1.0))
                return bool(created) and (nodes == 1 or "leader" in created["cluster"])

            wait_until(is_created, "the stream", *servers.values(), timeout_s=START_TIMEOUT_S)
            leader = servers.pop(created["cluster"]["leader"] if nodes > 1 else "a")
            yield Target(leader, other_nats_pids=tuple(server.pid for server in servers.values()))

    @contextmanager
    def clients(self, target: Target, load: Load) -> Iterator[Traffic]:
        """Connect the clients of a load. Its workers share one durable push consumer, and ack every message."""
        if self.is_syncing and not target.other_nats_pids:
            # A single server fsyncs each message separately, so a full window would take seconds to drain.
            load = replace(load, window=min(load.window, 256))
        consumer = {
            "durable_name": "workers",
            "deliver_subject": "workers",
            "deliver_group": "workers",
            "deliver_policy": "new",
            "ack_policy": "explicit",
            "ack_wait": 60 * 10**9,
            "max_ack_pending": 1024 * load.workers,
        }
        with ExitStack() as stack:
            traffic = stack.enter_context(connected(target, load, channel_of(load)))
            if load.workers:
                _request(target.nats, f"CONSUMER.CREATE.{STREAM}.workers", {"stream_name": STREAM, "config": consumer})
                stack.callback(_request, target.nats, f"CONSUMER.DELETE.{STREAM}.workers")
            yield traffic

    def clean_up(self, target: Target) -> None:
        """Purge the stream. The kernel would otherwise write its dirty pages while another system is measured."""
        _request(target.nats, f"STREAM.PURGE.{STREAM}")


def _request(nats: NatsProcess, subject: str, body: Row | None = None, *, timeout_s: float = 30.0) -> Row:
    """Send a request of the JetStream API. Raises GeneratorError if it fails."""

    async def request() -> bytes:
        async with await RawNats.connect(nats.url) as connection:
            data = json.dumps(body).encode() if body else b""
            return (await connection.request(f"$JS.API.{subject}", data, timeout_s=timeout_s)).data

    try:
        reply: Row = json.loads(asyncio.run(request()))
    except (TimeoutError, NoRespondersError) as error:
        raise GeneratorError(f"JetStream did not answer {subject}") from error
    if "error" in reply:
        raise GeneratorError(f"JetStream refused {subject}: {reply['error']}")
    return reply
