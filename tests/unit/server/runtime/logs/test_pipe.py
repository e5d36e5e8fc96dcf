"""Logging to pipes and terminals, whose readers may stop reading."""

import logging
import os
import select
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from server.runtime.logs import output, queued
from server.runtime.logs.pipe import PipeHandler, write_stderr
from tests.unit.server.runtime.logs.loggers import logging_through

DEADLINE_S = 30


def logging_to(descriptor: int) -> AbstractContextManager[logging.Logger]:
    """Return a new logger that writes bare messages to the descriptor."""
    return logging_through(PipeHandler(descriptor))


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    """The read and write ends of a pipe."""
    ends = os.pipe()
    yield ends
    for end in ends:
        os.close(end)


def read_until(descriptor: int, last: str) -> list[str]:
    """Read lines up to and including the one that ends with `last`."""
    data = b""
    while not data.replace(b"\r\n", b"\n").endswith(f"{last}\n".encode()):  # a terminal adds the \r
        assert select.select([descriptor], [], [], DEADLINE_S)[0], data[-200:]
        data += os.read(descriptor, 1 << 20)
    return data.decode().replace("\r\n", "\n").splitlines()


def test_line_is_in_the_pipe_when_the_logging_call_returns(pipe: tuple[int, int]) -> None:
    """No other thread is involved, so the log is complete after a crash."""
    with logging_to(pipe[1]) as logger:
        logger.warning("text")
        assert select.select([pipe[0]], [], [], 0)[0]
        assert os.read(pipe[0], 100) == b"text\n"


@pytest.mark.parametrize("is_blocking", [False, True])
@pytest.mark.parametrize("is_terminal", [False, True])
def test_lines_are_buffered_while_the_reader_pauses(is_terminal: bool, is_blocking: bool) -> None:
    reader, writer = os.openpty() if is_terminal else os.pipe()
    os.set_blocking(writer, is_blocking)
    lines = [f"{number} {'x' * (number % 200)}" for number in range(5000)]
    lines[2000] = "y" * 100_000  # more than a pipe holds
    try:
        with logging_to(writer) as logger:
            for line in lines:
                logger.warning(line)
            logger.warning("end")
            assert read_until(reader, "end") == [*lines, "end"]
    finally:
        os.close(reader)
        os.close(writer)


@pytest.mark.usefixtures("patient_callers")  # nobody may wait for a full pipe
def test_lines_beyond_the_buffer_are_dropped_and_counted(pipe: tuple[int, int]) -> None:
    count = 2 * queued.MAX_BYTES // 1000
    with logging_to(pipe[1]) as logger:
        for number in range(count):
            logger.warning("%d %s", number, "x" * 1000)
        *lines, gap = read_until(pipe[0], "the reader did not keep up")
    assert [int(line.split()[0]) for line in lines] == list(range(len(lines)))
    assert gap == f"{count - len(lines)} log lines were dropped: the reader did not keep up"


def test_close_returns_even_if_the_reader_has_stalled_or_exited(pipe: tuple[int, int]) -> None:
    with logging_to(pipe[1]) as logger:
        for _ in range(1000):
            logger.warning("x" * 1000)
    assert select.select([], [pipe[1]], [], 0)[1] == []  # the pipe is still full
    reader, writer = os.pipe()
    with logging_to(writer) as logger:
        os.close(reader)
        logger.warning("text")
        logger.warning("text")
    os.close(writer)


def test_log_file_that_is_a_pipe_does_not_block(tmp_path: Path) -> None:
    path = tmp_path / "log"
    os.mkfifo(path)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    logger = logging.getLogger("server")
    level = logger.level
    try:
        output.set_up(output.LogOptions(log_file=str(path), logtime=False))
        for _ in range(1000):
            logger.info("x" * 1000)
        logger.info("end")
        assert len(read_until(reader, "end")) == 1001
    finally:
        output.tear_down()
        logger.setLevel(level)
        os.close(reader)


def test_write_stderr_does_not_block_on_a_full_pipe(pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    with os.fdopen(os.dup(pipe[1]), "w") as stderr:
        monkeypatch.setattr("sys.stderr", stderr)
        write_stderr(b"text\n")
        assert os.read(pipe[0], 100) == b"text\n"
        os.set_blocking(pipe[1], False)
        while select.select([], [pipe[1]], [], 0)[1]:
            os.write(pipe[1], bytes(select.PIPE_BUF))
        os.set_blocking(pipe[1], True)
        write_stderr(b"text\n")
    monkeypatch.setattr("sys.stderr", None)
    write_stderr(b"text\n")


@pytest.mark.spec("O1198")
def test_each_write_to_a_pipe_is_atomic_and_has_whole_lines(pipe, monkeypatch) -> None:
    """The record is larger than the pipe, so the caller writes its start and the writer thread the rest."""
    writes = []
    write = os.write
    monkeypatch.setattr(os, "write", lambda descriptor, data: writes.append(data) or write(descriptor, data))
    lines = [f"{number} {'x' * 100}" for number in range(3000)]
    with logging_to(pipe[1]) as logger:
        logger.log(output.TRACE, "\n".join(lines))
        assert read_until(pipe[0], lines[-1]) == lines
    assert all(data.endswith(b"\n") and len(data) <= select.PIPE_BUF for data in writes)
