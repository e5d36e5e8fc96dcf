"""The log file: growth, rotation and reopening."""

import logging
import os
import re
import resource
import stat
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

from server.runtime.logs.output import TRACE, JsonFormatter, LineFormatter, RepeatedLine
from server.runtime.logs.rotation import LogFile
from tests.unit.server.runtime.logs.loggers import logging_through

pytestmark = pytest.mark.usefixtures("patient_callers")

BACKUP = re.compile(r"log\.\d{4}\.\d\d\.\d\d\.\d\d\.\d\d\.\d\d\.\d{9}")


def logging_to(
    path: Path, *, limit: int = 0, files_max: int = 0, now_ns: int | None = None
) -> AbstractContextManager[logging.Logger]:
    """Return a new logger that writes bare messages to a log file at `path`."""
    clock = {} if now_ns is None else {"now_ns": lambda: now_ns}
    return logging_through(LogFile(str(path), size_limit_bytes=limit, files_max=files_max, **clock))


def log_file(logger: logging.Logger) -> LogFile:
    """Return the handler of a logger from `logging_to`."""
    handler = logger.handlers[0]
    assert isinstance(handler, LogFile)
    return handler


def names(directory: Path) -> list[str]:
    return sorted(found.name for found in directory.iterdir())


def backups(path: Path) -> list[Path]:
    """The backups of a log file, oldest name first."""
    return sorted(found for found in path.parent.iterdir() if BACKUP.fullmatch(found.name))


