"""Tests signals, the PID file, `--signal` and the ports file, with the real command and a real NATS server."""

import asyncio
import json
import os
import select
import shutil
import signal
import socket
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from server.runtime.ports_file import PortsFile
from tests.conformance.steps import Clients, publish_numbered, settle
from tests.support.monitoring.pages import fetch
from tests.support.network.nats_process import NatsProcess, nats_server_binary
from tests.support.network.ports import HOST, free_port, is_served, wait_served
from tests.support.servers.processes import START_TIMEOUT_S, STOP_TIMEOUT_S, wait_until
from tests.support.servers.server_process import INTERPRETER, READY_TEXT, REPOSITORY, SIGTERM_STATUS, ServerProcess
from tests.support.servers.warm_python import WarmProcess, run

SEND = "import sys; from server.cli.signal_command import run; sys.exit(run(sys.argv[1]))"

COMMAND_SCRIPT = "import sys; from server.cli.main import main; sys.exit(main())"

NAMESPACE = ("unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child")

ALONE = """
import json, subprocess, sys
from pathlib import Path
from tests.support.servers.server_process import INTERPRETER, ServerProcess

SEND, script = sys.argv[1:]

def send(argument):
    done = subprocess.run([sys.executable, "-c", SEND, argument], capture_output=True, text=True, \
check=False, timeout=60)
    results.append([done.returncode, done.stdout, done.stderr])

results = []
send("quit")
with ServerProcess(store="MEMORY", command=(sys.executable, script)) as first:
    send("ldm")
    first.wait_for_log("SIGUSR2 ignored")
    with ServerProcess(store="MEMORY", command=INTERPRETER) as second:
        send("stop")
        pids = [first.pid, second.pid]
        running = [first.is_running, second.is_running]
    send("quit")
    first.wait_for_log("Shutting down.")
send("quit")
print(json.dumps({"results": results, "pids": pids, "running": running}))
"""


@pytest.fixture
def server() -> Iterator[ServerProcess]:
    """A ready server."""
    with ServerProcess(store="MEMORY") as process:
        yield process


@pytest.fixture
def logging_server(tmp_path: Path) -> Iterator[ServerProcess]:
    """A ready server with the files `server.log` and `server.pid` in `tmp_path`."""
    options = ("-l", str(tmp_path / "server.log"), "-P", str(tmp_path / "server.pid"))
    process = ServerProcess(store="MEMORY", options=options)
    process.spawn()
    try:
        wait_until_in(tmp_path / "server.log", READY_TEXT)
        yield process
    finally:
        process.stop()
        process.remove()


def send(argument: str) -> tuple[int, str]:
    """Run `--signal` with this value, and return its exit status and output."""
    done = run("server", ["-sl", argument])
    return done.returncode, done.stdout + done.stderr


def wait_until_in(path: Path, text: str) -> None:
    wait_until(lambda: path.exists() and text in path.read_text(), f"{text!r} in {path}")


def messages(text: str) -> list[str]:
    """Return the server's own log lines, each starting at its log level."""
    return [line.partition("[")[2].partition("[")[2] for line in text.splitlines() if "] STREAM: " in line]


def test_closed_standard_streams_are_reopened_on_dev_null(tmp_path: Path) -> None:
    """If a data file reused descriptor 0, 1 or 2, a library that prints to stdout or stderr could corrupt it."""
    log = tmp_path / "log"
    command = ("sh", "-c", 'exec "$0" "$@" <&- >&- 2>&-', sys.executable, "-m", "server")
    server = ServerProcess(options=("-l", str(log)), command=command)
    server.spawn()
    try:
        wait_until_in(log, READY_TEXT)
        assert [Path(f"/proc/{server.pid}/fd/{number}").readlink() for number in range(3)] == [Path(os.devnull)] * 3
    finally:
        assert server.stop() == SIGTERM_STATUS
        server.remove()


@pytest.mark.spec("O225", "O233", "O234")
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 0), (signal.SIGTERM, SIGTERM_STATUS)])
def test_stop_signals_shut_down_gracefully(number: signal.Signals, status: int, server: ServerProcess) -> None:
    """The server stops its embedded NATS server, and exits with 0 on SIGINT or 143 on SIGTERM."""
    os.kill(server.pid, number)
    assert server.wait_end(STOP_TIMEOUT_S) == status
    assert messages(server.log)[-1] == "INF] STREAM: Shutting down."
    assert not is_served(server.port)


