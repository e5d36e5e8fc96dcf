"""O976: slow channels get large blocks, from the writer and from compaction."""

from itertools import count
from random import Random

import pytest

from store.constants import BLOCK_LARGE_BYTES, BLOCK_MAX_BYTES, SEALING_BYTES
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries import block
from store.entries.message import lost
from store.entries.operations import CreateChannel, DeleteChannel, Expire, Limits, SetLimits
from store.lmdb import layout, stored
from store.lmdb.backend import LmdbBackend
from store.lmdb.environment import StoreIdentity, open_environment
from store.lmdb.maintenance import FileMaintenance
from store.lmdb.reading.check import check_file
from store.lmdb.reading.scrub import ScrubPosition
from store.lmdb.writing import allocation, joining
from store.lmdb.writing.joining import SmallEnd
from store.lmdb.writing.transaction import Patch
from store.original.messages import Run
from store.original.target import TargetStore
from tests.support.effort import sized
from tests.support.tiers import slow
from tests.unit.store.builders import SETUP, START_NS, UNLIMITED, Machine, messages

pytestmark = pytest.mark.linux

IDENTITY = StoreIdentity("test-cluster", "n", "i")


class SlowChannels(Machine):
    """A state that keeps all messages in memory, and the backend that it is written to."""

    def __init__(self, directory, *, is_encrypted):
        super().__init__(*SETUP)
        self.directory, self.is_encrypted = directory, is_encrypted
        self.open()

    def open(self):
        key = OperatorKey(b"k", cipher=Cipher.AES) if self.is_encrypted else None
        environment = open_environment(self.directory, IDENTITY, is_synced=False, operator_key=key, is_random=True)
        self.backend = LmdbBackend(environment, self.directory)

    def commit(self):
        transaction = self.backend.collect(self.state, self.index, 1)
        transaction.commit()
        return transaction

    def add(self, number=1, size=1000, channel_id=1):
        for _ in range(number):
            self.publish(channel_id, messages(self.state.channels_by_id[channel_id].last_seq + 1, 1, size=size))

    def trickle(self, transactions, number=1, size=1000):
        for _ in range(transactions):
            self.add(number, size)
            self.commit()

    def scrub(self, position):
        return FileMaintenance(self.backend, lambda: None).scrub(position)

    def compact(self):
        self.backend.compact(0, 100_000)
        while self.backend.space().is_compacting:
            self.commit()
        assert not self.backend.space().has_failed

    def messages_table(self, *, write=False):
        environment = self.backend.view.environment
        return environment.handle.begin(environment.databases[layout.MESSAGES], write=write)

    def blocks(self):
        """Return the stored values of a store with one channel, by first sequence."""
        with self.messages_table() as transaction:
            return {layout.MESSAGE_KEY.unpack(key)[1]: value for key, value in transaction.cursor()}

    def counts(self):
        return [stored.count(value) for value in self.blocks().values()]

    def assert_readable(self):
        for channel in self.state.channels.values():
            for published in channel.tail:
                first_seq, data = self.backend.block_at(channel.channel_id, published.first_seq)
                assert block.split(data)[published.first_seq - first_seq] == block.split(published.data)[0]


@pytest.fixture(params=["plain", "encrypted"])
def store(request, tmp_path):
    store = SlowChannels(tmp_path, is_encrypted=request.param == "encrypted")
    yield store
    store.backend.close()


@pytest.fixture
def written(monkeypatch):
    """Record the size of each block that is stored."""
    sizes, to_stored = [], stored.to_stored
    monkeypatch.setattr(
        stored, "to_stored", lambda key, data, ring, **_: sizes.append(len(data)) or to_stored(key, data, ring)
    )
    return sizes


