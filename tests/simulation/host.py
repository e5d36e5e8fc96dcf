"""A simulated host, whose journal, store and identity outlive its processes, and a process that runs the real server.

The node is built by the server's own startup code. `simulated` replaces only the sockets, threads, clocks and random
numbers.
"""

import asyncio
import functools
import logging
import shutil
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import AsyncMock, patch

from raft.engine import consensus
from raft.membership import Member
from raft.node import RaftNode
from raft.peers.peers import Network
from server.cluster.catch_up.copier import MessageCopier
from server.config.models.model import Options
from server.errors import JoinError, NatsUnavailableError
from server.monitoring.node_status import ready
from server.nats.address import Address
from server.nats.dial import DialError
from server.node.app import Server
from server.node.nats_access import NatsAccess
from server.node.reload.reloader import plan
from server.node.role.raft_role import RaftRole
from server.node.shutdown import Shutdown
from server.node.stream_storage import StreamStorage
from server.storage.damage.crashes import CRASH_FILE
from server.storage.directory.location import RECORD_FILE, find_set_aside
from server.storage.opening import NodeStorage
from store.lmdb.environment import StoreIdentity
from store.machine.owners import mark_restored
from store.store import Callbacks
from tests.support.clocks import speeds
from tests.support.clocks.inline_worker import InlineWorker

from . import reads
from .clock import ProcessLoop
from .disk import DiskSpeed, JournalImage, SimulatedWriter
from .network import Dialled, Socket
from .profile import CLUSTER_ID, Profile
from .reads import ReadSpeed
from .stores import CopyThread, Ranges, SecondStore, SnapshotThread, StoreWriter, WatchedStore
from .violation import ViolationError

if TYPE_CHECKING:
    from .group import Group
    from .simulation import Simulation

EPOCH_NS: Final = 1_700_000_000 * 10**9
"""The wall clock's lead over the monotonic clock, in nanoseconds."""

RESTART_S: Final = 1.0
"""The time after which a server that gave up starting is restarted, in seconds."""

# Every node would check the same library again, which takes a tenth of the run time.
consensus.check = functools.cache(consensus.check)


@dataclass(slots=True, eq=False)
class Host:
    """A simulated machine. Its node forms a new cluster with `peers`, or joins one if `peers` is empty."""

    node_id: str
    peers: tuple[str, ...]
    incarnation: str
    directory: Path
    speed: DiskSpeed
    reads: ReadSpeed
    journal: JournalImage = field(default_factory=JournalImage)
    stored_index: int = 0
    """The last entry in the store's file."""
    copied: Ranges | None = None
    """The messages in that file, if it is flagged as incomplete."""
    is_store_stuck: bool = False
    """Whether a scenario keeps the store's transactions from finishing, so that its file falls behind."""
    has_joined: bool = False
    is_diverged: bool = False
    process: Process | None = None
    is_wanted: bool = True
    """False once the operator has removed the node."""
    lacks_to: int = 0
    """The host lost its data up to this index, and counts as damaged until it has recovered it."""
    has_damaged_record: bool = False
    """Whether a record in the store has rotted, which may cost the node its process and its vote."""

    @property
    def member(self) -> Member:
        return Member(self.node_id, self.incarnation)

    @property
    def identity(self) -> StoreIdentity:
        return StoreIdentity(CLUSTER_ID, self.node_id, self.incarnation)


class _Data(NodeStorage):
    host: Host

    def mark_joined(self) -> None:
        self.has_joined = self.host.has_joined = True

    def mark_diverged(self) -> None:
        self.host.is_diverged = True
        self.host.process.group.checks.diverged(self.host.process)


class _Shutdown(Shutdown):
    def fail(self, error: BaseException) -> None:
        """Fail the run. No simulated fault justifies a fatal error, except a damaged record or no cluster to join."""
        process: Process = asyncio.get_running_loop().owner
        if isinstance(error, JoinError):
            process.stop()
            process.world.time.later(RESTART_S, process.group.restart, process.host)
        elif process.host.has_damaged_record:
            super().fail(error)
        elif not process.loop.is_dead:
            process.note(f"fails: {error!r}")
            process.world.time.fail(error)


