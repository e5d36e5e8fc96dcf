"""Covers store/files/random_reads.py."""

import errno
from contextlib import closing
from unittest.mock import Mock

import pytest

from store.files.random_reads import RandomReads, requests

KIB = 1024


def test_near_ranges_share_a_request_and_large_ones_are_split():
    ranges = [range(64 * KIB, 200 * KIB), range(8 * KIB, 12 * KIB), range(4 * KIB)]
    assert list(requests(ranges)) == [(0, 12 * KIB), (64 * KIB, 128 * KIB), (192 * KIB, 8 * KIB)]


@pytest.mark.linux
@pytest.mark.parametrize(("file_system", "flags"), [("tmpfs", [8, 0, 0]), ("nfs", [8])])
def test_without_nonblocking_reads_only_a_tmpfs_is_read_at_once(tmp_path, monkeypatch, file_system, flags):
    (tmp_path / "file").write_bytes(b"data")
    monkeypatch.setattr("os.preadv", read := Mock(side_effect=[OSError(errno.EOPNOTSUPP, ""), 1, 1]))
    monkeypatch.setattr("store.files.random_reads.mount_of", lambda _: Mock(file_system=file_system))
    with closing(RandomReads(tmp_path / "file")) as file:
        for _ in range(2):
            with pytest.raises(BlockingIOError):  # a short read is a miss too
                file.read_cached(0, 4)
        assert file.read(1, 3) == b"ata"
    assert [call.args[3] for call in read.call_args_list] == flags