@pytest.mark.spec("O976")
@pytest.mark.parametrize(("number", "most_writes"), [(1, 6), (3, 3), (10, 2), (33, 2)])
def test_slow_channel_gets_large_blocks_and_few_rewrites(store, written, number, most_writes):
    store.trickle(660 // number, number)
    sizes = [len(value) for value in store.blocks().values()]
    assert sum(size for size in sizes if size < BLOCK_LARGE_BYTES) < BLOCK_LARGE_BYTES + 10 * SEALING_BYTES + 1000
    assert max(sizes) <= BLOCK_MAX_BYTES + SEALING_BYTES
    assert sum(written) < most_writes * sum(sizes)
    assert store.backend.space().live_bytes < 1.2 * 660_000
    store.assert_readable()


@pytest.mark.parametrize(("number", "size"), [(80, 1000), (1, 35_000), (1, 100_000)])
def test_busy_channels_and_large_messages_are_not_read_again(store, monkeypatch, number, size):
    monkeypatch.delattr(joining, "_joinable")
    store.trickle(6, number, size)
    store.assert_readable()


@pytest.mark.spec("O976")
def test_channel_with_a_small_limit_keeps_small_blocks(store, written):
    """A large block would nearly double its size on disk."""
    store.apply(SetLimits(1, Limits(45, 0, 0)))
    store.trickle(30, 10)
    assert max(written) < 11_000


def test_scrub_resumes_inside_a_joined_block(store, monkeypatch):
    """A saved position may name a block that the writer has since joined with its predecessor."""
    monkeypatch.setattr("store.lmdb.reading.scrub.STEP_RECORDS", 6)
    store.trickle(59, 10)
    position = store.scrub(store.scrub(ScrubPosition.of_message(0, 0)).following).following
    store.trickle(1, 10)
    with store.messages_table() as transaction:
        assert not transaction.get(position.key)

    step = store.scrub(position)
    assert step.damage is None
    assert step.following > position


def test_blocks_from_before_a_restart_are_joined(store):
    for _ in range(5):
        store.trickle(1, 10)
        store.backend.close()
        store.open()
    assert store.counts() == [50]


def test_joins_of_channels_with_equal_traffic_are_spread_over_transactions(store, written):
    """That bounds the memory and the disk operations of one transaction."""
    store.apply(*(CreateChannel(number, f"c{number}", UNLIMITED) for number in range(2, 41)))
    joins = []
    for _ in range(8):
        for channel_id in range(1, 41):
            store.add(1, 9000, channel_id)
        written.clear()
        store.commit()
        joins.append(sum(size >= BLOCK_LARGE_BYTES for size in written))
    assert sum(joins) == 40
    assert max(joins) < 20


@pytest.mark.spec("O976")
@pytest.mark.parametrize("is_compacted", [False, True])
def test_damaged_block_stays_as_it_is_and_can_be_repaired_with_other_boundaries(store, is_compacted):
    store.backend.may_join = not is_compacted
    store.trickle(3, 10)
    damaged = store.blocks()[11][:-1] + b"?"
    with store.messages_table(write=True) as transaction:
        transaction.put(layout.MESSAGE_KEY.pack(1, 11), damaged)
    store.trickle(4, 10)
    if is_compacted:
        store.compact()
    assert (store.counts(), store.blocks()[11]) == ([10, 10, 50], damaged)
    seqs = store.scrub(ScrubPosition.of_message(1, 1)).damage.seqs
    blocks = [(seq, block.encode(messages(seq, number, size=1000))) for seq, number in ((11, 3), (14, 7))]
    store.backend.patch(Patch(1, seqs, blocks, lambda _: None))
    store.commit()
    assert store.scrub(ScrubPosition.of_message(1, 1)).damage is None
    store.assert_readable()


def test_placeholders_are_not_joined_with_messages(store):
    store.trickle(2, 10)
    store.publish(1, [lost(START_NS)])
    store.trickle(5, 10)
    store.compact()
    assert store.counts() == [20, 1, 50]


def test_joined_message_is_found_although_a_branch_keeps_its_key(store, monkeypatch):
    """A scrub that resumed there would report it as missing, and a read would not find it in the page cache."""
    monkeypatch.setattr(joining, "REWRITE_MAX_BYTES", 2)  # as with very many channels, blocks stay in their leaves
    store.trickle(300, size=1500)
    assert store.counts()[0] > 30
    for seq in range(1, 301):
        assert store.backend.view.intact_block(1, seq, may_wait=True), seq
        assert store.scrub(ScrubPosition.of_message(1, seq)).damage is None


@pytest.mark.spec("O976")
def test_compaction_joins_the_small_blocks_of_earlier_releases(store):
    store.backend.may_join = False
    store.trickle(70, 9)
    assert store.counts() == [9] * 70
    store.compact()
    assert store.counts() == [63] * 10
    assert {value.startswith(stored.SEALED) for value in store.blocks().values()} == {store.is_encrypted}
    store.assert_readable()


@pytest.mark.parametrize("seed", [0, *slow(range(1, sized(routine=3, full=8)))])
def test_compaction_follows_changes_to_the_blocks_that_it_has_joined(store, seed):
    random, state, files = Random(seed), store.state, set()
    for step in range(200):
        if len(state.channels) < 4:
            store.apply(CreateChannel(state.next_channel_id, f"c{step}", UNLIMITED))
        channel = random.choice([*state.channels.values()])
        store.add(random.randrange(4), random.choice([10, 3000, 9000]), channel.channel_id)
        if random.random() < 0.2:
            store.apply(Expire(channel.channel_id, min(channel.first_seq + random.randrange(9), channel.last_seq + 1)))
        elif random.random() < 0.01:
            store.apply(DeleteChannel(channel.channel_id))
        store.backend.may_join = random.random() < 0.2
        if step % 25 == 24:
            store.backend.compact(0, 1)
        store.commit()
        assert not store.backend.space().has_failed
        files.add(store.backend.view.environment.handle)
        assert store.scrub(ScrubPosition.of_message(0, 0)).damage is None
    assert len(files) > 3
    store.assert_readable()
    store.backend.close()
    check_file(store.directory / "data.mdb")
    store.open()


@pytest.mark.spec("O976")
def test_import_joins_messages_that_arrive_a_few_at_a_time(tmp_path):
    """The original's Raft log interleaves its channels."""
    target = TargetStore(tmp_path, IDENTITY)
    for seq in range(1, 101, 10):
        target.append(target.channel("foo", 1), Run(seq, messages(seq, 10, size=1000), 0))
        target.commit()
    target.close()
    store = SlowChannels(tmp_path, is_encrypted=False)
    assert store.counts() == [50, 50]
    store.backend.close()


@pytest.mark.spec("O978")
@pytest.mark.parametrize(("size", "counts"), [(30_000, [11, 11, 11, 11, 6]), (300_000, [50])])
def test_blocks_stay_small_while_the_search_for_large_ones_is_slow(store, monkeypatch, size, counts):
    """A large message needs its pages anyway, so its search only counts as a cost."""
    monkeypatch.setattr(allocation, "TIMED_MIN_BYTES", 0)
    monkeypatch.setattr(allocation, "thread_time", count().__next__)
    store.trickle(1, size=size)
    monkeypatch.setattr(allocation, "thread_time", lambda: 0)
    assert store.backend.space().search_s == 1
    store.trickle(1, 50)
    assert store.counts() == [1, *counts]
    store.compact()
    store.trickle(1, 60)
    assert (store.backend.space().search_s, store.counts()[-1]) == (0, 60)


def test_compaction_does_not_encrypt_a_block_again_that_has_nothing_to_join(tmp_path):
    channels = SlowChannels(tmp_path, is_encrypted=True)
    channels.trickle(1)
    before = channels.blocks()
    channels.compact()
    assert channels.blocks() == before
    channels.backend.close()


def test_small_end_begins_after_the_last_large_block():
    end = SmallEnd(1)
    for seq, size in enumerate([100, BLOCK_LARGE_BYTES, 100, 100], 1):
        end.add(seq, size)
    assert (end.first_seq, end.size) == (3, 200)


def test_stored_block_that_no_new_one_fits_into_is_not_written_again(tmp_path, monkeypatch):
    """Each encryption has a new nonce, so a block that is written again differs."""
    channels = SlowChannels(tmp_path, is_encrypted=True)
    channels.trickle(1, size=100)
    before = channels.blocks()[1]
    runs = block.runs
    monkeypatch.setattr(block, "runs", lambda blocks, _max_bytes: runs(blocks, 150))
    channels.trickle(1, size=100)
    assert channels.blocks()[1] == before
    channels.backend.close()


def test_large_block_is_not_joined_with_a_small_one(tmp_path):
    channels = SlowChannels(tmp_path, is_encrypted=False)
    channels.trickle(1, size=BLOCK_LARGE_BYTES)
    channels.trickle(1, size=10)
    channels.compact()
    assert channels.counts() == [1, 1]
    channels.backend.close()