@contextmanager
def no_new_descriptors() -> Iterator[None]:
    """Prevent the process from opening any more files."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


class FullDisk(logging.Formatter):
    """A formatter that simulates a full disk from the moment a rotation is logged."""

    def format(self, record: logging.LogRecord) -> str:
        if record.msg.startswith("Rotated"):
            _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
            resource.setrlimit(resource.RLIMIT_FSIZE, (0, hard))  # Python ignores SIGXFSZ, so writes just fail
        return super().format(record)


@pytest.mark.parametrize("formatter", [LineFormatter(pid=1, logtime=False), JsonFormatter(pid=1, logtime=False)])
def test_repeated_line_is_written_in_one_call_as_separate_lines(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, formatter: logging.Formatter
) -> None:
    written: list[bytes] = []
    monkeypatch.setattr(os, "write", lambda _, data: written.append(bytes(data)) or len(data))
    things = ["a", "b\n"]
    with logging_to(tmp_path / "log") as logger:
        log_file(logger).setFormatter(formatter)
        for thing in things:
            logger.info('Channel "%s"', thing)
        alone = b"".join(written)
        written.clear()
        logger.info(RepeatedLine('Channel "%s"', things))
    assert written == [alone]
    assert alone.count(b"\n") == len(things)


@pytest.mark.spec("O194")
def test_log_file_and_backups_have_mode_0640(tmp_path: Path) -> None:
    path = tmp_path / "log"
    before = os.umask(0)
    try:
        with logging_to(path, limit=5) as logger:
            logger.warning("beyond the limit")
    finally:
        os.umask(before)
    assert [stat.S_IMODE(file.stat().st_mode) for file in (path, *backups(path))] == [0o640, 0o640]


@pytest.mark.spec("O194")
def test_file_is_not_rotated_without_a_size_limit(tmp_path: Path) -> None:
    path = tmp_path / "log"
    with logging_to(path) as logger:
        for number in range(100):
            logger.warning("line %d", number)
    assert names(tmp_path) == ["log"]
    assert path.read_text().splitlines() == [f"line {number}" for number in range(100)]


@pytest.mark.spec("O194")
def test_file_beyond_the_limit_becomes_a_backup(tmp_path: Path) -> None:
    path = tmp_path / "log"
    limit = 1000
    line = "x" * (limit // 2 - 1)  # and a newline
    with logging_to(path, limit=limit) as logger:
        logger.warning(line)
        logger.warning(line)
        assert backups(path) == []
        logger.warning("x")
        logger.warning("y")
    [backup] = backups(path)
    assert backup.read_text() == f"{line}\n{line}\nx\n"
    assert path.read_text() == f'Rotated log, backup saved as "{backup}"\ny\n'


@pytest.mark.spec("O194")
def test_backups_are_named_by_local_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "XXX-05:30")
    time.tzset()
    try:
        with logging_to(tmp_path / "log", limit=1, now_ns=86_400_000_000_123) as logger:
            logger.warning("text")
    finally:
        monkeypatch.undo()
        time.tzset()
    assert (tmp_path / "log.1970.01.02.05.30.00.000000123").read_text() == "text\n"


def test_backups_with_the_same_timestamp_get_distinct_names(tmp_path: Path) -> None:
    with logging_to(tmp_path / "log", limit=1, now_ns=5) as logger:
        logger.warning("one")
        logger.warning("two")
    first, second = backups(tmp_path / "log")
    assert (first.name[-9:], second.name[-9:]) == ("000000005", "000000006")
    assert (first.read_text(), second.read_text().splitlines()[1]) == ("one\n", "two")


def test_existing_content_counts_towards_the_limit(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.write_text("old text\n")
    with logging_to(path, limit=8) as logger:
        logger.warning("new")
    [backup] = backups(path)
    assert backup.read_text() == "old text\nnew\n"


def test_size_limit_counts_bytes_not_characters(tmp_path: Path) -> None:
    path = tmp_path / "log"
    with logging_to(path, limit=12) as logger:
        logger.warning("\u00e9\u00e9\u00e9\udcff")  # 6 + 6 bytes and the newline
    [backup] = backups(path)
    assert backup.read_bytes() == b"\xc3\xa9\xc3\xa9\xc3\xa9\\udcff\n"


def test_externally_truncated_file_is_not_rotated_early(tmp_path: Path) -> None:
    path = tmp_path / "log"
    with logging_to(path, limit=20) as logger:
        logger.warning("1234567890")
        os.truncate(path, 0)
        logger.warning("1234567890")
        assert backups(path) == []
        logger.warning("1234567890")
        assert len(backups(path)) == 1


def test_oldest_backups_beyond_files_max_are_removed(tmp_path: Path) -> None:
    path = tmp_path / "log"
    with logging_to(path, limit=1, files_max=3) as logger:
        for number in range(6):
            logger.warning("line %d", number)
    kept = backups(path)
    assert [backup.read_text().splitlines()[-1] for backup in kept] == ["line 4", "line 5"]
    assert re.search(r'Purged log file ".*/log\.\d{4}\.[^"]*"\n', path.read_text())


def test_newest_backup_is_kept_although_its_name_sorts_first(tmp_path: Path) -> None:
    """Names contain the local time, which repeats when daylight saving ends, so backups are ordered by mtime."""
    path = tmp_path / "log"
    earlier = tmp_path / "log.2999.01.01.00.00.00.000000000"
    earlier.write_text("written before\n")
    os.utime(earlier, (1, 1))
    with logging_to(path, limit=1, files_max=2) as logger:
        logger.warning("text")
    assert [backup.read_text() for backup in backups(path)] == ["text\n"]


def test_files_max_of_one_keeps_no_backups(tmp_path: Path) -> None:
    path = tmp_path / "log"
    with logging_to(path, limit=1, files_max=1) as logger:
        logger.warning("text")
    assert names(tmp_path) == ["log"]


@pytest.mark.parametrize(
    "name",
    [
        "log.1",
        "log.gz",
        "log.2020.01.01.00.00.00.000000000.gz",
        "log.2020.01.01.00.00.00.0000",
        "mylog.2020.01.01.00.00.00.000000000",
        "log2.2020.01.01.00.00.00.000000000",
        "log.2020.01.01.00.00.00.00000000\u0660",
    ],
)
def test_files_with_other_names_are_never_removed(tmp_path: Path, name: str) -> None:
    path = tmp_path / "log"
    (tmp_path / name).write_text("not ours")
    with logging_to(path, limit=1, files_max=1) as logger:
        logger.warning("text")
    assert names(tmp_path) == sorted(["log", name])


def test_directory_or_link_named_like_a_backup_is_never_removed(tmp_path: Path) -> None:
    path, directory, link = (
        tmp_path / name
        for name in ("log", "log.2020" + ".01" * 5 + ".1" + "0" * 8, "log.2021" + ".01" * 5 + ".1" + "0" * 8)
    )
    directory.mkdir()
    link.symlink_to(directory)
    with logging_to(path, limit=1, files_max=1) as logger:
        logger.warning("text")
    assert directory.is_dir()
    assert link.is_symlink()


def test_failure_to_remove_a_backup_is_logged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "log"
    stuck = tmp_path / "log.2020.01.01.00.00.00.000000000"
    other = tmp_path / "log.2021.01.01.00.00.00.000000000"
    for backup in (stuck, other):
        backup.write_text("old")
        os.utime(backup, (1, 1))
    unlink = Path.unlink

    def refuse(self: Path) -> None:
        if self == stuck:
            raise PermissionError(1, "Operation not permitted", str(self))
        unlink(self)

    monkeypatch.setattr(Path, "unlink", refuse)
    with logging_to(path, limit=1, files_max=2) as logger:
        logger.warning("text")
    assert f"Cannot remove old log file: {stuck}: Operation not permitted\n" in path.read_text()
    assert not other.exists()


def test_failed_rename_keeps_the_old_file(tmp_path: Path) -> None:
    path = tmp_path / ("x" * 240)  # with a timestamp, the name exceeds 255 bytes
    with logging_to(path, limit=10) as logger:
        for number in range(1000):
            logger.warning("line %d", number)
    lines = path.read_text().splitlines()
    failures = [line for line in lines if line.startswith("Log rotation failed, still using the old file: ")]
    assert all("File name too long" in line for line in failures)
    assert 2 <= len(failures) <= 12
    assert [line for line in lines if line not in failures] == [f"line {number}" for number in range(1000)]


def test_failed_open_keeps_the_old_file_and_its_name(tmp_path: Path) -> None:
    path = tmp_path / "log"
    with logging_to(path, limit=10) as logger:
        with no_new_descriptors():
            logger.warning("first line")
        assert names(tmp_path) == ["log"]
        first, failure = path.read_text().splitlines()
        assert first == "first line"
        assert re.fullmatch(r"Log rotation failed, .*/log: Too many open files, next attempt at 22 bytes", failure)
        logger.warning("second line")
    [backup] = backups(path)
    assert backup.read_text().splitlines()[-1] == "second line"
    assert path.read_text() == f'Rotated log, backup saved as "{backup}"\n'


@pytest.mark.spec("O226")
def test_reopen_resets_the_backoff_after_a_failed_rotation(tmp_path: Path) -> None:
    path = tmp_path / "log"
    with logging_to(path, limit=100) as logger:
        with no_new_descriptors():
            logger.warning("%s", "x" * 1000)
        path.rename(tmp_path / "moved")
        log_file(logger).reopen()
        logger.warning("%s", "y" * 100)
    assert len(backups(path)) == 1


def test_file_renamed_by_another_tool_is_not_rotated(tmp_path: Path) -> None:
    path = tmp_path / "log"
    half = "x" * 600
    with logging_to(path, limit=1000) as logger:
        logger.warning(half)
        path.rename(tmp_path / "moved")
        path.write_text("the tool's\n")
        logger.warning(half)
        logger.warning("next")
    assert names(tmp_path) == ["log", "moved"]
    assert (tmp_path / "moved").read_text() == f"{half}\n{half}\n"
    assert path.read_text() == "the tool's\nFile log re-opened: the old file was moved or removed\nnext\n"


@pytest.mark.linux
def test_logging_continues_to_an_unlinked_file_that_cannot_be_rotated(tmp_path: Path) -> None:
    """A path such as /dev/stdout may point to a file that has been removed."""
    (tmp_path / "removed").touch()
    with (tmp_path / "removed").open("r") as removed:
        (tmp_path / "removed").unlink()
        path = tmp_path / "log"
        path.symlink_to(f"/proc/self/fd/{removed.fileno()}")
        with logging_to(path, limit=10) as logger:
            for number in range(1000):
                logger.warning("line %d", number)
        lines = removed.read().splitlines()
    assert [line for line in lines if line.startswith("line")] == [f"line {number}" for number in range(1000)]
    assert 1 <= len(lines) - 1000 <= 12


def test_logging_continues_if_a_failed_rotation_cannot_be_undone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "log"
    rename = Path.rename

    def refuse(self: Path, target: Path) -> Path:
        if target == path:
            raise OSError(5, "Input/output error", str(self))
        return rename(self, target)

    monkeypatch.setattr(Path, "rename", refuse)
    with logging_to(path, limit=300) as logger:
        with no_new_descriptors():
            logger.warning("x" * 301)
        assert not path.exists()
        logger.warning("y" * 500)
        logger.warning("z")
    [backup] = backups(path)
    assert [line[:1] for line in backup.read_text().splitlines()] == ["x", "L", "y"]
    assert path.read_text().splitlines()[1] == "z"


def test_rotation_renames_the_target_of_a_symlink(tmp_path: Path) -> None:
    (tmp_path / "target").mkdir()
    path, target = tmp_path / "link", tmp_path / "target" / "log"
    path.symlink_to(target)
    with logging_to(path, limit=1) as logger:
        logger.warning("text")
    assert path.is_symlink()
    [backup] = backups(target)
    assert (backup.read_text(), target.read_text()) == ("text\n", f'Rotated log, backup saved as "{backup}"\n')


def test_pipes_are_not_rotated(tmp_path: Path) -> None:
    path = tmp_path / "log"
    os.mkfifo(path)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        with logging_to(path, limit=1) as logger:
            logger.warning("one")
            logger.warning("two")
            assert os.read(reader, 100) == b"one\ntwo\n"
    finally:
        os.close(reader)
    assert names(tmp_path) == ["log"]


@pytest.mark.linux
def test_lines_that_cannot_be_written_are_counted(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "log"
    path.symlink_to("/dev/full")
    with logging_to(path) as logger:
        for number in range(3):
            logger.warning("lost %d", number)
        logger.critical("fatal")
        assert capfd.readouterr().err.splitlines() == [
            f"Cannot write to the log file, dropping lines: {path}: No space left on device",
            "lost 0",
            "3 earlier log lines could not be written",
            "fatal",
        ]
        path.unlink()
        log_file(logger).reopen()
        logger.warning("one")
        logger.warning("two")
    assert path.read_text() == "File log re-opened\n4 earlier log lines could not be written\none\ntwo\n"


@pytest.mark.spec("O194")
def test_old_backups_are_removed_on_a_full_disk(tmp_path: Path) -> None:
    path = tmp_path / "log"
    olds = [tmp_path / f"log.2020.01.01.00.00.0{number}.000000000" for number in range(3)]
    for old in olds:
        old.write_text("old")
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    line = "x" * 100
    with logging_to(path, limit=len(line), files_max=2) as logger:
        logger.handlers[0].setFormatter(FullDisk())
        try:
            logger.warning(line)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        logger.warning("next")
    [backup] = backups(path)
    assert backup.read_text() == f"{line}\n"
    assert path.read_text() == "4 earlier log lines could not be written\nnext\n"


@pytest.mark.linux
def test_partially_written_line_is_terminated_before_the_next(tmp_path: Path) -> None:
    path = tmp_path / "log"
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    with logging_to(path) as logger:
        resource.setrlimit(resource.RLIMIT_FSIZE, (10, hard))  # Python ignores SIGXFSZ, so writes just stop there
        try:
            logger.warning("%s", "x" * 50)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        logger.warning("next")
    assert path.read_text() == f"{'x' * 10}\n1 earlier log lines could not be written\nnext\n"


def test_formatting_error_goes_to_stderr_and_logging_continues(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "log"
    with logging_to(path) as logger:
        logger.warning("%d", "no number")
        logger.warning("next")
    assert path.read_text() == "next\n"
    assert "no number" in capsys.readouterr().err


@pytest.mark.spec("O194")
def test_constructor_raises_if_the_file_cannot_be_opened(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        LogFile(str(tmp_path / "missing" / "log"))


@pytest.mark.spec("O226")
def test_failed_reopen_keeps_the_old_file(tmp_path: Path) -> None:
    path = tmp_path / "folder" / "log"
    path.parent.mkdir()
    with logging_to(path) as logger:
        path.parent.rename(tmp_path / "moved")
        log_file(logger).reopen()
        logger.warning("text")
    failure = f"File log re-open failed, still using the old file: {path}: No such file or directory"
    assert (tmp_path / "moved" / "log").read_text() == f"{failure}\ntext\n"


def test_closed_handler_does_not_touch_a_reused_descriptor(tmp_path: Path) -> None:
    handler = LogFile(str(tmp_path / "log"))
    handler.close()
    with (tmp_path / "other").open("w+") as other:
        handler.close()
        logging.raiseExceptions, before = False, logging.raiseExceptions
        try:
            handler.emit(logging.makeLogRecord({"msg": "late"}))
        finally:
            logging.raiseExceptions = before
        other.flush()
        assert other.read() == ""


@pytest.mark.spec("O194", "O226")
def test_concurrent_rotation_and_reopening_lose_and_repeat_no_line(tmp_path: Path) -> None:
    path = tmp_path / "log"
    writers, lines = 4, 500
    barrier = threading.Barrier(writers + 1)
    is_done = threading.Event()

    def write(number: int) -> None:
        for line in range(lines):
            logger.warning("writer %d line %d", number, line)

    def write_with_others(number: int) -> None:
        barrier.wait()
        write(number)

    def move() -> None:
        barrier.wait()
        turn = 0
        while not is_done.is_set():
            turn += 1
            try:
                path.rename(tmp_path / f"moved.{turn}")
            except FileNotFoundError:  # between rename and opening of a rotation
                continue
            log_file(logger).reopen()

    with logging_to(path, limit=300) as logger:
        threads = [threading.Thread(target=write_with_others, args=(number,)) for number in range(writers)]
        mover = threading.Thread(target=move)
        for thread in (*threads, mover):
            thread.start()
        for thread in threads:
            thread.join()
        is_done.set()
        mover.join()
        write(writers)  # nothing renames the file now, so it must rotate
    found = Counter(line for file in tmp_path.iterdir() for line in file.read_text().splitlines())
    written = {f"writer {number} line {line}" for number in range(writers + 1) for line in range(lines)}
    assert {line: count for line, count in found.items() if line.startswith("writer")} == dict.fromkeys(written, 1)
    assert [line for line in found if not re.match(r"writer|Rotated log|File log re-opened", line)] == []
    assert backups(path)


@pytest.mark.spec("O194", "O1198")
@pytest.mark.parametrize("limit", [1, 999, 1000, 1001])
def test_batch_of_trace_lines_is_rotated_like_single_lines(tmp_path: Path, limit: int) -> None:
    lines = [f"{number:099}" for number in range(40)]
    files = {}
    for name, records in (("alone", lines), ("batch", ["\n".join(lines)])):
        path = tmp_path / name / "log"
        path.parent.mkdir()
        with logging_to(path, limit=limit) as logger:
            for record in records:
                logger.log(TRACE, record)
        files[name] = [re.findall(r"(?m)^\d+$", file.read_text()) for file in (*backups(path), path)]
    assert len(files["alone"]) > 3
    assert files["batch"] == files["alone"]
