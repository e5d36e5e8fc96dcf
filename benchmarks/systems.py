"""Starts the systems that the benchmark compares, streaming servers and JetStream, in each set-up."""

import asyncio
import json
import os
import secrets
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Protocol

import trustme

from benchmarks.loads import AnyLoad, Application, Clients, Expiring, Load, Row, Steady, Target, Traffic
from tests.support.clients.load_programs import GeneratorError
from tests.support.cluster.leadership import LEADS_TEXT, READY_TEXT
from tests.support.network.certificates import write_authority, write_certificate
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.raw_nats import NoRespondersError, RawNats
from tests.support.servers.processes import LoggedProcess, wait_until
from tests.support.stores.databases import PostgresServer

NATS_CONFIGURATION: Final = 'max_pending: 512MB\nwrite_deadline: "30s"\n'
"""Full publish windows exceed the default max_pending (64 MB), and NATS would disconnect the server."""

UNLIMITED: Final = ("-mc", "0", "-msu", "0", "-mm", "0", "-mb", "0")
"""Options that lift the limits on channels, subscriptions and messages."""

POSTGRES_DEFAULTS: Final = ("fsync=on", "default_transaction_isolation=read committed")
"""The defaults of PostgreSQL that the tests' database server overrides."""

WITHOUT_TRACES: Final = ("bash", "-c", 'exec "$@" 2> >(grep -avF --line-buffered -e "[TRC]" -e "[DBG]" <&0 &)', "-")
"""A prefix for a command that filters its log. This process could not read a trace as fast as a server writes it.

The filter is detached from the server, so its CPU time does not count.
"""

APPLICATION_CREDENTIALS: Final = "app:benchmark"
USERS: Final = """authorization { users: [
  { user: stan, password: benchmark, permissions: {
    publish: ["_STAN.>", "_INBOX.>", "raft.>"], subscribe: ["_STAN.>", "_INBOX.>", "raft.>"] } }
  { user: app, password: benchmark, permissions: {
    publish: { allow: ["_STAN.>", "_INBOX.>"], deny: ["_STAN.raft.>", "_STAN.data.>"] }
    subscribe: ["_STAN.acks.>", "_INBOX.>"] } }
] }"""
"""The NATS users of a secured set-up. Only the original uses `raft.>`."""

CLUSTER_ID: Final = "test-cluster"
CA_FILE: Final = "ca.pem"
STREAM: Final = "orders"
START_TIMEOUT_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Setup:
    """The configuration of a streaming server. Options that it does not mention keep their defaults."""

    store: str
    nodes: int = 1
    is_external: bool = False
    """Whether the nodes share an external NATS server, have no limits, and are told to fsync in a cluster too."""
    is_monitored: bool = False
    is_secured: bool = False
    """Whether to use TLS, users with permissions, encryption and, except on the original, a cluster secret."""
    trace_option: str = ""
    options: tuple[str, ...] = ()
    limits: str = ""
    """Entries of `store_limits`."""
    has_dead_letters: bool = False
    """The original has no dead letters, and runs without them."""
    memory_limit_mib: int = 0
    """The limit from which this server sizes its caches. Nothing enforces it, and the original ignores it."""


def channel_of(load: Load) -> str:
    """The prefix of a load's channels. Loads with the same number of channels share them."""
    return f"{STREAM}.of{load.channels}"


def cluster_section(port: int, routes: Sequence[int]) -> str:
    """The `cluster` configuration section of the NATS server whose route port is `port`."""
    urls = ", ".join(f'"nats://{HOST}:{route}"' for route in routes)
    return f'cluster {{\n  name: "peer"\n  listen: "{HOST}:{port}"\n  routes: [{urls}]\n}}\n'


class System(Protocol):
    """A system that can be started, and then takes one load at a time."""

    def running(self, setup: Setup, directory: Path) -> AbstractContextManager[Target]:
        """Run the system with its data below `directory`."""

    def clients(self, target: Target, load: AnyLoad) -> AbstractContextManager[Clients]:
        """Connect the clients of a load."""


