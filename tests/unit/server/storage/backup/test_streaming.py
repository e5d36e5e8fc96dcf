"""Backups and restores through pipes, and on volumes with little space."""

import io
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import lmdb
import pytest

from server.errors import BackupError, DataError
from server.storage.backup import output
from server.storage.backup.create import check_backup_room
from server.storage.backup.file import CHUNK_BYTES, BackupReader, Manifest
from server.storage.backup.output import free_bytes_floor
from server.storage.backup.restore import restore
from server.storage.backup.salvage import back_up_survivor
from server.storage.backup.verify import verify
from server.storage.directory.location import find_data_paths
from store.errors import CorruptionError
from store.files import room
from store.files.directory import DataDirectory
from store.files.room import NoRoomError
from store.files.volume import Volume
from store.lmdb import environment
from store.lmdb.snapshots.conversion import compact
from store.lmdb.snapshots.live import UnprotectedReadError
from tests.support.stores.backup_files import seal
from tests.unit.server.storage.backup import backups
from tests.unit.store.builders import messages

MIB = 1024 * 1024


class Pipe(io.BytesIO):
    """A stream whose size is unknown to its reader."""

    def seekable(self):
        return False


@pytest.fixture
def data(tmp_path, monkeypatch):
    """A data directory with 3 MB in 60 messages. Its backup is `backup`."""
    machine = backups.machine()
    for seq in range(31, 61):
        machine.publish(1, messages(seq, 1, size=100_000))
    monkeypatch.setattr(backups, "machine", lambda: machine)
    restore(backups.make_backup(tmp_path), tmp_path / "data")
    return tmp_path / "data"


def set_free(monkeypatch, mib):
    """Simulate a volume whose reserve is 32 MiB."""
    for module in (room, output):
        monkeypatch.setattr(module, "read_volume", lambda _: Volume(512 * MIB, mib * MIB))


