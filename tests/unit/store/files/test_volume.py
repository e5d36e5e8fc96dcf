"""Covers store/files/volume.py."""

import errno

import pytest

from store.files.volume import Volume, check_free_space, read_volume

MIB = 1024 * 1024


@pytest.mark.parametrize(
    ("total_mib", "reserve_mib"), [(64, 16), (256, 32), (1024, 64), (4096, 256), (1024**2, 256), (0, 256)]
)
def test_reserve_follows_the_volume(total_mib, reserve_mib):
    """O600: a volume that reports no size counts as a large one."""
    assert Volume(total_mib * MIB, 0).reserve_bytes == reserve_mib * MIB


def test_file_that_does_not_fit_is_refused(tmp_path):
    """O604: the error names the directory and both sizes."""
    check_free_space(tmp_path, 1)
    with pytest.raises(OSError, match=r"\d+ bytes are needed, \d+ are free") as raised:
        check_free_space(tmp_path, read_volume(tmp_path).total_bytes)
    assert (raised.value.errno, raised.value.filename) == (errno.ENOSPC, str(tmp_path))