@dataclass(frozen=True, slots=True)
class Streaming:
    """A NATS Streaming server."""

    command: Sequence[str]
    environment: Mapping[str, str] = field(default_factory=dict)
    is_original: bool = False

    def _configure(self, setup: Setup, directory: Path) -> list[str]:
        """Write the files that all nodes share, and return their options."""
        directory.mkdir(parents=True, exist_ok=True)
        options = ["-st", setup.store, *setup.options]
        nats: list[str] = []
        streaming: list[str] = []
        if setup.trace_option:
            options.append(setup.trace_option)

        limits = [setup.limits] if setup.limits else []
        if setup.has_dead_letters and not self.is_original:
            limits += ["max_deliveries: 5", 'dead_letters: "dead.{channel}"']
        if limits:
            streaming.append(f"store_limits {{ {', '.join(limits)} }}")

        if setup.is_secured:
            authority = trustme.CA()
            ca_file = write_authority(authority, directory / CA_FILE)
            cert, key = write_certificate(authority, directory, "server", HOST)
            tls = f'tls {{ cert_file: "{cert}", key_file: "{key}", ca_file: "{ca_file}", timeout: 10 }}'
            nats += [tls, f"cluster {{ {tls} }}", USERS]
            streaming += ["username: stan", "password: benchmark", f'tls {{ client_ca: "{ca_file}" }}']
            options += ["-encrypt", "-encryption_key", secrets.token_hex(16)]
            if not self.is_original:
                secret = directory / "secret"
                secret.touch(mode=0o600)
                secret.write_text(secrets.token_hex(32))
                options += ["-cluster_secret_file", str(secret)]

        if streaming:
            file = directory / "server.conf"
            file.write_text("\n".join([*nats, "streaming {", *streaming, "}\n"]))
            options += ["-c", str(file)]
        return options

    @contextmanager
    def running(self, setup: Setup, directory: Path) -> Iterator[Target]:
        """Run the servers, and wait until one of them serves clients. Clients connect to the leader's NATS server."""
        names = "abc"[: setup.nodes]
        routes = {name: f"nats://{HOST}:{free_port()}" for name in names}
        with ExitStack() as stack:
            ports = {name: free_port() for name in names}
            monitoring = {name: free_port() for name in names if setup.is_monitored}
            pids = []
            shared = self._configure(setup, directory)
            if setup.is_external:
                nats = stack.enter_context(NatsProcess(configuration=NATS_CONFIGURATION))
                ports = dict.fromkeys(names, nats.port)
                pids.append(nats.pid)
                # The clients of traffic.c do not answer heartbeats while another system is measured.
                shared += ["-ns", nats.url, "-hbi", "1h", *UNLIMITED]
            if setup.store == "SQL":
                database = PostgresServer(*POSTGRES_DEFAULTS)
                stack.callback(database.remove)
                pids.append(database.pid)
                shared += ["-sql_driver", "postgres", "-sql_source", database.created()]
            servers = [LoggedProcess(name) for name in names]
            for server in servers:
                name, home = server.name, directory / server.name
                home.mkdir(parents=True)
                words = [*shared] if setup.is_external else [*shared, "-a", HOST, "-p", str(ports[name])]
                if setup.is_monitored:
                    words += ["-m", str(monitoring[name])]
                if setup.store == "FILE":
                    words += ["-dir", str(home / "data")]
                if setup.nodes > 1:
                    words += ["-clustered", "-cluster_node_id", name, "-cluster_log_path", str(home / "log")]
                    words += ["-cluster_peers", ",".join(other for other in names if other != name)]
                    embedded = ["-cluster", routes[name], "-routes", ",".join(routes.values())]
                    words += ["-cluster_sync"] if setup.is_external else embedded
                environment = {**os.environ, "TMPDIR": str(home), **self.environment}
                if setup.memory_limit_mib:
                    environment["NATS_STREAMING_MEMORY_LIMIT"] = str(setup.memory_limit_mib * 2**20)
                prefix = WITHOUT_TRACES if setup.trace_option else ()
                server.execute([*prefix, *self.command, *words], environment=environment, directory=home)
                stack.callback(server.kill)
                pids.append(server.pid)
            text = LEADS_TEXT if setup.nodes > 1 else READY_TEXT
            wait_until(lambda: any(text in one.log for one in servers), text, *servers, timeout_s=START_TIMEOUT_S)
            leader = next(one for one in servers if text in one.log)
            target = Target(ports[leader.name], CLUSTER_ID, tuple(pids), monitoring.get(leader.name, 0))
            if setup.is_secured:
                target = replace(target, credentials=APPLICATION_CREDENTIALS, ca_file=str(directory / CA_FILE))
            yield target

    @contextmanager
    def clients(self, target: Target, load: AnyLoad) -> Iterator[Clients]:
        """Connect the clients of a load."""
        with ExitStack() as stack:
            if isinstance(load, Steady):
                neighbour = stack.enter_context(Application(target, load.neighbour)) if load.neighbour else None
                yield stack.enter_context(Application(target, f"steady-{load.rate}", neighbour))
            elif isinstance(load, Load):
                yield stack.enter_context(Traffic(target, load, channel_of(load)))
            elif load == "expiring":
                yield stack.enter_context(Expiring(target, load))
            else:
                yield stack.enter_context(Application(target, load))


