"""The `--signal` option. Signals go only to processes that a test started itself."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from server.cli.processes import PID_MAX, Process, read_pid
from server.cli.signal_command import (
    ONLY_SIGNALLED,
    SignalRequest,
    is_server_command,
    parse,
    parse_ps,
    run,
    running_servers,
    servers_among,
)
from server.errors import OptionError
from tests.support.tiers import slow

ROOT = Path(__file__).parents[4]
ENDED_IN_TIME_S = 30

PYTHON = "/opt/venv/bin/python3.11"
SCRIPT = "/opt/venv/bin/nats-streaming-server"
CHILD_CONFIG = "/tmp/nats-streaming-server-abc/nats-server.conf"

STAND_IN = 'import sys; print("ready", flush=True); sys.stdin.readline()'

DROPS_RIGHTS = """
import os, sys
from server.cli.signal_command import run
os.setuid(65534)
sys.exit(run(sys.argv[1]))
"""


@contextmanager
def process_running(*command: str) -> Iterator[subprocess.Popen[str]]:
    """Yield a process that has printed `ready`, and that exits on input or on a signal."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "ready\n"
            yield process
        finally:
            process.kill()


def stand_in(folder: Path) -> Path:
    """Write a dummy script that is named like the server's command."""
    script = folder / "nats-streaming-server"
    script.write_text(STAND_IN)
    return script