class Process(Server):
    """A simulated server process on a host, from its start until it exits or is killed."""

    def __init__(self, group: Group, host: Host) -> None:
        self.group, self.host, self.world = group, host, group.world
        self.loop = loop = ProcessLoop(self.world.time, next(self.world.numbers), self)
        self.sockets: list[Socket] = []
        self.data: NodeStorage | None = None
        self.is_stopping = self.is_starved = False
        self.stalled_until = 0.0
        """The time at which the last stall of a load ends."""
        self.trip: str | None = None
        """The name of the moment at which the process will be killed (see `faults.MOMENTS`), or None."""
        options = group.options_of(host)
        shutdown = _Shutdown(loop, options)
        early = SimpleNamespace(
            server_id=f"{host.node_id}-{loop.number}",
            shutdown=shutdown,
            reloader=SimpleNamespace(
                awaiting_restart={},
                unknown_limits=(),
                options=options,
                stream_storage=StreamStorage(),
                nats=SimpleNamespace(child=None),
                monitoring=None,
            ),
            nats=NatsAccess(options, shutdown),
            stops=AsyncExitStack(),
            slow_stops=AsyncExitStack(),
            listeners=SimpleNamespace(lobby=None, monitoring=None),
        )
        super().__init__(early, loop, SimpleNamespace(watch=lambda: None, longest_s=0.0))
        host.process = self
        loop.after = lambda: self.is_up and group.checks.after_call(self)
        loop.start(self._live(options))

    @property
    def _role(self) -> RaftRole | None:
        return self._stages.role

    @property
    def is_up(self) -> bool:
        """Whether the process is alive and has built its Raft node."""
        return self._role is not None and not self.loop.is_dead

    @property
    def node(self) -> RaftNode:
        """The Raft node of a process that is up."""
        return self._role.raft

    @property
    def is_member(self) -> bool:
        """Whether this node regards itself as a cluster member."""
        return self.node.configuration is not None and self.host.member in self.node.configuration.members

    @property
    def is_leading(self) -> bool:
        """Whether Raft lets this node serve, and it is not about to transfer leadership."""
        return self.node.is_serving and not self.is_stopping and not self._role.step_down._is_busy

    @property
    def serves_clients(self) -> bool:
        """Whether this node would respond to a client right now."""
        router = self._stages.router
        is_ready = self.is_leading and router.leadership is not None and router.leadership.is_serving
        return is_ready and not self.loop.is_paused and self.node.is_confirmed and router.connection.is_connected

    @property
    def unready(self) -> str:
        """The reason why the readiness probe fails, or an empty string."""
        with self.loop.running():
            return ready(self._source.status(), needs_leader=False)

    def note(self, text: str) -> None:
        self.world.note(f"{self.host.node_id}: {text}")

    # ---- starting

    async def _live(self, options: Options) -> None:
        """Start the server and run it until shutdown, like `server.node.launch`."""
        try:
            await self._start_components(options, self._early.nats)
            await self.shutdown.status
        except NatsUnavailableError:
            self.world.time.later(RESTART_S, self.group.restart, self.host)
        self.is_stopping = self.shutdown.is_stopping = True
        self._early.nats.shorten_timeouts()
        await self._stops.aclose()
        self.data = None
        self.world.time.later(0.0, self.kill)

    async def _open_data(self, options: Options, _lock: object) -> NodeStorage:
        data = self.open_disk(Callbacks(self.loop.call_soon, self._durable, self._fail_all))
        self._stops.callback(lambda: self.loop.is_dead or data.close())
        data.store.read_in_background()
        return data

    def open_disk(self, callbacks: Callbacks) -> NodeStorage:
        """Open the host's store and its simulated journal."""
        host, world = self.host, self.world
        self.log = host.journal.recovered()
        self.entries_at_start = len(self.log)
        self.store = WatchedStore(self, callbacks)
        self.data = data = _Data(
            node_id=host.node_id,
            incarnation=host.incarnation,
            directory=host.directory,
            journal_directory=host.directory,
            recovered_channels=None,
            log=self.log,
            writer=SimulatedWriter(
                host.journal,
                time=world.time,
                loop=self.loop,
                speed=host.speed,
                random=world.random,
                tripwire=self.moment,
            ),
            store=self.store,
            has_joined=host.has_joined,
            is_diverged=host.is_diverged,
        )
        data.host, self._stages.data = host, data
        self.group.checks.copies.opened(self)
        self.group.checks.loaded(self)
        if host.stored_index == self.group.checks.restored_index:
            mark_restored(self.store.state)
            self.store.state.changes.is_cluster_changed = True
        if world.profile.compaction_interval_s:
            self.loop.call_later(world.random.random(), self.store.keep_compacting, world.profile.compaction_interval_s)
        return data

    async def dial(self, address: Address, name: str) -> Dialled:
        """Connect to this host's NATS server, or to that of JetStream."""
        await asyncio.sleep(0.001)
        network, server, max_payload = self.world.network, self.host.node_id, self.world.profile.max_payload
        if server in network.offline:
            raise DialError("connection refused", is_refused=True)
        on_publish = functools.partial(self.group.checks.sends, self) if name.endswith("-raft") else None
        self.sockets = [one for one in self.sockets if one.is_up]
        if name.endswith("-jetstream"):
            self.sockets.append(self.group.jetstream(self))
        else:
            self.sockets.append(Socket(network, server, self.loop, max_payload, on_publish))
        return Dialled(self.sockets[-1], address, {"max_payload": max_payload})

    def reload(self) -> None:
        """Adopt the cluster group's current options, as on SIGHUP."""
        changes = plan(self._reloader.options, self.group.options_of(self.host))
        self._reloader.options = changes.options
        if not self.is_stopping and self._role is not None:
            self._role.apply_reload(changes)

    # ---- ending

    def stop(self) -> None:
        """Shut down gracefully, as on SIGTERM."""
        self.note("stops")
        self.is_stopping = True
        self.shutdown.request(0)

    @property
    def is_successor(self) -> bool:
        """Whether this node holds the clients' requests for a handover."""
        handover = self._role._handover
        return handover is not None and handover._held is not None

    def give_way(self, node_id: str = "") -> None:
        """Transfer leadership at an operator's request, and keep running as a follower."""
        self.loop.call_soon(self._role.step_down.request, node_id, lambda error: self.note(f"gave way: {error}"))

    def kill(self) -> None:
        """Simulate a power failure, which loses all data that is not durable."""
        if self.loop.is_dead:
            return
        self.note("ends")
        self.host.process = None
        for socket in self.sockets:
            socket.disconnect()
        self.loop.kill()
        if self.data is not None:
            self.data.writer.crash()
            # The next process gets a copy, because closing the files would tidy up after a compaction.
            left, self.host.directory = self.host.directory, self.world.new_directory()
            shutil.copytree(left / "store", self.host.directory / "store")
            for path in filter(Path.exists, (left / RECORD_FILE, left / CRASH_FILE, *find_set_aside(left))):
                path.rename(self.host.directory / path.name)
            if self._role is not None:
                with self.loop.running():
                    self.node.fail(ProcessLookupError())  # closes the snapshot files
            self.store._backend.close()
            for file in self.world.open_files.pop(left, ()):  # a compaction or a snapshot may have had another open
                file.close()
            shutil.rmtree(left)

    def moment(self, name: str) -> None:
        """Kill the process if a fault has been planned for the moment `name`."""
        if self.trip == name:
            self.trip = None
            self.world.time.later(0.0, self.kill)


