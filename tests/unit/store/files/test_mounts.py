"""Finding the file system that contains a directory."""

from pathlib import Path

import pytest

from store.files import mounts
from store.files.mounts import mount_of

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
def test_innermost_mount_counts(tmp_path, monkeypatch, directory, point, file_system, is_network, option):
    """O460: also for what does not exist yet; of two on the same point the last one."""
    (tmp_path / "mounts").write_text(TABLE)
    monkeypatch.setattr(mounts, "MOUNTS", tmp_path / "mounts")
    mount = mount_of(Path(directory))
    assert (mount.point, mount.file_system, mount.is_network, mount.local_lock_option) == (
        Path(point),
        file_system,
        is_network,
        option,
    )
