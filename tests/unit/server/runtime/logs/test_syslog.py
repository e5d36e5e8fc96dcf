"""Logging to real syslog sockets that the tests open."""

import logging
import os
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

from server.errors import ConfigError
from server.runtime.logs import queued, syslog
from server.runtime.logs.syslog import LogTargetError, SyslogAddress, SyslogHandler, SyslogNetwork, parse_remote
from tests.support.network.ports import HOST, free_port
from tests.support.servers.processes import wait_until
from tests.unit.server.runtime.logs.loggers import logging_through

pytestmark = pytest.mark.linux

DEADLINE_S = 30
REMOTE = r"<(\d+)>(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:Z|[+-]\d\d:\d\d)) (\S+) nats-streaming-server\[%d\]: (.*)\n"
LOCAL = r"<(\d+)>([A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d) nats-streaming-server\[%d\]: (.*)\n"


def parts(pattern: str, message: bytes) -> re.Match[str] | None:
    """Match a syslog message against a pattern that contains this process's PID."""
    return re.fullmatch(pattern % os.getpid(), message.decode(), re.DOTALL)


@pytest.fixture(autouse=True)
def _patient_close(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep `close` from abandoning a writer thread that merely stalls."""
    monkeypatch.setattr(queued, "CLOSE_WAIT_S", DEADLINE_S)


@pytest.fixture
def path() -> Iterator[str]:
    """A path that is short enough for a Unix socket."""
    with tempfile.TemporaryDirectory(prefix="log") as directory:
        yield str(Path(directory) / "socket")


@contextmanager
def datagrams(family: socket.AddressFamily, address: str | tuple[str, int]) -> Iterator[socket.socket]:
    """Yield a bound datagram socket."""
    with socket.socket(family, socket.SOCK_DGRAM) as receiver:
        receiver.bind(address)
        receiver.settimeout(DEADLINE_S)
        yield receiver


@contextmanager
def listener(family: socket.AddressFamily, address: str | tuple[str, int]) -> Iterator[socket.socket]:
    """Yield a listening stream socket."""
    with socket.socket(family, socket.SOCK_STREAM) as receiver:
        receiver.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        receiver.bind(address)
        receiver.listen()
        receiver.settimeout(DEADLINE_S)
        yield receiver


@contextmanager
def accepted(receiver: socket.socket) -> Iterator[socket.socket]:
    """Yield the next accepted connection."""
    connection, _ = receiver.accept()
    with connection:
        connection.settimeout(DEADLINE_S)
        yield connection


@contextmanager
def unix_receiver(path: str, *, is_stream: bool) -> Iterator[socket.socket]:
    """Yield a receiver on a Unix socket."""
    with (listener if is_stream else datagrams)(socket.AF_UNIX, path) as receiver:
        yield receiver


def first_message(receiver: socket.socket) -> bytes:
    """Return the first data that a stream or datagram receiver gets."""
    if receiver.type == socket.SOCK_DGRAM:
        return receiver.recv(65536)
    with accepted(receiver) as connection:
        return connection.recv(65536)


def logging_to(receiver: SyslogAddress, *, is_utc: bool = False) -> AbstractContextManager[logging.Logger]:
    """Return a new logger that sends bare messages to the receiver."""
    return logging_through(SyslogHandler(receiver, is_utc=is_utc))


def udp_receiver(receiver: socket.socket) -> SyslogAddress:
    """Return the syslog address of a UDP socket."""
    return parse_remote(f"udp://{HOST}:{receiver.getsockname()[1]}")


def tcp_receiver(receiver: socket.socket) -> SyslogAddress:
    """Return the syslog address of a TCP socket."""
    return parse_remote(f"tcp://{HOST}:{receiver.getsockname()[1]}")


def text(message: bytes) -> str:
    """Return the text after the header of a remote message."""
    match = parts(REMOTE, message)
    assert match is not None, message
    return match[4]


def read_lines(connection: socket.socket, count: int) -> list[str]:
    """Return the texts of the next `count` messages on a connection, and check that nothing follows."""
    data = b""
    while data.count(b"\n") < count:
        data += connection.recv(65536)
    return [text(line) for line in data.splitlines(keepends=True)]


@pytest.mark.spec("O195")
def test_udp_sends_one_datagram_per_line() -> None:
    with datagrams(socket.AF_INET, (HOST, 0)) as receiver, logging_to(udp_receiver(receiver)) as logger:
        logger.info("STREAM: a %s", "b")
        logger.error("c")
        first, second = (parts(REMOTE, receiver.recv(65536)) for _ in range(2))
    assert first is not None
    assert second is not None
    assert (first[1], first[3], first[4]) == ("5", socket.gethostname(), "STREAM: a b")
    assert (second[1], second[4]) == ("3", "c")


@pytest.mark.spec("O195")
def test_tcp_ends_each_message_with_a_newline() -> None:
    with (
        listener(socket.AF_INET, (HOST, 0)) as receiver,
        logging_to(tcp_receiver(receiver)) as logger,
        accepted(receiver) as connection,
    ):
        logger.info("one")
        logger.info("two")
        assert read_lines(connection, 2) == ["one", "two"]


@pytest.mark.parametrize("is_stream", [True, False])
def test_unix_socket_gets_the_local_format_with_facility_kernel(path: str, is_stream: bool) -> None:
    with unix_receiver(path, is_stream=is_stream) as receiver, logging_to(parse_remote(f"unix://{path}")) as logger:
        logger.warning("text")
        message = first_message(receiver)
    match = parts(LOCAL, message)
    assert match is not None
    assert (match[1], match[3]) == ("4", "text")


@pytest.mark.spec("O195")
@pytest.mark.parametrize("is_stream", [True, False])
def test_local_syslog_uses_the_first_existing_path_and_facility_daemon(
    path: str, is_stream: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(syslog, "LOCAL_PATHS", (f"{path}.missing", path))
    with unix_receiver(path, is_stream=is_stream) as receiver, logging_to(syslog.local()) as logger:
        logger.warning("text")
        message = first_message(receiver)
    match = parts(LOCAL, message)
    assert match is not None
    assert (match[1], match[3]) == (str(3 * 8 + 4), "text")


@pytest.mark.spec("O195")
@pytest.mark.parametrize(
    ("level", "severity"),
    [
        (logging.INFO, 5),
        (logging.INFO + 5, 5),
        (logging.WARNING, 4),
        (logging.ERROR, 3),
        (logging.CRITICAL, 2),
        (logging.DEBUG, 7),
        (5, 5),
    ],
)
def test_levels_map_to_the_originals_severities(level: int, severity: int) -> None:
    with datagrams(socket.AF_INET, (HOST, 0)) as receiver, logging_to(udp_receiver(receiver)) as logger:
        logger.log(level, "text")
        assert receiver.recv(65536).startswith(f"<{severity}>".encode())


@pytest.mark.spec("O191")
@pytest.mark.parametrize(("is_utc", "stamp"), [(False, "1970-01-02T05:30:00+05:30"), (True, "1970-01-02T00:00:00Z")])
def test_remote_messages_use_local_time_or_utc_as_configured(
    is_utc: bool, stamp: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TZ", "XXX-05:30")
    time.tzset()
    try:
        with (
            datagrams(socket.AF_INET, (HOST, 0)) as receiver,
            logging_to(udp_receiver(receiver), is_utc=is_utc) as logger,
        ):
            logger.handle(logging.makeLogRecord({"created": 86400.5, "levelno": logging.INFO, "msg": "text"}))
            assert receiver.recv(65536).startswith(f"<5>{stamp} ".encode())
    finally:
        monkeypatch.undo()
        time.tzset()


def test_messages_to_the_local_syslog_use_local_time_even_if_utc_is_configured(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The local syslog format has no time zone."""
    monkeypatch.setenv("TZ", "XXX-05:30")
    time.tzset()
    try:
        with (
            datagrams(socket.AF_UNIX, path) as receiver,
            logging_to(parse_remote(f"unix://{path}"), is_utc=True) as logger,
        ):
            logger.handle(logging.makeLogRecord({"created": 86400.5, "levelno": logging.INFO, "msg": "text"}))
            assert receiver.recv(65536).startswith(b"<5>Jan  2 05:30:00 nats")
    finally:
        monkeypatch.undo()
        time.tzset()


def test_each_line_of_a_traceback_is_a_message() -> None:
    with datagrams(socket.AF_INET, (HOST, 0)) as receiver, logging_to(udp_receiver(receiver)) as logger:
        try:
            os.environ["CAUSE"]
        except KeyError:
            logger.exception("text")
        lines = [text(receiver.recv(65536)) for _ in range(2)]
        while lines[-1] != "KeyError: 'CAUSE'":
            lines.append(text(receiver.recv(65536)))
    assert lines[:2] == ["text", "Traceback (most recent call last):"]


@pytest.mark.parametrize("char", ["x", "\u00e9", "\U0001f600"])
def test_long_messages_are_truncated_at_a_character_boundary(char: str) -> None:
    with datagrams(socket.AF_INET, (HOST, 0)) as receiver, logging_to(udp_receiver(receiver)) as logger:
        logger.info("%s", char * 10_000)
        message = receiver.recv(65536)
    assert syslog.MESSAGE_MAX_BYTES - 4 < len(message) <= syslog.MESSAGE_MAX_BYTES
    assert re.fullmatch(f"{char}+[.]{{3}}", text(message))


def test_invalid_utf8_is_escaped() -> None:
    with datagrams(socket.AF_INET, (HOST, 0)) as receiver, logging_to(udp_receiver(receiver)) as logger:
        logger.info("\udcff")
        assert text(receiver.recv(65536)) == "\\udcff"


def test_host_names_are_resolved() -> None:
    with (
        listener(socket.AF_INET, (HOST, 0)) as receiver,
        logging_to(parse_remote(f"tcp://localhost:{receiver.getsockname()[1]}")) as logger,
        accepted(receiver) as connection,
    ):
        logger.info("text")
        assert read_lines(connection, 1) == ["text"]


@pytest.mark.spec("O91")
@pytest.mark.parametrize(
    ("url", "receiver"),
    [
        ("udp://h:514", SyslogAddress(SyslogNetwork.UDP, host="h", port=514)),
        ("TCP://user:secret@h:514/x?y", SyslogAddress(SyslogNetwork.TCP, host="h", port=514)),
        ("tcp://[::1]:514", SyslogAddress(SyslogNetwork.TCP, host="::1", port=514)),
        ("unix:///run/a%20b", SyslogAddress(SyslogNetwork.UNIX, paths=("/run/a b",))),
        ("unix:/run/a", SyslogAddress(SyslogNetwork.UNIX, paths=("/run/a",))),
    ],
)
def test_address_is_parsed_as_a_url(url: str, receiver: SyslogAddress) -> None:
    assert parse_remote(url) == receiver


@pytest.mark.spec("O195")
@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("http://h:80", 'error invalid network type: "http"'),
        ("localhost:514", 'error invalid network type: "localhost"'),
        ("127.0.0.1:514", 'error invalid network type: ""'),
        ("syslog", 'error invalid network type: ""'),
        ("", 'error invalid network type: ""'),
    ],
)
def test_unsupported_scheme_is_refused(url: str, message: str) -> None:
    with pytest.raises(LogTargetError) as caught:
        parse_remote(url)
    assert str(caught.value) == message
    assert isinstance(caught.value, ConfigError)


