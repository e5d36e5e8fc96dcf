"""Covers raft/journal/writer.py: groups of records become durable in order, and the first failure stops writing."""

import asyncio
import errno
import os
import subprocess
import sys
from pathlib import Path
from queue import SimpleQueue

import pytest

from raft.errors import SyncFailedError
from raft.journal.log import Log, MemoryLog
from raft.journal.writer import FileWriter
from tests.unit.raft.journal.journals import command, open_small, segments, state

DEADLINE_S = 60
CHILD = "tests.unit.raft.journal.append_child"


def run_child(directory: Path, count: int, *, file_max_bytes: int = 0) -> list[list[str]]:
    """Run the appending process, and return its output as lines of words."""
    arguments = [sys.executable, "-m", CHILD, str(directory), str(count), str(file_max_bytes)]
    process = subprocess.run(arguments, capture_output=True, text=True, timeout=DEADLINE_S, check=True)
    return [line.split() for line in process.stdout.splitlines()]


async def written(writer, log) -> None:
    """Submit the log's pending records, and wait until they are durable."""
    done = asyncio.get_running_loop().create_future()
    group = log.take()
    writer.submit(group, done.set_result)
    assert not done.done(), "the callback never runs inside submit"
    assert await asyncio.wait_for(done, DEADLINE_S) is group
    log.done(group)


async def prepared(files) -> None:
    """Wait until the writer thread has finished preallocating and no longer touches the files."""
    async with asyncio.timeout(DEADLINE_S):
        while files.can_prepare:
            await asyncio.sleep(0)


@pytest.mark.asyncio
async def test_group_is_on_disk_when_its_callback_runs(tmp_path):
    journal = open_small(tmp_path / "j")
    loop = asyncio.get_running_loop()
    writer = FileWriter(journal.files, post=loop.call_soon_threadsafe, on_failure=pytest.fail, guard=lambda: None)
    for index in range(1, 12):
        journal.log.add(command(index), index, 1)
        await written(writer, journal.log)
        assert journal.log.durable_index == index
    copy = tmp_path / "copy"
    copy.mkdir()
    for file in (tmp_path / "j").iterdir():
        (copy / file.name).write_bytes(file.read_bytes())
    copied = open_small(copy)
    assert state(copied) == state(journal)
    copied.files.close()
    writer.close()


@pytest.mark.asyncio
async def test_close_writes_what_was_submitted(tmp_path):
    journal = open_small(tmp_path)
    posted = []
    writer = FileWriter(
        journal.files,
        post=lambda call, argument: posted.append((call, argument)),
        on_failure=pytest.fail,
        guard=lambda: None,
    )
    groups = []
    for index in range(1, 21):
        journal.log.add(command(index), index, 1)
        groups.append(journal.log.take())
        writer.submit(groups[-1], print)
        journal.log.done(groups[-1])
    writer.close()
    assert posted == [(print, group) for group in groups]
    again = open_small(tmp_path)
    assert state(again) == state(journal)
    again.files.close()


@pytest.mark.asyncio
async def test_trimmed_segments_are_removed(tmp_path):
    journal = open_small(tmp_path)
    writer = FileWriter(
        journal.files,
        post=asyncio.get_running_loop().call_soon_threadsafe,
        on_failure=pytest.fail,
        guard=lambda: None,
    )
    for index in range(1, 41):
        journal.log.add(command(index), index, 1)
        journal.log.trim(index - 2)
        await written(writer, journal.log)
    writer.close()
    assert len(segments(tmp_path)) <= 2


@pytest.mark.asyncio
async def test_idle_writer_preallocates_files(tmp_path):
    journal = open_small(tmp_path)
    loop = asyncio.get_running_loop()
    writer = FileWriter(journal.files, post=loop.call_soon_threadsafe, on_failure=pytest.fail, guard=lambda: None)
    await prepared(journal.files)
    journal.log.add(command(1), 1, 1)
    await written(writer, journal.log)
    writer.close()
    assert (tmp_path / "1.spare").stat().st_size == 4096


def test_log_without_a_journal_is_durable_at_once():
    log = MemoryLog()
    log.reset(7, 1, 1)
    assert log.durable_index == 7
    log.setCurrentTerm(2, "a")
    log.add(b"\0", 8, 2)
    assert (log.durable_index, log.synced, log.lsn, log.take()) == (8, 3, 3, None)


def test_failed_write_is_reported_once_and_stops_all_writing(tmp_path):
    said = run_child(tmp_path, 20, file_max_bytes=3 * 512 + 100)
    acked = [words for words in said if words[0] == "acked"]
    assert [int(words[1]) for words in acked] == [1, 2, 3]
    assert said[len(acked) :] == [["failed", "SyncFailedError", str(errno.EFBIG)], ["closed"]]
    journal = open_small(tmp_path)
    assert journal.log[-1][1] == 3
    assert journal.log.getCurrentTerm() == 0
    journal.files.close()