class _Log(logging.Handler):
    """Copies the nodes' log lines to the trace. A logged traceback is a bug, and fails the run."""

    def __init__(self, world: Simulation) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(RuntimeError):  # another thread is only removing files
            process = asyncio.get_running_loop().owner
            if not process.loop.is_dead:
                process.note(record.getMessage())
                if record.exc_info:
                    error = ViolationError("node failed", f"{process.host.node_id}: {record.getMessage()}")
                    error.__cause__ = record.exc_info[1]
                    self._world.time.fail(error)


def _inline_thread(target: Callable[..., None], args: tuple[object, ...] = (), **_options: object) -> SimpleNamespace:
    return SimpleNamespace(start=lambda: target(*args))


_NO_THREADS: Final = SimpleNamespace(Thread=_inline_thread, Lock=threading.Lock)


def _copy_replacements(profile: Profile) -> dict[str, object]:
    """Return the patches that decide which nodes copy messages, and in which steps."""

    def copies() -> bool:
        return int(asyncio.get_running_loop().owner.host.node_id[-1]) not in profile.snapshot_nodes

    def copier(*arguments: Any, **options: Any) -> MessageCopier | None:
        return MessageCopier(*arguments, **options) if copies() else None

    return {
        "server.cluster.node.MessageCopier": copier,
        "server.cluster.node.Network": lambda **fields: Network(**fields | {"copies_messages": copies()}),
        "server.cluster.catch_up.copier.ThreadPoolExecutor": CopyThread,
        "server.cluster.catch_up.target.Store": SecondStore,
        "server.cluster.catch_up.target.threading": _NO_THREADS,
        **{f"server.cluster.catch_up.{name}": value for name, value in profile.copy_limits.items()},
    }