def checkout_server(checkout: Path, *, is_pure_python: bool = False) -> Streaming:
    """The server of a checkout, run by this interpreter. -P keeps the current directory off the module path."""
    environment = {"PYTHONPATH": str(checkout), "STAN_PURE_PYTHON": str(int(is_pure_python))}
    return Streaming((sys.executable, "-P", "-m", "server"), environment)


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
    def running(self, setup: Setup, directory: Path) -> Iterator[Target]:
        """Run the servers. Clients connect to the stream's leader, which saves them a hop."""
        nodes = setup.nodes
        routes = [free_port() for _ in range(nodes)]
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
                    created.update(
                        jetstream_request(servers["a"].port, f"STREAM.CREATE.{STREAM}", stream, timeout_s=1.0)
                    )
                return bool(created) and (nodes == 1 or "leader" in created["cluster"])

            wait_until(is_created, "the stream", *servers.values(), timeout_s=START_TIMEOUT_S)
            leader = servers[created["cluster"]["leader"] if nodes > 1 else "a"]
            yield Target(leader.port, pids=tuple(server.pid for server in servers.values()))

    @contextmanager
    def clients(self, target: Target, load: AnyLoad) -> Iterator[Clients]:
        """Connect the clients of a load. Its workers share one durable push consumer, and ack every message."""
        assert isinstance(load, Load), "stan.go does not work with JetStream"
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
            traffic = stack.enter_context(Traffic(target, load, channel_of(load)))
            if load.workers:
                jetstream_request(
                    target.port, f"CONSUMER.CREATE.{STREAM}.workers", {"stream_name": STREAM, "config": consumer}
                )
                stack.callback(jetstream_request, target.port, f"CONSUMER.DELETE.{STREAM}.workers")
            yield traffic


def jetstream_request(port: int, subject: str, body: Row | None = None, *, timeout_s: float = 30.0) -> Row:
    """Send a request of the JetStream API. Raises GeneratorError if it fails."""

    async def request() -> bytes:
        async with await RawNats.connect(f"nats://{HOST}:{port}") as connection:
            data = json.dumps(body).encode() if body else b""
            return (await connection.request(f"$JS.API.{subject}", data, timeout_s=timeout_s)).data

    try:
        reply: Row = json.loads(asyncio.run(request()))
    except (TimeoutError, NoRespondersError) as error:
        raise GeneratorError(f"JetStream did not answer {subject}") from error
    if "error" in reply:
        raise GeneratorError(f"JetStream refused {subject}: {reply['error']}")
    return reply
