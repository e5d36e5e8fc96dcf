"""The console command that runs the server. The server itself is replaced by a stub."""

import asyncio
import errno
import logging
import os
import re
import signal
import socket
import stat
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path

import pytest

import raft.errors
import store.errors
from server.cli.main import main
from server.cli.usage import usage_text
from server.config.models.model import Options
from server.errors import UnavailableError
from server.runtime.logs import output
from server.version import VERSION
from tests.support.tiers import slow

ROOT = Path(__file__).parents[4]

Run = Callable[[Options], Awaitable[int]]


@pytest.fixture(autouse=True)
def _restored_logging() -> Iterator[None]:
    """Restore the log handlers and levels after each test."""
    names = ("", "server", "raft", "store", output.CHILD_LOGGER)
    levels = {name: logging.getLogger(name).level for name in names}
    yield
    output.tear_down()
    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)


@pytest.fixture(autouse=True)
def _no_head_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the command from starting a NATS server early, since no test here needs one."""
    monkeypatch.setattr("server.cli.start_plan.plan", lambda *_: None)


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch) -> Callable[[Run], None]:
    """Put a coroutine function in the place of the server."""

    def replace(run: Run) -> None:
        monkeypatch.setattr("server.node.launch.run", lambda *arguments, **_: run(*arguments[:-1]))

    return replace


@pytest.fixture
def served(serve: Callable[[Run], None]) -> list[Options]:
    """Replace the server with a stub that exits with 0, and return the options of each run."""
    seen: list[Options] = []

    async def run(options: Options, *_: object) -> int:
        seen.append(options)
        return 0

    serve(run)
    return seen


@pytest.mark.spec("O9")
@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["-xxx"], "flag provided but not defined: -xxx"),
        (["-p"], "flag needs an argument: -p"),
        (["-D=maybe"], 'invalid boolean value "maybe" for -D: parse error: expected true or false'),
    ],
)
def test_malformed_options_print_an_error_and_the_usage_and_exit_with_1(
    argv: list[str], message: str, served: list[Options], capsys: pytest.CaptureFixture[str]
) -> None:
    """nats-streaming-server exits with 0 in this case."""
    assert main(argv) == 1
    assert capsys.readouterr() == (f"{usage_text()}\n{message}\n", f"{message}\n")
    assert served == []


@pytest.mark.spec("O8", "O11", "O14", "O104")
@pytest.mark.parametrize("argv", [["-h"], ["--help"], ["help"], ["HELP"], ["-h", "stray"], ["--ft_group", "g", "-h"]])
def test_help_prints_the_usage_before_options_are_validated(
    argv: list[str], served: list[Options], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(argv) == 0
    assert capsys.readouterr() == (usage_text(), "")
    assert served == []


@pytest.mark.spec("O8", "O12", "O14", "O105")
@pytest.mark.parametrize("argv", [["-v"], ["--version"], ["version"], ["Version"], ["-h", "-v"], ["-mc", "-1", "-v"]])
def test_version_prints_one_line_and_takes_precedence_over_help(
    argv: list[str], served: list[Options], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(argv) == 0
    out, err = capsys.readouterr()
    assert re.fullmatch(rf"nats-streaming-server version {re.escape(VERSION)}, nats-server: (v\d\S*|none)\n", out)
    assert (err, served) == ("", [])


@pytest.mark.spec("O12")
@pytest.mark.parametrize(
    ("script", "shown"),
    [("echo 'nats-server: v1.2.3'", "v1.2.3"), ("echo other", "none"), ("exit 1", "none"), ("", "none")],
)
def test_version_shows_the_configured_nats_server_or_none(
    script: str, shown: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    program = tmp_path / "nats-server"
    if script:
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)
    monkeypatch.setenv("NATS_SERVER_BINARY", str(program))
    assert main(["-v"]) == 0
    assert capsys.readouterr().out == f"nats-streaming-server version {VERSION}, nats-server: {shown}\n"


@pytest.mark.spec("O14")
def test_help_option_takes_precedence_over_the_word_version(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["-h", "version"]) == 0
    assert capsys.readouterr().out == usage_text()


@pytest.mark.spec("O8", "O10", "O194")
@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["start"], 'unrecognized command: "start"'),
        (["--clustered", "true"], 'unrecognized command: "true": write --clustered=true'),
        (["-mb", "10", "MB"], 'unrecognized command: "MB": a value with spaces needs quotes'),
        (["-D", "\u2014dir=x"], 'unrecognized command: "\u2014dir": options begin with -, not with U+2014 EM DASH'),
        (["start", "-mc", "-1"], 'unrecognized command: "start"'),
        (["--pass", "two", "words"], "unrecognized command after --pass: a value with spaces needs quotes"),
        (["-mc", "-1"], "max channels limit cannot be negative (-1)"),
        (["--ft_group", "g"], "ft: only FILE or SQL stores supported in FT mode"),
        (["-mb", "12abc"], "mb should be a size, got '12abc': expected a size such as 500, 10k or 10MB"),
        (["-l", "/nowhere/log"], "error opening file: open /nowhere/log: no such file or directory"),
    ],
)
def test_unusable_command_lines_are_one_line_on_stderr(
    argv: list[str], message: str, served: list[Options], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(argv) == 1
    assert capsys.readouterr() == ("", f"{message}\n")
    assert served == []


def test_command_line_of_the_process_is_the_default(served: list[Options], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["nats-streaming-server", "-cid", "orders"])
    assert main() == 0
    assert [options.cluster_id for options in served] == ["orders"]


@pytest.mark.spec("O233")
def test_status_of_the_server_is_the_status_of_the_command(serve: Callable[[Run], None]) -> None:

    async def run(options: Options, *_: object) -> int:
        return 143

    serve(run)
    assert main([]) == 143


@pytest.mark.spec("O109")
def test_warnings_are_logged(served: list[Options], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["-T=false", "-cid", "a.b", "-ns", "nats://h:1", "-p", "1"]) == 0
    lines = capsys.readouterr().err.splitlines()
    assert [line.startswith(f"[{os.getpid()}] [WRN] STREAM: ") for line in lines] == [True, True]
    assert len(served) == 1


@pytest.mark.spec("O255")
@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (UnavailableError("no room"), "no room"),
        (store.errors.StoreError("disk"), "disk"),
        (raft.errors.RaftError("log"), "log"),
        (PermissionError(13, "Permission denied", "/data"), "[Errno 13] Permission denied: '/data'"),
        (
            OSError(errno.ENFILE, "x"),
            "this machine has reached its open file limit: raise it with sysctl fs.file-max",
        ),
        (ExceptionGroup("tasks", [ExceptionGroup("more", [UnavailableError("inner")])]), "inner"),
    ],
)
def test_failed_start_logs_one_fatal_line_and_exits_1(
    error: Exception, reason: str, serve: Callable[[Run], None], capsys: pytest.CaptureFixture[str]
) -> None:

    async def run(options: Options, *_: object) -> int:
        raise error

    serve(run)
    assert main(["-T=false"]) == 1
    assert capsys.readouterr() == ("", f"[{os.getpid()}] [FTL] STREAM: Failed to start: {reason}\n")


@pytest.mark.spec("O196")
@pytest.mark.parametrize(
    "bug", [KeyError("bug"), store.errors.InvariantError("bug"), raft.errors.InvariantError("bug")]
)
def test_unexpected_error_is_logged_with_its_traceback(
    bug: Exception, serve: Callable[[Run], None], capsys: pytest.CaptureFixture[str]
) -> None:

    async def run(options: Options, *_: object) -> int:
        raise bug

    serve(run)
    assert main(["-T=false"]) == 1
    err = capsys.readouterr().err
    assert err.startswith(f"[{os.getpid()}] [FTL] STREAM: Unexpected error: {bug!r}\nTraceback ")


STARTING = """
import os, signal, sys, types
import server.cli.start_plan, server.node
from server.cli.main import main

