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

from server.runtime.logs.output import JsonFormatter, LineFormatter, RepeatedLine
from server.runtime.logs.rotation import LogFile
from tests.unit.server.runtime.logs.loggers import logging_through

BACKUP = re.compile(r"log\.\d{4}\.\d\d\.\d\d\.\d\d\.\d\d\.\d\d\.\d{9}")


def logging_to(
    path: Path, *, limit: int = 0, files_max: int = 0, now_ns: int | None = None
) -> AbstractContextManager[logging.Logger]:
    """A logger of its own, whose lines are their bare text, with a log file at `path`."""
    clock = {} if now_ns is None else {"now_ns": lambda: now_ns}
    return logging_through(LogFile(str(path), size_limit_bytes=limit, files_max=files_max, **clock))


def log_file(logger: logging.Logger) -> LogFile:
    """The handler of `logging_to`."""
    handler = logger.handlers[0]
    assert isinstance(handler, LogFile)
    return handler


def names(directory: Path) -> list[str]:
    """What is in a directory."""
    return sorted(found.name for found in directory.iterdir())


def backups(path: Path) -> list[Path]:
    """The backups of a log file, oldest name first."""
    return sorted(found for found in path.parent.iterdir() if BACKUP.fullmatch(found.name))


@contextmanager
def no_new_descriptors() -> Iterator[None]:
    """Nothing can be opened; what is open stays usable."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


class FullDisk(logging.Formatter):
    """Nothing can be written any more once a line about a rotation is made."""

    def format(self, record: logging.LogRecord) -> str:
        if record.msg.startswith("Rotated"):
            _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
            resource.setrlimit(resource.RLIMIT_FSIZE, (0, hard))  # Python ignores SIGXFSZ, so writes just fail
        return super().format(record)


@pytest.mark.parametrize("formatter", [LineFormatter(pid=1, logtime=False), JsonFormatter(pid=1, logtime=False)])
def test_lines_of_one_record(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, formatter: logging.Formatter) -> None:
    """Each looks as if it had been logged alone, and all are written at once."""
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


def test_new_files_are_private(tmp_path: Path) -> None:
    """Before and after a rotation the file has mode 0640 (O194)."""
    path = tmp_path / "log"
    before = os.umask(0)
    try:
        with logging_to(path, limit=5) as logger:
            logger.warning("beyond the limit")
    finally:
        os.umask(before)
    assert [stat.S_IMODE(file.stat().st_mode) for file in (path, *backups(path))] == [0o640, 0o640]


def test_without_a_limit_the_file_only_grows(tmp_path: Path) -> None:
    """0 means that there are no backups (O194)."""
    path = tmp_path / "log"
    with logging_to(path) as logger:
        for number in range(100):
            logger.warning("line %d", number)
    assert names(tmp_path) == ["log"]
    assert path.read_text().splitlines() == [f"line {number}" for number in range(100)]


def test_file_beyond_the_limit_becomes_a_backup(tmp_path: Path) -> None:
    """A file may have exactly its limit; one byte more and it is renamed, and the fresh file says so first (O194)."""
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


def test_backups_are_named_by_local_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`.YYYY.MM.DD.hh.mm.ss.nnnnnnnnn`, local time (O194)."""
    monkeypatch.setenv("TZ", "XXX-05:30")
    time.tzset()
    try:
        with logging_to(tmp_path / "log", limit=1, now_ns=86_400_000_000_123) as logger:
            logger.warning("text")
    finally:
        monkeypatch.undo()
        time.tzset()
    assert (tmp_path / "log.1970.01.02.05.30.00.000000123").read_text() == "text\n"


def test_backup_never_replaces_another(tmp_path: Path) -> None:
    """With a clock that stands still the second backup has the next free name."""
    with logging_to(tmp_path / "log", limit=1, now_ns=5) as logger:
        logger.warning("one")
        logger.warning("two")
    first, second = backups(tmp_path / "log")
    assert (first.name[-9:], second.name[-9:]) == ("000000005", "000000006")
    assert (first.read_text(), second.read_text().splitlines()[1]) == ("one\n", "two")


