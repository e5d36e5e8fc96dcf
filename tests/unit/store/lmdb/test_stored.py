"""Covers store/lmdb/stored.py and conversion.py: a mix of encrypted and plaintext blocks."""

import pytest

from store.constants import BLOCK_MAX_BYTES, SEALING_BYTES
from store.encryption.ciphers import Cipher
from store.encryption.keyring import Keyring, received_keyring
from store.encryption.operator_key import OperatorKey
from store.entries import block
from store.errors import CorruptionError, EncryptionKeyError
from store.lmdb import layout, stored
from store.lmdb.environment import StoreIdentity, open_environment, open_handle
from store.lmdb.reading.check import check_file
from store.lmdb.reading.reader import CommitReader
from store.lmdb.repair.store_repair import repair_store
from store.lmdb.snapshots.conversion import compact, convert, data_key_ids
from store.lmdb.snapshots.snapshot import copy_environment, prepare_copy
from store.lmdb.writing.batch import collect
from store.lmdb.writing.transaction import WriterState, write
from tests.unit.store.builders import SETUP, Machine, message

IDENTITY = StoreIdentity("c", "n", "i")
KEY = layout.MESSAGE_KEY.pack(7, 300)
SECRET = b"nobody may read this"


def operator_key(**options):
    return OperatorKey(b"k", cipher=Cipher.AES, **options)


def test_encrypted_block_is_verified_without_a_key_and_read_with_it():
    data, keyring = block.encode([b"one", b"two", SECRET]), Keyring.new(Cipher.AES)
    value = bytes(stored.to_stored(KEY, memoryview(data), keyring))
    assert SECRET not in value
    assert len(value) - len(data) <= SEALING_BYTES
    assert (stored.count(value), stored.count(data)) == (3, 3)
    assert (stored.data_key_id(value), stored.data_key_id(data)) == (keyring.newest_id, stored.PLAIN_ID)
    assert stored.from_stored(KEY, value, keyring) == stored.from_stored(KEY, data, keyring) == data
    assert stored.to_stored(KEY, data, None) is data
    stored.verify(KEY, value, None)
    with pytest.raises(EncryptionKeyError):
        stored.from_stored(KEY, value, None)


def test_damaged_or_relocated_encrypted_block_is_detected():
    keyring = Keyring.new(Cipher.AES)
    value = bytes(stored.to_stored(KEY, block.encode([SECRET]), keyring))
    for position in range(len(value)):
        changed = bytearray(value)
        changed[position] ^= 16
        with pytest.raises(CorruptionError):
            stored.from_stored(KEY, bytes(changed), keyring)
        with pytest.raises(CorruptionError):
            stored.verify(KEY, bytes(changed), None)
    with pytest.raises(CorruptionError, match="its data key can decrypt"):
        stored.from_stored(layout.MESSAGE_KEY.pack(7, 301), value, keyring)


class Store:
    """An environment on disk, and the state machine whose changes are written to it."""

    def __init__(self, directory, key=None):
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.machine = Machine(*SETUP)
        self.writer_state = None
        """Without it, each transaction writes separate blocks."""
        self.environment = open_environment(directory, IDENTITY, is_synced=False, operator_key=key)

    def publish(self, first, count, size=3000):
        """Write a block of messages that contain SECRET, and return them."""
        content = [message(seq, data=SECRET + bytes(size)) for seq in range(first, first + count)]
        self.machine.publish(1, content)
        write(self.environment, collect(self.machine.state, self.machine.index, 1), writer_state=self.writer_state)
        return content

    def reopen(self, key):
        """Reopen the environment with another operator key."""
        self.environment.close()
        self.environment = open_environment(self.directory, IDENTITY, is_synced=False, operator_key=key)

    def read(self, seq):
        """Return the messages of the block that holds `seq`."""
        return block.split(CommitReader(self.environment).block_at(1, seq)[1])

    @property
    def is_readable(self):
        """Return whether the data file contains SECRET in plain text."""
        return SECRET in (self.directory / "data.mdb").read_bytes()


@pytest.mark.spec("O575")
def test_enabling_encryption_keeps_old_blocks_readable_and_encrypts_new_ones(tmp_path):
    store = Store(tmp_path)
    old = store.publish(1, 10)
    store.reopen(operator_key())
    new = store.publish(11, 10)
    assert (store.read(1), store.read(11)) == (old, new)
    assert data_key_ids(store.environment) == {stored.PLAIN_ID, store.environment.keyring.newest_id}
    with pytest.raises(EncryptionKeyError):
        store.reopen(None)


def test_damaged_encrypted_block_is_reported_with_channel_and_sequence(tmp_path):
    store = Store(tmp_path, operator_key())
    store.publish(1, 10)
    with store.environment.handle.begin(write=True) as transaction:
        cursor = transaction.cursor(store.environment.databases[layout.MESSAGES])
        cursor.first()
        cursor.put(cursor.key(), cursor.value()[:-1] + bytes([cursor.value()[-1] ^ 1]))
    with pytest.raises(CorruptionError, match="channel 1, sequence 5 is damaged"):
        store.read(5)
    store.environment.close()
    with pytest.raises(CorruptionError, match="channel 1, sequence 1 is damaged"):
        check_file(tmp_path / "data.mdb")


def test_small_encrypted_last_block_is_extended_within_the_page_limit(tmp_path):
    store = Store(tmp_path, operator_key())
    store.writer_state = WriterState()
    expected = [encoded for seq in range(1, 6) for encoded in store.publish(seq, 1, size=10)]
    assert store.read(3) == expected
    for seq in range(6, 400):
        store.publish(seq, 1, size=1000)
    with store.environment.handle.begin() as transaction:
        sizes = [len(value) for _, value in transaction.cursor(store.environment.databases[layout.MESSAGES])]
    assert max(sizes) <= BLOCK_MAX_BYTES + SEALING_BYTES == 16 * 4096 - 16
    assert not store.is_readable