def run(*_, **keywords):
    os.kill(os.getpid(), int(sys.argv[1]))
    files = [os.open(os.devnull, os.O_RDONLY) for _ in range(3)]
    os._exit(99 if min(files) > 2 else 1)

server.cli.start_plan.plan = lambda *_: None
server.node.launch = sys.modules["server.node.launch"] = types.SimpleNamespace(run=run)
sys.exit(main(sys.argv[2:]))
"""
"""A server that gets a signal before its own handlers are installed, and says with 99 that it goes on."""

CONTAINER = ("unshare", "--map-root-user", "--pid", "--fork", "--kill-child")


def start(number: signal.Signals, *options: str, wrapper: Sequence[str] = ()) -> int:
    """Return the exit status of a server that gets a signal while it starts."""
    command = [*wrapper, sys.executable, "-c", STARTING, str(int(number)), *options]
    return subprocess.run(command, cwd=ROOT, check=False, timeout=60).returncode


@pytest.mark.spec("O225")
@pytest.mark.slow
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 0), (signal.SIGTERM, 143)])
@pytest.mark.parametrize("is_first_process", [False, *slow([True])])
def test_stop_signal_stops_the_process_even_before_the_handlers_are_installed(
    number: signal.Signals, status: int, is_first_process: bool
) -> None:
    """The test also covers PID 1 of a container, to which the kernel delivers no signal without a handler."""
    if is_first_process and subprocess.run([*CONTAINER, "true"], capture_output=True, check=False).returncode:
        pytest.skip("no right to a process namespace")
    assert start(number, wrapper=CONTAINER if is_first_process else ()) == status


@pytest.mark.spec("O228")
@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2])
def test_sighup_sigusr1_and_sigusr2_do_not_kill_a_server_that_has_not_installed_its_handlers_yet(
    number: signal.Signals, tmp_path: Path
) -> None:
    """The server blocks these signals while it starts, also in its logging threads."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(str(tmp_path / "syslog"))
        assert start(number, "-r", f"unix://{tmp_path / 'syslog'}") == 99
    assert start(number) == 99


