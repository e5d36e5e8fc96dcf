"""Data on a read-only or network file system, or at a relative path that misses the intended volume."""

import errno
import os
from contextlib import nullcontext

import pytest

from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options
from server.errors import DataError
from server.storage.file_access import (
    WORKDIR_VARIABLE,
    check_relative_paths,
    check_shared_storage,
    check_writable,
    explain_access_errors,
)
from store.files import volume


def options(directory, **others):
    """Return the options for a server that stores its data in `directory`."""
    return Options(store="FILE", dir=str(directory), **others)


@pytest.fixture
def mounted(tmp_path, monkeypatch):
    """A function that makes the test's directory appear to be on the given file system."""

    def mount(file_system, options="rw"):
        (tmp_path / "mounts").write_text(f"x / ext4 rw 0 0\ny {tmp_path} {file_system} {options} 0 0\n")
        monkeypatch.setattr(volume, "MOUNTS", tmp_path / "mounts")
        monkeypatch.setattr(volume, "RECOVER_LOST_LOCKS", tmp_path / "recover_lost_locks")
        return tmp_path / "data"

    return mount


@pytest.mark.spec("O460")
def test_network_file_system_gets_a_warning(mounted, caplog):
    directory = mounted("nfs4")
    check_shared_storage(options(directory, ft_group="g"))
    assert [(record.levelname, record.message) for record in caplog.records] == [
        (
            "WARNING",
            (
                f'"{directory}" is on a network file system (nfs4): '
                "the safety of acknowledged messages depends on its locking and fsync"
            ),
        )
    ]


@pytest.mark.spec("O463")
@pytest.mark.parametrize(
    ("file_system", "mount_options", "recover_lost_locks", "reason"),
    [
        ("nfs4", "rw,vers=4.1,hard", "N", ""),
        ("nfs", "rw,vers=4.0,hard", "N", ""),
        ("nfs", "rw,vers=3,hard,mountvers=3", "N", "NFS 3 accepts writes"),
        ("nfs4", "rw,vers=4.2,soft", "N", "the mount option soft,"),
        ("nfs4", "rw,vers=4.2,softerr", "N", "the mount option softerr,"),
        ("nfs4", "rw,vers=4.1,hard", "Y", "nfs.recover_lost_locks"),
        ("cifs", "rw,vers=3.1.1", "N", "cannot fence files on cifs"),
    ],
)
def test_ft_group_is_warned_about_a_mount_that_cannot_fence(
    mounted, caplog, file_system, mount_options, recover_lost_locks, reason
):
    directory = mounted(file_system, mount_options)
    volume.RECOVER_LOST_LOCKS.write_text(f"{recover_lost_locks}\n")
    check_shared_storage(options(directory))
    check_shared_storage(options(directory, ft_group="g"))
    warnings = [message for message in caplog.messages if "former active server" in message]
    assert len(warnings) == bool(reason)
    assert all(reason in message and f'"{directory.parent}"' in message for message in warnings)


def test_local_disk_gets_no_warning(mounted, caplog):
    check_shared_storage(options(mounted("ext4", "rw,nolock"), ft_group="g"))
    volume.MOUNTS.unlink()
    check_shared_storage(options(volume.MOUNTS.parent, ft_group="g"))
    assert caplog.records == []


@pytest.mark.spec("O455")
@pytest.mark.parametrize(
    ("file_system", "option"),
    [
        ("nfs", "local_lock=all"),
        ("nfs", "nolock"),
        ("cifs", "nobrl"),
        ("lustre", "localflock"),
        ("ocfs2", "localflocks"),
    ],
)
def test_ft_group_refuses_a_share_with_local_only_locks(mounted, file_system, option):
    directory = mounted(file_system, f"rw,{option}")
    with pytest.raises(DataError, match=f"is mounted with {option}: other machines cannot see the store.s lock"):
        check_shared_storage(options(directory, ft_group="g"))
    check_shared_storage(options(directory))


@pytest.mark.spec("O260")
def test_relative_path_that_misses_a_volume_is_refused_in_the_default_image(tmp_path, monkeypatch, caplog):
    for name in ("data/used/store", "old"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "old/server.dat").touch()
    points = {"/": "overlay", tmp_path / "tmp": "tmpfs"} | {tmp_path / name: "ext4" for name in ("data", "v", "used")}
    (tmp_path / "mounts").write_text("".join(f"x {point} {kind} rw 0 0\n" for point, kind in points.items()))
    monkeypatch.setattr(volume, "MOUNTS", tmp_path / "mounts")
    monkeypatch.chdir(tmp_path / "data")
    check_relative_paths(options("v"), tmp_path)
    monkeypatch.setenv(WORKDIR_VARIABLE, str(tmp_path / "data"))
    for directory in (".", "data", "data/a", "other", "tmp/a", tmp_path / "v", "used"):
        check_relative_paths(options(directory), tmp_path)
    assert [message.split()[0] for message in caplog.messages] == ['"used"']
    clustered = options("other", cluster=ClusterOptions(log_path="v/log", bootstrap=True), nats_urls=("nats://n:1",))
    for refused, text in ((options("v/a"), 'v/a" is on a'), (options("old"), 'old" holds'), (clustered, 'log" is on')):
        with pytest.raises(DataError, match=text):
            check_relative_paths(refused, tmp_path)


def test_read_only_error_names_the_setting_of_systemd():
    """The unit makes a healthy volume read-only for the server, so mounting it again cannot help."""
    advice = "mount the volume read-write.*systemd.*ReadWritePaths"
    with pytest.raises(DataError, match=advice), explain_access_errors():
        raise OSError(errno.EROFS, "Read-only file system", "/srv/stan/data")


@pytest.mark.spec("O622")
@pytest.mark.parametrize(
    ("name", "is_directory", "reason"),
    [
        ("file", False, ""),
        ("new", False, ""),
        ("new/nested", True, ""),
        ("new/nested", False, "No such file or directory"),
        (".", False, "Is a directory"),
        ("file", True, "Not a directory"),
        ("file/new/nested", True, "Not a directory"),
        ("locked/new", False, "Permission denied"),
        ("locked/new/nested", True, "Permission denied"),
    ],
)
def test_write_errors_are_predicted(name, is_directory, reason, tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    (tmp_path / "locked").mkdir()
    monkeypatch.setattr(os, "access", lambda path, _mode: path.name != "locked")  # no mode would stop root

    with pytest.raises(DataError, match=f"cannot be written: {reason}") if reason else nullcontext():
        check_writable(tmp_path / name, is_directory=is_directory)
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["file", "locked"]