@pytest.mark.linux
def test_full_disk_during_preallocation_is_not_a_failure(tmp_path):
    # A spare cannot be filled on a device that is always full; the active segment is another file.
    journal = open_small(tmp_path)
    journal.files.close()
    (tmp_path / "1.spare").symlink_to("/dev/full")
    journal = open_small(tmp_path)
    while journal.files.can_prepare:
        journal.files.prepare()
    journal.log.add(command(1), 1, 1)
    group = journal.log.take()
    assert group is not None
    journal.files.write(group)
    journal.files.close()
    (tmp_path / "1.spare").unlink()
    journal = open_small(tmp_path)
    assert journal.log[:] == [(command(1), 1, 1)]
    journal.files.close()


def reuse(descriptor, file):
    """Open a file that reuses `descriptor` after the journal has closed it, as other code in the process might."""
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)
    opened = os.open(file, os.O_RDWR | os.O_CREAT)
    if opened != descriptor:
        os.dup2(opened, descriptor)
        os.close(opened)


def test_nothing_is_written_after_close(tmp_path):
    """A late write could reach another file that has reused the journal's file descriptor."""
    journal = open_small(tmp_path / "j")
    told = []

    def post(*call):
        told.append(call)

    writer = FileWriter(journal.files, post=post, on_failure=print, guard=lambda: None)
    descriptor = journal.files._descriptor
    writer.close()
    reuse(descriptor, tmp_path / "other")
    writer.submit(group_of(1), print)
    os.close(descriptor)
    assert (tmp_path / "other").read_bytes() == b""
    assert told == []


def test_nothing_is_written_after_the_writer_thread_has_exited(tmp_path):
    journal = open_small(tmp_path / "j")
    failures = SimpleQueue()

    def post(call, argument):
        if call == print:
            raise RuntimeError("the loop is closed")
        call(argument)

    writer = FileWriter(journal.files, post=post, on_failure=failures.put, guard=lambda: None)
    descriptor = journal.files._descriptor
    journal.log.add(command(1), 1, 1)
    writer.submit(journal.log.take(), print)
    assert str(failures.get(timeout=DEADLINE_S)) == "the loop is closed"
    writer.close()
    reuse(descriptor, tmp_path / "other")
    writer.submit(group_of(2), print)
    os.close(descriptor)
    assert (tmp_path / "other").read_bytes() == b""
    assert failures.empty()


def test_writer_fails_without_writing_if_its_ownership_check_fails(tmp_path):
    """Another server may have taken over the journal's files."""
    journal = open_small(tmp_path)
    before = state(journal)
    failures = SimpleQueue()
    writer = FileWriter(
        journal.files,
        post=lambda call, argument: call(argument),
        on_failure=failures.put,
        guard=(tmp_path / "nothing").stat,
    )
    journal.log.add(command(1), 1, 1)
    writer.submit(journal.log.take(), pytest.fail)
    assert isinstance(failures.get(timeout=DEADLINE_S), FileNotFoundError)
    writer.close()
    journal = open_small(tmp_path)
    assert state(journal) == before
    journal.files.close()


def group_of(index):
    log = Log([(command(index - 1), index - 1, 1)])
    log.add(command(index), index, 1)
    return log.take()


@pytest.mark.spec("O549")
@pytest.mark.asyncio
async def test_explicit_sync_runs_between_groups_and_is_not_counted_as_one(tmp_path):
    journal = open_small(tmp_path)
    loop = asyncio.get_running_loop()
    writer = FileWriter(journal.files, post=loop.call_soon_threadsafe, on_failure=pytest.fail, guard=lambda: None)
    journal.log.add(command(1), 1, 1)
    writer.sync()
    await written(writer, journal.log)
    writer.sync()
    totals = writer.totals()
    assert (totals.writes, totals.write_s > 0) == (1, True)
    assert len(command(1)) < totals.record_bytes < writer.disk_bytes()
    writer.close()


@pytest.mark.spec("O549")
@pytest.mark.asyncio
async def test_failed_sync_stops_the_writer(tmp_path, monkeypatch):
    """A later fsync could succeed although the data was lost."""
    journal = open_small(tmp_path)
    loop = asyncio.get_running_loop()
    failed = loop.create_future()

    def sync():
        raise SyncFailedError(tmp_path, "planted")

    monkeypatch.setattr(journal.files, "sync", sync)
    writer = FileWriter(
        journal.files,
        post=loop.call_soon_threadsafe,
        on_failure=failed.set_result,
        guard=lambda: None,
    )
    writer.sync()
    assert isinstance(await asyncio.wait_for(failed, DEADLINE_S), SyncFailedError)
    done = []
    journal.log.add(command(1), 1, 1)
    writer.submit(journal.log.take(), done.append)
    writer.close()
    await asyncio.sleep(0)
    assert done == []


def test_a_call_returns_its_result_or_its_error_without_stopping_the_writer(tmp_path):
    journal = open_small(tmp_path)
    failures = []
    writer = FileWriter(
        journal.files, post=lambda call, error: call(error), on_failure=failures.append, guard=lambda: None
    )
    try:
        failed = writer.call(lambda _files: (tmp_path / "missing").stat())
        writer.shrink()
        later = writer.call(lambda files: files.deleted_segments())
        assert isinstance(failed.exception(DEADLINE_S), FileNotFoundError)
        assert not later.result(DEADLINE_S).files
        assert not writer.call(lambda files: files.can_shrink).result(DEADLINE_S)
    finally:
        writer.close()
    assert failures == []
