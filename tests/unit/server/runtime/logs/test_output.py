"""The format of log lines, their targets and their rate."""

import io
import json
import logging
import os
import re
import socket
import stat
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn

import pytest

from server.runtime.logs import output, syslog
from server.runtime.logs.syslog import LogTargetError
from tests.support.ports import HOST, free_port

LINE = re.compile(
    r"\[(?P<pid>\d+)\] (?P<time>\d{4}/\d\d/\d\d \d\d:\d\d:\d\d\.\d{6}) \[(?P<level>[A-Z]{3})\] (?P<text>.*)"
)


class Terminal(io.StringIO):
    """A stream that says it is a terminal."""

    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def _restored_logging() -> Iterator[None]:
    """Handlers and levels as they were before."""
    names = ("", "server", "raft", "raft.engine", "store", output.CHILD_LOGGER)
    levels = {name: logging.getLogger(name).level for name in names}
    yield
    output.tear_down()
    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)


@pytest.fixture
def stderr(capsys: pytest.CaptureFixture[str]) -> Callable[[], str]:
    """What was written to stderr since the last call."""
    return lambda: capsys.readouterr().err


def set_up(*, debug: bool = False, trace: bool = False, log_file: str = "", logtime: bool = True) -> None:
    """`output.set_up` with defaults."""
    output.set_up(output.LogOptions(stan_debug=debug, stan_trace=trace, log_file=log_file, logtime=logtime))


@pytest.mark.parametrize(
    ("level", "label"),
    [
        (logging.INFO, "INF"),
        (logging.WARNING, "WRN"),
        (logging.ERROR, "ERR"),
        (logging.CRITICAL, "FTL"),
        (logging.DEBUG, "DBG"),
        (output.TRACE, "TRC"),
        (logging.INFO + 5, "INF"),
    ],
)
def test_lines_have_the_documented_form(stderr: Callable[[], str], level: int, label: str) -> None:
    """Pid, local time with microseconds, level, `STREAM: ` and text (O190)."""
    set_up(debug=True, trace=True)
    logging.getLogger("server.x").log(level, "a %s", "b")
    match = LINE.fullmatch(stderr().rstrip("\n"))
    assert match is not None
    assert (int(match["pid"]), match["level"], match["text"]) == (os.getpid(), label, "STREAM: a b")


@contextmanager
def in_zone(name: str) -> Iterator[None]:
    """The local time zone of the process is another."""
    try:
        with pytest.MonkeyPatch.context() as monkeypatch:
            monkeypatch.setenv("TZ", name)
            time.tzset()
            yield
    finally:
        time.tzset()


def handle_at(created_s: float, name: str = "server") -> None:
    """Log a line that was made at a known time."""
    record = logging.LogRecord(name, logging.INFO, __file__, 1, "text", None, None)
    record.created = created_s
    logging.getLogger(name).handle(record)


def test_time_is_local(stderr: Callable[[], str]) -> None:
    """The time in a line is that of the local time zone (O190)."""
    with in_zone("XXX-05:30"):
        set_up()
        handle_at(86400.123456)
    assert f"[{os.getpid()}] 1970/01/02 05:30:00.123456 [INF] STREAM: text\n" == stderr()


@pytest.mark.parametrize("name", ["server", "raft.node", output.CHILD_LOGGER])
def test_time_may_be_utc(stderr: Callable[[], str], name: str) -> None:
    """`logtime_utc` applies to our lines and to those of the NATS child (O191)."""
    with in_zone("XXX-05:30"):
        output.set_up(output.LogOptions(logtime_utc=True))
        handle_at(86400.123456, name)
    assert stderr().startswith(f"[{os.getpid()}] 1970/01/02 00:00:00.123456 [INF] ")


def test_lines_without_time(stderr: Callable[[], str]) -> None:
    """`--logtime=false` leaves the time out (O191)."""
    set_up(logtime=False)
    logging.getLogger("store").info("text")
    assert stderr() == f"[{os.getpid()}] [INF] STREAM: text\n"


