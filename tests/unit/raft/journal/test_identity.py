"""Covers raft/journal/identity.py: the identity of a journal and the lock on its directory."""

import os
import subprocess
import sys

import pytest

from raft.errors import CorruptionError, IdentityError, JournalInUseError, VersionError
from raft.journal.identity import (
    IDENTITY_FILE,
    JournalIdentity,
    check_identity,
    lock_directory,
    read_identity,
    remove_remnants,
    write_identity,
)
from store.files.fence import Fence

IDENTITY = JournalIdentity(cluster_id="c1", node_id="n1", incarnation="0123456789abcdef" * 2)


def test_identity_round_trips_and_leaves_no_temporary_file(tmp_path):
    assert read_identity(tmp_path) is None
    write_identity(tmp_path, IDENTITY)
    assert read_identity(tmp_path) == IDENTITY
    assert [file.name for file in tmp_path.iterdir()] == [IDENTITY_FILE]


@pytest.mark.parametrize(
    ("cluster_id", "node_id", "text"),
    [
        ("c2", "n1", "has cluster ID 'c1', but this node has 'c2': point the node to its own directory"),
        ("c1", "n2", "has node ID 'n1', but this node has 'n2': point the node to its own directory"),
    ],
)
def test_directory_of_another_node_is_refused_with_both_ids(tmp_path, cluster_id, node_id, text):
    with pytest.raises(IdentityError) as raised:
        check_identity(tmp_path, IDENTITY, cluster_id=cluster_id, node_id=node_id)
    assert str(raised.value) == f"journal directory {tmp_path} {text}"
    assert raised.value.directory == tmp_path


def test_other_format_version_is_refused_with_both_versions(tmp_path):
    write_identity(tmp_path, IDENTITY)
    file = tmp_path / IDENTITY_FILE
    line = file.read_bytes().split(b"\n")[0].replace(b'"format_version": 2', b'"format_version": 3')
    file.write_bytes(line + b"\n" + checksum(line))
    with pytest.raises(VersionError) as raised:
        read_identity(tmp_path)
    assert (raised.value.found, raised.value.supported) == (3, 2)
    assert str(raised.value) == f"{file} has journal format version 3, but this release reads only version 2"


def test_every_changed_byte_is_detected(tmp_path):
    write_identity(tmp_path, IDENTITY)
    file = tmp_path / IDENTITY_FILE
    data = file.read_bytes()
    for at in range(len(data)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]):
            file.write_bytes(damaged)
            with pytest.raises(CorruptionError) as raised:
                read_identity(tmp_path)
            assert raised.value.file == file


@pytest.mark.parametrize(
    "fields",
    [
        {"cluster_id": ""},
        {"node_id": "n" * 1025},
        {"incarnation": "abc"},
        {"incarnation": "G" * 32},
        {"incarnation": "A" * 32},
    ],
)
def test_invalid_ids_and_incarnations_are_refused(fields):
    values = {"cluster_id": "c", "node_id": "n", "incarnation": "0" * 32} | fields
    with pytest.raises(ValueError, match="allowed: "):
        JournalIdentity(**values)


def test_locked_directory_is_refused_until_the_lock_is_released(tmp_path):
    descriptor = lock_directory(tmp_path)
    with pytest.raises(JournalInUseError) as raised:
        lock_directory(tmp_path)
    assert str(raised.value) == f"journal directory {tmp_path} is in use by another process"
    program = (
        "import sys, pathlib; from raft.journal.identity import lock_directory;"
        " lock_directory(pathlib.Path(sys.argv[1]))"
    )
    other = [sys.executable, "-c", program, str(tmp_path)]
    refused = subprocess.run(other, capture_output=True, text=True, timeout=60, check=False)
    assert refused.returncode == 1
    assert "JournalInUseError" in refused.stderr
    os.close(descriptor)
    assert subprocess.run(other, timeout=60, check=False).returncode == 0


def checksum(line: bytes) -> bytes:
    """Return the checksum line of an identity file."""
    import google_crc32c  # noqa: PLC0415

    return f"{google_crc32c.value(line):08x}\n".encode()


@pytest.mark.parametrize("has_segment", [False, True])
def test_remnants_of_a_wipe_are_removed_only_if_no_segment_is_left(tmp_path, has_segment):
    names = {"identity.json", "2.spare", "notes.txt"}
    if has_segment:
        names.add("1.segment")
    for name in names:
        (tmp_path / name).touch()
    remove_remnants(tmp_path, Fence())
    assert {file.name for file in tmp_path.iterdir()} == (names if has_segment else {"notes.txt"})
