"""Covers store/files/random_reads.py and resident.py."""

import errno
import os
import sys
from contextlib import closing
from mmap import PAGESIZE
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from store.files import resident
from store.files.random_reads import RandomReads, requests
from store.files.temporary import SHARED_MEMORY, TemporaryDirectory
from store.files.volume import Mount, mount_of

KIB = 1024


def test_near_ranges_share_a_request_and_large_ones_are_split():
    ranges = [range(64 * KIB, 200 * KIB), range(8 * KIB, 12 * KIB), range(4 * KIB)]
    assert list(requests(ranges)) == [(0, 12 * KIB), (64 * KIB, 128 * KIB), (192 * KIB, 8 * KIB)]


@pytest.fixture(params=["refused", "missing"])
def without_nowait(request, monkeypatch, tmp_path):
    monkeypatch.setattr("store.files.random_reads.mount_of", lambda _: Mount(tmp_path, "overlay", ()))
    if request.param == "refused":
        monkeypatch.setattr("os.preadv", Mock(side_effect=[OSError(errno.EOPNOTSUPP, "")]))
    else:
        monkeypatch.delattr("os.RWF_NOWAIT", raising=False)


@pytest.mark.spec("O970")
@pytest.mark.linux
@pytest.mark.usefixtures("without_nowait")
def test_cached_pages_are_read_without_nonblocking_reads(tmp_path):
    """A hole that nobody has read is not in the page cache, on any file system."""
    data = Random(0).randbytes(3 * PAGESIZE)
    (tmp_path / "file").write_bytes(data)
    os.truncate(tmp_path / "file", 2**24)
    with closing(RandomReads(tmp_path / "file")) as file:
        for offset, size in ((0, len(data)), (5, 1), (PAGESIZE - 1, PAGESIZE + 2)):
            assert file.read_cached(offset, size) == data[offset : offset + size]
        for offset, size in ((0, 2**24), (2**23, 1), (2**24, 1)):
            with pytest.raises(BlockingIOError):
                file.read_cached(offset, size)
    assert str(tmp_path) not in Path("/proc/self/maps").read_text()


@pytest.mark.spec("B75")
@pytest.mark.linux
@pytest.mark.usefixtures("without_nowait")
def test_file_on_a_network_file_system_is_not_mapped(tmp_path, monkeypatch):
    """The NFS client revalidates a file with its server before it maps the file."""
    (tmp_path / "file").write_bytes(b"data")
    monkeypatch.setattr("store.files.random_reads.mount_of", lambda _: Mount(tmp_path, "nfs4", ()))
    with closing(RandomReads(tmp_path / "file")) as file, pytest.raises(BlockingIOError):
        file.read_cached(0, 4)


@pytest.mark.linux
@pytest.mark.usefixtures("without_nowait")
def test_file_in_shared_memory_is_read_without_mincore(monkeypatch):
    """The memory store is there, and systemd's `SystemCallFilter=@system-service` kills a process for that call."""
    monkeypatch.setattr("store.files.random_reads.mount_of", mount_of)
    monkeypatch.setattr("store.files.random_reads.read_resident", Mock(side_effect=AssertionError))
    with TemporaryDirectory("test-random-reads-", SHARED_MEMORY) as directory:
        (directory / "file").write_bytes(b"data")
        with closing(RandomReads(directory / "file")) as file:
            assert file.read_cached(1, 3) == b"ata"


@pytest.mark.linux
@pytest.mark.usefixtures("without_nowait")
def test_without_ctypes_nothing_counts_as_cached(tmp_path, monkeypatch):
    (tmp_path / "file").write_bytes(b"data")
    monkeypatch.setitem(sys.modules, "ctypes", None)
    monkeypatch.setattr(resident, "_library", resident._library.__wrapped__)
    with closing(RandomReads(tmp_path / "file")) as file:
        with pytest.raises(BlockingIOError):
            file.read_cached(0, 4)
        assert file.read(1, 3) == b"ata"