def test_interrupted_conversion_resumes_and_leaves_no_plain_text(tmp_path, monkeypatch):
    monkeypatch.setattr("store.lmdb.snapshots.conversion.STEP_BYTES", 40_000)
    store = Store(tmp_path)
    content = [store.publish(first, 10) for first in range(1, 101, 10)]
    store.reopen(operator_key())
    keyring, steps = store.environment.keyring, []

    def interrupt(size):
        steps.append(size)
        if len(steps) == 2:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        convert(store.environment, keyring, {keyring.newest_id}, interrupt)
    assert len(data_key_ids(store.environment)) == 2
    assert [store.read(first) for first in range(1, 101, 10)] == content
    convert(store.environment, keyring, {keyring.newest_id}, steps.append)
    assert data_key_ids(store.environment) == {keyring.newest_id}
    assert store.is_readable  # in free pages
    store.environment.close()
    compact(tmp_path, is_synced=False, check_room=lambda _size: None)
    assert not store.is_readable
    store.environment = open_environment(tmp_path, IDENTITY, is_synced=False, operator_key=operator_key())
    assert [store.read(first) for first in range(1, 101, 10)] == content
    store.environment.close()


@pytest.mark.spec("O422", "O579")
@pytest.mark.parametrize("receives_encrypted", [True, False])
@pytest.mark.parametrize("sends_encrypted", [True, False, None])
def test_snapshot_is_readable_whether_sender_or_receiver_encrypts(tmp_path, sends_encrypted, receives_encrypted):
    sender = Store(tmp_path / "sender", operator_key() if sends_encrypted else None)
    content = sender.publish(1, 10)
    if sends_encrypted is None:
        sender.reopen(operator_key())
    content += sender.publish(11, 10)
    copy = tmp_path / "copy"
    copy.mkdir()
    copy_environment(sender.environment, copy)
    sent = sender.environment.keyring
    exported = b"" if sent is None else sent.exported()
    own = Store(tmp_path / "own", OperatorKey(b"other", cipher=Cipher.CHACHA)).environment.keyring

    def keyring_of(_wrapped):
        return own.joined(exported) if receives_encrypted else received_keyring(exported)

    prepared = prepare_copy(copy, IDENTITY, is_synced=False, keyring_of=keyring_of)
    assert (SECRET in (copy / "data.mdb").read_bytes()) != receives_encrypted
    reader = CommitReader(prepared.environment)
    assert [encoded for seq in (1, 11) for encoded in block.split(reader.block_at(1, seq)[1])] == content
    assert (prepared.environment.keyring is not None) == receives_encrypted
    prepared.install(None).close()


def test_encrypted_snapshot_without_its_keys_is_reported_as_missing_keys(tmp_path):
    """An earlier release sends a snapshot without its encryption keys. The receiver must not call it corrupt."""
    sender = Store(tmp_path / "sender", operator_key())
    sender.publish(1, 10)
    copy = tmp_path / "copy"
    copy.mkdir()
    copy_environment(sender.environment, copy)
    check_file(copy / "data.mdb")
    with pytest.raises(EncryptionKeyError, match="data keys were not provided"):
        prepare_copy(copy, IDENTITY, is_synced=False, keyring_of=lambda _: None)
    assert not copy.exists()


@pytest.mark.spec("O556")
def test_repair_of_an_encrypted_store_needs_the_key_and_drops_only_damage(tmp_path):
    store = Store(tmp_path, operator_key())
    store.publish(1, 10)
    kept = store.publish(11, 10)
    with store.environment.handle.begin(write=True) as transaction:
        cursor = transaction.cursor(store.environment.databases[layout.MESSAGES])
        cursor.first()
        cursor.put(cursor.key(), cursor.value()[:-1] + bytes([cursor.value()[-1] ^ 1]))
    store.environment.close()
    for key in (None, OperatorKey(b"wrong", cipher=Cipher.AES)):
        with pytest.raises(EncryptionKeyError):
            repair_store(tmp_path, key)
    repair_store(tmp_path, operator_key())
    check_file(tmp_path / "data.mdb")
    store.environment = open_environment(tmp_path, IDENTITY, is_synced=False, operator_key=operator_key())
    assert store.read(11) == kept
    assert block.is_lost(CommitReader(store.environment).block_at(1, 1)[1])
    store.environment.close()


def test_compacted_file_has_no_deleted_bytes_behind_a_shorter_value(tmp_path, monkeypatch):
    """LMDB reuses the buffer of a page without clearing it, and its own compacting copy takes such pages whole."""
    monkeypatch.setattr("store.lmdb.snapshots.conversion.STEP_BYTES", 10_000)
    keys = [b"%02d" % number for number in range(20)]
    with open_handle(tmp_path, is_synced=False) as handle:
        messages = {name: handle.open_db(name) for name in layout.DATABASES}[layout.MESSAGES]
        for value in (b"secret" * 650, b"kept" * 600):
            with handle.begin(write=True, db=messages) as transaction:
                transaction.cursor().putmulti((key, value) for key in keys)
    compact(tmp_path, is_synced=False, check_room=lambda _size: None)
    assert (tmp_path / "data.mdb").read_bytes().count(b"secret") == 0
    assert sorted(path.name for path in tmp_path.iterdir()) == ["data.mdb", "lock.mdb"]
    with open_handle(tmp_path) as handle, handle.begin(db=handle.open_db(layout.MESSAGES)) as transaction:
        assert list(transaction.cursor()) == [(key, value) for key in keys]
