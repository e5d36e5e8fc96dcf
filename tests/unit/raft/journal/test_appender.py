"""Direct I/O leaves the same bytes in a segment as the page cache, and falls back to it where it is refused."""

import errno
import fcntl
import os
import random

import pytest

from raft.journal import appender
from raft.journal.appender import PAGE_BYTES, Appender
from raft.journal.reader import read_last_index
from tests.unit.raft.journal.journals import append, command, open_small

STAGING_BYTES = 4 * PAGE_BYTES


class Disk:
    """Simulates a file system's support for direct I/O, so that the tests behave alike on every file system."""

    def __init__(self, monkeypatch, *, accepts_flag=True, accepted_writes=10**9, error=errno.EINVAL):
        self.is_direct, self.direct_writes = False, []
        pwritev = os.pwritev

        def set_direct(_descriptor, *, is_direct):
            self.is_direct = is_direct and accepts_flag
            return accepts_flag

        def write(descriptor, buffers, offset):
            if self.is_direct:
                (pages,) = buffers
                assert offset % PAGE_BYTES == len(pages) % PAGE_BYTES == 0
                if len(self.direct_writes) == accepted_writes:
                    raise OSError(error, os.strerror(error))
                self.direct_writes.append((offset, bytes(pages)))
            return pwritev(descriptor, buffers, offset)

        monkeypatch.setattr(appender, "STAGING_BYTES", STAGING_BYTES)
        monkeypatch.setattr(appender, "set_direct", set_direct)
        monkeypatch.setattr(os, "pwritev", write)


@pytest.mark.parametrize(
    "options", [{}, {"accepts_flag": False}, *({"accepted_writes": count} for count in range(8))], ids=str
)
def test_append_never_changes_the_bytes_of_earlier_frames(tmp_path, monkeypatch, options):
    """Direct I/O rewrites whole pages, so earlier bytes must be repeated exactly for a torn write to be safe."""
    disk, chance, file = Disk(monkeypatch, **options), random.Random(1), tmp_path / "segment"
    expected = chance.randbytes(PAGE_BYTES + 512)
    file.write_bytes(expected)
    with file.open("r+b") as opened:
        writer = Appender(may_be_direct=True)
        writer.start(opened.fileno(), len(expected))
        for sectors in (1, 70, 1, 31, 32, 8, 33, *(chance.randrange(1, 12) for _ in range(30))):
            frame = chance.randbytes(512 * sectors)
            cut, known = chance.randrange(len(frame)), len(disk.direct_writes)
            writer.append([frame[:cut], frame[cut:], b""], len(frame))
            expected += frame
            padded = expected + bytes(PAGE_BYTES)
            assert all(data == padded[at : at + len(data)] for at, data in disk.direct_writes[known:])
            assert padded.startswith(file.read_bytes())
            assert file.stat().st_size >= len(expected)
    assert writer.is_direct == disk.is_direct == (not options)


def test_write_without_fsync_covers_each_new_page_completely(tmp_path):
    """The kernel would otherwise read the page, which costs more disk operations than all the writes."""
    file, expected = tmp_path / "segment", b""
    file.write_bytes(b"o" * 4 * PAGE_BYTES)
    with file.open("r+b") as opened:
        writer = Appender(may_be_direct=False, fills_pages=True)
        writer.start(opened.fileno(), 0)
        for size in (512, 512, 3072, 4608, 4096):
            writer.append([b"n" * size], size)
            expected += b"n" * size
            assert file.read_bytes().rstrip(b"o") == expected + bytes(-len(expected) % PAGE_BYTES)


def test_other_errors_are_not_retried(tmp_path, monkeypatch):
    Disk(monkeypatch, accepted_writes=0, error=errno.EIO)
    with (tmp_path / "segment").open("w+b") as opened:
        writer = Appender(may_be_direct=True)
        writer.start(opened.fileno(), 0)
        with pytest.raises(OSError, match=os.strerror(errno.EIO)):
            writer.append([b"x" * 512], 512)
        assert opened.read() == b""


@pytest.mark.parametrize("is_synced", [True, False])
@pytest.mark.linux
def test_reader_of_an_open_journal_sees_every_write(tmp_path, is_synced):
    """The page cache must not hide direct I/O writes, even across preallocation, restarts and new segment files."""
    for first in (1, 21, 41):
        journal = open_small(tmp_path, segment_bytes=16 * PAGE_BYTES, is_synced=is_synced)
        assert is_synced or not fcntl.fcntl(journal.files._descriptor, fcntl.F_GETFL) & os.O_DIRECT
        for index in range(first, first + 20):
            append(journal, index, index, size=index * 90)
            if index % 7 == 0:
                journal.files.prepare()
            assert read_last_index(tmp_path) == index
        journal.files.close()
    journal = open_small(tmp_path, segment_bytes=16 * PAGE_BYTES)
    assert journal.log[:] == [(command(index, 1, index * 90), index, 1) for index in range(1, 61)]
    assert journal.torn_bytes == 0
    journal.files.close()


def test_preallocation_continues_at_a_page_boundary(tmp_path):
    """Otherwise each step would read a page, and publishes would wait behind the reads of old messages."""
    journal = open_small(tmp_path, segment_bytes=1024 * PAGE_BYTES)
    append(journal, 1, 1, size=PAGE_BYTES)
    journal.files.prepare()
    active = journal.files._active
    journal.files.close()
    assert active.allocated > active.end
    assert active.end % PAGE_BYTES > active.allocated % PAGE_BYTES == 0
