"""A server that a fatal signal ends says so in its log."""

import os
import resource
import signal
import socket
from pathlib import Path

import pytest

from server.storage.damage.crashes import CRASH_FILE
from store.compiled import IS_COMPILED
from tests.support.network.ports import HOST
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import READY_TEXT, ServerProcess

SEGFAULT = "Fatal Python error: Segmentation fault"
EARLIER = "the last run crashed: "


def crash(server: ServerProcess, number: int = signal.SIGSEGV) -> None:
    resource.prlimit(server.pid, resource.RLIMIT_CORE, (0, 0))
    os.kill(server.pid, number)
    wait_until(lambda: not server.is_running, "the crash")
    server.kill()


@pytest.mark.spec("O199")
@pytest.mark.parametrize(
    ("store", "number", "name"),
    [
        ("MEMORY", signal.SIGSEGV, "Segmentation fault"),
        ("FILE", signal.SIGBUS, "Bus error"),
        ("FILE", signal.SIGABRT, "Aborted"),
    ],
)
def test_crash_is_reported_on_stderr(store, number, name):
    with ServerProcess(store=store) as server:
        crash(server, number)
        assert server.log.count(f"Fatal Python error: {name}") == (store == "MEMORY" or IS_COMPILED)
        assert store == "MEMORY" or name in (server.directory / CRASH_FILE).read_text()


@pytest.mark.spec("O199")
@pytest.mark.parametrize("store", ["MEMORY", "FILE"])
def test_crash_is_reported_in_the_new_log_file_after_a_rotation(tmp_path: Path, store):
    log = tmp_path / "stan.log"
    log.touch()
    server = ServerProcess(store=store, directory=tmp_path / "data", options=("-l", str(log)))
    server.spawn()
    try:
        wait_until(lambda: READY_TEXT in log.read_text(), "the start")
        log.rename(tmp_path / "old.log")
        os.kill(server.pid, signal.SIGUSR1)
        wait_until(lambda: log.exists() and "re-opened" in log.read_text(), "the new file")
        crash(server)
    finally:
        server.kill()
    assert (SEGFAULT in log.read_text()) == (store == "MEMORY" or IS_COMPILED)


@pytest.mark.spec("O199")
def test_crash_goes_to_stderr_at_once_and_to_syslog_at_the_next_start(tmp_path: Path):
    with socket.socket(type=socket.SOCK_DGRAM) as syslog:
        syslog.bind((HOST, 0))
        syslog.settimeout(60)
        server = ServerProcess(directory=tmp_path, options=("-r", f"udp://{HOST}:{syslog.getsockname()[1]}"))
        try:
            server.spawn()
            while READY_TEXT not in syslog.recv(8192).decode():
                pass
            crash(server)
            assert (SEGFAULT in server.log) == IS_COMPILED
            server.spawn()
            while EARLIER + SEGFAULT not in (line := syslog.recv(8192).decode()):
                assert READY_TEXT not in line
        finally:
            server.kill()
