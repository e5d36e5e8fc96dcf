"""The contents of a snapshot, the validation of a received one, and file cleanup."""

import gc
import os
import resource
import stat
import threading
from pathlib import Path
from random import Random

import lmdb
import pytest

from store.constants import COMPRESSED_FORMAT_VERSION
from store.entries import block
from store.entries.operations import DeleteChannel, Progress
from store.errors import CorruptionError, FormatVersionError, IdentityError, StoreError, WriteError
from store.lmdb import layout, records
from store.lmdb.environment import StoreIdentity, open_environment, read_store_identity
from store.lmdb.reading.load import load
from store.lmdb.snapshots.snapshot import SharedEnvironment, copy_environment, prepare_copy
from store.lmdb.writing.batch import collect
from store.lmdb.writing.transaction import write
from store.machine import cluster
from tests.support.stores.store_digest import digest_state
from tests.unit.store.builders import SETUP, Machine, connect, messages, subscribe

LEADER, FOLLOWER = StoreIdentity("c", "leader", "i1"), StoreIdentity("c", "follower", "i2")
DATABASES = [*layout.DATABASES]


@pytest.fixture
def machine():
    """Return a state with records in every database, and three blocks that are too large to merge."""
    machine = Machine(*SETUP, connect("a"))
    cluster.configure(machine.state, b"members")
    for first in (1, 11, 21):
        machine.publish(1, messages(first, 10, size=5000))
    machine.apply(subscribe(1), subscribe(2, durable="d"), subscribe(3, queue_group="g"))
    machine.apply(Progress(2, 9, 3, ((5, 6), (8, 8))))
    return machine


@pytest.fixture
def environment(machine, tmp_path):
    """Yield the leader's environment."""
    (tmp_path / "leader").mkdir()
    environment = open_environment(tmp_path / "leader", LEADER, is_synced=False)
    write(environment, collect(machine.state, 77, 5))
    yield environment
    environment.close()


@pytest.fixture
def directory(tmp_path):
    """Create the directory for the copy."""
    directory = tmp_path / "copy"
    directory.mkdir()
    return directory


@pytest.fixture
def copy(environment, directory):
    """Return a directory that holds a copy of the leader's environment."""
    assert copy_environment(environment, directory) == (77, 5)
    return directory