def test_start_with_closed_standard_streams_reserves_their_descriptors() -> None:
    """If they stayed free, a data file could get descriptor 1 or 2, and a library's output would corrupt it."""
    without = ("sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh")
    assert start(signal.SIGUSR2, wrapper=without) == 99


@pytest.mark.spec("O84", "O236")
def test_pid_file_has_the_pid_and_mode_0660_and_replaces_an_old_one(served: list[Options], tmp_path: Path) -> None:
    path = tmp_path / "pid"
    before = os.umask(0)
    try:
        assert main(["-P", str(path)]) == 0
    finally:
        os.umask(before)
    assert path.read_text() == str(os.getpid())
    assert stat.S_IMODE(path.stat().st_mode) == 0o660
    path.write_text("1234567890123")
    assert main(["-P", str(path)]) == 0
    assert path.read_text() == str(os.getpid())


@pytest.mark.spec("O84")
def test_unwritable_pid_file_is_fatal(served: list[Options], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["-T=false", "-P", "/nowhere/pid"]) == 1
    reason = "Could not write pidfile: open /nowhere/pid: no such file or directory"
    assert capsys.readouterr().err == f"[{os.getpid()}] [FTL] STREAM: {reason}\n"
    assert served == []


def test_server_runs_in_a_new_event_loop_that_is_closed_afterwards(serve: Callable[[Run], None]) -> None:
    loops: list[asyncio.AbstractEventLoop] = []

    async def run(options: Options, *_: object) -> int:
        loops.append(asyncio.get_running_loop())
        return 0

    serve(run)
    assert main([]) == 0
    assert [loop.is_closed() for loop in loops] == [True]


def module(*words: str) -> subprocess.CompletedProcess[str]:
    """Run `python <words>` in the checkout."""
    return subprocess.run([sys.executable, *words], cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.spec("O11", "O12")
@pytest.mark.parametrize("option", ["--help", "--version", "-xxx"])
def test_help_and_version_do_not_import_the_slow_modules(option: str) -> None:
    script = "import sys; from server.cli.main import main; main(sys.argv[1:]); print(*sys.modules, file=sys.stderr)"
    loaded = set(module("-c", script, option).stderr.split())
    assert "server.cli.main" in loaded
    assert loaded & {"asyncio", "pydantic", "ssl", "logging", "lmdb", "tornado", "nats"} == set()


@pytest.mark.spec("O225")
def test_interrupt_during_imports_exits_without_a_traceback() -> None:
    script = """
import os, signal, sys
from server.cli.main import main

class Interrupting:
    def find_spec(self, name, path, target=None):
        if name == "pydantic":
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, Interrupting())
sys.exit(main(["-t"]))
"""
    done = module("-c", script)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@pytest.mark.slow
@pytest.mark.parametrize("words", ["--help", "--version", "-xxx"])
def test_closed_or_full_stdout_causes_no_traceback(words: str) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    for stdout in (writer, os.open("/dev/full", os.O_WRONLY)):
        done = subprocess.run(
            [sys.executable, "-m", "server", words],
            cwd=ROOT,
            stdout=stdout,
            stderr=subprocess.PIPE,
            text=True,
            check=False,
        )
        os.close(stdout)
        assert (done.returncode, done.stderr.count("\n")) == ((1, 1) if words == "-xxx" else (0, 0))


@pytest.mark.slow
def test_python_without_assertions_is_refused() -> None:
    done = module("-O", "-m", "server", "-p", "-1")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == "refusing to run under python -O: the server relies on its assertions\n"


def test_python_dash_m_server_behaves_like_the_console_command() -> None:
    assert (module("-m", "server", "--help").stdout, module("-m", "server", "-xxx").returncode) == (usage_text(), 1)
