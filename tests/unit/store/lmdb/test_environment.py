"""Opening the LMDB environment: identity, format and damaged files."""

import os
import shutil
import threading

import lmdb
import pytest

from store.constants import COMPRESSED_FORMAT_VERSION
from store.entries import block
from store.errors import CorruptionError, FormatVersionError, IdentityError, StoreError
from store.lmdb import environment, layout, records
from store.lmdb.environment import StoreIdentity, open_environment, read_store_identity
from store.lmdb.reading.load import load

IDENTITY = StoreIdentity("test-cluster", "a", "0123")


def open_and_load(directory):
    environment = open_environment(directory, IDENTITY, is_synced=True)
    try:
        return load(environment)
    finally:
        environment.close()


@pytest.fixture
def directory(tmp_path):
    """Return the directory of a store that has many pages."""
    environment = open_environment(tmp_path, IDENTITY, is_synced=True)
    with environment.handle.begin(write=True) as transaction:
        for seq in range(200):
            key = layout.MESSAGE_KEY.pack(1, seq)
            transaction.put(key, block.encode([b"x" * 5000]), db=environment.databases[layout.MESSAGES])
    environment.close()
    return tmp_path


def change(directory, name, key, record):
    environment = open_environment(directory, IDENTITY, is_synced=True)
    with environment.handle.begin(write=True) as transaction:
        transaction.put(key, record, db=environment.databases[name])
    environment.close()


def test_new_store_is_empty_and_can_be_reopened(tmp_path):
    for _ in range(2):
        state, index, term = open_and_load(tmp_path)
        assert (state.cluster_id, state.channels, index, term) == ("", {}, 0, 0)


@pytest.mark.spec("O20")
@pytest.mark.parametrize(
    ("given", "text"),
    [
        (StoreIdentity("other", "a", "0123"), 'cluster ID "other" does not match recovered value of "test-cluster"'),
        (StoreIdentity("test-cluster", "b", "0123"), 'node ID "b" does not match recovered value of "a"'),
        (StoreIdentity("test-cluster", "a", "4567"), 'incarnation "4567" does not match recovered value of "0123"'),
    ],
)
def test_store_of_another_cluster_or_node_is_refused(directory, given, text):
    with pytest.raises(IdentityError) as caught:
        open_environment(directory, given, is_synced=True)
    assert str(caught.value) == text
    open_and_load(directory)


@pytest.mark.spec("O533")
def test_newer_format_is_refused(directory):
    newer = records.seal(layout.FORMAT_KEY, records.encode_version(COMPRESSED_FORMAT_VERSION + 1))
    change(directory, layout.META, layout.FORMAT_KEY, newer)
    with pytest.raises(
        FormatVersionError, match=r"data\.mdb has format version 3, this program supports versions 1 to 2"
    ):
        open_and_load(directory)


@pytest.mark.spec("O534")
@pytest.mark.parametrize("key", [layout.FORMAT_KEY, layout.IDENTITY_KEY, layout.APPLIED_KEY, layout.CLUSTER_KEY])
def test_damaged_meta_record_is_reported_with_the_file_name(directory, key):
    with lmdb.open(str(directory), max_dbs=9) as handle:
        meta = handle.open_db(layout.META)
        with handle.begin(write=True, db=meta) as transaction:
            record = transaction.get(key)
            transaction.put(key, record[:-1] + bytes([record[-1] ^ 1]))
    with pytest.raises(CorruptionError, match=r"data\.mdb is damaged: expected checksum"):
        open_and_load(directory)


@pytest.mark.parametrize("key", [layout.FORMAT_KEY, layout.IDENTITY_KEY, layout.APPLIED_KEY, layout.CLUSTER_KEY])
def test_missing_meta_record_is_reported_with_the_file_name(directory, key):
    with lmdb.open(str(directory), max_dbs=9) as handle:
        meta = handle.open_db(layout.META)
        with handle.begin(write=True, db=meta) as transaction:
            transaction.delete(key)
    with pytest.raises(CorruptionError, match=rf"data\.mdb is damaged: expected a record {key.decode()}, found none"):
        open_and_load(directory)


