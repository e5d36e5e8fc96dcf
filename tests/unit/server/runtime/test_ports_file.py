"""The file in which the server publishes its ports (`--ports_file_dir`)."""

import os
import stat
from pathlib import Path

import pytest

from server.errors import OptionError
from server.nats.embedded.readiness import ChildPorts, parse_ports
from server.runtime.ports_file import PortsFile

NATS = ["nats://127.0.0.1:4222", "nats://[::1]:4222"]
MONITORING = ["http://127.0.0.1:8222"]


@pytest.fixture
def file(tmp_path: Path) -> PortsFile:
    """Return the ports file for process ID 4711."""
    return PortsFile(str(tmp_path), 4711)


@pytest.mark.spec("O121")
@pytest.mark.parametrize(
    ("monitoring", "text"),
    [
        (MONITORING, '{"nats":["nats://127.0.0.1:4222","nats://[::1]:4222"],"monitoring":["http://127.0.0.1:8222"]}'),
        ([], '{"nats":["nats://127.0.0.1:4222","nats://[::1]:4222"]}'),
    ],
)
def test_name_has_the_pid_and_content_has_the_nats_server_format(
    file: PortsFile, tmp_path: Path, monitoring: list[str], text: str
) -> None:
    file.write(nats=NATS, monitoring=monitoring)
    assert (tmp_path / "nats-streaming-server_4711.ports").read_text() == text
    assert parse_ports(text, logged_port=0) == ChildPorts(4222, 8222 if monitoring else 0)


@pytest.mark.spec("O121")
@pytest.mark.parametrize(("mask", "mode"), [(0o022, 0o644), (0o077, 0o600)])
def test_file_is_world_readable_subject_to_the_umask(file: PortsFile, mask: int, mode: int) -> None:
    before = os.umask(mask)
    try:
        file.write(nats=NATS, monitoring=[])
    finally:
        os.umask(before)
    assert stat.S_IMODE(file.path.stat().st_mode) == mode


def test_file_is_replaced_atomically(file: PortsFile, tmp_path: Path) -> None:
    file.write(nats=NATS, monitoring=MONITORING)
    with file.path.open() as reader:
        before = file.path.read_text()
        file.write(nats=["nats://127.0.0.1:5"], monitoring=[])
        assert reader.read() == before
    assert file.path.read_text() == '{"nats":["nats://127.0.0.1:5"]}'
    assert list(tmp_path.iterdir()) == [file.path]


def test_leftover_files_are_replaced_without_following_links(file: PortsFile, tmp_path: Path) -> None:
    other = tmp_path / "other"
    other.write_text("untouched")
    file.path.write_text("old")
    file.path.with_name(file.path.name + ".tmp").symlink_to(other)
    file.write(nats=NATS, monitoring=[])
    assert parse_ports(file.path.read_text(), logged_port=0) == ChildPorts(4222)
    assert other.read_text() == "untouched"
    assert sorted(tmp_path.iterdir()) == sorted([file.path, other])


@pytest.mark.linux
def test_only_files_of_dead_servers_are_removed(tmp_path: Path) -> None:
    dead, living, other = (
        PortsFile(str(tmp_path), 1 << 30),
        PortsFile(str(tmp_path), (1 << 30) + 1),
        tmp_path / "x.ports",
    )
    reused_pid = PortsFile(str(tmp_path), os.getpid())
    for path in (dead.path, reused_pid.path, other):
        path.write_text("{}")
    living.write(nats=NATS, monitoring=[])
    living.write(nats=NATS, monitoring=MONITORING)
    assert sorted(tmp_path.iterdir()) == sorted([living.path, other])
    new = PortsFile(str(tmp_path), 4711)
    new.write(nats=NATS, monitoring=[])
    assert sorted(tmp_path.iterdir()) == sorted([living.path, new.path, other])
    new.remove()
    living.remove()
    assert sorted(tmp_path.iterdir()) == sorted([other])


@pytest.mark.spec("O121")
def test_remove_deletes_the_file_and_tolerates_its_absence(file: PortsFile, tmp_path: Path) -> None:
    file.write(nats=NATS, monitoring=[])
    file.remove()
    assert list(tmp_path.iterdir()) == []
    file.remove()
    file.write(nats=NATS, monitoring=[])
    file.path.unlink()
    file.remove()


def test_file_that_this_process_did_not_write_is_not_removed(file: PortsFile) -> None:
    file.path.write_text("other")
    file.remove()
    assert file.path.read_text() == "other"


@pytest.mark.spec("O121")
def test_missing_directory_is_reported(tmp_path: Path) -> None:
    folder = tmp_path / "missing"
    with pytest.raises(OptionError) as caught:
        PortsFile(str(folder), 4711).write(nats=NATS, monitoring=[])
    path = folder / "nats-streaming-server_4711.ports"
    assert str(caught.value) == f"ports file {path} cannot be written: no such file or directory"
    assert caught.value.option == "--ports_file_dir"


def test_failed_rename_leaves_no_temporary_file(file: PortsFile, tmp_path: Path) -> None:
    file.path.mkdir()
    with pytest.raises(OptionError, match=r"cannot be written: is a directory$"):
        file.write(nats=NATS, monitoring=[])
    assert list(tmp_path.iterdir()) == [file.path]


def test_failed_removal_is_reported(file: PortsFile) -> None:
    file.write(nats=NATS, monitoring=[])
    file.path.unlink()
    file.path.mkdir()
    with pytest.raises(OptionError, match=r"4711\.ports cannot be removed: "):
        file.remove()
