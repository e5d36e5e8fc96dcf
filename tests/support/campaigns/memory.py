"""Runs the table of the memory margin on real servers in cgroups, and prints a line for each cell and build."""

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

from server.protocol import stan_pb2 as pb
from server.runtime.memory_gauge import MemoryGauge
from stan_common.memory_budget import LIMIT_VARIABLE, MIB
from tests.support.checkers.memory_table import CELLS, Cell
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.disks.hosts import Host, create_image, missing_prerequisite, running_host
from tests.support.network.ports import HOST, free_port
from tests.support.servers.log_reader import WaitError
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import PATIENT

MODULES: Final = {"nats-streaming-server": "server", "stan-admin": "server.admin"}
DEADLINE_S: Final = 30
BURST_MAX_BYTES: Final = 48_000_000
BACKUP_MIN_MIB: Final = 256
"""The lowest limit in the table of which a quarter is enough for `stan-admin`."""

STALL_S: Final = 1.5
"""The time for which a state lasts before the next step, so that a follower reports it."""


@dataclass(slots=True)
class Trial:
    """One run of a cell on the build whose commands are in `programs`. `node` runs on `host`, and has the clients."""

    cell: Cell
    programs: Path | None
    host: Host
    node: ServerProcess
    leader: ServerProcess

    def used_bytes(self) -> int:
        return MemoryGauge(self.cell.limit_bytes, self.host.cgroups["memory"], Path("/proc/self")).used_bytes()

    def free_mib(self) -> int:
        return (self.cell.limit_bytes - self.used_bytes()) // MIB

    def was_killed(self) -> bool:
        return "oom_kill 0" not in (self.host.cgroups["memory"] / "memory.oom_control").read_text()

    async def run(self) -> str:
        """Print the measurements, and return why the cell has failed, or "" if it holds."""
        scenario = self._work_beside_backlogs if self.cell.filler == "backlogs" else self._deliver_beside_neighbour
        async with AsyncExitStack() as stack:
            clients = []
            for number in range(1 + self.cell.subscribers):
                clients.append(await RawClient.connect(self.node.url, f"client-{number}", timeout_s=DEADLINE_S))
                stack.push_async_callback(clients[-1].nats.close)

            running = asyncio.create_task(scenario(clients[0], clients[1:]))
            while not running.done() and not self.was_killed():
                await asyncio.wait([running], timeout=0.2)
            running.cancel()
            (error,) = await asyncio.gather(running, return_exceptions=True)
            if self.was_killed():
                return "a process was killed"
            return repr(error)[:200] if error else ""

    async def _work_beside_backlogs(self, publisher: RawClient, readers: list[RawClient]) -> None:
        await self._publish(publisher, "orders", self.cell.count, window_bytes=MIB)
        for reader in readers:
            await self._stall(reader, "orders")
        await asyncio.to_thread(self.leader.wait_for_log, "memory is nearly exhausted", timeout_s=DEADLINE_S)
        await asyncio.sleep(STALL_S)
        note(f"{self.free_mib()} MiB free,")

        # The backup comes first, because it returns its memory when it exits.
        if self.cell.limit_mib >= BACKUP_MIN_MIB:
            await self._back_up()

        burst_bytes = min(self.cell.limit_bytes // 11, BURST_MAX_BYTES)
        await self._publish(publisher, "imports", burst_bytes // self.cell.message_bytes, window_bytes=burst_bytes)
        note(f"{self.free_mib()} after a burst,")

    async def _deliver_beside_neighbour(self, publisher: RawClient, readers: list[RawClient]) -> None:
        count = self.cell.count
        subscriptions = [await self._stall(reader, "feed") for reader in readers]
        with tempfile.NamedTemporaryFile(dir="/dev/shm") as neighbour:
            size = self.cell.occupied_bytes - self.used_bytes()
            command = self.host.command("fallocate", "-l", str(size), neighbour.name)
            await asyncio.to_thread(subprocess.check_call, command)
            if self.cell.role == "follower":
                await asyncio.sleep(STALL_S)

            await self._publish(publisher, "feed", count, window_bytes=100_000)
            await asyncio.sleep(STALL_S)
            for reader in readers:
                reader.nats.set_reading(is_reading=True)
            for subscription in subscriptions:
                while (await subscription.next(timeout_s=DEADLINE_S)).sequence < count:
                    pass

        received = min(len(subscription.received) for subscription in subscriptions)
        note(f"{received} of {count} received,")
        assert received == count or not self.cell.must_deliver_all, "messages that fit were withheld"

    async def _back_up(self) -> None:
        words = ("backup", "--dir", str(self.node.directory), str(self.host.directory / "backup"))
        command = limited(self.host, *command_of(self.programs, "stan-admin"), *words)
        backup = await asyncio.to_thread(subprocess.run, command, capture_output=True, timeout=2 * DEADLINE_S)
        assert backup.returncode == 0, backup.stderr
        note("backup written,")

    async def _stall(self, reader: RawClient, channel: str) -> RawSubscription:
        subscription = await reader.subscribe(
            channel, start=pb.First, max_in_flight=self.cell.count, ack_wait_s=300, auto_ack=False, timeout_s=DEADLINE_S
        )
        reader.nats.set_reading(is_reading=False)
        return subscription

    async def _publish(self, publisher: RawClient, channel: str, count: int, *, window_bytes: int) -> None:
        payload = os.urandom(self.cell.message_bytes)
        window = max(window_bytes // len(payload), 1)
        for sent in range(0, count, window):
            for waiter in [publisher.publish_nowait(channel, payload) for _ in range(min(window, count - sent))]:
                ack = waiter.result() if waiter.done() else await asyncio.wait_for(waiter, DEADLINE_S)
                assert not ack.error, ack.error


def note(text: str) -> None:
    print(text, end=" ", flush=True)


def command_of(programs: Path | None, name: str) -> list[str]:
    """Return a command of the build in `programs`, or of the checkout if that is None."""
    return [str(programs.absolute() / name)] if programs else [sys.executable, "-m", MODULES[name]]


def limited(host: Host, *words: str) -> list[str]:
    return host.command("env", "-u", LIMIT_VARIABLE, *words)


@contextmanager
def started(cell: Cell, programs: Path | None) -> Iterator[Trial]:
    """Start the cell's node. A follower gets a leader without a limit, so only its own reports protect it."""
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        create_image(home / "volume.img", 2**32)
        host = stack.enter_context(running_host(home / "volume.img", memory_bytes=cell.limit_bytes))

        # NATS must not drop a stalled client on a busy machine. The channel's limit removes what is withheld.
        limits = f"store_limits {{ channels {{ feed {{ max_msgs: {max(cell.count // 5, 1)} }} }} }}"
        (home / "nats.conf").write_text('write_deadline: "120s"')
        (home / "stan.conf").write_text(f"streaming {{\n{limits}\n{PATIENT if cell.role == 'follower' else ''}\n}}")
        options = ("-c", str(home / "nats.conf"), "-sc", str(home / "stan.conf"))
        program = command_of(programs, "nats-streaming-server")
        leader = node = ServerProcess(
            directory=host.directory / "data", command=limited(host, *program), options=options
        )

        if cell.role == "follower":
            leader = ServerProcess(directory=home / "data", command=program, options=(*options, "-cluster_bootstrap"))
            routes = [f"nats://{HOST}:{free_port()}" for _ in range(2)]
            for number, server in enumerate((leader, node)):
                server.options += ("-clustered", "-cluster_node_id", f"node-{number}")
                server.options += ("-cluster_log_path", str(server.directory.with_name("log")))
                server.options += ("-cluster", routes[number], "-routes", routes[1 - number])

        for server in {leader, node}:
            stack.callback(server.kill)
            server.spawn()
        leader.wait_ready()
        if cell.role == "follower":
            leader.wait_for_log("has caught up and becomes a member")
        yield Trial(cell, programs, host, node, leader)


def main() -> int:
    """Return the exit status, which is 1 if a cell has failed."""
    parser = argparse.ArgumentParser(prog="tools/soak memory", description=__doc__)
    parser.add_argument("--cells", default="*", metavar="PATTERN", help="for example, '512-backlogs-*' (default: all)")
    parser.add_argument(
        "--bin",
        type=Path,
        nargs="+",
        default=[None],
        metavar="DIRECTORY",
        help="the installed commands of each build (default: the checkout's)",
    )
    options = parser.parse_args()
    cells = [cell for cell in CELLS if fnmatch(str(cell), options.cells)]
    if not cells:
        parser.error(f"--cells: {options.cells!r} matches none of: {', '.join(map(str, CELLS))}")
    for programs in options.bin:
        if programs and not (programs / "nats-streaming-server").exists():
            parser.error(f"--bin: {programs} must contain nats-streaming-server")
    if missing := missing_prerequisite():
        parser.error(missing)

    status = 0
    for cell in cells:
        for programs in options.bin:
            note(f"{cell!s:30} {programs or 'checkout'}:")
            try:
                with started(cell, programs) as trial:
                    failure = asyncio.run(trial.run())
            except (AssertionError, OSError, WaitError) as error:  # the remaining cells are still of interest
                failure = repr(error)[:300]
            print(f"FAILED: {failure}" if failure else "holds", flush=True)
            status |= bool(failure)
    return status


if __name__ == "__main__":
    sys.exit(main())