def test_control_characters_are_escaped(stderr: Callable[[], str]) -> None:
    """O198: text of clients neither breaks nor reorders a line, and does not reach the terminal."""
    set_up(logtime=False)
    logging.getLogger("server").info("%s", "a\nb\r\tc\x1b[31m\x7f\x85\u00e9\u202e\u2066\u2028")
    assert stderr().partition("STREAM: ")[2] == "a\\nb\\r\\tc\\x1b[31m\\x7f\\x85\u00e9\\u202e\\u2066\\u2028\n"


def test_tracebacks_follow_their_line(stderr: Callable[[], str]) -> None:
    """An exception is printed below its line."""
    set_up(logtime=False)
    try:
        os.environ["CAUSE"]
    except KeyError:
        logging.getLogger("raft").exception("text")
    lines = stderr().splitlines()
    assert (lines[0], lines[1]) == (f"[{os.getpid()}] [ERR] STREAM: text", "Traceback (most recent call last):")
    assert lines[-1] == "KeyError: 'CAUSE'"


def fail(text: str) -> NoReturn:
    """Raise an error with this text."""
    raise ValueError(text)


def test_tracebacks_cannot_reach_the_terminal(stderr: Callable[[], str]) -> None:
    """What an error quotes may be a client's: only newlines stay."""
    set_up(logtime=False)
    try:
        fail("a\x1b[31m\r\nb")
    except ValueError:
        logging.getLogger("raft").exception("text")
    assert stderr().endswith("ValueError: a\\x1b[31m\\r\nb\n")


@pytest.mark.parametrize(
    ("level", "label"),
    [
        (logging.INFO, "\x1b[32mINF\x1b[0m"),
        (logging.DEBUG, "\x1b[36mDBG\x1b[0m"),
        (logging.WARNING, "\x1b[0;93mWRN\x1b[0m"),
        (logging.ERROR, "\x1b[31mERR\x1b[0m"),
        (logging.CRITICAL, "\x1b[31mFTL\x1b[0m"),
        (output.TRACE, "\x1b[33mTRC\x1b[0m"),
    ],
)
def test_terminals_get_colours(monkeypatch: pytest.MonkeyPatch, level: int, label: str) -> None:
    """The level is coloured on a terminal (O192)."""
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    set_up(debug=True, trace=True, logtime=False)
    logging.getLogger("server").log(level, "text")
    assert terminal.getvalue() == f"[{os.getpid()}] [{label}] STREAM: text\n"


@pytest.mark.parametrize(("is_json", "is_coloured"), [(False, True), (True, False)])
def test_a_real_terminal_gets_colours(monkeypatch: pytest.MonkeyPatch, is_json: bool, is_coloured: bool) -> None:
    """What the operating system calls a terminal is one; objects stay plain (O192)."""
    ours, theirs = os.openpty()
    try:
        with open(theirs, "w", closefd=False) as terminal:
            monkeypatch.setattr(sys, "stderr", terminal)
            output.set_up(output.LogOptions(logtime=False, is_json=is_json))
            logging.getLogger("server").info("text")
            output.tear_down()
        assert (b"[\x1b[32mINF\x1b[0m]" in os.read(ours, 1000)) is is_coloured
    finally:
        os.close(ours)
        os.close(theirs)


def test_pipes_get_no_colours(monkeypatch: pytest.MonkeyPatch) -> None:
    """A stderr that is collected by another process stays plain (O192)."""
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as reader:
        with os.fdopen(writing, "w") as pipe:
            monkeypatch.setattr(sys, "stderr", pipe)
            set_up(logtime=False)
            logging.getLogger("server").info("text")
            output.tear_down()
        assert reader.read() == f"[{os.getpid()}] [INF] STREAM: text\n".encode()