@pytest.fixture
def limited():
    """Yield a function that limits the size of this process's files, to simulate a full disk."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)

    def limit(size):
        resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))

    yield limit
    resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def descriptors():
    return len(list(Path("/dev/fd").iterdir()))


def changed(directory, name, change):
    """Let `change` work on a cursor of one database of the copy in `directory`."""
    with lmdb.open(str(directory), max_dbs=9) as handle:
        database = handle.open_db(name, create=False)
        with handle.begin(write=True, db=database) as transaction:
            change(transaction.cursor())
    (directory / "lock.mdb").unlink()


def flip_at(position, bit=1):
    def change(cursor):
        value = bytearray(cursor.value())
        value[position] ^= bit
        cursor.put(cursor.key(), bytes(value))

    return change


def keys(directory, name):
    with lmdb.open(str(directory), max_dbs=9, readonly=True, lock=False) as handle:
        database = handle.open_db(name, create=False)
        with handle.begin(db=database) as transaction:
            return [key for key, _ in transaction.cursor()]


# ---- copying


def test_copy_is_one_private_file_with_the_committed_state(machine, environment, copy):
    assert [path.name for path in copy.iterdir()] == ["data.mdb"]
    assert stat.S_IMODE((copy / "data.mdb").stat().st_mode) == 0o600
    assert read_store_identity(copy) == LEADER
    found = open_environment(copy, LEADER, is_synced=True)
    state, index, term = load(found)
    found.close()
    assert (digest_state(state), index, term) == (digest_state(machine.state), 77, 5)
    machine.apply(DeleteChannel(1))
    write(environment, collect(machine.state, 78, 6))  # the source stays writable
    assert load(environment)[1:] == (78, 6)


def test_copy_omits_free_pages(machine, environment, directory):
    machine.apply(DeleteChannel(1))
    write(environment, collect(machine.state, 78, 5))
    copy_environment(environment, directory)
    sizes = [Path(path).stat().st_size for path in (environment.data_path, directory / "data.mdb")]
    assert sizes[1] < sizes[0] - 100_000


@pytest.mark.parametrize("size", [0, 5000, 100_000])
def test_full_disk_fails_the_copy_and_leaves_no_file(environment, directory, limited, size):
    gc.collect()  # garbage from earlier tests may hold descriptors
    before = descriptors()
    limited(size)
    with pytest.raises(StoreError, match=r"copying .*leader/data\.mdb to .*copy/data\.mdb failed: .*File too large"):
        copy_environment(environment, directory)
    limited(resource.RLIM_INFINITY)
    assert (list(directory.iterdir()), descriptors()) == ([], before)
    assert copy_environment(environment, directory) == (77, 5)


def test_copy_into_a_missing_directory_fails(environment, tmp_path):
    with pytest.raises(StoreError, match="No such file or directory"):
        copy_environment(environment, tmp_path / "nowhere")


def test_copy_with_a_damaged_applied_index_is_removed(environment, directory):
    with environment.handle.begin(write=True, db=environment.databases[layout.META]) as transaction:
        transaction.put(layout.APPLIED_KEY, b"\0" * 20)
    with pytest.raises(CorruptionError, match=r"copy/data\.mdb is damaged: expected checksum"):
        copy_environment(environment, directory)
    assert list(directory.iterdir()) == []


# ---- preparing


def test_prepared_copy_has_the_leaders_state_and_this_nodes_identity(machine, copy):
    prepared = prepare_copy(copy, FOLLOWER, is_synced=True, keyring_of=lambda _: None)
    assert (prepared.index, prepared.term, prepared.configuration) == (77, 5, b"members")
    assert digest_state(prepared.state) == digest_state(machine.state)
    assert prepared.environment.identity == FOLLOWER
    prepared.environment.close()
    assert read_store_identity(copy) == FOLLOWER


def test_discarded_copy_leaves_no_files_or_descriptors(copy):
    gc.collect()  # garbage from earlier tests may hold descriptors
    before = descriptors()
    prepared = prepare_copy(copy, FOLLOWER, is_synced=True, keyring_of=lambda _: None)
    assert descriptors() > before
    for _ in range(2):
        prepared.discard()
        assert (copy.exists(), descriptors()) == (False, before)


def refused(copy, error, text):
    """Check that `prepare_copy` raises, and leaves no files or descriptors."""
    gc.collect()  # garbage from earlier tests may hold descriptors
    before = descriptors()
    with pytest.raises(error, match=text):
        prepare_copy(copy, FOLLOWER, is_synced=True, keyring_of=lambda _: None)
    assert (copy.exists(), descriptors()) == (False, before)


def test_copy_of_another_cluster_is_refused(copy):
    with pytest.raises(IdentityError, match='cluster ID "other" does not match recovered value of "c"'):
        prepare_copy(copy, StoreIdentity("other", "n", "i"), is_synced=True, keyring_of=lambda _: None)
    assert not copy.exists()


@pytest.mark.spec("O533")
def test_copy_of_a_newer_format_is_refused(copy):
    newer = records.seal(layout.FORMAT_KEY, records.encode_version(COMPRESSED_FORMAT_VERSION + 1))
    changed(copy, layout.META, lambda cursor: cursor.put(layout.FORMAT_KEY, newer))
    refused(copy, FormatVersionError, r"data\.mdb has format version 3")


@pytest.mark.spec("O534")
@pytest.mark.parametrize("name", DATABASES, ids=bytes.decode)
@pytest.mark.parametrize("position", [0, -1])
def test_damage_to_any_record_is_detected(copy, name, position):
    all_keys = keys(copy, name)
    assert all_keys
    for key in all_keys:
        damaged = copy.with_name("damaged")
        damaged.mkdir()
        (damaged / "data.mdb").write_bytes((copy / "data.mdb").read_bytes())

        def change(cursor, key=key):
            assert cursor.set_key(key)
            flip_at(position)(cursor)

        changed(damaged, name, change)
        where = "channel 1, sequence " if name == layout.MESSAGES else ""
        refused(damaged, CorruptionError, rf"data\.mdb(, {where}\d+)? is damaged: expected ")


@pytest.mark.parametrize("key", [layout.FORMAT_KEY, layout.IDENTITY_KEY, layout.APPLIED_KEY, layout.CLUSTER_KEY])
def test_missing_meta_record_is_detected(copy, key):
    changed(copy, layout.META, lambda cursor: cursor.pop(key))
    refused(copy, CorruptionError, rf"expected a record {key.decode()}, found none")


@pytest.mark.parametrize(("first_seq", "found"), [(1, 0), (11, 10), (21, 20)])
def test_missing_block_is_detected(copy, first_seq, found):
    changed(copy, layout.MESSAGES, lambda cursor: cursor.pop(layout.MESSAGE_KEY.pack(1, first_seq)))
    refused(copy, CorruptionError, rf"channel foo is damaged: expected blocks up to 30, .* gap up to {found}$")


def test_block_after_the_channels_last_sequence_is_detected(copy):
    value = block.encode([b"x"])
    changed(copy, layout.MESSAGES, lambda cursor: cursor.put(layout.MESSAGE_KEY.pack(1, 31), value))
    refused(copy, CorruptionError, "expected blocks up to 30, found blocks without a gap up to 31")


def test_missing_database_is_detected(copy):
    with lmdb.open(str(copy), max_dbs=9) as handle, handle.begin(write=True) as transaction:
        transaction.drop(handle.open_db(layout.PROGRESS, txn=transaction))
    refused(copy, CorruptionError, r"data\.mdb is damaged")


@pytest.mark.parametrize("content", [b"", b"x", b"not a store at all" * 1000, b"\0" * 8192])
def test_file_that_is_not_lmdb_is_refused(directory, content):
    (directory / "data.mdb").write_bytes(content)
    refused(directory, CorruptionError, r"data\.mdb is damaged: expected a store, found ")


def test_missing_file_is_refused(directory):
    refused(directory, CorruptionError, "No such file")


def test_empty_environment_is_refused(directory):
    with lmdb.open(str(directory)):
        pass
    refused(directory, CorruptionError, r"data\.mdb is damaged")


@pytest.mark.parametrize("share", [0.999, 0.5, 0.1])
def test_truncated_snapshot_is_refused(copy, share):
    """Reading a page past the end of the file would kill the process."""
    path = copy / "data.mdb"
    os.truncate(path, int(path.stat().st_size * share))
    refused(copy, CorruptionError, r"data\.mdb is damaged: expected a store")


@pytest.mark.slow
def test_snapshot_with_a_flipped_bit_in_a_page_header_is_refused_or_loads_unchanged(copy, machine):
    """LMDB has no checksums on page headers, and following a corrupt one could crash the process."""
    content = (copy / "data.mdb").read_bytes()
    page_bytes = 4096
    expected, outcomes = digest_state(machine.state), []
    for seed in range(400):
        random = Random(seed)
        damaged = bytearray(content)
        place = random.randrange(len(content) // page_bytes) * page_bytes + random.randrange(64)
        damaged[place] ^= 1 << random.randrange(8)
        directory = copy.with_name("damaged")
        directory.mkdir()
        (directory / "data.mdb").write_bytes(damaged)
        try:
            prepared = prepare_copy(directory, FOLLOWER, is_synced=False, keyring_of=lambda _: None)
        except StoreError:
            outcomes.append("refused")
        else:
            outcomes.append("same" if digest_state(prepared.state) == expected else "other")
            prepared.discard()
        assert not directory.exists()
    assert "other" not in outcomes
    assert outcomes.count("refused") > 100


def test_preparing_a_copy_fails_on_a_full_disk(copy, limited):
    limited((copy / "data.mdb").stat().st_size)
    refused(copy, StoreError, r"data\.mdb: .*(File too large|Input/output error)")


# ---- installing


def test_installed_copy_replaces_the_stores_files(copy, tmp_path):
    store = tmp_path / "store"
    store.mkdir()
    old = open_environment(store, FOLLOWER, is_synced=True)
    prepared = prepare_copy(copy, FOLLOWER, is_synced=True, keyring_of=lambda _: None)
    inodes = [(copy / name).stat().st_ino for name in ("data.mdb", "lock.mdb")]
    installed = prepared.install(store)
    prepared.discard()
    assert not copy.exists()
    assert [(store / name).stat().st_ino for name in ("data.mdb", "lock.mdb")] == inodes
    assert installed.data_path == str(store / "data.mdb")
    assert load(old)[1:] == (0, 0)  # existing readers still work
    assert load(installed)[1:] == (77, 5)
    old.close()
    installed.close()
    again = open_environment(store, FOLLOWER, is_synced=True)
    assert load(again)[1:] == (77, 5)
    again.close()


def test_copy_installed_in_a_memory_store_is_unlinked(copy):
    prepared = prepare_copy(copy, FOLLOWER, is_synced=False, keyring_of=lambda _: None)
    installed = prepared.install(None)
    assert not copy.exists()
    assert load(installed)[1:] == (77, 5)
    installed.close()


def test_failed_installation_leaks_no_descriptors(copy, tmp_path):
    gc.collect()  # garbage from earlier tests may hold descriptors
    before = descriptors()
    prepared = prepare_copy(copy, FOLLOWER, is_synced=True, keyring_of=lambda _: None)
    with pytest.raises(WriteError, match=r"nowhere/data\.mdb failed"):
        prepared.install(tmp_path / "nowhere")
    prepared.discard()
    assert descriptors() == before


# ---- sharing


def test_close_waits_for_current_users_and_refuses_new_ones(environment):
    shared = SharedEnvironment(environment)
    used, may_end, closed = threading.Event(), threading.Event(), threading.Event()

    def use():
        with shared.in_use() as found:
            used.set()
            may_end.wait(20)
            load(found)

    def close():
        shared.close(must_wait=True)
        closed.set()

    threads = [threading.Thread(target=use), threading.Thread(target=close)]
    threads[0].start()
    assert used.wait(20)
    threads[1].start()

    def use_until_refused():
        while True:  # until the other thread has begun to close
            with shared.in_use():
                pass

    with pytest.raises(StoreError, match="the store is closed"):
        use_until_refused()
    assert not closed.is_set()
    may_end.set()
    for thread in threads:
        thread.join(20)
    assert closed.is_set()
    with pytest.raises(lmdb.Error):
        environment.handle.begin()
    shared.close(must_wait=True)


def test_last_user_closes_the_environment_if_the_owner_does_not_wait(environment):
    shared = SharedEnvironment(environment)
    with shared.in_use() as used, shared.in_use():
        shared.close(must_wait=False)
        assert load(used)[1:] == (77, 5)
    with pytest.raises(lmdb.Error):
        environment.handle.begin()
