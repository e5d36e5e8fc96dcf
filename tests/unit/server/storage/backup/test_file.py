"""The backup file format: incomplete or foreign files are refused."""

import bz2
import gzip
import io
import lzma
from random import Random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from server.errors import BackupError
from server.storage.backup.file import SIZES, TRAILER_BYTES
from server.storage.backup.verify import verify
from store.lmdb.compression import load_zstd
from tests.support.stores.backup_files import read_backup
from tests.unit.server.storage.backup.backups import INDEX, SOURCE, TERM, make_backup


@pytest.fixture(scope="module", params=[1, 2])
def backup(request, tmp_path_factory):
    """An intact backup file of each format."""
    return make_backup(tmp_path_factory.mktemp("backup"), version=request.param)


def test_verify_reports_the_contents_and_leaves_the_file_unchanged(backup):
    before = backup.read_bytes()
    found = verify(backup)
    assert (found.cluster_id, found.node_id, found.index, found.term) == ("test-cluster", SOURCE.node_id, INDEX, TERM)
    assert (found.channels, found.messages, found.clients, found.subscriptions) == (1, 30, 1, 1)
    assert found.created == "2026-01-02T03:04:05Z"
    copy = io.BytesIO()
    manifest = read_backup(backup, copy)
    assert copy.getvalue() == before[: manifest.data_bytes]
    assert backup.read_bytes() == before


@settings(max_examples=80, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(data=st.data())
def test_any_corruption_truncation_or_extension_is_refused(backup, tmp_path, data):
    content = bytearray(backup.read_bytes())
    size = len(content)
    place = st.integers(0, size - 1) | st.integers(size - TRAILER_BYTES - 200, size - 1)
    at = data.draw(place)
    match data.draw(st.sampled_from(("flip", "cut", "more", "hole"))):
        case "flip":
            content[at] ^= 1 << data.draw(st.integers(0, 7))
        case "cut":
            del content[at:]
        case "more":
            content += data.draw(st.binary(min_size=1, max_size=50))
        case "hole":
            del content[at : at + data.draw(st.integers(1, 5000))]
    file = tmp_path / "damaged"
    file.write_bytes(content)
    with pytest.raises(BackupError, match=r"damaged.*expected .*, found "):
        verify(file)


def test_corruption_of_any_manifest_or_trailer_byte_is_detected(backup, tmp_path):
    content = backup.read_bytes()
    file = tmp_path / "damaged"
    for at in range(len(content) - TRAILER_BYTES - 150, len(content)):
        file.write_bytes(content[:at] + bytes([content[at] ^ 0x20]) + content[at + 1 :])
        with pytest.raises(BackupError):
            read_backup(file)


@pytest.mark.parametrize("program", ["gzip", "zstd", "xz", "bzip2"])
def test_compressed_backup_is_refused_with_advice(backup, program):
    module = {"gzip": gzip, "zstd": load_zstd(), "xz": lzma, "bzip2": bz2}[program]
    with pytest.raises(BackupError, match=f"expected a backup, found {program} data: decompress it first"):
        verify(io.BytesIO(module.compress(backup.read_bytes())))


def test_backup_of_a_newer_release_is_reported_as_such(backup, tmp_path):
    content = backup.read_bytes()
    at = len(content) - TRAILER_BYTES
    length, _ = SIZES.unpack_from(content, at)
    newer = tmp_path / "newer"
    newer.write_bytes(content[:at] + SIZES.pack(length, 3) + content[at + SIZES.size :])
    with pytest.raises(
        BackupError, match="expected format version 1 or 2, found version 3: it was created by another release"
    ):
        verify(newer)


@pytest.mark.parametrize("content", [b"", b"x", b"some text\n" * 100, Random(1).randbytes(5000)])
def test_foreign_file_is_reported_as_not_a_backup(tmp_path, content):
    file = tmp_path / "foreign"
    file.write_bytes(content)
    with pytest.raises(BackupError, match=r"end of a backup, found [a-z ]+: the file is not a backup"):
        verify(file)
