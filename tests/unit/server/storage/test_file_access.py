"""The warning about a data directory on a network file system."""

import pytest

from server.config.model import Options
from server.errors import DataError
from server.storage.file_access import check_shared_storage
from store.files import volume


def options(directory, **others):
    """Return the options for a server that stores its data in `directory`."""
    return Options(store="FILE", dir=str(directory), **others)


@pytest.fixture
def mounted(tmp_path, monkeypatch):
    """Has the test's directory on a file system of its choice."""

    def mount(file_system, options="rw"):
        (tmp_path / "mounts").write_text(f"x / ext4 rw 0 0\ny {tmp_path} {file_system} {options} 0 0\n")
        monkeypatch.setattr(volume, "MOUNTS", tmp_path / "mounts")
        return tmp_path / "data"

    return mount


def test_network_file_system(mounted, caplog):
    """O460: a warning with its kind."""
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


def test_disk(mounted, caplog):
    """Nothing to say, also where the system has no list of mounts."""
    check_shared_storage(options(mounted("ext4", "rw,nolock"), ft_group="g"))
    volume.MOUNTS.unlink()
    check_shared_storage(options(volume.MOUNTS.parent, ft_group="g"))
    assert caplog.records == []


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
def test_locks_that_stay_on_the_machine(mounted, file_system, option):
    """O455: such a share cannot keep a second server out; one server alone may use it."""
    directory = mounted(file_system, f"rw,{option}")
    with pytest.raises(DataError, match=f"is mounted with {option}: other machines cannot see the store.s lock"):
        check_shared_storage(options(directory, ft_group="g"))
    check_shared_storage(options(directory))