@pytest.mark.spec("O225", "O234")
@pytest.mark.asyncio
@pytest.mark.parametrize("is_own", [True, False])
async def test_hung_nats_server_does_not_block_shutdown(is_own: bool) -> None:
    """NATS is paused with SIGSTOP. The server still stops cleanly on SIGTERM, and loses no message."""
    with NatsProcess() as external, ServerProcess(nats_url=None if is_own else external.url) as server:
        nats = external.pid
        if is_own:
            (nats,) = map(int, Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split())
        async with Clients(server.url) as clients:
            client = await clients.connect()
            subscription = await client.subscribe("c", durable_name="d")
            await publish_numbered(client, "c", 100)
            await subscription.wait_count(100)
            await client.nats.flush()
            os.kill(nats, signal.SIGSTOP)
            try:
                os.kill(server.pid, signal.SIGTERM)
                assert await asyncio.to_thread(server.wait_end) == SIGTERM_STATUS
            finally:
                if not is_own:
                    os.kill(nats, signal.SIGCONT)
        assert "did not stop cleanly" not in server.log
        assert ("Server Exiting" in server.log) == is_own
        server.start()
        async with Clients(server.url) as clients:
            client = await clients.connect()
            reader = await client.subscribe("c", start=pb.First)
            await settle(client)
            assert reader.sequences == list(range(1, 101))


@pytest.mark.spec("O225")
def test_stop_while_waiting_for_a_hung_external_nats_server_is_a_normal_exit() -> None:
    with NatsProcess() as external:
        os.kill(external.pid, signal.SIGSTOP)
        try:
            with ServerProcess(nats_url=external.url).spawned() as server:
                server.wait_for_log("Message store is FILE")
                os.kill(server.pid, signal.SIGTERM)
        finally:
            os.kill(external.pid, signal.SIGCONT)
        assert "Failed to start" not in server.log


@pytest.mark.spec("O225", "O1237")
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 0), (signal.SIGTERM, SIGTERM_STATUS)])
@pytest.mark.linux
def test_stop_signal_to_every_process_logs_no_error(number: signal.Signals, status: int, server: ServerProcess) -> None:
    """The server is paused, so that it finds its NATS server stopped and its own signal pending at the same time."""
    children = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split()
    os.kill(server.pid, signal.SIGSTOP)
    try:
        for child in children:
            os.kill(int(child), number)
        wait_served(server.port, served=False, timeout_s=STOP_TIMEOUT_S)
        os.kill(server.pid, number)
    finally:
        os.kill(server.pid, signal.SIGCONT)
    assert server.wait_end(STOP_TIMEOUT_S) == status
    assert [line for line in messages(server.log) if not line.startswith("INF]")] == []


@pytest.mark.spec("O228", "O234")
@pytest.mark.parametrize("second", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2])
def test_signals_while_stopping_change_nothing(second: signal.Signals, server: ServerProcess) -> None:
    """The first stop signal determines the exit status, and later signals do not kill the server (O228, O234)."""
    os.kill(server.pid, signal.SIGTERM)
    server.wait_for_log("Shutting down.")  # signals that wait at the same time have no order
    for _ in range(20):
        os.kill(server.pid, second)
    assert server.wait_end(STOP_TIMEOUT_S) == SIGTERM_STATUS
    assert messages(server.log).count("INF] STREAM: Shutting down.") == 1


@pytest.mark.spec("O227", "O228", "O229")
def test_sighup_sigusr1_and_sigusr2_do_not_stop_the_server(server: ServerProcess) -> None:
    """SIGUSR2 is logged and ignored, and so is SIGUSR1 if there is no log file to reopen."""
    os.kill(server.pid, signal.SIGHUP)
    os.kill(server.pid, signal.SIGUSR2)
    server.wait_for_log("SIGUSR2 ignored")
    assert send(f"ldm={server.pid}") == (0, "")
    os.kill(server.pid, signal.SIGUSR1)
    server.wait_for_log("File log re-open ignored, not a file logger")
    assert server.is_running
    assert is_served(server.port)


@pytest.mark.spec("O226")
@pytest.mark.parametrize("by_name", [False, True])
def test_log_file_is_rotated_by_rename(by_name: bool, logging_server: ServerProcess, tmp_path: Path) -> None:
    """After each rename and SIGUSR1, the server writes to a new file, whose first line reports the reopening."""
    log, pid_file = tmp_path / "server.log", tmp_path / "server.pid"
    for number in range(3):
        old = log.rename(tmp_path / f"server.log.{number}")
        if by_name:
            assert send(f"reopen={pid_file}") == (0, "")
        else:
            os.kill(logging_server.pid, signal.SIGUSR1)
        wait_until_in(log, "File log re-opened")
        os.kill(logging_server.pid, signal.SIGUSR2)
        wait_until_in(log, "SIGUSR2 ignored")
        assert messages(log.read_text()) == ["INF] STREAM: File log re-opened", "INF] STREAM: SIGUSR2 ignored"]
        assert "File log re-opened" not in messages(old.read_text())[1:]
    assert logging_server.log == ""


