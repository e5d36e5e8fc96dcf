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
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn

import pytest

from server.runtime.logs import output, syslog
from server.runtime.logs.syslog import LogTargetError
from tests.support.network.ports import HOST, free_port

pytestmark = pytest.mark.usefixtures("patient_callers")

LINE = re.compile(
    r"\[(?P<pid>\d+)\] (?P<time>\d{4}/\d\d/\d\d \d\d:\d\d:\d\d\.\d{6}) \[(?P<level>[A-Z]{3})\] (?P<text>.*)"
)


class Terminal(io.StringIO):
    """A stream that claims to be a terminal."""

    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def _restored_logging() -> Iterator[None]:
    """Restore the log handlers and levels after the test."""
    names = ("", "server", "raft", "raft.engine", "store", output.CHILD_LOGGER)
    levels = {name: logging.getLogger(name).level for name in names}
    yield
    output.tear_down()
    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)


@pytest.fixture
def stderr(capsys: pytest.CaptureFixture[str]) -> Callable[[], str]:
    """A function that returns what was written to stderr since its last call."""
    return lambda: capsys.readouterr().err


def set_up(*, debug: bool = False, trace: bool = False, log_file: str = "", logtime: bool = True) -> None:
    """Call `output.set_up` with default options."""
    output.set_up(output.LogOptions(stan_debug=debug, stan_trace=trace, log_file=log_file, logtime=logtime))


@pytest.mark.spec("O190")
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
def test_lines_have_pid_time_level_prefix_and_text(stderr: Callable[[], str], level: int, label: str) -> None:
    set_up(debug=True, trace=True)
    logging.getLogger("server.x").log(level, "a %s", "b")
    match = LINE.fullmatch(stderr().rstrip("\n"))
    assert match is not None
    assert (int(match["pid"]), match["level"], match["text"]) == (os.getpid(), label, "STREAM: a b")


@contextmanager
def in_zone(name: str) -> Iterator[None]:
    """Change the process's local time zone for the duration of the block."""
    try:
        with pytest.MonkeyPatch.context() as monkeypatch:
            monkeypatch.setenv("TZ", name)
            time.tzset()
            yield
    finally:
        time.tzset()


def handle_at(created_s: float, name: str = "server") -> None:
    """Log a record with the given creation time."""
    record = logging.LogRecord(name, logging.INFO, __file__, 1, "text", None, None)
    record.created = created_s
    logging.getLogger(name).handle(record)


@pytest.mark.spec("O190")
def test_time_is_local_by_default(stderr: Callable[[], str]) -> None:
    with in_zone("XXX-05:30"):
        set_up()
        handle_at(86400.123456)
    assert f"[{os.getpid()}] 1970/01/02 05:30:00.123456 [INF] STREAM: text\n" == stderr()


@pytest.mark.spec("O191")
@pytest.mark.parametrize("name", ["server", "raft.node", output.CHILD_LOGGER])
def test_logtime_utc_also_applies_to_lines_of_the_nats_server(stderr: Callable[[], str], name: str) -> None:
    with in_zone("XXX-05:30"):
        output.set_up(output.LogOptions(logtime_utc=True))
        handle_at(86400.123456, name)
    assert stderr().startswith(f"[{os.getpid()}] 1970/01/02 00:00:00.123456 [INF] ")


@pytest.mark.spec("O191")
def test_logtime_false_omits_the_time(stderr: Callable[[], str]) -> None:
    set_up(logtime=False)
    logging.getLogger("store").info("text")
    assert stderr() == f"[{os.getpid()}] [INF] STREAM: text\n"


@pytest.mark.spec("O198")
def test_control_characters_are_escaped(stderr: Callable[[], str]) -> None:
    set_up(logtime=False)
    logging.getLogger("server").info("%s", "a\nb\r\tc\x1b[31m\x7f\x85\u00e9\u202e\u2066\u2028")
    assert stderr().partition("STREAM: ")[2] == "a\\nb\\r\\tc\\x1b[31m\\x7f\\x85\u00e9\\u202e\\u2066\\u2028\n"


def test_tracebacks_follow_their_line(stderr: Callable[[], str]) -> None:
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


def test_control_characters_in_tracebacks_are_escaped(stderr: Callable[[], str]) -> None:
    set_up(logtime=False)
    try:
        fail("a\x1b[31m\r\nb")
    except ValueError:
        logging.getLogger("raft").exception("text")
    assert stderr().endswith("ValueError: a\\x1b[31m\\r\nb\n")


@pytest.mark.spec("O192")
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
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    set_up(debug=True, trace=True, logtime=False)
    logging.getLogger("server").log(level, "text")
    assert terminal.getvalue() == f"[{os.getpid()}] [{label}] STREAM: text\n"


