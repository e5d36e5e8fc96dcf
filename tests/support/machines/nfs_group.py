"""Runs an FT group of two guests on the NFS server of a third, with limits, compaction and an archive script."""

import asyncio
import base64
import io
import struct
import tarfile
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from server.cluster.ft.group import STANDBY_LINE
from server.protocol import stan_pb2 as pb
from tests.support.checkers.history import Violation, check
from tests.support.clients.load import id_of
from tests.support.machines import nfs
from tests.support.machines.guest import TIMEOUT_S, Guest, GuestProcess
from tests.support.machines.site import Site
from tests.support.machines.traffic import Traffic
from tests.support.servers.log_reader import WaitError
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import READY_TEXT

STORE: Final = f"{nfs.SHARED}/store"
UNLIMITED: Final = ("orders", "payments")
LIMITED: Final = "limited"
"""The channel whose messages are checked in the archive, after its limit has removed them."""

LIMIT_COUNT: Final = 100
SLICE_COUNT: Final = 100
FILLER: Final = b"filler"
FAILED_STARTS_MAX: Final = 4
LENGTH: Final = struct.Struct("<I")

_PREPARE: Final = f"""
cd {nfs.EXPORTED}
mkdir archived
echo 'streaming {{ store_limits {{ channels {{ {LIMITED}: {{ max_msgs: {LIMIT_COUNT} }} }} }} }}' >server.conf
cat >archive <<'END'
#!/bin/sh -e
[ ! -e "$2" ] || mv "$2" "$(mktemp -u {nfs.SHARED}/archived/XXXXXXXX)"
rm -f "$3"
END
chmod +x archive
sync
"""


class NfsGroup:
    """An FT group on NFS. The constructor returns when one server is serving `traffic` and the other is a standby.

    While a method waits, it restarts servers that have exited, as a service manager would.
    """

    def __init__(self, site: Site, version: str, *, compact_interval_s: int) -> None:
        self._site, self._version = site, version
        self._options = (
            *("-c", f"{nfs.SHARED}/server.conf", "-dir", STORE, "-ft_group", "ft"),
            *("--file_slice_archive_script", f"{nfs.SHARED}/archive", "--file_slice_max_msgs", str(SLICE_COUNT)),
            *("--file_compact_frag", "1", "--file_compact_min_size", "1"),
            *("--file_compact_interval", str(compact_interval_s)),
        )
        self.file_server, *self.machines = site.add(3)
        self.servers: dict[Guest, GuestProcess] = {}
        """The latest server of each machine that is switched on."""
        self._failed_starts = 0
        nfs.export(self.file_server)
        self.file_server.run(_PREPARE)
        for machine in self.machines:
            nfs.mount(machine, self.file_server, version)
            self._start_server(machine)
        self.wait_settled()
        self.traffic = Traffic(site, (*UNLIMITED, LIMITED))

    @property
    def active(self) -> list[Guest]:
        """The machines whose server has become active and has not exited. After a takeover, these can be both."""
        return [machine for machine, one in self.servers.items() if one.is_running and one.has_logged(READY_TEXT)]

    def count_logged(self, text: str) -> int:
        """Count the log lines of all servers that contain `text`."""
        return sum(text in line for machine in self.machines for one in machine.processes for line in one.lines)

    def wait(self, condition: Callable[[], object], what: str) -> None:
        """Wait until `condition` holds, restarting servers that exit meanwhile. Raises WaitError."""

        def supervise() -> object:
            self._restart_exited()
            return condition()

        wait_until(supervise, what, *self.servers.values(), timeout_s=TIMEOUT_S)

    def wait_settled(self) -> None:
        """Wait until one server is active and any other is a standby."""

        def is_settled() -> bool:
            are_up = all(one.is_running and one.has_logged(STANDBY_LINE) for one in self.servers.values())
            return are_up and len(self.active) == 1

        self.wait(is_settled, "exactly one server is active")

    def wait_acknowledged(self, more: int) -> None:
        """Wait until this many further messages are acknowledged."""
        wanted = self.traffic.acknowledged + more
        self.wait(lambda: self.traffic.acknowledged >= wanted, f"{more} more messages are acknowledged")

    def power_off(self, machine: Guest) -> None:
        machine.power_off()
        del self.servers[machine]

    def power_on(self, machine: Guest) -> None:
        """Boot one of `machines`, and start its server."""
        machine.boot()
        nfs.mount(machine, self.file_server, self._version)
        self._start_server(machine)

    def check_from_fresh_kernel(self) -> list[Violation]:
        """Cut the power of both machines, whose page caches can hide damage. Then read everything back."""
        for machine in self.machines:
            self.power_off(machine)
        self.traffic.stop()
        for machine in self.machines:
            machine.power_on()
        for machine in self.machines:  # with NFS 3, each must report its restart before its locks are released
            machine.wait_booted()
            nfs.mount(machine, self.file_server, self._version)
        reader = self.machines[0]
        self._start_server(reader)
        self.wait_settled()
        read = {channel: self.traffic.read(channel) for channel in UNLIMITED}
        return check(self.traffic.history, read | {LIMITED: self._read_archive(reader)})

    def _start_server(self, machine: Guest) -> None:
        self.servers[machine] = self._site.spawn_server(machine, *self._options)

    def _restart_exited(self) -> None:
        for machine, server in self.servers.items():
            if not server.is_running and not machine.kernel.is_paused:
                self._failed_starts = 0 if server.has_logged(READY_TEXT) else self._failed_starts + 1
                if self._failed_starts > FAILED_STARTS_MAX:
                    raise WaitError("no server starts", "\n".join(server.lines))
                self._start_server(machine)

    def _read_archive(self, machine: Guest) -> list[tuple[int, str]]:
        """Push all messages of the limited channel into the archive, and return their sequences and IDs."""

        async def fill() -> None:
            async with await self.traffic.connect("filler") as client:
                count = LIMIT_COUNT + 2 * SLICE_COUNT
                await asyncio.gather(*(client.publish_nowait(LIMITED, FILLER) for _ in range(count)))

        messages: list[pb.MsgProto] = []

        def is_complete() -> bool:
            messages[:] = _archived_messages(machine)
            end = min((one.sequence for one in messages if one.data == FILLER), default=0)
            return end > 0 and {one.sequence for one in messages}.issuperset(range(1, end))

        self._site.clients.call(fill(), timeout_s=TIMEOUT_S)
        with suppress(WaitError):  # the history checker reports what is missing
            wait_until(is_complete, "the archive is complete", timeout_s=TIMEOUT_S)
        return [(one.sequence, id_of(one.data)) for one in messages if one.data != FILLER]


def _archived_messages(machine: Guest) -> Iterator[pb.MsgProto]:
    """Decode the data files that the archive script has collected (O553)."""
    encoded = machine.run(f"tar -c -C {nfs.SHARED} archived 2>/dev/null | base64 -w 0")
    with tarfile.open(fileobj=io.BytesIO(base64.b64decode(encoded))) as archive:
        for file in filter(None, map(archive.extractfile, archive)):
            while header := file.read(LENGTH.size):
                yield pb.MsgProto.FromString(file.read(*LENGTH.unpack(header)))
