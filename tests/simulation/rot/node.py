"""A simulated node that scrubs, heals, checks its store after a crash, and is rebuilt, all with the server's code."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import nullcontext
from itertools import count
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from server.config.models.model import Options
from server.node.app import Server
from server.storage.damage.crashes import check_earlier_run
from server.storage.directory.location import ClusterRecord, find_set_aside, write_record
from server.storage.opening import NodeStorage
from store.errors import StoreError
from store.store import Callbacks
from tests.simulation.disk import JournalImage
from tests.simulation.group import Group
from tests.simulation.host import Host, Process
from tests.simulation.profile import CLUSTER_ID
from tests.simulation.violation import ViolationError

from .checks import RotChecks
from .files import data_file

if TYPE_CHECKING:
    from tests.simulation.simulation import Simulation

SCRUB_INTERVAL_S: Final = 4
THREAD_S: Final = 0.002
"""The time that any work on a thread takes. It is constant, so that work finishes in the order of its submission."""


class RotProcess(Process):
    """A process that opens its data as a real server does, except for the journal."""

    _open_data = Server._open_data

    def open_files(self, options: Options, callbacks: Callbacks) -> NodeStorage:
        host = self.host
        if find_set_aside(host.directory) and not data_file(host).exists():
            self.world.counts["rebuilds"] += 1
            host.journal = JournalImage()
            host.has_joined = False
            host.stored_index, host.copied = 0, None
            self.group.new_identity(host)
        try:
            has_crashed = check_earlier_run(host.directory, is_clustered=options.cluster is not None)
            data = self.open_disk(callbacks)
        except StoreError as error:
            if not host.has_damaged_record:
                self.world.time.fail(ViolationError("lost vote", f"{host.node_id} does not start: {error}"))
            raise
        data.has_crashed = has_crashed
        if options.cluster is not None:
            log_path = options.cluster.log_path_of(CLUSTER_ID, host.node_id)
            record = ClusterRecord(cluster_id=CLUSTER_ID, node_id=host.node_id, log_path=log_path)
            record.journal_directory.mkdir(parents=True, exist_ok=True)
            write_record(host.directory, record)
            data.journal_directory = record.journal_directory
            data.was_rebuilt = bool(find_set_aside(host.directory))
        return data

    def _close(self, data: NodeStorage) -> None:
        if not self.loop.is_dead:
            super()._close(data)


class RotGroup(Group):
    """A cluster whose nodes have real data directories, and scrub them often."""

    def __init__(self, world: Simulation, name: str, node_count: int) -> None:
        super().__init__(world, name, node_count)
        self.checks = RotChecks(self)
        self._logs = world.new_directory()

    def options_of(self, host: Host) -> Options:
        options = super().options_of(host)
        file = options.file.model_copy(update={"scrub_interval_ns": SCRUB_INTERVAL_S * 10**9})
        cluster = options.cluster and options.cluster.model_copy(update={"log_path": str(self._logs / host.node_id)})
        return options.model_copy(update={"dir": str(host.directory), "file": file, "cluster": cluster})

    def start(self, host: Host) -> None:
        if host.process is None:
            RotProcess(self, host).note("starts")


def _in_thread(work: Callable[..., Any], *arguments: object, **options: object) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(work(*arguments, **options))
        except Exception as error:  # noqa: BLE001  the future raises it again
            future.set_exception(error)

    asyncio.get_running_loop().call_later(THREAD_S, run)
    return future


def replacements() -> dict[str, object]:
    """Return the patches that make healing deterministic and cheap, in addition to those of `host.simulated`."""
    executor = SimpleNamespace(submit=_in_thread, shutdown=lambda **_: None)
    return {
        "asyncio.to_thread": lambda *call: asyncio.wrap_future(_in_thread(*call)),
        "server.monitoring.status.backup_memory.start_in_thread": _in_thread,
        "server.node.app.recording_crashes": nullcontext,
        "server.node.app.start_in_thread": _in_thread,
        "server.node.access.monitoring_source.NodeMonitoringSource.descriptors": lambda _source: (10, 1000),
        "server.node.repair.rebuild.start_in_thread": _in_thread,
        "server.storage.opening._open": lambda options, loop, callbacks, *_: loop.owner.open_files(options, callbacks),
        "server.storage.damage.scrubbing.START_DELAY_S": 1.0,
        "server.storage.damage.scrubbing.ThreadPoolExecutor": lambda *_, **__: executor,
        "server.storage.damage.scrubbing.time": SimpleNamespace(perf_counter=count(0.0, THREAD_S).__next__),
    }
