"""The attribution of a node's files, compared with `du`."""

import os
from collections import Counter
from pathlib import Path

import pytest

from server.storage.space.footprint import DiskPurpose, measure
from tests.support.disks.volumes import du

UNIT = 256 * 1024


@pytest.mark.spec("O990")
@pytest.mark.linux
@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "journal", "roots"),
    [
        ("data", "data/journal", ["data"]),
        ("data", "data/log/id", ["data"]),
        ("data", "log/id", ["data", "log/id"]),
        ("data/stan..data", "log/id/stan..data", ["data", "log/id"]),
    ],
)
def test_parts_add_up_to_du(tmp_path: Path, data: str, journal: str, roots: list[str]) -> None:
    """Holes and links are counted as `du` counts them."""
    files = {
        f"{data}/store/data.mdb": DiskPurpose.MESSAGES,
        f"{data}/store/compact.mdb": DiskPurpose.COPIES,
        f"{data}/snapshots/incoming/1/data.mdb": DiskPurpose.COPIES,
        f"{data}/damaged.1/store/data.mdb": DiskPurpose.SET_ASIDE,
        f"{data}/diverged.2/store/data.mdb": DiskPurpose.SET_ASIDE,
        f"{data}/archive/damaged.1/msgs.1.dat.bak": DiskPurpose.ARCHIVE,
        f"{data}/jetstream/jetstream/$G/streams/s/msgs/1.blk": DiskPurpose.STREAMS,
        f"{journal}/1.segment": DiskPurpose.JOURNAL,
        f"{journal}/2.leftover": DiskPurpose.SET_ASIDE,
        f"{journal}/damaged.1/id/1.segment": DiskPurpose.SET_ASIDE,
        f"{journal.removesuffix('stan..data')}/raft.log": DiskPurpose.ORIGINAL,
        "data/orders/msgs.1.dat": DiskPurpose.ORIGINAL,
        "data/core": DiskPurpose.OTHER,
    }
    for name in files:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(os.urandom(UNIT))
        os.truncate(tmp_path / name, 3 * UNIT)
    os.link(tmp_path / "data/core", tmp_path / "data/core.1")
    os.link(tmp_path / data / "store/data.mdb", tmp_path / "data/kept")
    (tmp_path / "data/loop").symlink_to(tmp_path)
    (found,), error = measure(tmp_path / data, tmp_path / journal, tmp_path / data / "jetstream")
    assert (found.directories, error) == ([str(tmp_path / root) for root in roots], "")
    parts = {**found.parts, DiskPurpose.MESSAGES: found.store_bytes}
    assert sum(parts.values()) == pytest.approx(du(*found.directories), abs=1023)
    assert {part: size // UNIT for part, size in parts.items()} == Counter(files.values())


def test_unreadable_directory_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert measure(None, tmp_path / "file/log", None) == ([], f"{tmp_path}/file/log: Not a directory")