@contextmanager
def simulated(world: Simulation) -> Iterator[None]:
    """Replace everything through which the server would reach the real machine, other than the store's files."""
    time, random = world.time, world.random

    def monotonic_ns() -> int:
        if world.profile.clock_cost_s and random.random() < 0.1:
            time.now_ns += round(random.random() * world.profile.clock_cost_s * 1e9)
        return time.now_ns

    replacements = {
        "server.nats.connection.dial": lambda address, name, _: asyncio.get_running_loop().owner.dial(address, name),
        "server.clock.time": SimpleNamespace(time_ns=lambda: EPOCH_NS + time.now_ns, monotonic_ns=monotonic_ns),
        "server.cluster.snapshots.ThreadPoolExecutor": SnapshotThread,
        "server.node.access.monitoring_source.NodeMonitoringSource._storage": lambda _source: None,
        "server.node.access.monitoring_access.MonitoringAccess._open_local_port": lambda _access: None,
        "server.node.app.memory": SimpleNamespace(pause_gc=lambda: None, resume_gc=lambda: None),
        "server.storage.space.disk_gauge.Worker": InlineWorker,
        "raft.snapshot.files.threading": _NO_THREADS,
        "store.lmdb.backend.threading": _NO_THREADS,
        "store.encryption.operator_key.SCRYPT_COST": 2,
        "store.store.Writer": StoreWriter,
        "shutil.disk_usage": lambda _path: (2**40, 2**39, 2**39),
        "random._urandom": Random(random.random()).randbytes,
        **_copy_replacements(world.profile),
        **reads.replacements(world),
    }
    if not world.profile.rot:  # without damage, these would only cost time
        replacements |= {
            "server.node.access.monitoring_access.MonitoringAccess.connect": lambda *_: None,
            "server.storage.damage.scrubbing.Scrubber.run": lambda _self: asyncio.sleep(0),
            "server.storage.damage.scrubbing.Scrubber.save": AsyncMock(),
        }
    if limit := world.profile.transit_bytes:
        replacements |= {
            "server.broker.delivery.clients.pacing.EVIDENCE_BYTES": limit,
            "server.broker.delivery.clients.pacing.EVIDENCE_NS": 0,
            "server.broker.delivery.clients.pacing.LIMIT_MIN_BYTES": limit,
            "server.broker.delivery.clients.pacing.LIMIT_MAX_BYTES": 4 * limit,
        }
    with speeds.forced(world.profile.speeds), ExitStack() as stack:
        for target, value in replacements.items():
            stack.enter_context(patch(target, value))
        # The garbage collector would run the cleanup of a killed process's generator in a task of another process.
        stack.callback(sys.set_asyncgen_hooks, *sys.get_asyncgen_hooks())
        sys.set_asyncgen_hooks(finalizer=lambda _generator: None)
        for logger in map(logging.getLogger, ("server", "raft", "store")):
            stack.enter_context(patch.object(logger, "handlers", [_Log(world)]))
            stack.enter_context(patch.object(logger, "propagate", new=False))
            stack.callback(logger.setLevel, logger.level)
            logger.setLevel(logging.ERROR if world.trace is None else logging.INFO)
        yield