@pytest.mark.parametrize("share", [0.99, 0.7, 0.3, 0.05, 0.01, 0.002])
def test_truncated_file_is_reported_with_the_file_name(directory, share):
    """Reading past the end of a mapped file would kill the process."""
    path = directory / "data.mdb"
    with path.open("r+b") as file:
        file.truncate(int(path.stat().st_size * share))
    with pytest.raises(CorruptionError, match=r"data\.mdb is damaged"):
        open_and_load(directory)


def test_truncation_that_loses_only_messages_is_detected(tmp_path):
    environment = open_environment(tmp_path, IDENTITY, is_synced=True)
    environment.close()
    with lmdb.open(str(tmp_path), max_dbs=9, map_size=1 << 30) as handle:
        messages = handle.open_db(layout.MESSAGES)
        page = handle.stat()["psize"]
        with handle.begin(write=True, db=messages) as transaction:
            for seq in range(50):
                transaction.put(layout.MESSAGE_KEY.pack(1, seq), block.encode([bytes([seq + 100]) * page * 3]))
        with handle.begin(db=messages) as transaction:
            last = transaction.get(layout.MESSAGE_KEY.pack(1, 30))
    path = tmp_path / "data.mdb"
    content = path.read_bytes()
    damaged = content.replace(last[-2 * page :], bytes(2 * page))
    assert damaged != content
    path.write_bytes(damaged)
    open_and_load(tmp_path)  # a hole within the file is found when that message is read
    with path.open("r+b") as file:
        file.truncate(len(content) - 1)
    for attempt in (open_and_load, read_store_identity) * 2:  # every start detects the damage
        with pytest.raises(CorruptionError, match=r"data\.mdb, channel 1, sequence 30 is damaged"):
            attempt(tmp_path)


@pytest.mark.linux
@pytest.mark.parametrize("attempt", [open_and_load, read_store_identity])
def test_short_file_is_verified_again_after_a_kill(directory, tmp_path_factory, monkeypatch, attempt):
    path, killed = directory / "data.mdb", tmp_path_factory.mktemp("killed")
    size = path.stat().st_size
    os.truncate(path, size - 2)
    with monkeypatch.context() as patch:
        patch.setattr(environment, "_read_all", lambda *_: shutil.copy(path, killed))
        attempt(directory)
    assert path.stat().st_size == size

    reads = []
    monkeypatch.setattr(environment, "_read_all", lambda *_: reads.append(1))
    attempt(killed)
    attempt(killed)
    assert len(reads) == 1


def test_file_that_lacks_only_unused_pages_is_accepted(directory, monkeypatch):
    """LMDB can free pages at the end of the file before it has ever written them."""
    path = directory / "data.mdb"
    size = path.stat().st_size
    real = lmdb.Environment

    class Longer:
        """An environment that reports ten more pages than its file has."""

        def __init__(self, *args, **kwargs):
            self.handle = real(*args, **kwargs)

        def info(self):
            found = self.handle.info()
            return found | {"last_pgno": found["last_pgno"] + 10}

        def __getattr__(self, name):
            return getattr(self.handle, name)

    monkeypatch.setattr(lmdb, "open", Longer)
    open_and_load(directory)
    assert path.stat().st_size > size


@pytest.mark.parametrize("content", [b"not a store at all" * 1000, b"\0" * 8192, b"x"])
def test_file_that_is_not_lmdb_is_reported_with_the_file_name(tmp_path, content):
    (tmp_path / "data.mdb").write_bytes(content)
    with pytest.raises(CorruptionError, match=r"data\.mdb is damaged"):
        open_and_load(tmp_path)


def test_missing_database_is_reported_with_the_file_name(directory):
    with lmdb.open(str(directory), max_dbs=9) as handle, handle.begin(write=True) as transaction:
        transaction.drop(handle.open_db(layout.PROGRESS, txn=transaction))
    with pytest.raises(CorruptionError, match=r"data\.mdb is damaged"):
        open_and_load(directory)