def test_files_never_get_colours(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A file stays plain even when stderr is a terminal (O192)."""
    monkeypatch.setattr(sys, "stderr", Terminal())
    set_up(log_file=str(tmp_path / "log"), logtime=False)
    logging.getLogger("server").info("text")
    assert (tmp_path / "log").read_text() == f"[{os.getpid()}] [INF] STREAM: text\n"


@pytest.mark.parametrize(
    ("debug", "trace", "shown"),
    [
        (False, False, ["INF"]),
        (True, False, ["INF", "DBG"]),
        (False, True, ["INF", "TRC"]),
        (True, True, ["INF", "DBG", "TRC"]),
    ],
)
@pytest.mark.parametrize("name", ["server.a", "store.c"])
def test_debug_and_trace_are_independent(
    stderr: Callable[[], str], name: str, debug: bool, trace: bool, shown: list[str]
) -> None:
    """Each switch shows its own lines only (O77, O78, O197)."""
    set_up(debug=debug, trace=trace)
    for level in (logging.INFO, logging.DEBUG, output.TRACE):
        logging.getLogger(name).log(level, "text")
    assert re.findall(r"\[([A-Z]{3})\]", stderr()) == shown
    assert logging.getLogger(name).isEnabledFor(output.TRACE) is trace


def test_other_libraries_are_heard_from_warnings_on(stderr: Callable[[], str]) -> None:
    """A library's warning reaches the operator, its chatter does not."""
    set_up(debug=True, trace=True)
    logging.getLogger("asyncio").info("chatter")
    logging.getLogger("asyncio").warning("slow")
    assert re.findall(r"\[([A-Z]{3})\] (.*)", stderr()) == [("WRN", "STREAM: slow")]


@pytest.mark.parametrize("level", ["INF", "WRN", "ERR", "FTL", "DBG", "TRC"])
def test_child_lines_keep_their_level(stderr: Callable[[], str], level: str) -> None:
    """Lines of the NATS child have our pid and no `STREAM: `, whatever our own switches are (O117, O190, O197)."""
    set_up(logtime=False)
    output.log_child_line(level, "Server is ready 100%")
    assert stderr() == f"[{os.getpid()}] [{level}] Server is ready 100%\n"


def test_other_child_output_is_information(stderr: Callable[[], str]) -> None:
    """Child output that is not a log line is logged at level INF (O117)."""
    set_up(logtime=False)
    output.log_child_line("", "panic: x")
    assert stderr() == f"[{os.getpid()}] [INF] panic: x\n"


def test_log_file_is_appended_and_private(tmp_path: Path) -> None:
    """The file is created with mode 0640 and appended to (O194)."""
    path = tmp_path / "log"
    before = os.umask(0)
    try:
        set_up(log_file=str(path), logtime=False)
    finally:
        os.umask(before)
    logging.getLogger("server").info("one")
    set_up(log_file=str(path), logtime=False)
    logging.getLogger("server").info("two")
    assert stat.S_IMODE(path.stat().st_mode) == 0o640
    assert [line.rpartition(" ")[2] for line in path.read_text().splitlines()] == ["one", "two"]


def test_unusable_log_file_is_an_error(tmp_path: Path, stderr: Callable[[], str]) -> None:
    """A file that cannot be opened is the caller's to report, and what was installed before stays (O194)."""
    set_up()
    with pytest.raises(FileNotFoundError):
        set_up(log_file=str(tmp_path / "missing" / "log"))
    logging.getLogger("server").info("text")
    assert stderr().endswith("text\n")


def test_reopen_begins_a_new_file(tmp_path: Path) -> None:
    """After a rename the new file begins with the line that says so; this can be repeated (O226)."""
    path = tmp_path / "log"
    set_up(log_file=str(path), logtime=False)
    for turn in range(3):
        logging.getLogger("server").info("turn %d", turn)
        path.rename(tmp_path / f"log.{turn}")
        output.reopen()
    reopened = f"[{os.getpid()}] [INF] STREAM: File log re-opened\n"
    assert path.read_text() == reopened
    assert (tmp_path / "log.1").read_text() == f"{reopened}[{os.getpid()}] [INF] STREAM: turn 1\n"


def test_failed_reopen_keeps_the_old_file(tmp_path: Path) -> None:
    """When the name cannot be opened the old file stays in use and says why."""
    folder = tmp_path / "folder"
    folder.mkdir()
    set_up(log_file=str(folder / "log"), logtime=False)
    folder.rename(tmp_path / "moved")
    output.reopen()
    text = (tmp_path / "moved" / "log").read_text()
    assert f"[ERR] STREAM: File log re-open failed, still using the old file: {folder / 'log'}: No such file" in text


def test_reopen_without_a_file_is_ignored(stderr: Callable[[], str]) -> None:
    """Without a log file there is nothing to reopen (O226)."""
    set_up(logtime=False)
    output.reopen()
    assert stderr() == f"[{os.getpid()}] [INF] STREAM: File log re-open ignored, not a file logger\n"


@pytest.mark.parametrize(
    ("debug", "raft_logging", "shown"),
    [
        (False, False, {"raft info"}),
        (True, False, {"raft info"}),
        (False, True, {"raft info", "engine info"}),
        (True, True, {"raft info", "engine info", "raft debug", "engine debug"}),
    ],
)
def test_raft_tells_of_itself_only_when_asked(
    stderr: Callable[[], str], debug: bool, raft_logging: bool, shown: set[str]
) -> None:
    """O429: Raft-only lines need the Raft logging option, and their debug level also -SD; other lines always appear."""
    output.set_up(output.LogOptions(stan_debug=debug, raft_logging=raft_logging))
    for name in ("raft", "engine"):
        source = logging.getLogger({"raft": "raft.node", "engine": "raft.engine"}[name])
        source.info("%s info", name)
        source.debug("%s debug", name)
    printed = stderr()
    assert {text for text in ("raft info", "engine info", "raft debug", "engine debug") if text in printed} == shown


@pytest.mark.parametrize("name", ["server.a", "raft.b", "store.c"])
@pytest.mark.parametrize("before", [(False, False), (True, True)])
@pytest.mark.parametrize(
    ("debug", "trace", "shown"),
    [
        (False, False, ["INF"]),
        (True, False, ["INF", "DBG"]),
        (False, True, ["INF", "TRC"]),
        (True, True, ["INF", "DBG", "TRC"]),
    ],
)
def test_switches_can_be_turned_while_running(
    tmp_path: Path, name: str, before: tuple[bool, bool], debug: bool, trace: bool, shown: list[str]
) -> None:
    """A reload changes which of this server's lines are shown, but not the target, even after a reopening (O197)."""
    path = tmp_path / "log"
    output.set_up(output.LogOptions(log_file=str(path), stan_debug=before[0], stan_trace=before[1], raft_logging=True))
    output.set_levels(output.LogOptions(stan_debug=debug, stan_trace=trace, raft_logging=True))
    for level in (logging.INFO, logging.DEBUG, output.TRACE):
        logging.getLogger(name).log(level, "text")
    assert re.findall(r"\[([A-Z]{3})\]", path.read_text()) == shown
    path.rename(tmp_path / "moved")
    output.reopen()
    for level in (logging.INFO, logging.DEBUG, output.TRACE):
        logging.getLogger(name).log(level, "text")
    assert re.findall(r"\[([A-Z]{3})\]", path.read_text()) == ["INF", *shown]


@pytest.mark.parametrize("debug", [False, True])
@pytest.mark.parametrize("trace", [False, True])
def test_our_switches_never_hide_lines_of_the_child(tmp_path: Path, debug: bool, trace: bool) -> None:
    """Its debug and trace lines are decided by its own switches, after reopening and reloading as well (O197)."""
    path = tmp_path / "log"
    set_up(log_file=str(path), debug=debug, trace=trace)
    for turn in range(2):
        for level in ("DBG", "TRC"):
            output.log_child_line(level, f"turn {turn}")
        output.reopen()
        output.set_levels(output.LogOptions(stan_debug=not debug, stan_trace=not trace))
    assert re.findall(r"\[([A-Z]{3})\] turn (\d)", path.read_text()) == [
        ("DBG", "0"), ("TRC", "0"), ("DBG", "1"), ("TRC", "1"),
    ]  # fmt: skip


def test_raft_logging_can_be_turned_while_running(stderr: Callable[[], str]) -> None:
    """A reload shows or hides what only concerns Raft (O429)."""
    set_up()
    for raft_logging in (True, False):
        output.set_levels(output.LogOptions(raft_logging=raft_logging))
        logging.getLogger("raft.engine").info("elected")
        assert ("elected" in stderr()) is raft_logging


def object_lines(text: str) -> list[dict[str, Any]]:
    """Lines that are objects."""
    return [json.loads(line) for line in text.splitlines()]


@pytest.mark.parametrize(
    ("level", "word"),
    [
        (logging.INFO, "info"),
        (logging.WARNING, "warning"),
        (logging.ERROR, "error"),
        (logging.CRITICAL, "fatal"),
        (logging.DEBUG, "debug"),
        (output.TRACE, "trace"),
    ],
)
def test_lines_can_be_objects(stderr: Callable[[], str], level: int, word: str) -> None:
    """One JSON object per line, with the level as a word."""
    output.set_up(output.LogOptions(is_json=True, logtime=False, stan_debug=True, stan_trace=True))
    logging.getLogger("server.x").log(level, "a %s", "b")
    assert object_lines(stderr()) == [{"level": word, "source": "stream", "pid": os.getpid(), "message": "a b"}]


def test_objects_of_the_child_name_it(stderr: Callable[[], str]) -> None:
    """The source of a line is a field, not a prefix."""
    output.set_up(output.LogOptions(is_json=True, logtime=False))
    output.log_child_line("WRN", "Server is ready 100%")
    [line] = object_lines(stderr())
    assert (line["level"], line["source"], line["message"]) == ("warning", "nats", "Server is ready 100%")


@pytest.mark.parametrize(
    ("is_utc", "expected"), [(False, "1970-01-02T05:30:00.500000+05:30"), (True, "1970-01-02T00:00:00.500000Z")]
)
def test_objects_have_a_time_with_its_zone(stderr: Callable[[], str], is_utc: bool, expected: str) -> None:
    """RFC 3339, always with microseconds."""
    with in_zone("XXX-05:30"):
        output.set_up(output.LogOptions(is_json=True, logtime_utc=is_utc))
        handle_at(86400.5)
    assert [line["time"] for line in object_lines(stderr())] == [expected]


@pytest.mark.parametrize("text", ['a\nb\r\tc\x1b[31m\x7f\x85\u2028\u202e"\\', "\u00e9\U0001f600"])
def test_objects_are_ascii_lines(tmp_path: Path, text: str) -> None:
    """O198: whatever a client sent comes out as it was, yet is one line that no terminal obeys."""
    path = tmp_path / "log"
    output.set_up(output.LogOptions(is_json=True, log_file=str(path)))
    logging.getLogger("server").info("%s", text)
    data = path.read_bytes()
    assert re.fullmatch(rb"[ -~]+\n", data)
    assert [line["message"] for line in object_lines(data.decode())] == [text]


def test_objects_show_bytes_that_are_no_text() -> None:
    """A byte that was no UTF-8 has no place in JSON: it is shown as such."""
    record = logging.LogRecord("server", logging.INFO, __file__, 1, "\udcff", None, None)
    [line] = object_lines(output.JsonFormatter(pid=1, logtime=False).format(record))
    assert line == {"level": "info", "source": "stream", "pid": 1, "message": "\\udcff"}


def test_objects_hold_tracebacks(stderr: Callable[[], str]) -> None:
    """An exception is a field of its line."""
    output.set_up(output.LogOptions(is_json=True))
    try:
        os.environ["CAUSE"]
    except KeyError:
        logging.getLogger("raft").exception("text")
    [line] = object_lines(stderr())
    assert line["message"] == "text"
    lines = line["exception"].splitlines()
    assert (lines[0], lines[-1]) == ("Traceback (most recent call last):", "KeyError: 'CAUSE'")


@pytest.mark.parametrize("is_json", [False, True])
def test_rotation_keeps_the_form_of_lines(tmp_path: Path, is_json: bool) -> None:
    """The fresh file begins with a line like any other (O190, O194)."""
    path = tmp_path / "log"
    output.set_up(
        output.LogOptions(log_file=str(path), size_limit_bytes=50, files_max=2, logtime=False, is_json=is_json)
    )
    for number in range(3):
        logging.getLogger("server").info("%s", f"{number}" * 50)
    [backup] = tmp_path.glob("log.*")
    first, second = path.read_text().splitlines()
    texts = (f'Rotated log, backup saved as "{backup}"', 'Purged log file "')
    for line, text in zip((first, second), texts, strict=True):
        if is_json:
            [fields] = object_lines(line)
            assert (fields["level"], fields["source"]) == ("info", "stream")
            assert fields["message"].startswith(text)
        else:
            assert line.startswith(f"[{os.getpid()}] [INF] STREAM: {text}")


@pytest.fixture
def receiver() -> Iterator[socket.socket]:
    """A remote syslog receiver."""
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind((HOST, 0))
        udp.settimeout(30)
        yield udp


@pytest.fixture
def local_receiver(monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The syslog receiver of this machine."""
    with (
        tempfile.TemporaryDirectory(prefix="log") as directory,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as unix,
    ):
        path = str(Path(directory) / "socket")
        unix.bind(path)
        unix.settimeout(30)
        monkeypatch.setattr(syslog, "LOCAL_PATHS", (path,))
        yield unix


def url(receiver: socket.socket) -> str:
    """Value of `--remote_syslog`."""
    return f"udp://{HOST}:{receiver.getsockname()[1]}"


def test_syslog_gets_text_without_pid_and_time(receiver: socket.socket) -> None:
    """The header has both; lines of the child have no `STREAM: ` here either (O91, O195)."""
    output.set_up(output.LogOptions(remote_syslog=url(receiver)))
    logging.getLogger("server").info("%s", "a\nb")
    output.log_child_line("ERR", "Server")
    first, second = (receiver.recv(65536).decode() for _ in range(2))
    assert re.fullmatch(rf"<5>\S+ \S+ nats-streaming-server\[{os.getpid()}\]: STREAM: a\\nb\n", first)
    assert re.fullmatch(rf"<3>\S+ \S+ nats-streaming-server\[{os.getpid()}\]: Server\n", second)


def test_local_syslog(local_receiver: socket.socket, stderr: Callable[[], str]) -> None:
    """`-s` sends to the receiver of this machine, and nothing to stderr (O90, O195)."""
    output.set_up(output.LogOptions(syslog=True))
    logging.getLogger("server").info("text")
    assert local_receiver.recv(65536).decode().endswith("]: STREAM: text\n")
    assert stderr() == ""


@pytest.mark.parametrize("target", ["file", "remote", "local", "stderr"])
def test_first_target_that_is_given_applies(
    target: str,
    tmp_path: Path,
    receiver: socket.socket,
    local_receiver: socket.socket,
    stderr: Callable[[], str],
) -> None:
    """Log file, remote syslog, syslog, stderr; the others get nothing (O193)."""
    path = tmp_path / "log"
    path.touch()
    given = ["file", "remote", "local", "stderr"]
    given = given[given.index(target) :]
    output.set_up(
        output.LogOptions(
            log_file=str(path) if "file" in given else "",
            remote_syslog=url(receiver) if "remote" in given else "",
            syslog="local" in given,
        )
    )
    logging.getLogger("server").info("text")
    output.tear_down()  # everything is sent
    received = {"file": path.read_text(), "stderr": stderr()}
    for name, destination in (("remote", receiver), ("local", local_receiver)):
        destination.setblocking(False)
        try:
            received[name] = destination.recv(65536).decode()
        except BlockingIOError:
            received[name] = ""
    assert [name for name, text in received.items() if "STREAM: text" in text] == [target]


def test_unusable_syslog_is_an_error(stderr: Callable[[], str]) -> None:
    """It is the caller's to report, and what was installed before stays (O195)."""
    set_up()
    port = free_port()
    with pytest.raises(LogTargetError) as caught:
        output.set_up(output.LogOptions(remote_syslog=f"tcp://{HOST}:{port}"))
    assert str(caught.value) == f"error connecting to syslog: {HOST}:{port}: Connection refused"
    logging.getLogger("server").info("text")
    assert stderr().endswith("text\n")


@pytest.mark.parametrize(
    "options",
    [output.LogOptions(syslog=True, is_json=True), output.LogOptions(remote_syslog="udp://h:1", is_json=True)],
)
def test_objects_do_not_go_to_syslog(options: output.LogOptions) -> None:
    """Options refuse it; that they did is asserted."""
    with pytest.raises(AssertionError):
        output.set_up(options)


def test_reopening_without_a_file_is_ignored_at_syslog(receiver: socket.socket) -> None:
    """SIGUSR1 changes nothing for a receiver, and says so (O226)."""
    output.set_up(output.LogOptions(remote_syslog=url(receiver)))
    output.reopen()
    assert receiver.recv(65536).endswith(b": STREAM: File log re-open ignored, not a file logger\n")