@pytest.mark.spec("O84", "O236")
def test_pid_file_holds_the_pid_of_the_server_and_survives_its_exit(
    logging_server: ServerProcess, tmp_path: Path
) -> None:
    """The server creates the file with mode 0660 less the umask, and does not remove it when it exits.

    A second `--signal quit` with that file therefore reports "no such process".
    """
    pid_file, pid = tmp_path / "server.pid", logging_server.pid
    assert pid_file.read_text() == str(pid)
    umask = os.umask(0)
    os.umask(umask)
    assert stat.S_IMODE(pid_file.stat().st_mode) == 0o660 & ~umask
    assert send(f"quit={pid_file}") == (0, "")
    assert logging_server.wait_end(STOP_TIMEOUT_S) == 0
    assert pid_file.read_text() == str(pid)
    assert send(f"quit={pid_file}") == (1, "no such process\n")


@pytest.mark.spec("O84", "O255")
def test_failed_start_leaves_no_pid_file_and_keeps_that_of_a_running_server(tmp_path: Path) -> None:
    """A script that reads the PID file must not signal the wrong process."""
    pid_file = tmp_path / "pid"
    options = ("-P", str(pid_file))
    with ServerProcess(store="MEMORY", options=options) as first:
        second = ServerProcess(store="MEMORY", options=options)
        free, second.port = second.port, first.port
        second.spawn()
        assert second.wait_end() == 1
        assert pid_file.read_text() == str(first.pid)
        second.port = free
        with second:
            wait_until_in(pid_file, str(second.pid))
        first.kill()
        with socket.socket() as taken:
            taken.bind((HOST, 0))
            taken.listen()
            first.port = taken.getsockname()[1]
            first.spawn()
            assert first.wait_end() == 1
        assert not pid_file.exists()


@pytest.mark.spec("O35", "O119", "O225", "O229", "O230", "O233")
@pytest.mark.parametrize(("name", "status"), [("quit", 0), ("term", SIGTERM_STATUS), ("stop", -signal.SIGKILL)])
def test_signal_option_stops_the_server_with_the_given_pid(name: str, status: int, server: ServerProcess) -> None:
    """`--signal` prints nothing and exits with 0, and the NATS server stops too."""
    assert send(f"{name}={server.pid}") == (0, "")
    assert server.wait_end(STOP_TIMEOUT_S) == status
    wait_served(server.port, served=False, timeout_s=STOP_TIMEOUT_S)


@pytest.mark.spec("O229", "O230")
def test_invalid_signal_argument_is_an_error_and_signals_nothing(server: ServerProcess) -> None:
    assert send("foo") == (1, 'unknown signal "foo"\n')
    assert send("quit=abc") == (1, "invalid pid: abc\n")
    assert send("quit=1=2") == (1, "invalid signal parameters: [2]\n")
    assert send("stop=-1") == (1, "invalid pid: -1\n")
    assert server.is_running


