"""Covers store/persistence/loader.py and loads.py, and the store's reads through it on real databases (O565)."""

from collections import deque
from functools import partial
from queue import SimpleQueue
from unittest.mock import Mock

import pytest

from stan_common.memory_budget import MIB
from store.constants import BLOCK_MAX_BYTES
from store.entries import block
from store.entries.operations import Expire
from store.errors import CorruptionError, NotLoadedError, UnreadableError
from store.machine.reading import ReadCursor
from store.machine.state import Channel
from store.persistence import loader as module
from store.persistence.loader import Loader
from store.persistence.loads import LoadMemory, LoadUse, QueryLoad
from tests.support.stores.cold_reads import ColdReads
from tests.support.stores.databases import DRIVERS, created
from tests.unit.store.builders import SETUP, UNLIMITED, fill, log_entry, opened
from tests.unit.store.places import Tables

DEADLINE_S = 60.0


def channel_of(channel_id, last_seq):
    return Channel(channel_id, f"c{channel_id}", UNLIMITED, last_seq=last_seq)


class Rows:
    """A database whose blocks have two messages, and whose messages below `first_seq` are removed."""

    threads, first_read_bytes, read_ahead_bytes = 1, 0, 0

    def __init__(self):
        self.first_seq, self.error, self.queries = 1, None, 0
        self.posted = SimpleQueue()
        self.loader = Loader(self, self.posted.put, Mock())

    def cached_block(self, _channel, _seq):
        return None

    def blocks_from(self, _channel_id, seq, _max_bytes):
        self.queries += 1
        if self.error:
            raise self.error
        return [(max(seq, self.first_seq), block.encode([b"a", b"b"]))]

    def read(self, seq, cursor=None):
        return self.loader.block_at(channel_of(1, 100), seq, 1, cursor)

    def load(self, seq, cursor=None):
        with pytest.raises(NotLoadedError) as missing:
            self.read(seq, cursor)
        woken = []
        missing.value.load.when_done(lambda: woken.append(seq))
        self.posted.get(timeout=DEADLINE_S)()
        assert woken == [seq]
        return missing.value.load


@pytest.fixture
def rows(monkeypatch):
    monkeypatch.setattr(module, "monotonic", lambda: 0)
    rows = Rows()
    yield rows
    rows.loader.close()


@pytest.mark.parametrize("cursor", [lambda: None, ReadCursor])
def test_readers_share_one_query(rows, cursor):
    with pytest.raises(NotLoadedError):
        rows.read(5, cursor())
    rows.load(5, cursor())
    assert (rows.read(5)[0], rows.read(6)[0], rows.queries) == (5, 5, 1)


def test_read_of_messages_removed_meanwhile_returns_the_oldest_remaining_block(rows):
    rows.first_seq = 7
    rows.load(5)
    assert rows.read(8)[0] == 7
    with pytest.raises(CorruptionError, match="channel 1, sequence 5 is damaged"):
        rows.read(5)


def test_read_failure_is_cached_for_the_channel_until_it_expires(rows, monkeypatch):
    rows.error = UnreadableError("channel 1, sequence 5", "timeout")
    rows.load(5)
    for seq in (5, 100):
        with pytest.raises(UnreadableError):
            rows.read(seq)
    rows.error = None
    monkeypatch.setattr(module, "monotonic", lambda: 1)
    rows.load(5)
    assert rows.read(5)[0] == 5


def test_ticket_keeps_its_error_until_the_reader_returns(rows, monkeypatch):
    rows.error, cursor = UnreadableError("channel 1, sequence 5", "timeout"), ReadCursor()
    rows.load(5, cursor)
    monkeypatch.setattr(module, "monotonic", lambda: 1)
    with pytest.raises(UnreadableError):
        rows.read(5, cursor)
    cursor.release()
    rows.error = None
    rows.load(5, cursor)
    assert rows.read(5, cursor)[0] == 5


def test_newest_and_referenced_blocks_stay_cached_above_the_size_limit(rows):
    rows.loader._memory.max_bytes = 0
    held = rows.load(10)
    rows.load(20)
    rows.load(30)
    assert rows.read(10) == held.result[0]
    assert rows.read(30)[0] == 30


