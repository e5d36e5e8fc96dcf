"""Signals of a running process. Each test runs a process of its own and signals it by its pid."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from server.runtime.signals import ignored_signals

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[4]

PROGRAM = """
import asyncio, logging, signal, sys, threading
from server.runtime.logs import output
from server.runtime import signals

async def run():
    loop = asyncio.get_running_loop()
    stopped = loop.create_future()
    signals.install(loop, stopped.set_result, output.reopen, lambda: print("reload", flush=True))
    if "other thread" in sys.argv:
        threading.Thread(target=threading.Event().wait, daemon=True).start()
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
    print("ready", flush=True)
    status = await stopped
    print("stopping", flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    return status

output.set_up(output.LogOptions(log_file=sys.argv[1]))
status = asyncio.run(run())
print("loop closed", flush=True)
sys.stdin.readline()
sys.exit(status)
"""

ENDED_IN_TIME_S = 30


@contextmanager
def running(log_file: str = "", *options: str) -> Iterator[subprocess.Popen[str]]:
    """Run `PROGRAM` until it is ready for signals. It stops in two steps, each triggered by a line on its stdin."""
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM, log_file, *options],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            expect(process, "ready")
            yield process
        finally:
            process.kill()


def expect(process: subprocess.Popen[str], line: str) -> None:
    """Read a line from stdout and check that it is `line`."""
    assert process.stdout is not None
    assert process.stdout.readline() == f"{line}\n"


def log_line(process: subprocess.Popen[str]) -> str:
    """Wait for a log line on stderr and return it from its level on."""
    assert process.stderr is not None
    return process.stderr.readline().partition("[")[2].partition("[")[2].rstrip("\n")


def release(process: subprocess.Popen[str]) -> None:
    """Let the process take its next step."""
    assert process.stdin is not None
    process.stdin.write("\n")
    process.stdin.flush()


def stop(process: subprocess.Popen[str], number: signal.Signals) -> int:
    """Send the signal, step the process through its graceful shutdown, and return its exit status."""
    process.send_signal(number)
    for line in ("stopping", "loop closed"):
        expect(process, line)
        release(process)
    return process.wait(ENDED_IN_TIME_S)


@pytest.mark.spec("O225")
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 0), (signal.SIGQUIT, 0), (signal.SIGTERM, 143)])
def test_sigint_and_sigquit_exit_gracefully_with_0_and_sigterm_with_143(number: signal.Signals, status: int) -> None:
    with running() as process:
        assert stop(process, number) == status


@pytest.mark.spec("O234")
@pytest.mark.parametrize("second", [signal.SIGINT, signal.SIGTERM])
def test_second_stop_signal_is_harmless(second: signal.Signals) -> None:
    with running() as process:
        process.send_signal(signal.SIGTERM)
        expect(process, "stopping")
        process.send_signal(second)
        assert log_line(process) == f"INF] STREAM: {second.name} ignored: the server is already stopping"
        release(process)
        expect(process, "loop closed")
        process.send_signal(second)
        release(process)
        assert process.wait(ENDED_IN_TIME_S) == 143


@pytest.mark.spec("O226-O228")
@pytest.mark.parametrize(
    ("number", "line"),
    [
        (signal.SIGUSR1, "INF] STREAM: File log re-open ignored, not a file logger"),
        (signal.SIGUSR2, "INF] STREAM: SIGUSR2 ignored"),
    ],
)
def test_other_handled_signals_are_logged_and_keep_the_server_running(number: signal.Signals, line: str) -> None:
    with running() as process:
        for _ in range(2):
            process.send_signal(number)
            assert log_line(process) == line
        assert stop(process, signal.SIGINT) == 0


@pytest.mark.spec("O227")
def test_each_sighup_triggers_a_reload() -> None:
    with running() as process:
        for _ in range(3):
            process.send_signal(signal.SIGHUP)
            expect(process, "reload")
        assert stop(process, signal.SIGINT) == 0


def test_signal_delivered_to_another_thread_wakes_the_loop() -> None:
    with running("", "other thread") as process:
        process.send_signal(signal.SIGHUP)
        expect(process, "reload")


@pytest.mark.spec("O227", "O234")
def test_sighup_is_ignored_during_shutdown() -> None:
    with running() as process:
        process.send_signal(signal.SIGTERM)
        expect(process, "stopping")
        process.send_signal(signal.SIGHUP)
        assert log_line(process) == "INF] STREAM: SIGHUP ignored: the server is already stopping"
        release(process)
        expect(process, "loop closed")
        process.send_signal(signal.SIGHUP)
        release(process)
        assert process.wait(ENDED_IN_TIME_S) == 143


@pytest.mark.spec("O226")
def test_sigusr1_reopens_the_log_file(tmp_path: Path) -> None:
    log_file = tmp_path / "server.log"
    with running(str(log_file)) as process:
        log_file.rename(tmp_path / "server.log.1")
        process.send_signal(signal.SIGUSR1)
        process.send_signal(signal.SIGTERM)
        expect(process, "stopping")
        assert log_file.read_text().endswith("[INF] STREAM: File log re-opened\n")
        assert (tmp_path / "server.log.1").read_text() == ""


@pytest.mark.spec("O228")
@pytest.mark.parametrize("number", ignored_signals(), ids=lambda number: number.name)
def test_unused_signals_are_ignored(number: signal.Signals) -> None:
    with running() as process:
        process.send_signal(number)
        process.send_signal(signal.SIGHUP)  # handled after the ignored signal
        expect(process, "reload")
        assert process.poll() is None


@pytest.mark.spec("O228")
def test_fault_and_job_control_signals_are_not_ignored() -> None:
    left = {"SIGSEGV", "SIGABRT", "SIGTSTP", "SIGCHLD", "SIGPIPE"}
    assert left.isdisjoint(number.name for number in ignored_signals())