@pytest.mark.spec("O663")
def test_backup_is_piped_into_a_restore_without_temporary_files(data, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.mkdtemp", None)
    reading, writing = os.pipe()
    os.set_blocking(writing, False)

    def back_up():
        with io.FileIO(writing, "w") as stream:
            return backups.back_up(data, stream)

    with ThreadPoolExecutor() as pool, os.fdopen(reading, "rb") as stream:
        made = pool.submit(back_up)
        restore(stream, tmp_path / "restored")
    assert verify(tmp_path / "restored").messages == made.result().messages == 60


@pytest.mark.spec("O1021")
def test_stream_is_verified_without_temporary_files(data, tmp_path, monkeypatch):
    monkeypatch.setattr("server.storage.backup.source.TemporaryDirectory", None)
    content = (tmp_path / "backup").read_bytes()
    assert verify(Pipe(content)).messages == 60
    assert restore(Pipe(content), data.with_name("new"), dry_run=True).index == backups.INDEX


@pytest.mark.spec("O1021")
def test_stream_of_format_1_is_verified_and_restored(tmp_path):
    content = backups.make_backup(tmp_path, version=1).read_bytes()
    restore(Pipe(content), tmp_path / "data", dry_run=True)
    restore(Pipe(content), tmp_path / "data")
    assert verify(Pipe(content)).messages == verify(tmp_path / "data").messages == 30


@pytest.mark.spec("O664")
def test_damage_long_before_the_trailer_is_reported_as_that_of_the_backup(data, tmp_path):
    """The bytes cover the start, the sizes, keys and values of the first records, and a block."""
    intact = (tmp_path / "backup").read_bytes()
    for at in (*range(40), *range(40, 600, 13), MIB):
        content = bytearray(intact)
        content[at] ^= 0x80
        with pytest.raises(BackupError, match="expected checksum"):
            restore(Pipe(content), data.with_name("new"))
        assert not data.with_name("new").exists()


@pytest.mark.spec("O666")
def test_restore_stops_when_the_volume_fills(data, tmp_path, monkeypatch):
    def begin(_description, _total):
        return lambda _: set_free(monkeypatch, 0)

    with pytest.raises(NoRoomError):
        restore(tmp_path / "backup", data.with_name("new"), begin=begin)
    assert not data.with_name("new").exists()


@pytest.mark.spec("O664")
def test_output_of_a_failed_backup_does_not_restore(data, tmp_path):
    file, stream = data / "store" / "data.mdb", Pipe()
    file.write_bytes(file.read_bytes().replace(bytes([60]) * 400, bytes(400), 1))
    with pytest.raises(CorruptionError, match="sequence 60"):
        backups.back_up(data, stream)
    assert stream.tell() > MIB
    with pytest.raises(BackupError, match="truncated"):
        restore(Pipe(stream.getvalue()), tmp_path / "new" / "data")
    assert not (tmp_path / "new").exists()


@pytest.mark.spec("O664")
@pytest.mark.parametrize("size", [0, *(2 * CHUNK_BYTES + extra for extra in (-400, -175, -100, 0, 70_000))])
def test_stream_is_accepted_only_whole_wherever_its_chunks_end(tmp_path, size):
    file, content = tmp_path / "backup", os.urandom(size)
    manifest = Manifest(cluster_id="c", node_id="n", index=1, term=1, created="", data_bytes=size)
    file.write_bytes(content)
    seal(file, manifest)
    reader = BackupReader(Pipe(file.read_bytes()), "pipe")
    assert b"".join(reader.chunks()) == content
    assert reader.manifest == manifest
    for end in (0, size // 2, size, -20, -1):
        with pytest.raises(BackupError):
            list(BackupReader(Pipe(file.read_bytes()[:end]), "pipe").chunks())


@pytest.mark.spec("O665")
def test_stalled_backup_ends_when_the_volume_fills(data, monkeypatch):
    released, writers = threading.Event(), []

    class Stalled(Pipe):
        def write(self, chunk):
            writers.append(threading.current_thread())
            set_free(monkeypatch, 60)
            released.wait()
            return len(chunk)

    set_free(monkeypatch, 200)
    lock = DataDirectory(data)
    try:
        with pytest.raises(DataError, match="has fallen to 60 MiB"):
            backups.back_up(data, Stalled())
        set_free(monkeypatch, 1)  # a volume that is already full can be backed up
        assert backups.back_up(data, Pipe()).messages == 60
    finally:
        lock.unlock()
        released.set()
        writers[0].join()


@pytest.mark.spec("O665")
@pytest.mark.parametrize(("free", "own", "floor"), [(400, 0, 64), (400, 360, 28), (20, 0, 18), (10, 0, 5), (0, 0, 0)])
def test_floor_leaves_a_margin_for_both_the_server_and_the_backup(free, own, floor):
    assert free_bytes_floor(Volume(512 * MIB, free * MIB), own * MIB) == floor * MIB


@pytest.mark.spec("O666")
def test_backup_leaves_the_reserve_only_on_the_volume_of_a_running_server(data, tmp_path, monkeypatch):
    set_free(monkeypatch, 42)
    backups.back_up(data, tmp_path / "new")
    monkeypatch.setattr(output, "is_in_use", lambda _: True)
    with io.FileIO(tmp_path / "redirected", "w") as redirected:
        for target in (tmp_path / "new", redirected):
            with pytest.raises(NoRoomError, match=r"the backup needs [34] MiB and must leave 40 MiB"):
                check_backup_room(find_data_paths(data), target)
            with pytest.raises(NoRoomError):
                backups.back_up(data, target)
        assert not redirected.tell()
    monkeypatch.setattr(output, "_is_on_volume_of", lambda *_: False)
    set_free(monkeypatch, 4)
    backups.back_up(data, tmp_path / "new")


@pytest.mark.spec("O666")
@pytest.mark.parametrize("dry_run", [False, True])
def test_restore_knows_its_need_from_the_start_of_a_stream(data, tmp_path, monkeypatch, dry_run):
    set_free(monkeypatch, 42)
    monkeypatch.setattr("server.storage.backup.restore.is_served", lambda _: False)
    restore(tmp_path / "backup", data.with_name("alone"), dry_run=dry_run)
    monkeypatch.setattr("server.storage.backup.restore.is_served", lambda _: True)
    stream = Pipe((tmp_path / "backup").read_bytes())
    with pytest.raises(NoRoomError, match=r"the restore needs [34] MiB"):
        restore(stream, data.with_name("new"), dry_run=dry_run)
    assert stream.tell() == CHUNK_BYTES


@pytest.mark.spec("O666")
def test_survivor_needs_room_for_one_copy(data, monkeypatch):
    set_free(monkeypatch, 2)
    with pytest.raises(NoRoomError):
        back_up_survivor(data, Pipe())
    set_free(monkeypatch, 5)
    assert back_up_survivor(data, Pipe()).messages == 60


def test_only_a_backup_to_a_file_starts_again_after_a_takeover(data, tmp_path):
    def begin(_description, total):
        if total and takeovers:
            takeovers.pop()
            (data / "store" / "lock.mdb").unlink()
            (data / "store" / "lock.mdb").touch()
        return lambda _: None

    takeovers = [1, 2]
    with pytest.raises(UnprotectedReadError):
        backups.back_up(data, Pipe(), begin=begin)
    assert backups.back_up(data, tmp_path / "new", begin=begin) == verify(tmp_path / "new")


def test_store_of_the_newer_engine_is_backed_up(data, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(environment, "ENGINE", 1)
        compact(data / "store", is_synced=False, check_room=lambda _size: None)
    with lmdb.open(str(data / "store"), readonly=True) as handle:
        assert handle.lib_version()[0] == 1
    file, stream = data / "store" / "data.mdb", Pipe()
    backups.back_up(data, stream)
    assert verify(Pipe(stream.getvalue())).messages == 60
    file.write_bytes(file.read_bytes().replace(bytes([60]) * 400, bytes(400), 1))
    with pytest.raises(CorruptionError, match=str(file)):
        backups.back_up(data, Pipe())
