import errno
import os
from pathlib import Path

import pytest

from store.files import volume
from store.files.volume import SIZELESS, Volume, mount_of, read_volume

MIB = 1024 * 1024

TABLE = """\
/dev/vda / ext4 rw,relatime 0 0
server:/x /srv/a\\040share nfs4 rw,vers=4.2,local_lock=none 0 0
server:/y /srv/old nfs rw,vers=3,nolock 0 0
tmpfs /srv/a\\040share/tmp tmpfs rw 0 0
/dev/vdb /srv/over ext4 rw 0 0
//server/z /srv/over cifs rw 0 0
me@host: /srv/far fuse.sshfs rw 0 0
/dev/sdb /media/stick fuseblk rw 0 0
"""


@pytest.mark.spec("O600")
@pytest.mark.parametrize(
    ("total_mib", "reserve_mib"), [(64, 16), (256, 32), (1024, 64), (4096, 256), (1024**2, 256), (0, 256)]
)
def test_reserved_disk_space_scales_with_the_size_of_the_volume(total_mib, reserve_mib):
    """The server keeps 1/16 of a volume free, within a lower and an upper bound.

    The upper bound also applies to a volume that reports a size of 0.
    """
    assert Volume(total_mib * MIB, 0).reserve_bytes == reserve_mib * MIB


@pytest.mark.spec("O600")
@pytest.mark.parametrize(
    ("blocks", "free", "available", "expected"),
    [
        (0, 0, 0, SIZELESS),
        (0, 50, 50, SIZELESS),
        (1, 1, 1, SIZELESS),
        (-1, -1, -1, SIZELESS),
        (2**64 - 1, 0, 0, SIZELESS),
        (1024, -1, -1, SIZELESS),
        (1024, 2048, 2048, SIZELESS),
        (1024, 1024, 0, SIZELESS),
        (1024, 0, 0, Volume(4 * MIB, 0)),
        (1024, 10, -5, Volume(4 * MIB, 0)),
        (1024, 1024, 1024, Volume(4 * MIB, 4 * MIB)),
    ],
)
def test_implausible_statvfs_values_mean_an_unknown_size(tmp_path, monkeypatch, blocks, free, available, expected):
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((4096, 4096, blocks, free, available, *[0] * 5)))
    assert read_volume(tmp_path) == expected


@pytest.mark.spec("O600")
def test_file_system_without_statvfs_is_assumed_to_have_space(tmp_path, monkeypatch):
    assert read_volume(tmp_path / "deleted" / "data").total_bytes == read_volume(tmp_path).total_bytes
    (tmp_path / "file").touch()
    with pytest.raises(NotADirectoryError):
        read_volume(tmp_path / "file" / "data")

    def statvfs(_):
        raise OSError(errno.ENOSYS, "not implemented")

    monkeypatch.setattr(os, "statvfs", statvfs)
    assert read_volume(tmp_path) == SIZELESS


@pytest.mark.spec("O460")
@pytest.mark.parametrize(
    ("directory", "point", "file_system", "is_network", "option"),
    [
        ("/var/lib/x", "/", "ext4", False, ""),
        ("/srv/a share/data", "/srv/a share", "nfs4", True, ""),
        ("/srv/a share/tmp", "/srv/a share/tmp", "tmpfs", False, ""),
        ("/srv/old", "/srv/old", "nfs", True, "nolock"),
        ("/srv/older", "/", "ext4", False, ""),
        ("/srv/over/x", "/srv/over", "cifs", True, ""),
        ("/srv/far", "/srv/far", "fuse.sshfs", True, ""),
        ("/media/stick", "/media/stick", "fuseblk", False, ""),
    ],
)
def test_innermost_and_latest_mount_is_found(tmp_path, monkeypatch, directory, point, file_system, is_network, option):
    (tmp_path / "mounts").write_text(TABLE)
    monkeypatch.setattr(volume, "MOUNTS", tmp_path / "mounts")
    mount = mount_of(Path(directory))
    assert (mount.point, mount.file_system, mount.is_network, mount.local_lock_option) == (
        Path(point),
        file_system,
        is_network,
        option,
    )
