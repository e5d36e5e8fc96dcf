"""Covers server/runtime/ports_file.py."""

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


@pytest.mark.parametrize(
    ("monitoring", "text"),
    [
        (MONITORING, '{"nats":["nats://127.0.0.1:4222","nats://[::1]:4222"],"monitoring":["http://127.0.0.1:8222"]}'),
        ([], '{"nats":["nats://127.0.0.1:4222","nats://[::1]:4222"]}'),
    ],
)
def test_name_and_content(file: PortsFile, tmp_path: Path, monitoring: list[str], text: str) -> None:
    """Our program's name and process id; the JSON that nats-server writes, without a kind that is not served (O121)."""
    file.write(nats=NATS, monitoring=monitoring)
    assert (tmp_path / "nats-streaming-server_4711.ports").read_text() == text
    assert parse_ports(text) == ChildPorts(4222, 8222 if monitoring else 0)


@pytest.mark.parametrize(("mask", "mode"), [(0o022, 0o644), (0o077, 0o600)])
def test_mode(file: PortsFile, mask: int, mode: int) -> None:
    """Readable for all, unless the operator's umask says otherwise (O121)."""
    before = os.umask(mask)
    try:
        file.write(nats=NATS, monitoring=[])
    finally:
        os.umask(before)
    assert stat.S_IMODE(file.path.stat().st_mode) == mode


def test_file_is_replaced_in_one_step(file: PortsFile, tmp_path: Path) -> None:
    """A reader that has opened the old file can finish it, and no other file is left in the directory."""
    file.write(nats=NATS, monitoring=MONITORING)
    with file.path.open() as reader:
        before = file.path.read_text()
        file.write(nats=["nats://127.0.0.1:5"], monitoring=[])
        assert reader.read() == before
    assert file.path.read_text() == '{"nats":["nats://127.0.0.1:5"]}'
    assert list(tmp_path.iterdir()) == [file.path]


def test_left_over_files_are_replaced(file: PortsFile, tmp_path: Path) -> None:
    """Files of a killed process with the same PID are replaced, and a planted link is not followed."""
    other = tmp_path / "other"
    other.write_text("untouched")
    file.path.write_text("old")
    file.path.with_name(file.path.name + ".tmp").symlink_to(other)
    file.write(nats=NATS, monitoring=[])
    assert parse_ports(file.path.read_text()) == ChildPorts(4222)
    assert other.read_text() == "untouched"
    assert sorted(tmp_path.iterdir()) == sorted([file.path, other])


def test_files_of_killed_servers_are_removed(tmp_path: Path) -> None:
    """Not those of servers that live, with a lock or, in earlier versions, only a process; nor anything else."""
    dead, living, other = (
        PortsFile(str(tmp_path), 1 << 30),
        PortsFile(str(tmp_path), (1 << 30) + 1),
        tmp_path / "x.ports",
    )
    earlier = tmp_path / f"nats-streaming-server_{os.getpid()}.ports"
    for path in (dead.path, earlier, other):
        path.write_text("{}")
    living.write(nats=NATS, monitoring=[])
    living.write(nats=NATS, monitoring=MONITORING)
    assert sorted(tmp_path.iterdir()) == sorted([living.path, earlier, other])
    new = PortsFile(str(tmp_path), 4711)
    new.write(nats=NATS, monitoring=[])
    assert sorted(tmp_path.iterdir()) == sorted([living.path, new.path, earlier, other])
    new.remove()
    living.remove()
    assert sorted(tmp_path.iterdir()) == sorted([earlier, other])


def test_file_is_removed(file: PortsFile, tmp_path: Path) -> None:
    """The file is removed at exit (O121), and it is harmless if it is already gone."""
    file.write(nats=NATS, monitoring=[])
    file.remove()
    assert list(tmp_path.iterdir()) == []
    file.remove()
    file.write(nats=NATS, monitoring=[])
    file.path.unlink()
    file.remove()


def test_what_was_not_written_is_not_removed(file: PortsFile) -> None:
    """A start that failed early leaves others' files alone."""
    file.path.write_text("other")
    file.remove()
    assert file.path.read_text() == "other"


def test_missing_folder_is_named(tmp_path: Path) -> None:
    """The text names file and reason, the attributes the option and what is allowed (O121)."""
    folder = tmp_path / "missing"
    with pytest.raises(OptionError) as caught:
        PortsFile(str(folder), 4711).write(nats=NATS, monitoring=[])
    path = folder / "nats-streaming-server_4711.ports"
    assert str(caught.value) == f"ports file {path} cannot be written: no such file or directory"
    assert caught.value.option == "--ports_file_dir"


def test_name_that_is_taken_by_a_folder(file: PortsFile, tmp_path: Path) -> None:
    """No draft is left when the last step fails."""
    file.path.mkdir()
    with pytest.raises(OptionError, match=r"cannot be written: is a directory$"):
        file.write(nats=NATS, monitoring=[])
    assert list(tmp_path.iterdir()) == [file.path]


def test_file_that_cannot_be_removed(file: PortsFile) -> None:
    """The text names file and reason."""
    file.write(nats=NATS, monitoring=[])
    file.path.unlink()
    file.path.mkdir()
    with pytest.raises(OptionError, match=r"4711\.ports cannot be removed: "):
        file.remove()