@pytest.mark.spec("O231", "O232")
@pytest.mark.full
def test_signal_option_without_a_pid_needs_exactly_one_running_server(tmp_path: Path) -> None:
    """`--signal` reports an error if no server or several are running, and ignores helper processes.

    The test uses its own PID namespace, so that it cannot signal an unrelated server.
    """
    if (
        shutil.which("unshare") is None
        or subprocess.run([*NAMESPACE, "true"], capture_output=True, check=False).returncode
    ):
        pytest.skip("no right to a process namespace")
    script = tmp_path / "nats-streaming-server"
    script.write_text(COMMAND_SCRIPT)
    done = subprocess.run(
        [*NAMESPACE, sys.executable, "-c", ALONE, SEND, str(script)],
        cwd=REPOSITORY, env={**os.environ, "PYTHONPATH": str(REPOSITORY)},
        stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=150,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    first, second = sorted(report["pids"])
    none = [1, "", "no nats-streaming-server processes running\n"]
    listed = f"multiple nats-streaming-server processes running:\n{first}\n{second}\n"
    several = [1, "", listed + "choose one with -sl stop=PID\n"]
    assert report["results"] == [none, [0, "", ""], several, [0, "", ""], none]
    assert report["running"] == [True, True]


@pytest.mark.spec("O193", "O225")
@pytest.mark.asyncio
async def test_blocked_stderr_does_not_block_the_server(tmp_path: Path) -> None:
    """Stderr is a full pipe from the start. Clients are still served, and the server stops gracefully."""
    port = free_port()
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    while select.select([], [writer], [], 0)[1]:
        os.write(writer, bytes(select.PIPE_BUF))
    os.set_blocking(writer, True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(START_TIMEOUT_S)
        words, environment = (
            ("-a", HOST, "-p", str(port), "-SDV"),
            {**os.environ, "NOTIFY_SOCKET": manager.getsockname()},
        )
        process = WarmProcess("server", words, environment=environment, stdout=subprocess.DEVNULL, stderr=writer)
        try:
            assert manager.recv(100) == b"READY=1"
            async with Clients(f"nats://{HOST}:{port}") as clients:
                await publish_numbered(await clients.connect(), "c", 100)
            process.terminate()
            assert process.wait(STOP_TIMEOUT_S) == SIGTERM_STATUS
        finally:
            process.kill()
            process.wait()
            os.close(reader)
            os.close(writer)


def test_temporary_files_of_killed_servers_do_not_accumulate(tmp_path: Path) -> None:
    """The next start removes the temporary files that `kill -9` left, and a graceful stop leaves none."""
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with ServerProcess(store="MEMORY", environment=environment) as server:
        (first,) = tmp_path.iterdir()
        server.restart()
        server.command = INTERPRETER  # the end of the interpreter is part of a graceful stop
        server.restart()
        (last,) = tmp_path.iterdir()
        assert last != first
        assert server.stop() == SIGTERM_STATUS
        assert list(tmp_path.iterdir()) == []


@pytest.mark.spec("O261")
def test_low_descriptor_limit_causes_a_warning() -> None:
    """The warning names the open file limit, and the server still starts."""
    limited = ("sh", "-c", 'ulimit -n 512; exec "$@"', "sh", sys.executable, "-m", "server")
    with ServerProcess(store="MEMORY", command=limited) as server:
        assert "WRN] STREAM: the open file limit is only 512 files" in server.log


@pytest.mark.spec("O121")
def test_ports_file_has_the_format_of_nats(tmp_path: Path) -> None:
    theirs, ours = tmp_path / "theirs", tmp_path / "ours"
    theirs.mkdir()
    ours.mkdir()
    monitoring_port = free_port()
    options = ("-m", str(monitoring_port), "--ports_file_dir", str(theirs))
    with NatsProcess(options=options) as process:
        file = PortsFile(str(ours), process.pid)
        file.write(nats=[process.url], monitoring=[f"http://{HOST}:{monitoring_port}"])
        expected = theirs / f"nats-server_{process.pid}.ports"
        wait_until_in(expected, "}")
        assert file.path.read_text() == expected.read_text()
        assert stat.S_IMODE(file.path.stat().st_mode) == stat.S_IMODE(expected.stat().st_mode)
        file.remove()
    assert not expected.exists()
    assert list(ours.iterdir()) == []


@pytest.mark.full
@pytest.mark.spec("O111", "O225", "O304")
def test_server_is_live_but_not_ready_while_embedded_nats_is_starting(tmp_path: Path) -> None:
    """`/healthz` reports both states, and SIGTERM stops the server meanwhile.

    A script delays the start of nats-server, as a large amount of JetStream data would.
    """
    slow = tmp_path / "slow"
    slow.write_text(
        f'#!/bin/sh\nwhile [ ! -e "{tmp_path}/go" ]; do sleep 0.01; done\nexec "{nats_server_binary()}" "$@"\n'
    )
    slow.chmod(0o755)
    environment = {**os.environ, "NATS_SERVER_BINARY": str(slow)}
    options = ("-js", "-sd", str(tmp_path))
    server = ServerProcess(store="MEMORY", monitoring=True, options=options, environment=environment)
    health = f"{server.monitoring_url}/healthz?kind"
    server.spawn()
    server.wait_for_log("Starting http monitor on ")
    assert fetch(f"{health}=live").status == 200
    assert "the state is not recovered yet" in fetch(f"{health}=ready").text
    assert server.stop() == SIGTERM_STATUS
    server.spawn()
    server.wait_for_log("Starting http monitor on ")
    (tmp_path / "go").touch()
    server.wait_ready()
    assert fetch(f"{health}=ready").status == 200
    server.stop()
    server.remove()