def test_smaller_map_sizes_are_tried_if_address_space_is_refused(tmp_path, monkeypatch):
    real, tried, limit = lmdb.open, [], 1 << 32

    def refusing(path, **options):
        tried.append(options["map_size"])
        if options["map_size"] > limit:
            raise lmdb.MemoryError("mdb_env_open", 12)
        return real(path, **options)

    monkeypatch.setattr(lmdb, "open", refusing)
    open_and_load(tmp_path)
    assert tried == [1 << bits for bits in range(44, 31, -1)]
    limit = 0
    with pytest.raises(StoreError, match=r"data\.mdb"):
        open_and_load(tmp_path)
    assert tried[-1] == 1 << 29


def test_map_takes_half_of_a_limited_address_space_and_logs_the_size(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(environment, "address_limit", lambda: 3 << 30)
    open_and_load(tmp_path)
    assert f"{tmp_path / 'data.mdb'} can grow to only 1536 MiB" in caplog.text


def test_reading_the_identity_does_not_modify_the_store(directory):
    before = {path.name: path.read_bytes() for path in directory.iterdir()}
    for _ in range(2):
        assert read_store_identity(directory) == IDENTITY
    assert {path.name: path.read_bytes() for path in directory.iterdir()} == before
    open_and_load(directory)


def test_missing_or_empty_store_has_no_identity(tmp_path):
    assert read_store_identity(tmp_path) is None
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "data.mdb").touch()
    assert read_store_identity(tmp_path) is None
    with lmdb.open(str(tmp_path), max_dbs=9):
        pass
    assert read_store_identity(tmp_path) is None
    open_and_load(tmp_path)
    assert read_store_identity(tmp_path) == IDENTITY


@pytest.mark.spec("O533")
def test_reading_the_identity_of_a_newer_format_fails(directory):
    newer = records.seal(layout.FORMAT_KEY, records.encode_version(COMPRESSED_FORMAT_VERSION + 1))
    change(directory, layout.META, layout.FORMAT_KEY, newer)
    with pytest.raises(FormatVersionError, match=r"data\.mdb has format version 3"):
        read_store_identity(directory)


@pytest.mark.spec("O534")
@pytest.mark.parametrize("key", [layout.FORMAT_KEY, layout.IDENTITY_KEY])
def test_reading_a_damaged_identity_fails(directory, key):
    change(directory, layout.META, key, b"\0" * 40)
    with pytest.raises(CorruptionError, match=r"data\.mdb is damaged: expected checksum"):
        read_store_identity(directory)


@pytest.mark.parametrize("content", [b"not a store at all" * 1000, b"\0" * 8192, b"x"])
def test_reading_the_identity_of_a_file_that_is_not_lmdb_fails(tmp_path, content):
    (tmp_path / "data.mdb").write_bytes(content)
    with pytest.raises(CorruptionError, match=r"data\.mdb is damaged"):
        read_store_identity(tmp_path)


@pytest.mark.parametrize("share", [0.99, 0.3, 0.01])
def test_reading_the_identity_of_a_truncated_file_fails(directory, share):
    path = directory / "data.mdb"
    with path.open("r+b") as file:
        file.truncate(int(path.stat().st_size * share))
    with pytest.raises(CorruptionError, match=r"data\.mdb is damaged"):
        read_store_identity(directory)


def test_opening_an_environment_waits_while_another_one_is_closing(directory, tmp_path):
    """A new file can reuse a freed inode number, and lmdb treats the two files as one until the close has finished."""

    class Closing:
        def close(self):
            opener.start()
            opener.join(0.05)
            assert opener.is_alive()

    opener = threading.Thread(target=read_store_identity, args=[directory])
    environment.Environment(Closing(), {}, "", IDENTITY, is_synced=True).close()
    opener.join()