class FakeProc:
    """A directory that imitates the parts of /proc that the command reads."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "proc"
        (self.path / "self").mkdir(parents=True)
        (self.path / "meminfo").touch()

    def add(self, pid: int, argv: Sequence[str], *, parent: int = 1, cwd: Path | None = None) -> None:
        """Add a process."""
        entry = self.path / str(pid)
        entry.mkdir()
        (entry / "cmdline").write_text("".join(f"{word}\0" for word in argv))
        (entry / "stat").write_text(f"{pid} (a ) (b) S {parent} {pid} {pid} 0 -1 4194560\n")
        if cwd is not None:
            (entry / "cwd").symlink_to(cwd)


@pytest.fixture
def proc(tmp_path: Path) -> FakeProc:
    return FakeProc(tmp_path)


# ---- the value of the option


@pytest.mark.spec("O229", "O230")
@pytest.mark.parametrize(
    ("name", "number"),
    [
        ("quit", signal.SIGINT),
        ("stop", signal.SIGKILL),
        ("reopen", signal.SIGUSR1),
        ("reload", signal.SIGHUP),
        ("term", signal.SIGTERM),
        ("ldm", signal.SIGUSR2),
    ],
)
@pytest.mark.parametrize(("ending", "target"), [("", None), ("=7", "7"), ("=/run/x.pid", "/run/x.pid"), ("=", "")])
def test_names_stand_for_signals(name: str, number: signal.Signals, ending: str, target: str | None) -> None:
    assert parse(name + ending) == SignalRequest(number, target)


@pytest.mark.spec("O229", "O230")
@pytest.mark.parametrize(
    ("argument", "text"),
    [
        ("foo", 'unknown signal "foo"'),
        ("foo=7", 'unknown signal "foo"'),
        ("QUIT", 'unknown signal "QUIT"'),
        ("", 'unknown signal ""'),
        ("=7", 'unknown signal ""'),
        ("quit=1=2", "invalid signal parameters: [2]"),
        ("foo=1=2=3", "invalid signal parameters: [2 3]"),
        ("quit==", "invalid signal parameters: []"),
    ],
)
def test_unknown_signals_and_parameters_are_refused(argument: str, text: str) -> None:
    with pytest.raises(OptionError) as caught:
        parse(argument)
    assert str(caught.value) == text
    assert caught.value.option == "--signal"


@pytest.mark.spec("O230")
@pytest.mark.parametrize(("target", "pid"), [("1", 1), ("0123", 123), (str(PID_MAX), PID_MAX)])
def test_number_is_a_pid(target: str, pid: int) -> None:
    assert read_pid(target) == pid


@pytest.mark.spec("O230")
@pytest.mark.parametrize("target", ["abc", "0", "-1", "+7", "7x", "7 ", "", "1_000", str(PID_MAX + 1), "9" * 5000])
def test_invalid_pid_or_process_group_number_is_refused(
    target: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(OptionError) as caught:
        read_pid(target)
    assert str(caught.value) == f"invalid pid: {target}"


def test_number_is_not_looked_up_as_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "7").write_text("8")
    assert read_pid("7") == 7


@pytest.mark.spec("O84", "O230")
@pytest.mark.parametrize("content", ["4711", "4711\n"])
def test_pid_file_is_read_with_or_without_a_newline(content: str, tmp_path: Path) -> None:
    file = tmp_path / "server.pid"
    file.write_text(content)
    assert read_pid(str(file)) == 4711


@pytest.mark.spec("O230")
@pytest.mark.parametrize(
    ("content", "shown"),
    [
        (b"abc", "abc"),
        (b"12 13", "12 13"),
        (b"12\n13", '"12\\n13"'),
        (b"-1", "-1"),
        (b"\xff", "\ufffd"),
        (b"7" * 1000, "7" * 64),
    ],
)
def test_invalid_content_of_a_pid_file_is_shown_truncated_on_one_line(
    content: bytes, shown: str, tmp_path: Path
) -> None:
    file = tmp_path / "server.pid"
    file.write_bytes(content)
    with pytest.raises(OptionError) as caught:
        read_pid(str(file))
    assert str(caught.value) == f"invalid pid: {shown}"


@pytest.mark.spec("O230")
def test_empty_pid_file_is_named_in_the_error(tmp_path: Path) -> None:
    file = tmp_path / "server.pid"
    file.touch()
    with pytest.raises(OptionError) as caught:
        read_pid(str(file))
    assert str(caught.value) == f"invalid pid: file {file} is empty"


@pytest.mark.spec("O230")
@pytest.mark.parametrize("name", ["missing.pid", "."])
def test_missing_or_unreadable_pid_file_is_named_in_the_error(name: str, tmp_path: Path) -> None:
    target = f"{tmp_path}/{name}"
    with pytest.raises(OptionError) as caught:
        read_pid(target)
    assert str(caught.value) == f"invalid pid: {target}"


# ---- which processes are servers


@pytest.mark.spec("O232")
@pytest.mark.parametrize(
    "argv",
    [
        [PYTHON, SCRIPT],
        [PYTHON, SCRIPT, "-m", "8222", "-st", "FILE"],
        ["python", "nats-streaming-server"],
        ["/usr/bin/pypy3", "-P", SCRIPT, "-c", "/etc/nats-streaming-server.conf"],
        ["/Library/Python.framework/Contents/MacOS/Python", "-X", "dev", SCRIPT],
        [PYTHON, "-Xdev", "-W", "error", "-uB", SCRIPT],
        [PYTHON, "--check-hash-based-pycs", "always", "--", SCRIPT],
        [PYTHON, "-m", "server"],
        [PYTHON, "-mserver", "-cid", "test"],
        [PYTHON, "-P", "-um", "server", "-p", "4333"],
        [PYTHON, "-Imserver", "--port=4333"],
        [SCRIPT],
        [SCRIPT, "-m", "8222"],
        ["nats-streaming-server", "--no-such-option"],
        [SCRIPT, "-cid", "vim", "-dir", "/usr/bin/grep"],
    ],
)
def test_console_command_and_module_are_recognised_as_servers(argv: list[str]) -> None:
    assert is_server_command(argv)


@pytest.mark.spec("O232")
@pytest.mark.parametrize(
    "argv",
    [
        [],
        [""],
        ["", ""],
        ["vim", "nats-streaming-server"],
        ["grep", "-r", SCRIPT],
        ["tail", "-f", "/var/log/nats-streaming-server"],
        ["/bin/sh", SCRIPT, "-m", "8222"],
        ["sudo", SCRIPT],
        ["timeout", "5", PYTHON, "-m", "server"],
        ["/opt/venv/bin/nats-server", "-c", CHILD_CONFIG],
        [PYTHON, "-I", "-S", "/opt/lib/server/natsd/launcher.py", "7", "5", "/bin/nats-server", "-c", CHILD_CONFIG],
        [PYTHON],
        [PYTHON, "-"],
        [PYTHON, "-", SCRIPT],
        [PYTHON, "-m"],
        [PYTHON, "-W"],
        [PYTHON, "-c", "import server", SCRIPT],
        [PYTHON, "-cpass", "-m", "server"],
        [PYTHON, "-X", SCRIPT],
        [PYTHON, "-W", SCRIPT, "other.py"],
        [PYTHON, "-m", "pytest", "-m", "server"],
        [PYTHON, "-m", "server.cli"],
        [PYTHON, "-m", "http.server"],
        [PYTHON, "other.py", SCRIPT],
        [PYTHON, "-m", "server", "--workers", "4"],
        [PYTHON, "-m", "server", "8000"],
        [PYTHON, f"{SCRIPT}/"],
        [f"{SCRIPT}.bak"],
        ["nats-streaming-server: worker"],
    ],
)
def test_processes_that_only_mention_the_name_are_not_servers(argv: list[str]) -> None:
    assert not is_server_command(argv)


@pytest.mark.spec("O232")
@pytest.mark.parametrize("start", [[PYTHON, SCRIPT], [PYTHON, "-m", "server"], [SCRIPT]])
@pytest.mark.parametrize(
    "arguments",
    [
        ["-sl", "reopen"],
        ["--signal=quit=7"],
        ["-p", "4333", "-sl", "stop"],
        ["-v"],
        ["--version"],
        ["-h"],
        ["version"],
        ["help"],
        ["-c", "x.conf", "-t"],
        ["-c", "x.conf", "--print_nats_config"],
    ],
)
def test_signal_command_does_not_take_other_commands_of_this_program_for_running_servers(
    start: list[str], arguments: list[str]
) -> None:
    """Two scripts that send signals at the same time could otherwise signal each other."""
    assert not is_server_command([*start, *arguments])


@pytest.mark.spec("O232")
def test_signal_command_does_not_take_forked_children_of_a_server_for_servers() -> None:
    """Until it calls exec, a child process has the command line of its parent."""
    server, other = (PYTHON, SCRIPT), (PYTHON, "-m", "server")
    processes = [
        Process(30, 1, server),
        Process(31, 30, server),
        Process(32, 30, ("nats-server",)),
        Process(20, 5, other),
        Process(5, 1, ("bash",)),
    ]
    assert servers_among(processes) == [20, 30]


@pytest.mark.spec("O232")
def test_output_of_ps_is_parsed() -> None:
    text = f"    1     0 /sbin/launchd\n  812     1 {PYTHON} {SCRIPT} -m 8222\n  813   812 (nats-server)\n\nnoise\n"
    assert parse_ps(text) == [
        Process(1, 0, ("/sbin/launchd",)),
        Process(812, 1, (PYTHON, SCRIPT, "-m", "8222")),
        Process(813, 812, ("(nats-server)",)),
    ]


@pytest.mark.spec("O231")
def test_proc_search_finds_servers_but_not_this_process(proc: FakeProc) -> None:
    own = os.getpid()  # in a process namespace it may be any number
    first, second = own + 200, own + 300
    proc.add(second, [PYTHON, SCRIPT, "-m", "8222"])
    proc.add(
        second + 1,
        [PYTHON, "-I", "-S", "/x/server/natsd/launcher.py", str(second), "5", "/x/nats-server"],
        parent=second,
    )
    proc.add(second + 2, ["/x/nats-server", "-c", CHILD_CONFIG], parent=second)
    proc.add(second + 3, [PYTHON, SCRIPT, "-m", "8222"], parent=second)
    proc.add(first, [PYTHON, "-m", "server"])
    proc.add(own + 1, ["vim", SCRIPT])
    proc.add(own + 2, [])
    proc.add(own, [PYTHON, SCRIPT])
    (proc.path / str(own + 3)).mkdir()
    assert running_servers(proc.path) == [first, second]


@pytest.mark.spec("O232")
@pytest.mark.parametrize(
    ("files", "options", "is_ours"),
    [
        (["server/cli/alive_command.py"], ["-m"], True),
        ([], ["-m"], True),
        (["server/main.py"], ["-m"], False),
        (["server.py"], ["-m"], False),
        (["server/main.py"], ["-P", "-m"], True),
        (["server/main.py"], ["-uIm"], True),
        (["server/main.py"], ["-Wignore::ImportWarning", "-m"], False),
    ],
)
def test_python_m_server_counts_as_a_running_server_only_if_the_module_belongs_to_this_project(
    files: list[str], options: list[str], is_ours: bool, proc: FakeProc, tmp_path: Path
) -> None:
    folder = tmp_path / "project"
    for name in files:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).touch()
    folder.mkdir(exist_ok=True)
    proc.add(300, [PYTHON, *options, "server"], cwd=folder)
    assert running_servers(proc.path) == ([300] if is_ours else [])


@pytest.mark.spec("O231")
@pytest.mark.parametrize("source", ["proc", *slow(["ps"])])
@pytest.mark.linux
def test_real_process_is_found_through_proc_and_through_ps(source: str, tmp_path: Path) -> None:
    proc = {"proc": Path("/proc"), "ps": tmp_path}[source]
    try:
        running_servers(proc)
    except FileNotFoundError:
        pytest.skip(f"no {source} on this machine")
    script = stand_in(tmp_path)
    python = sys.executable
    if source == "ps":  # ps output cannot be split into words if the interpreter's path has a space
        python = str(tmp_path / "python3")
        Path(python).symlink_to(sys.executable)
    with process_running(python, str(script)) as found, process_running(sys.executable, "-c", STAND_IN) as not_:
        pids = running_servers(proc)
        assert found.pid in pids
        assert not_.pid not in pids


# ---- the whole command


@pytest.mark.spec("O229", "O1236")
@pytest.mark.parametrize("name", ["quit", "stop", "reopen", "term", "ldm", "reload"])
def test_signal_reaches_the_process_and_only_a_reload_warns(name: str, capfd: pytest.CaptureFixture[str]) -> None:
    program = f"from signal import *; signal(SIGINT, SIG_DFL); signal(SIGHUP, SIG_DFL); {STAND_IN}"
    with process_running(sys.executable, "-c", program) as process:
        assert run(f"{name}={process.pid}") == 0
        assert process.wait(ENDED_IN_TIME_S) == -parse(name).number
    assert capfd.readouterr() == ("", f"warning: {ONLY_SIGNALLED}\n" if name == "reload" else "")


@pytest.mark.spec("O231")
def test_without_a_pid_the_only_server_is_signalled(proc: FakeProc, capfd: pytest.CaptureFixture[str]) -> None:
    with process_running(sys.executable, "-c", STAND_IN) as process:
        proc.add(process.pid, [PYTHON, SCRIPT])
        proc.add(PID_MAX, ["nats-server"])
        assert run("term", proc=proc.path) == 0
        assert process.wait(ENDED_IN_TIME_S) == -signal.SIGTERM
    assert capfd.readouterr() == ("", "")


@pytest.mark.spec("O231")
def test_without_a_pid_it_is_an_error_if_no_server_runs(proc: FakeProc, capfd: pytest.CaptureFixture[str]) -> None:
    proc.add(PID_MAX, ["nats-server"])
    assert run("stop", proc=proc.path) == 1
    assert capfd.readouterr() == ("", "no nats-streaming-server processes running\n")


@pytest.mark.spec("O231")
def test_without_a_pid_several_servers_are_listed_and_none_is_signalled(
    proc: FakeProc, capfd: pytest.CaptureFixture[str]
) -> None:
    with process_running(sys.executable, "-c", STAND_IN) as process:
        for pid in (process.pid, PID_MAX, PID_MAX - 1):
            proc.add(pid, [PYTHON, SCRIPT])
        assert run("stop", proc=proc.path) == 1
        process.communicate("\n", ENDED_IN_TIME_S)
        assert process.returncode == 0
    text = f"multiple nats-streaming-server processes running:\n{process.pid}\n{PID_MAX - 1}\n{PID_MAX}\n"
    text += "choose one with -sl stop=PID\n"
    assert capfd.readouterr() == ("", text)


@pytest.mark.spec("O229", "O230")
@pytest.mark.parametrize("argument", ["foo", "quit=abc", "quit=1=2", "stop=", "stop=0", "stop=-1"])
def test_bad_argument_fails_with_one_line(argument: str, capfd: pytest.CaptureFixture[str]) -> None:
    assert run(argument) == 1
    out, err = capfd.readouterr()
    assert (out, err.count("\n")) == ("", 1)


@pytest.mark.spec("O230")
def test_exited_process_gives_no_such_process(capfd: pytest.CaptureFixture[str]) -> None:
    with process_running(sys.executable, "-c", STAND_IN) as process:
        process.kill()
        process.wait(ENDED_IN_TIME_S)
    assert run(f"quit={process.pid}") == 1
    assert capfd.readouterr() == ("", "no such process\n")


@pytest.mark.spec("O230")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
def test_process_of_another_user_gives_operation_not_permitted() -> None:
    with process_running(sys.executable, "-c", STAND_IN) as process:
        done = subprocess.run(
            [sys.executable, "-c", DROPS_RIGHTS, f"stop={process.pid}"],
            cwd=ROOT, capture_output=True, text=True, check=False, timeout=ENDED_IN_TIME_S,
        )  # fmt: skip
        assert (done.returncode, done.stdout, done.stderr) == (1, "", "operation not permitted\n")
        assert process.poll() is None


def test_error_suggests_a_pid_if_processes_cannot_be_listed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert run("quit", proc=tmp_path) == 1
    _, err = capfd.readouterr()
    assert err.startswith("cannot list processes (")
    assert err.endswith("): pass the PID or the PID file, as in quit=<pid>\n")
