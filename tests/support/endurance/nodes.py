"""An installed cluster node with its embedded NATS server, on a host with a memory limit and its own volume."""

import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from server.storage.damage.scrubbing import STATE_FILE, decode_state
from stan_common.memory_budget import LIMIT_VARIABLE
from store.files.directory import STORE_DIRECTORY
from store.lmdb.environment import DATA_FILE
from tests.support.cluster.commands import run
from tests.support.disks.hosts import Host
from tests.support.endurance import verdicts
from tests.support.endurance.memory import MemoryProbe
from tests.support.monitoring.pages import wait_page
from tests.support.network.ports import free_port
from tests.support.servers.installations import installed_environment
from tests.support.servers.three_nodes import CLUSTER_ID, ClusterNode


class InstalledNode(ClusterNode):
    """A node with default timing. `routes` has the route URL of every node. The log is copied next to `conf`."""

    def __init__(self, name: str, host: Host, routes: Mapping[str, str], conf: Path) -> None:
        options = (
            *("-c", str(conf), "-cluster_peers", ",".join(routes), "-cluster_allow_add_remove_node"),
            *("-cluster", routes[name], "-routes", ",".join(routes.values()), "-allow_data_requests"),
        )
        super().__init__(name, None, (host.overlay or host.directory) / name, cluster_id=CLUSTER_ID, options=options)
        self.host = host
        self.monitoring_port = free_port()
        self.environment = installed_environment()
        self.environment.pop(LIMIT_VARIABLE, None)  # tools/soak sets it, but the node must find its cgroup's limit
        self._probe = MemoryProbe(conf.with_name(f"{name}.malloc"))
        self.environment |= self._probe.variables
        self._store_file = self.directory / STORE_DIRECTORY / DATA_FILE
        self._log_file = conf.with_name(f"{name}.log")
        self._checked_lines = 0
        self._nats: dict[int, Path] = {}
        """The /proc directory of the embedded NATS server, by the start time of the node's run."""

    def saved_scrub(self) -> verdicts.ScrubState:
        """Return the progress that the node's scrub has saved, which no endpoint shows."""
        try:
            history, position, _ = decode_state(self._store_file.with_name(STATE_FILE).read_bytes())
        except FileNotFoundError:
            return verdicts.ScrubState()
        return verdicts.ScrubState(position, history.finished_ns, history.found + history.found_since)

    def has_processes(self) -> bool:
        return bool((self.host.cgroups["memory"] / "cgroup.procs").read_text())

    def cached_bytes(self) -> int:
        """Return how much of the store is in the page cache, whichever cgroup is charged for it."""
        return int(run("fincore", "--bytes", "--noheadings", "--output=RES", str(self._store_file)))

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Block all writes to the volume, as a snapshot tool does."""
        run("fsfreeze", "--freeze", str(self.host.directory))
        try:
            yield
        finally:
            run("fsfreeze", "--unfreeze", str(self.host.directory))

    def watch_nats(self) -> None:
        """Find the NATS server of a node that has become ready. It must run as long as the node does."""
        child = run("pgrep", "--oldest", "--parent", str(self.pid)).strip()
        self._nats[self.runs[-1].started_ns] = Path("/proc", child)

    def poll(self) -> list[str]:
        """Save the new lines of the log, and return the violations."""
        self.collect()
        lines = [line.text for line in self.records[self._checked_lines :]]
        self._checked_lines += len(lines)
        with self._log_file.open("a") as file:
            file.writelines(f"{line}\n" for line in lines)
        found = verdicts.fatal_lines(self.name, lines) + verdicts.exits(self.name, self.runs)
        if self.is_running and not self.runs[-1].is_expected_end:
            nats = self._nats.get(self.runs[-1].started_ns)
            if nats is not None and not nats.exists():
                found.append(f"exit: the NATS server of {self.name} exited by itself")
        return found

    def sample(self) -> dict[str, int]:
        """Measure the store and the quantities in `TOLERANCES`.

        Memory excludes mapped files, which the kernel can reclaim. The server's is judged by the part in use. Disk use
        excludes the store's free pages: the slowest backup so far determines their number, and they are too few for a
        compaction.
        """
        (volume,) = wait_page(f"{self.monitoring_url}/streaming/diskz", bool)["volumes"]
        free_bytes = volume["parts"]["free_pages"]
        values = {
            "stored MiB": volume["parts"]["messages"] >> 20,
            "cached MiB": self.cached_bytes() >> 20,
            "used memory MiB": self._probe.used_bytes(self.pid) >> 20,
            "free pages MiB": free_bytes >> 20,
            "disk MiB": (shutil.disk_usage(self.host.directory).used - free_bytes) >> 20,
        }
        for prefix, process in (("", Path(f"/proc/{self.pid}")), ("NATS ", self._nats[self.runs[-1].started_ns])):
            sizes = re.findall(r"(?:RssAnon|VmSwap):\s*(\d+) kB", (process / "status").read_text())
            values[f"{prefix}memory MiB"] = sum(map(int, sizes)) >> 10
            values[f"{prefix}descriptors"] = len(list((process / "fd").iterdir()))
        return values

    def _ended(self) -> None:
        """Leave the log to `poll`."""