class Replays:
    """Subscribers that each read their own channel, whose `count` blocks have one message of `size` bytes."""

    threads, first_read_bytes, read_ahead_bytes = 1, 0, 512 * 1024

    def __init__(self, monkeypatch, kept_bytes, size, count):
        self.data, self.count = block.encode([bytes(size)]), count
        self.now_s = self.read_count = self.waits = 0
        monkeypatch.setattr(module, "KEPT_MAX_BYTES", kept_bytes)
        monkeypatch.setattr(module, "monotonic", lambda: self.now_s)
        self.cold = ColdReads(monkeypatch)
        self.loader = Loader(self, lambda finish: finish(), Mock())
        self.ready = deque()

    def cached_block(self, _channel, _seq):
        return None

    def blocks_from(self, _channel_id, seq, max_bytes):
        seqs = range(seq, self.count + 1)[: max_bytes // len(self.data) + 1]
        self.read_count += len(seqs)
        return [(one, self.data) for one in seqs]

    def add(self, channel_ids, last_seq=None):
        for channel_id in channel_ids:
            self.ready.append((channel_of(channel_id, self.count), 1, last_seq or self.count, ReadCursor()))

    def run(self):
        """Give each reader that is not waiting one turn at a time, and finish all loads in between."""
        while self.ready:
            for _ in range(len(self.ready)):
                channel, seq, last_seq, cursor = reader = self.ready.popleft()
                try:
                    self.loader.block_at(channel, seq, 1, cursor)
                except NotLoadedError as missing:
                    self.waits += 1
                    missing.load.when_done(partial(self.ready.append, reader))
                else:
                    if seq < last_seq:
                        self.ready.append((channel, seq + 1, last_seq, cursor))
                if cursor is not None:
                    cursor.release()
            self.cold.run()
            # The loads of the latest requests outlive their eviction, and have a bound of their own.
            evicted = sum(load.size for load in self.loader._requested if load.use is None)
            assert evicted <= module.REQUESTED_MAX * (self.read_ahead_bytes + len(self.data))
            alive = sum(load.size for load in self.loader._loads.values()) - evicted
            assert alive <= module.KEPT_MAX_BYTES + module.RUNNING_MAX * max(len(self.data) - BLOCK_MAX_BYTES, 0)
        assert not self.loader._queued


@pytest.mark.spec("O970")
@pytest.mark.parametrize("size", [8000, 64_000, 200_000])
@pytest.mark.parametrize("readers", [10, 100, 300])
def test_concurrent_replays_read_each_block_about_once(monkeypatch, readers, size):
    replays = Replays(monkeypatch, 16 * MIB, size, 40)
    replays.add(range(readers))
    replays.run()
    assert 40 * readers <= replays.read_count <= 1.2 * 40 * readers


@pytest.mark.spec("O970")
def test_ten_thousand_readers_use_every_read_within_the_smallest_budget(monkeypatch):
    replays = Replays(monkeypatch, 2 * MIB, 64_000, 2)
    replays.add(range(10_000))
    replays.run()
    assert replays.read_count == replays.waits == 20_000


def test_subscribers_at_the_same_position_share_a_read_although_others_queue_between_them(monkeypatch):
    replays = Replays(monkeypatch, 2 * MIB, 64_000, 5)
    for _ in range(10):
        replays.add(range(60))
    replays.run()
    assert replays.read_count == 60 * 5


def test_requests_at_different_positions_of_a_channel_are_each_read_ahead_of(monkeypatch):
    replays = Replays(monkeypatch, 16 * MIB, 64_000, 600)
    replays.ready.extend((channel_of(1, 600), first, first + 149, None) for first in (1, 201, 401))
    replays.run()
    assert replays.waits == 3 * 2


def test_stalled_readers_leave_their_memory_to_a_replay(monkeypatch):
    replays = Replays(monkeypatch, 16 * MIB, 64_000, 200)
    for channel_id in range(300):
        replays.add([channel_id], last_seq=20)
        replays.run()
    replays.now_s, replays.waits = 2, 0
    replays.add([300])
    replays.run()
    assert replays.waits == 2


def test_loads_give_way_in_the_order_of_their_use():
    memory, uses = LoadMemory(4), [LoadUse.BUSY, LoadUse.CURRENT, LoadUse.AHEAD, LoadUse.PASSED]
    loads = [QueryLoad(1, seq, [], range(seq, seq + 1), size=1) for seq in range(4)]
    for load, use in zip(loads, uses, strict=True):
        memory.put(load, use, 0)
    assert [memory.has_room(2, use) for use in (LoadUse.PASSED, LoadUse.AHEAD)] == [False, True]
    for size in range(5):
        memory.make_room(size)
        assert list(filter(None, (memory.find(1, seq) for seq in range(4)))) == loads[: max(4 - size, 1)]


@pytest.mark.slow
@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("tail_max_bytes", [0, 3000])
def test_background_reads_agree_with_direct_ones(driver, tail_max_bytes, monkeypatch):
    monkeypatch.setattr("store.sql.reader.READ_MAX_COUNT", 3)
    monkeypatch.setattr(module, "KEPT_MAX_BYTES", 0)
    with opened(Tables(driver, created(driver)), tail_max_bytes=tail_max_bytes) as (store, _):
        store.apply([log_entry(1, SETUP)])
        fill(store, 60)
        store.apply([log_entry(store.last_applied()[0] + 1, [Expire(1, 5)])])
        store.flush()
        channel, posted = store.state.channels["foo"], SimpleQueue()
        times = [0, *(store.reads.timestamp_of(channel, seq) + more for seq in range(5, 61, 5) for more in (0, 1))]
        reads = [(store.reads.first_message_at_or_after, channel, time_ns) for time_ns in times]
        reads += [(store.reads.read_messages, channel, seq, 1, 1) for seq in range(1, 62, 4)]
        reads += [(store.reads.next_block, channel, 7)]
        expected = [read(*arguments) for read, *arguments in reads]
        store.read_in_background()
        store.reads._loader._post = posted.put

        def loaded(read, *arguments):
            while True:
                try:
                    return read(*arguments)
                except NotLoadedError as missing:
                    while missing.load.result is None:
                        posted.get(timeout=DEADLINE_S)()

        assert [loaded(*read) for read in reads] == expected
        assert len({*expected[: len(times)]}) > 5
