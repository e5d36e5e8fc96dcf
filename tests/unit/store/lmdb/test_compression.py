"""Compressed blocks, and the stores that have them."""

import json
import threading
from base64 import b64encode
from random import Random

import pytest

from store.constants import BLOCK_LARGE_BYTES, BLOCK_MAX_BYTES
from store.encryption.ciphers import Cipher
from store.encryption.keyring import Keyring
from store.encryption.operator_key import OperatorKey
from store.entries import block
from store.entries.operations import CreateChannel, Expire, SetExtensionState
from store.errors import CorruptionError, DamagedBlockError, StoreError
from store.files.random_reads import RandomReads
from store.lmdb import compression, layout, records, stored
from store.lmdb.backend import LmdbBackend
from store.lmdb.environment import StoreIdentity, open_environment, read_meta, start_compressing
from store.lmdb.reading.scrub import ScrubPosition, scrub_step
from store.lmdb.writing.completion import open_beside
from store.lmdb.writing.transaction import Patch
from store.machine.needs import NeededLengths
from store.original.target import mark_unverified
from tests.unit.store.builders import SETUP, UNLIMITED, Machine, fill, message, messages, opened
from tests.unit.store.lmdb.archived_store import Archived, content
from tests.unit.store.lmdb.damage_steps import apply, change

pytestmark = pytest.mark.linux

IDENTITY = StoreIdentity("test-cluster", "n", "i")
KEY = layout.MESSAGE_KEY.pack(1, 1)
BLOCK = block.encode(messages(1, 10, size=1000))


def order(random):
    items = [{"product": f"article-{random.randrange(100)}", "currency": "EUR"} for _ in range(21)]
    return json.dumps(items).encode()


ORDERS = [order(Random(seed)) for seed in range(600)]
"""Payloads of about 1 KB."""


class CompressingStore(Machine):
    """A state that keeps all messages in memory, and the backend that it is written to."""

    def __init__(self, directory, key=None):
        super().__init__(*SETUP)
        self.directory = directory
        self.key = key
        self.open(is_compressing=True)

    def open(self, *, is_compressing):
        environment = open_environment(self.directory, IDENTITY, is_synced=False, operator_key=self.key, is_random=True)
        self.backend = LmdbBackend(start_compressing(environment) if is_compressing else environment, self.directory)

    @property
    def environment(self):
        return self.backend.view.environment

    def commit(self):
        self.backend.collect(self.state, self.index, 1).commit()

    def add(self, payloads, channel_id=1):
        first_seq = self.state.channels_by_id[channel_id].last_seq + 1
        for part in block.fill([message(seq, data=data) for seq, data in enumerate(payloads, first_seq)]):
            self.publish(channel_id, part)

    def write(self, payloads, per_commit=10_000):
        for start in range(0, len(payloads), per_commit):
            self.add(payloads[start : start + per_commit])
            self.commit()

    def compact(self):
        self.backend.compact(0, 100_000)
        while self.backend.space().is_compacting:
            self.commit()

    def values(self):
        with self.environment.handle.begin(self.environment.databases[layout.MESSAGES]) as transaction:
            return [value for _, value in transaction.cursor()]

    def are_compressed(self):
        return [stored.is_compressed(value, self.environment.keyring) for value in self.values()]

    def assert_has(self, payloads):
        found = [one for _, data in self.backend.blocks_from(1, 1, 1 << 30) for one in block.split(data)]
        assert found == [message(seq, data=data) for seq, data in enumerate(payloads, 1)]


@pytest.fixture(params=["plain", "encrypted"])
def store(request, tmp_path):
    store = CompressingStore(tmp_path, OperatorKey(b"k", cipher=Cipher.AES) if request.param == "encrypted" else None)
    yield store
    store.backend.close()


@pytest.fixture
def attempts(monkeypatch):
    """Record the thread of each attempt to compress a block."""
    threads = []
    compress = compression.compress
    monkeypatch.setattr(compression, "compress", lambda data: threads.append(threading.get_ident()) or compress(data))
    return threads


def version(directory):
    return records.decode_version(read_meta(directory / "store", layout.FORMAT_KEY))