@pytest.mark.spec("O192")
@pytest.mark.parametrize(("is_json", "is_coloured"), [(False, True), (True, False)])
def test_pseudo_terminal_gets_colours_except_with_json(
    monkeypatch: pytest.MonkeyPatch, is_json: bool, is_coloured: bool
) -> None:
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


@pytest.mark.spec("O192")
def test_pipes_get_no_colours(monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as reader:
        with os.fdopen(writing, "w") as pipe:
            monkeypatch.setattr(sys, "stderr", pipe)
            set_up(logtime=False)
            logging.getLogger("server").info("text")
            output.tear_down()
        assert reader.read() == f"[{os.getpid()}] [INF] STREAM: text\n".encode()


@pytest.mark.spec("O192")
def test_files_never_get_colours(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(sys, "stderr", Terminal())
    set_up(log_file=str(tmp_path / "log"), logtime=False)
    logging.getLogger("server").info("text")
    assert (tmp_path / "log").read_text() == f"[{os.getpid()}] [INF] STREAM: text\n"


@pytest.mark.spec("O77", "O78", "O197")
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
    set_up(debug=debug, trace=trace)
    for level in (logging.INFO, logging.DEBUG, output.TRACE):
        logging.getLogger(name).log(level, "text")
    assert re.findall(r"\[([A-Z]{3})\]", stderr()) == shown
    assert logging.getLogger(name).isEnabledFor(output.TRACE) is trace


def test_other_libraries_are_logged_only_from_warning_level(stderr: Callable[[], str]) -> None:
    set_up(debug=True, trace=True)
    logging.getLogger("asyncio").info("chatter")
    logging.getLogger("asyncio").warning("slow")
    assert re.findall(r"\[([A-Z]{3})\] (.*)", stderr()) == [("WRN", "STREAM: slow")]


@pytest.mark.spec("O117", "O190", "O197")
@pytest.mark.parametrize("level", ["INF", "WRN", "ERR", "FTL", "DBG", "TRC"])
def test_nats_server_lines_keep_their_level_and_have_no_prefix(stderr: Callable[[], str], level: str) -> None:
    set_up(logtime=False)
    output.log_child_line(level, "Server is ready 100%")
    assert stderr() == f"[{os.getpid()}] [{level}] Server is ready 100%\n"


@pytest.mark.spec("O117")
def test_unformatted_nats_server_output_is_logged_as_info(stderr: Callable[[], str]) -> None:
    set_up(logtime=False)
    output.log_child_line("", "panic: x")
    assert stderr() == f"[{os.getpid()}] [INF] panic: x\n"


@pytest.mark.spec("O194")
def test_log_file_is_appended_to_and_has_mode_0640(tmp_path: Path) -> None:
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


@pytest.mark.spec("O194")
def test_unopenable_log_file_raises_and_keeps_the_previous_target(tmp_path: Path, stderr: Callable[[], str]) -> None:
    set_up()
    with pytest.raises(FileNotFoundError):
        set_up(log_file=str(tmp_path / "missing" / "log"))
    logging.getLogger("server").info("text")
    assert stderr().endswith("text\n")


@pytest.mark.spec("O226")
def test_reopen_after_a_rename_starts_a_new_file(tmp_path: Path) -> None:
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
    folder = tmp_path / "folder"
    folder.mkdir()
    set_up(log_file=str(folder / "log"), logtime=False)
    folder.rename(tmp_path / "moved")
    output.reopen()
    text = (tmp_path / "moved" / "log").read_text()
    assert f"[ERR] STREAM: File log re-open failed, still using the old file: {folder / 'log'}: No such file" in text


@pytest.mark.spec("O226")
def test_reopen_without_a_file_is_ignored(stderr: Callable[[], str]) -> None:
    set_up(logtime=False)
    output.reopen()
    assert stderr() == f"[{os.getpid()}] [INF] STREAM: File log re-open ignored, not a file logger\n"


@pytest.mark.spec("O429")
@pytest.mark.parametrize(
    ("debug", "raft_logging", "shown"),
    [
        (False, False, {"raft info"}),
        (True, False, {"raft info"}),
        (False, True, {"raft info", "engine info"}),
        (True, True, {"raft info", "engine info", "raft debug", "engine debug"}),
    ],
)
def test_raft_lines_need_the_raft_logging_option(
    stderr: Callable[[], str], debug: bool, raft_logging: bool, shown: set[str]
) -> None:
    output.set_up(output.LogOptions(stan_debug=debug, raft_logging=raft_logging))
    for name in ("raft", "engine"):
        source = logging.getLogger({"raft": "raft.node", "engine": "raft.engine"}[name])
        source.info("%s info", name)
        source.debug("%s debug", name)
    printed = stderr()
    assert {text for text in ("raft info", "engine info", "raft debug", "engine debug") if text in printed} == shown


@pytest.mark.spec("O197")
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
def test_log_levels_can_be_changed_at_run_time(
    tmp_path: Path, name: str, before: tuple[bool, bool], debug: bool, trace: bool, shown: list[str]
) -> None:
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


@pytest.mark.spec("O197")
@pytest.mark.parametrize("debug", [False, True])
@pytest.mark.parametrize("trace", [False, True])
def test_streaming_log_levels_do_not_filter_nats_server_lines(tmp_path: Path, debug: bool, trace: bool) -> None:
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


@pytest.mark.spec("O429")
def test_raft_logging_can_be_toggled_at_run_time(stderr: Callable[[], str]) -> None:
    set_up()
    for raft_logging in (True, False):
        output.set_levels(output.LogOptions(raft_logging=raft_logging))
        logging.getLogger("raft.engine").info("elected")
        assert ("elected" in stderr()) is raft_logging


def object_lines(text: str) -> list[dict[str, Any]]:
    """Parse each line as JSON."""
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
def test_json_format_writes_one_object_per_line(stderr: Callable[[], str], level: int, word: str) -> None:
    output.set_up(output.LogOptions(is_json=True, logtime=False, stan_debug=True, stan_trace=True))
    logging.getLogger("server.x").log(level, "a %s", "b")
    assert object_lines(stderr()) == [{"level": word, "source": "stream", "pid": os.getpid(), "message": "a b"}]


def test_json_lines_of_the_nats_server_have_their_own_source(stderr: Callable[[], str]) -> None:
    output.set_up(output.LogOptions(is_json=True, logtime=False))
    output.log_child_line("WRN", "Server is ready 100%")
    [line] = object_lines(stderr())
    assert (line["level"], line["source"], line["message"]) == ("warning", "nats", "Server is ready 100%")


@pytest.mark.parametrize(
    ("is_utc", "expected"), [(False, "1970-01-02T05:30:00.500000+05:30"), (True, "1970-01-02T00:00:00.500000Z")]
)
def test_json_time_is_rfc3339_with_microseconds_and_zone(
    stderr: Callable[[], str], is_utc: bool, expected: str
) -> None:
    with in_zone("XXX-05:30"):
        output.set_up(output.LogOptions(is_json=True, logtime_utc=is_utc))
        handle_at(86400.5)
    assert [line["time"] for line in object_lines(stderr())] == [expected]


@pytest.mark.spec("O198")
@pytest.mark.parametrize("text", ['a\nb\r\tc\x1b[31m\x7f\x85\u2028\u202e"\\', "\u00e9\U0001f600"])
def test_json_lines_are_printable_ascii_and_round_trip(tmp_path: Path, text: str) -> None:
    path = tmp_path / "log"
    output.set_up(output.LogOptions(is_json=True, log_file=str(path)))
    logging.getLogger("server").info("%s", text)
    data = path.read_bytes()
    assert re.fullmatch(rb"[ -~]+\n", data)
    assert [line["message"] for line in object_lines(data.decode())] == [text]


def test_json_escapes_invalid_utf8() -> None:
    record = logging.LogRecord("server", logging.INFO, __file__, 1, "\udcff", None, None)
    [line] = object_lines(output.JsonFormatter(pid=1, logtime=False).format(record))
    assert line == {"level": "info", "source": "stream", "pid": 1, "message": "\\udcff"}


def test_json_has_the_traceback_in_a_field(stderr: Callable[[], str]) -> None:
    output.set_up(output.LogOptions(is_json=True))
    try:
        os.environ["CAUSE"]
    except KeyError:
        logging.getLogger("raft").exception("text")
    [line] = object_lines(stderr())
    assert line["message"] == "text"
    lines = line["exception"].splitlines()
    assert (lines[0], lines[-1]) == ("Traceback (most recent call last):", "KeyError: 'CAUSE'")


@pytest.mark.spec("O190", "O194")
@pytest.mark.parametrize("is_json", [False, True])
def test_rotation_messages_use_the_configured_format(tmp_path: Path, is_json: bool) -> None:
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
    """A socket that stands in for the local syslog daemon."""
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
    """Return the `--remote_syslog` value for the receiver."""
    return f"udp://{HOST}:{receiver.getsockname()[1]}"


@pytest.mark.spec("O91", "O195")
def test_syslog_gets_text_without_pid_and_time(receiver: socket.socket) -> None:
    output.set_up(output.LogOptions(remote_syslog=url(receiver)))
    logging.getLogger("server").info("%s", "a\nb")
    output.log_child_line("ERR", "Server")
    first, second = (receiver.recv(65536).decode() for _ in range(2))
    assert re.fullmatch(rf"<5>\S+ \S+ nats-streaming-server\[{os.getpid()}\]: STREAM: a\\nb\n", first)
    assert re.fullmatch(rf"<3>\S+ \S+ nats-streaming-server\[{os.getpid()}\]: Server\n", second)


@pytest.mark.spec("O90", "O195")
def test_syslog_option_logs_to_the_local_daemon_instead_of_stderr(
    local_receiver: socket.socket, stderr: Callable[[], str]
) -> None:
    output.set_up(output.LogOptions(syslog=True))
    logging.getLogger("server").info("text")
    assert local_receiver.recv(65536).decode().endswith("]: STREAM: text\n")
    assert stderr() == ""


@pytest.mark.spec("O193")
@pytest.mark.parametrize("target", ["file", "remote", "local", "stderr"])
@pytest.mark.linux
def test_target_precedence_is_file_remote_syslog_local_syslog_stderr(
    target: str,
    tmp_path: Path,
    receiver: socket.socket,
    local_receiver: socket.socket,
    stderr: Callable[[], str],
) -> None:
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


@pytest.mark.spec("O195")
def test_unreachable_syslog_raises_and_keeps_the_previous_target(stderr: Callable[[], str]) -> None:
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
def test_json_with_syslog_fails_an_assertion(options: output.LogOptions) -> None:
    """Option validation refuses JSON logs with syslog, so only a bug can pass both to the log setup."""
    with pytest.raises(AssertionError):
        output.set_up(options)


@pytest.mark.spec("O226")
def test_reopen_is_ignored_with_syslog(receiver: socket.socket) -> None:
    output.set_up(output.LogOptions(remote_syslog=url(receiver)))
    output.reopen()
    assert receiver.recv(65536).endswith(b": STREAM: File log re-open ignored, not a file logger\n")


def test_exception_without_a_message_is_logged_as_its_type() -> None:
    record = logging.makeLogRecord({"msg": "%s, %s", "args": (TimeoutError(), OSError("text"))})
    assert output.TextFormatter().format(record) == "STREAM: TimeoutError, text"


def never(_callback: Callable[[], None]) -> None:
    """Stand in for the `call_soon` of a loop that has no further iteration."""


@pytest.mark.spec("O1197")
@pytest.mark.parametrize("is_other_thread", [False, True])
def test_error_does_not_overtake_a_trace_line(stderr: Callable[[], str], is_other_thread: bool) -> None:
    set_up(trace=True, logtime=False)
    output.trace_lines.add("cause", never)
    if is_other_thread:
        thread = threading.Thread(target=logging.getLogger("store").error, args=["effect"])
        thread.start()
        thread.join()
    else:
        logging.getLogger("store").error("effect")
    assert stderr() == f"[{os.getpid()}] [TRC] STREAM: cause\n[{os.getpid()}] [ERR] STREAM: effect\n"


@pytest.mark.spec("O1197")
def test_trace_lines_wait_for_the_next_iteration_a_full_record_or_the_end(stderr: Callable[[], str]) -> None:
    set_up(trace=True)
    callbacks: list[Callable[[], None]] = []
    for text in "ab":
        output.trace_lines.add(text, callbacks.append)
    assert stderr() == ""
    (flush,) = callbacks
    flush()
    assert stderr().count("[TRC]") == 2

    output.trace_lines.add("x" * (output.TRACE_RECORD_CHARS - 1), never)
    assert stderr() == ""
    output.trace_lines.add("x", never)
    assert stderr().count("[TRC]") == 2

    output.trace_lines.add("last", never)
    output.tear_down()
    assert stderr().endswith("last\n")


@pytest.mark.spec("O198", "O1197")
@pytest.mark.parametrize("target", ["text", "json", "syslog"])
def test_batched_trace_lines_equal_single_ones(target: str, receiver: socket.socket, stderr: Callable[[], str]) -> None:
    remote = url(receiver) if target == "syslog" else ""
    output.set_up(output.LogOptions(stan_trace=True, logtime=False, is_json=target == "json", remote_syslog=remote))
    texts = ["100%s é", "a\n[1] [ERR] STREAM: forged", "\r\x1b\x85", "\u2028", "\u202e"]
    child_texts = ["100%s", "a\rb"]

    for text in texts:
        logging.getLogger("server").log(output.TRACE, "%s", text)
    for text in child_texts:
        output.log_child_line("TRC", text)
    for text in texts:
        output.trace_lines.add(text, never)
    output.log_child_line("TRC", "\n".join(child_texts))

    count = len(texts) + len(child_texts)
    if remote:
        messages = "".join(receiver.recv(65536).decode() for _ in range(2 * count))
        lines = re.sub(r"(?m)^(<\d+>)\S+", r"\1", messages).splitlines()  # without the time
    else:
        lines = stderr().splitlines()
    assert len(lines) == 2 * count
    assert lines[count:] == lines[:count]