@pytest.mark.parametrize(
    "url",
    [
        "udp://h",
        "udp://h:0",
        "udp://:514",
        "tcp://user:secret@h",
        "tcp://user:secret@h:x",
        "tcp://h:70000",
        "tcp://[::1:514",
        "unix://",
        "unix:///a%00b",
        "udp:",
    ],
)
def test_invalid_address_is_refused_without_showing_its_password(url: str) -> None:
    with pytest.raises(LogTargetError, match=r"error connecting to syslog: (invalid|incomplete) address") as caught:
        parse_remote(url)
    assert "secret" not in str(caught.value)


@pytest.mark.spec("O195")
@pytest.mark.parametrize("kind", ["refused", "missing", "local", "unusable host"])
def test_unreachable_receiver_is_an_error_at_startup(kind: str, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(syslog, "LOCAL_PATHS", (path, f"{path}.2"))
    port = free_port()
    receiver, name = {
        "refused": (parse_remote(f"tcp://{HOST}:{port}"), f"{HOST}:{port}"),
        "missing": (parse_remote(f"unix://{path}"), path),
        "local": (syslog.local(), f"{path} or {path}.2"),
        "unusable host": (parse_remote(f"udp://{'x' * 64}.y:514"), f"{'x' * 64}.y:514"),
    }[kind]
    with pytest.raises(LogTargetError) as caught:
        SyslogHandler(receiver)
    assert str(caught.value).startswith(f"error connecting to syslog: {name}: ")
    assert not writing_threads()


@pytest.mark.spec("O195")
def test_tcp_reconnects_and_sends_the_lines_logged_meanwhile() -> None:
    address = (HOST, free_port())
    with listener(socket.AF_INET, address) as receiver:
        handler = SyslogHandler(tcp_receiver(receiver))
        logger = logging.Logger("test")  # noqa: LOG001  it must not outlive the test
        logger.addHandler(handler)
        with accepted(receiver) as connection:
            logger.warning("one")
            assert read_lines(connection, 1) == ["one"]
    logger.warning("two")
    logger.warning("three")
    with listener(socket.AF_INET, address) as receiver:
        with accepted(receiver) as connection:
            logger.warning("four")
            assert read_lines(connection, 3) == ["two", "three", "four"]
        logger.warning("five")
        with accepted(receiver) as connection:
            assert read_lines(connection, 1) == ["five"]
        handler.close()


@pytest.mark.spec("O195")
def test_unix_datagram_receiver_may_restart(path: str) -> None:
    with datagrams(socket.AF_UNIX, path) as receiver:
        handler = SyslogHandler(parse_remote(f"unix://{path}"))
        logger = logging.Logger("test")  # noqa: LOG001  it must not outlive the test
        logger.addHandler(handler)
        logger.warning("one")
        assert b": one\n" in receiver.recv(65536)
    Path(path).unlink()
    logger.warning("two")
    with datagrams(socket.AF_UNIX, path) as receiver:
        assert b": two\n" in receiver.recv(65536)
        handler.close()


def test_udp_receiver_may_start_later() -> None:
    port = free_port()
    with logging_to(parse_remote(f"udp://{HOST}:{port}")) as logger:
        logger.info("into the void")
        with datagrams(socket.AF_INET, (HOST, port)) as receiver:
            receiver.settimeout(0.05)
            while True:
                logger.info("now")
                try:
                    assert text(receiver.recv(65536)) in {"into the void", "now"}
                    break
                except TimeoutError:
                    continue


@pytest.mark.parametrize("kind", ["tcp", "unix stream", "unix datagram"])
def test_stalled_receiver_does_not_block_and_dropped_lines_are_counted(kind: str, path: str) -> None:
    sent = 4000  # of 8 KiB: more than the queue and what the kernel buffers
    family, address = (socket.AF_INET, (HOST, 0)) if kind == "tcp" else (socket.AF_UNIX, path)
    with (datagrams if kind == "unix datagram" else listener)(family, address) as receiver:
        target = tcp_receiver(receiver) if kind == "tcp" else parse_remote(f"unix://{path}")
        with logging_to(target) as logger:
            connection = receiver if kind == "unix datagram" else receiver.accept()[0]
            with connection:
                connection.settimeout(DEADLINE_S)
                for number in range(sent):
                    logger.info("line %d %s", number, "x" * 8000)
                logger.info("end")
                assert 0 < account(connection, sent) < sent


def account(connection: socket.socket, sent: int) -> int:
    """Read until all `sent` lines and the next have arrived or been reported as dropped; return the number dropped."""
    data, numbers, dropped, end = b"", [-1], 0, 0
    while len(numbers) - 1 + dropped + end < sent + 1:
        data += connection.recv(1 << 20)
        *messages, data = data.split(b"\n")
        for message in messages:
            if match := re.search(rb": line (\d+) x+$", message):
                assert int(match[1]) > numbers[-1]
                numbers.append(int(match[1]))
            elif match := re.search(rb": (\d+) log lines were dropped: ", message):
                dropped += int(match[1])
            else:
                assert message.endswith(b": end")
                end += 1
    assert len(numbers) - 1 + dropped + end == sent + 1
    return dropped


def test_dropping_continues_until_the_queue_is_half_empty(path: str) -> None:
    with datagrams(socket.AF_UNIX, path) as receiver, logging_to(parse_remote(f"unix://{path}")) as logger:
        for _ in range(1000):
            logger.info("%s", "x" * 8000)
        lines = [receiver.recv(65536) for _ in range(100)]
        logger.info("late")  # there is room, but not enough
        while b"dropped" not in lines[-1]:
            lines.append(receiver.recv(65536))
        logger.info("next")
        assert receiver.recv(65536).endswith(b": next\n")
    assert not [line for line in lines if b": late" in line]
    assert f": {1001 - len(lines[:-1])} log lines were dropped: ".encode() in lines[-1]


def test_nothing_is_dropped_while_the_receiver_reads(path: str) -> None:
    count = 2 * queued.MAX_BYTES // 8000
    with datagrams(socket.AF_UNIX, path) as receiver, logging_to(parse_remote(f"unix://{path}")) as logger:
        for number in range(count):
            logger.info("%d %s", number, "x" * 8000)
            assert f": {number} x".encode() in receiver.recv(65536)


def writing_threads() -> list[threading.Thread]:
    """Return the syslog writer threads that are still running."""
    return [thread for thread in threading.enumerate() if thread.name == "log to syslog receiver"]


@pytest.mark.spec("O196")
def test_close_flushes_the_queue() -> None:
    with listener(socket.AF_INET, (HOST, 0)) as receiver:
        with logging_to(tcp_receiver(receiver)) as logger:
            for number in range(100):
                logger.info("%d", number)
        with accepted(receiver) as connection:
            assert read_lines(connection, 100) == [str(number) for number in range(100)]
            assert connection.recv(1) == b""
    assert not writing_threads()


def test_close_returns_even_if_the_receiver_is_stalled_or_down(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queued, "CLOSE_WAIT_S", 0.1)
    with datagrams(socket.AF_UNIX, path):
        with logging_to(parse_remote(f"unix://{path}")) as logger:
            for number in range(1000):
                logger.info("%d", number)
        wait_until(lambda: not writing_threads(), "the end of the thread")
    with datagrams(socket.AF_UNIX, f"{path}2") as receiver, logging_to(parse_remote(f"unix://{path}2")) as logger:
        receiver.close()
        logger.info("text")
    wait_until(lambda: not writing_threads(), "the end of the thread")


def test_process_exit_flushes_the_queue() -> None:
    program = """
import logging, sys
from server.runtime.logs import output, queued
queued.CLOSE_WAIT_S = 30
output.set_up(output.LogOptions(remote_syslog=sys.argv[1]))
for number in range(100):
    logging.getLogger("server").info("%d", number)
sys.exit(1)
"""
    with listener(socket.AF_INET, (HOST, 0)) as receiver:
        url = f"tcp://{HOST}:{receiver.getsockname()[1]}"
        root = Path(__file__).parents[5]
        done = subprocess.run([sys.executable, "-c", program, url], cwd=root, check=False, timeout=DEADLINE_S)
        with accepted(receiver) as connection:
            data = b""
            while received := connection.recv(65536):
                data += received
    assert done.returncode == 1
    assert re.findall(rb"]: STREAM: (\d+)\n", data) == [b"%d" % number for number in range(100)]


def test_formatting_error_goes_to_stderr_and_logging_continues(capsys: pytest.CaptureFixture[str]) -> None:
    with datagrams(socket.AF_INET, (HOST, 0)) as receiver, logging_to(udp_receiver(receiver)) as logger:
        logger.info("%d", "no number")
        logger.info("next")
        assert text(receiver.recv(65536)) == "next"
    assert "no number" in capsys.readouterr().err