def test_what_the_file_had_before_counts(tmp_path: Path) -> None:
    """A file that was large already when the server started is rotated by the first line."""
    path = tmp_path / "log"
    path.write_text("old text\n")
    with logging_to(path, limit=8) as logger:
        logger.warning("new")
    [backup] = backups(path)
    assert backup.read_text() == "old text\nnew\n"


def test_sizes_are_bytes(tmp_path: Path) -> None:
    """A character may have several bytes; bytes that are no text are shown, not refused."""
    path = tmp_path / "log"
    with logging_to(path, limit=12) as logger:
        logger.warning("\u00e9\u00e9\u00e9\udcff")  # 6 + 6 bytes and the newline
    [backup] = backups(path)
    assert backup.read_bytes() == b"\xc3\xa9\xc3\xa9\xc3\xa9\\udcff\n"


def test_file_that_was_emptied_is_not_rotated(tmp_path: Path) -> None:
    """Copying and truncating the file counts as a rotation, so only its current size matters."""
    path = tmp_path / "log"
    with logging_to(path, limit=20) as logger:
        logger.warning("1234567890")
        os.truncate(path, 0)
        logger.warning("1234567890")
        assert backups(path) == []
        logger.warning("1234567890")
        assert len(backups(path)) == 1


def test_only_so_many_files_are_kept(tmp_path: Path) -> None:
    """The number counts the file in use; the backups written to last are kept, and it is said which were removed."""
    path = tmp_path / "log"
    with logging_to(path, limit=1, files_max=3) as logger:
        for number in range(6):
            logger.warning("line %d", number)
    kept = backups(path)
    assert [backup.read_text().splitlines()[-1] for backup in kept] == ["line 4", "line 5"]
    assert re.search(r'Purged log file ".*/log\.\d{4}\.[^"]*"\n', path.read_text())


def test_newest_backup_is_kept_although_its_name_sorts_first(tmp_path: Path) -> None:
    """When summer time ends, local times repeat: age is that of the last line, not of the name."""
    path = tmp_path / "log"
    earlier = tmp_path / "log.2999.01.01.00.00.00.000000000"
    earlier.write_text("written before\n")
    os.utime(earlier, (1, 1))
    with logging_to(path, limit=1, files_max=2) as logger:
        logger.warning("text")
    assert [backup.read_text() for backup in backups(path)] == ["text\n"]


def test_one_file_means_no_backups(tmp_path: Path) -> None:
    """`files_max` 1 keeps the file in use alone."""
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
def test_other_files_are_never_removed(tmp_path: Path, name: str) -> None:
    """Only files with names that the rotation itself generates are removed."""
    path = tmp_path / "log"
    (tmp_path / name).write_text("not ours")
    with logging_to(path, limit=1, files_max=1) as logger:
        logger.warning("text")
    assert names(tmp_path) == sorted(["log", name])


def test_what_is_no_file_is_never_removed(tmp_path: Path) -> None:
    """A directory or a link with the name of a backup stays."""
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


def test_backup_that_cannot_be_removed_is_an_error_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The other backups are still removed, and logging continues."""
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
    """One error is logged and the old file stays in use; retries and their log lines get rarer as it grows."""
    path = tmp_path / ("x" * 240)  # with a stamp the name is longer than the 255 bytes of a name
    with logging_to(path, limit=10) as logger:
        for number in range(1000):
            logger.warning("line %d", number)
    lines = path.read_text().splitlines()
    failures = [line for line in lines if line.startswith("Log rotation failed, still using the old file: ")]
    assert all("File name too long" in line for line in failures)
    assert 2 <= len(failures) <= 12
    assert [line for line in lines if line not in failures] == [f"line {number}" for number in range(1000)]


def test_failed_opening_keeps_the_old_file_and_its_name(tmp_path: Path) -> None:
    """When no new file can be opened the old one gets its name back; the next attempt is made when it has doubled."""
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


def test_reopening_ends_the_pause_between_attempts(tmp_path: Path) -> None:
    """After a failed rotation, SIGUSR1 resets the backoff (O226)."""
    path = tmp_path / "log"
    with logging_to(path, limit=100) as logger:
        with no_new_descriptors():
            logger.warning("%s", "x" * 1000)
        path.rename(tmp_path / "moved")
        log_file(logger).reopen()
        logger.warning("%s", "y" * 100)
    assert len(backups(path)) == 1


def test_file_that_was_moved_is_left_alone(tmp_path: Path) -> None:
    """A tool has renamed the file but not sent its signal: its file is left alone, and a new one is started."""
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


def test_file_that_has_no_name_any_more_is_kept(tmp_path: Path) -> None:
    """What /dev/stdout leads to may have been removed: it can be opened, not renamed, and not at every line."""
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


def test_backup_that_cannot_have_its_name_back_is_written_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After any failure, lines still go to the open file, and the next attempt starts a new one."""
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