@pytest.mark.spec("O1003")
@pytest.mark.parametrize("keyring", [None, Keyring.new(Cipher.AES)], ids=["plain", "encrypted"])
def test_any_changed_byte_truncation_or_wrong_key_is_damage(keyring):
    value = stored.to_stored(KEY, BLOCK, keyring, may_compress=True)
    assert len(value) < stored.plain_bytes(value, len(value), keyring) == len(BLOCK)
    assert (stored.count(value), stored.from_stored(KEY, value, keyring)) == (10, BLOCK)
    for at in range(len(value)):
        for damaged in (value[:at], value[:at] + bytes([value[at] ^ 16]) + value[at + 1 :]):
            with pytest.raises(CorruptionError):
                stored.from_stored(KEY, damaged, keyring)
    with pytest.raises(CorruptionError):
        stored.from_stored(layout.MESSAGE_KEY.pack(1, 2), value, keyring)


@pytest.mark.spec("O1003")
@pytest.mark.parametrize("size", [0, len(BLOCK) - 1, len(BLOCK) + 1, 2**32 - 1])
def test_block_must_expand_to_its_declared_size(size):
    body = compression.compress(BLOCK)[compression.PLAIN_SIZE.size :]
    with pytest.raises(CorruptionError, match="expand"):
        compression.expand(memoryview(compression.PLAIN_SIZE.pack(size) + body))


@pytest.mark.parametrize("frame_bytes", [32 * 1024, 96 * 1024, 128 * 1024, 128 * 1024 + 1, 1024 * 1024])
def test_frame_may_end_where_a_buffer_of_the_library_does(frame_bytes):
    data = block.encode([b"".join(ORDERS * 2)[: frame_bytes + 300]])
    assert compression.expand(memoryview(compression.compress(data))) == data


@pytest.mark.spec("O1000")
def test_only_blocks_that_may_be_expanded_are_compressed():
    size = compression.PLAIN_MAX_BYTES - block.encoded_bytes(1, 0)
    largest = block.encode([bytes(size)])
    assert compression.expand(memoryview(compression.compress(largest))) == largest
    assert compression.compress(block.encode([bytes(size + 1)])) is None


@pytest.mark.spec("O1000")
@pytest.mark.parametrize("per_commit", [2, 10, 25, 600])
def test_slow_channel_is_joined_and_compressed_like_a_busy_one(store, per_commit):
    store.write(ORDERS[:300], per_commit)
    store.backend.close()
    store.open(is_compressing=True)
    store.write(ORDERS[300:], per_commit)
    plain_bytes = store.state.channels["foo"].total_bytes
    assert len(store.values()) < plain_bytes / BLOCK_LARGE_BYTES + 6
    assert store.backend.space().live_bytes < 0.16 * plain_bytes
    store.assert_has(ORDERS)


@pytest.mark.parametrize("is_compressing", [False, True])
def test_compaction_never_decompresses(store, is_compressing):
    store.backend.may_join = False
    store.write(ORDERS, 10)
    store.backend.close()
    store.open(is_compressing=is_compressing)
    store.compact()
    assert store.are_compressed() == [True] * (10 if is_compressing else 60)
    store.assert_has(ORDERS)


@pytest.mark.spec("O1002")
def test_random_payloads_are_rarely_tried_and_compression_resumes(store, attempts):
    store.write([Random(0).randbytes(50_000)] * 100)
    assert len(attempts) == 13
    store.write([bytes(50_000)] * 20)
    assert store.are_compressed() == [False] * 102 + [True] * 18


@pytest.mark.spec("O1002")
def test_joined_blocks_are_tried_although_small_ones_save_too_little(store):
    store.write([b64encode(Random(seed).randbytes(7500)) for seed in range(50)], 1)
    assert store.are_compressed() == [True] * 10


@pytest.mark.spec("O1000", "O1001")
def test_only_the_option_compresses_and_the_version_outlasts_it(tmp_path, attempts):
    with opened(tmp_path) as (store, _):
        apply(store, *SETUP)
        fill(store, 100, size=1000)
    assert (version(tmp_path), attempts) == ((1, 0), [])

    with opened(tmp_path, is_compressing=True) as (store, host):
        fill(store, 100, size=1000)
        host.run_until(lambda: store.is_written)
    assert version(tmp_path) == (2, 0)
    assert attempts
    assert threading.get_ident() not in attempts

    with opened(tmp_path) as (store, _):
        apply(store, SetExtensionState(1, "k", b"v"))  # its feature level rewrites the format record
        _, found = store.reads.read_messages(store.state.channels["foo"], 1, 200, 1 << 20)
        assert found == messages(1, 200, size=1000)
    assert version(tmp_path) == (2, 4)

    mark_unverified(tmp_path / "store", IDENTITY)
    assert version(tmp_path) == (2002, 0)


