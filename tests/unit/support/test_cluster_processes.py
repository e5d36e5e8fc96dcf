"""The harness starts, pauses, stops and inspects processes, and injects errors or delays into their system calls."""

import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.call_faults import CallFaults
from tests.support.cluster.capabilities import Capability, require
from tests.support.servers.log_reader import WaitError
from tests.support.servers.processes import LoggedProcess

WAIT = "import signal\nprint('ready', flush=True)\nsignal.pause()"
STUBBORN = """
import os, signal
signal.signal(15, lambda *_: os.write(1, b"asked\\n"))  # print() is not reentrant
print("ready", flush=True)
while True: signal.pause()
"""
SYNC_ON_SIGNAL = """
import os, signal, sys, time
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print("ready", flush=True)
while signal.sigwait([signal.SIGUSR1]):
    begun = time.monotonic()
    try:
        os.fsync(file)
        print("synced", "slowly" if time.monotonic() - begun >= 0.3 else "quickly", flush=True)
    except OSError as error:
        print("failed", error.strerror, flush=True)
"""


@pytest.fixture
def process() -> Iterator[LoggedProcess]:
    """Create a process without starting it."""
    made = LoggedProcess("child")
    yield made
    made.kill()


def start(process: LoggedProcess, script: str, *arguments: str) -> None:
    """Start the process and wait until it reports that it is running."""
    process.execute([sys.executable, "-c", script, *arguments])
    process.wait_for_log("ready")


def test_each_run_of_a_process_records_its_output_its_status_and_whether_its_exit_was_expected(
    process: LoggedProcess,
) -> None:
    start(process, "print('ready')\nraise SystemExit(7)")
    assert process.wait_end() == 7
    assert (process.runs[0].status, process.runs[0].is_expected_end) == (7, False)
    start(process, WAIT)
    process.kill()
    assert (process.runs[1].status, process.runs[1].is_expected_end) == (-signal.SIGKILL, True)
    assert process.log == "ready\nready"
    assert process.lines == ["ready"]


def test_waiting_for_output_stops_when_the_process_exits(process: LoggedProcess) -> None:
    start(process, "print('ready')")
    with pytest.raises(WaitError, match="closed its output"):
        process.wait_for_log("never", timeout_s=60)


def test_waiting_for_output_times_out_with_the_log_in_the_error(process: LoggedProcess) -> None:
    start(process, WAIT)
    with pytest.raises(WaitError, match=r"within 0.05 s[\s\S]*ready"):
        process.wait_for_log("never", timeout_s=0.05)


@pytest.mark.linux
def test_paused_process_is_stopped_until_resumed(process: LoggedProcess) -> None:
    """F3: the process is in state T, and the start and end of the pause are recorded."""
    start(process, WAIT)
    process.pause()
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WNOWAIT)
    assert Path(f"/proc/{process.pid}/stat").read_text().split()[2] == "T"
    process.resume()
    ((paused_ns, resumed_ns),) = process.pauses
    assert resumed_ns is not None
    assert paused_ns < resumed_ns
    assert process.stop() == -signal.SIGTERM


@pytest.mark.slow
def test_stop_kills_a_process_that_ignores_sigterm_and_fails(
    process: LoggedProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.support.servers.processes.STOP_TIMEOUT_S", 0.2)
    start(process, STUBBORN)
    with pytest.raises(WaitError, match="after SIGTERM"):
        process.stop()
    assert not process.is_running


@pytest.mark.linux
def test_memory_and_descriptors_are_read_only_from_a_running_process(process: LoggedProcess) -> None:
    """R20."""
    start(process, WAIT)
    assert process.memory_bytes() > 1024 * 1024
    assert process.open_files() >= 3
    process.kill()
    assert (process.memory_bytes(), process.open_files()) == (0, 0)


@pytest.mark.slow
def test_fsync_errors_and_delays_are_injected_until_detached(process: LoggedProcess, tmp_path: Path) -> None:
    """F10."""
    require(Capability.CALL_FAULTS)
    faults = CallFaults()
    start(process, SYNC_ON_SIGNAL, str(tmp_path / "file"))

    def sync() -> str:
        seen = process.mark()
        os.kill(process.pid, signal.SIGUSR1)
        return process.wait_for_log("ed ", since=seen)

    try:
        faults.fail(process.pid, ("fsync",), "EIO")
        assert sync() == "failed Input/output error"
        faults.delay(process.pid, ("fsync",), 300)
        assert sync() == "synced slowly"
        faults.detach()
        assert "TracerPid:\t0\n" in Path(f"/proc/{process.pid}/status").read_text()
        assert sync().startswith("synced")
    finally:
        faults.detach()