def test_links_lead_to_the_file_that_is_renamed(tmp_path: Path) -> None:
    """A link stays a link: /dev/stdout is one."""
    (tmp_path / "target").mkdir()
    path, target = tmp_path / "link", tmp_path / "target" / "log"
    path.symlink_to(target)
    with logging_to(path, limit=1) as logger:
        logger.warning("text")
    assert path.is_symlink()
    [backup] = backups(target)
    assert (backup.read_text(), target.read_text()) == ("text\n", f'Rotated log, backup saved as "{backup}"\n')


def test_pipes_are_not_rotated(tmp_path: Path) -> None:
    """Only regular files have a size, so lines to a pipe pass through."""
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


def test_lines_that_cannot_be_written_are_counted(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """On a full disk, stderr gets the reason, the first lost line and fatal lines.

    Once there is space again, the number of lost lines is logged.
    """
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
    assert path.read_text() == "4 earlier log lines could not be written\none\ntwo\n"


def test_old_files_make_room_on_a_full_disk(tmp_path: Path) -> None:
    """O194: old files are removed even if that cannot be logged, because otherwise the disk would stay full."""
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


def test_torn_line_does_not_join_the_next(tmp_path: Path) -> None:
    """A line of which only the beginning was written ends there."""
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


def test_unusable_record_does_not_reach_the_caller(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A line that cannot be made is shown as an error on stderr; the next one is written."""
    path = tmp_path / "log"
    with logging_to(path) as logger:
        logger.warning("%d", "no number")
        logger.warning("next")
    assert path.read_text() == "next\n"
    assert "no number" in capsys.readouterr().err


def test_file_that_cannot_be_opened(tmp_path: Path) -> None:
    """The constructor raises, and leaves nothing behind (O194)."""
    with pytest.raises(FileNotFoundError):
        LogFile(str(tmp_path / "missing" / "log"))


def test_failed_reopen_changes_nothing(tmp_path: Path) -> None:
    """The old file stays in use (O226)."""
    path = tmp_path / "folder" / "log"
    path.parent.mkdir()
    with logging_to(path) as logger:
        path.parent.rename(tmp_path / "moved")
        with pytest.raises(FileNotFoundError):
            log_file(logger).reopen()
        logger.warning("text")
    assert (tmp_path / "moved" / "log").read_text() == "text\n"


def test_closing_twice_closes_once(tmp_path: Path) -> None:
    """A second close must not hit a file that got the number since; a late line is refused, not written elsewhere."""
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


def test_no_line_is_lost_or_doubled_between_rotations_and_reopening(tmp_path: Path) -> None:
    """O194, O226: threads write while the log rotates every few lines and a tool keeps renaming and reopening it."""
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
        write(writers)  # alone: now nobody moves the file before it is full
    found = Counter(line for file in tmp_path.iterdir() for line in file.read_text().splitlines())
    written = {f"writer {number} line {line}" for number in range(writers + 1) for line in range(lines)}
    assert {line: count for line, count in found.items() if line.startswith("writer")} == dict.fromkeys(written, 1)
    assert [line for line in found if not re.match(r"writer|Rotated log|File log re-opened: ", line)] == []
    assert backups(path)