def test_python_without_the_library_leaves_the_version_alone(tmp_path, monkeypatch):
    compression.load_zstd.cache_clear()
    monkeypatch.setattr(compression, "import_module", lambda _name: __import__("missing_zstd"))
    with pytest.raises(StoreError, match="need the Python module"), opened(tmp_path, is_compressing=True):
        pass
    assert version(tmp_path) == (1, 0)


def test_store_that_replaces_a_compressing_one_compresses(store, tmp_path):
    for name in ("beside", "copy"):
        (tmp_path / name).mkdir()
    beside = open_beside(store.environment, tmp_path / "beside")
    beside.close()
    assert beside.is_compressing

    store.write(ORDERS[:60])
    store.backend.copy(tmp_path / "copy")
    store.backend = store.backend.install(store.backend.prepare(tmp_path / "copy", store.backend.copy_key()))
    store.write(ORDERS[60:120])
    assert store.are_compressed() == [True, True]
    store.assert_has(ORDERS[:120])


@pytest.mark.spec("O1004")
def test_reads_are_sized_by_plain_bytes(store, monkeypatch):
    store.write(ORDERS)
    requested = []
    monkeypatch.setattr(RandomReads, "prefetch", lambda _file, extents: requested.extend(extents))
    assert len(store.backend.blocks_from(1, 1, 150_000)) == len(requested) == 3

    monkeypatch.delattr(compression, "expand")
    assert 100_000 <= sum(store.backend.lengths(1, NeededLengths(range(1, 601), 0, 100_000))) < 2 * BLOCK_MAX_BYTES


@pytest.mark.spec("O1004")
def test_event_loop_expands_no_large_message(store, monkeypatch):
    monkeypatch.setattr(RandomReads, "read_cached", RandomReads.read)
    payloads = [bytes(60_000), bytes(100_000), Random(0).randbytes(100_000)]
    store.write(payloads)
    channel = store.state.channels["foo"]
    assert [store.backend.cached_block(channel, seq) is None for seq in (1, 2, 3)] == [False, True, False]
    store.assert_has(payloads)


@pytest.mark.spec("O1003")
def test_damaged_block_is_found_measured_and_replaced(store):
    store.write(ORDERS, 60)
    intact = store.backend.block_at(1, 61)
    value = store.values()[1]
    change(store.directory / "data.mdb", value, value[:1000] + bytes(8) + value[1008:])

    with pytest.raises(DamagedBlockError):
        store.backend.block_at(1, 61)
    assert list(store.backend.lengths_at(1, 61)[1]) == list(block.lengths(intact[1]))
    assert scrub_step(store.environment, ScrubPosition.of_message(1, 0)).damage.seqs == range(61, 121)

    store.backend.patch(Patch(1, range(61, 121), [intact], lambda _: None))
    store.commit()
    assert all(store.are_compressed())
    store.assert_has(ORDERS)


@pytest.mark.spec("O1000")
def test_archive_has_the_plain_messages(tmp_path):
    with Archived(tmp_path, is_compressing=True) as archived:
        archived.apply(*SETUP)
        archived.fill(30, size=3000)
        archived.apply(Expire(1, 22))
        archived.store.flush()
    assert [content(unit) for unit in archived.units] == [list(range(1, 11)), list(range(11, 21))]


@pytest.mark.full
def test_file_levels_off_over_fifty_overwrites(tmp_path):
    """Blocks take from one to sixteen pages, so the gap that one leaves often does not fit the next."""
    random = Random(0)
    store = CompressingStore(tmp_path)
    store.apply(*(CreateChannel(number, f"c{number}", UNLIMITED) for number in (2, 3, 4)))
    retained = 2000
    sizes = []
    while len(sizes) < 50:
        for channel_id, channel in store.state.channels_by_id.items():
            random_bytes = random.choice([20, 100, 200, 400, 1000])
            store.add([random.randbytes(random_bytes).ljust(1000) for _ in range(random.randint(1, 120))], channel_id)
            store.apply(Expire(channel_id, max(channel.last_seq - retained, 1)))
        store.commit()
        if store.state.channels["foo"].first_seq > retained * (len(sizes) + 1):
            sizes.append(store.backend.space().file_bytes)
    live_bytes = store.backend.space().live_bytes
    store.backend.close()
    assert sizes[-1] < 1.1 * sizes[24]
    assert sizes[-1] < 2 * live_bytes
