"""Covers store/persistence/loader.py, and the store's reads through it on real databases (O565)."""

from queue import SimpleQueue
from random import Random
from unittest.mock import Mock

import pytest

from store.entries import block
from store.entries.operations import Expire
from store.errors import CorruptionError, NotLoadedError, UnreadableError
from store.persistence import loader as module
from store.persistence.loader import Loader
from tests.support.cold_reads import ColdReads
from tests.support.databases import DRIVERS, created
from tests.unit.store.builders import SETUP, fill, log_entry, opened
from tests.unit.store.places import Tables

DEADLINE_S = 60.0


class Rows:
    """A database whose blocks have two messages, and whose messages below `first_seq` are removed."""

    threads, read_ahead_bytes = 1, 0

    def __init__(self):
        self.first_seq, self.error, self.queries = 1, None, 0
        self.posted = SimpleQueue()
        self.loader = Loader(self, self.posted.put, Mock())

    def cached_block(self, _channel_id, _seq):
        return None

    def blocks_from(self, _channel_id, seq, _max_bytes):
        self.queries += 1
        if self.error:
            raise self.error
        return [(max(seq, self.first_seq), block.encode([b"a", b"b"]))]

    def load(self, seq):
        with pytest.raises(NotLoadedError) as missing:
            self.loader.block_at(1, seq)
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


def test_readers_share_one_query(rows):
    with pytest.raises(NotLoadedError):
        rows.loader.block_at(1, 5)
    rows.load(5)
    assert (rows.loader.block_at(1, 5)[0], rows.loader.block_at(1, 6)[0], rows.queries) == (5, 5, 1)


def test_read_of_messages_removed_meanwhile_returns_the_oldest_remaining_block(rows):
    rows.first_seq = 7
    rows.load(5)
    assert rows.loader.block_at(1, 8)[0] == 7
    with pytest.raises(CorruptionError, match="channel 1, sequence 5 is damaged"):
        rows.loader.block_at(1, 5)


def test_read_failure_is_cached_for_the_channel_until_it_expires(rows, monkeypatch):
    rows.error = UnreadableError("channel 1, sequence 5", "timeout")
    rows.load(5)
    for seq in (5, 100):
        with pytest.raises(UnreadableError):
            rows.loader.block_at(1, seq)
    rows.error = None
    monkeypatch.setattr(module, "monotonic", lambda: 1)
    rows.load(5)
    assert rows.loader.block_at(1, 5)[0] == 5


def test_newest_and_referenced_blocks_stay_cached_above_the_size_limit(rows, monkeypatch):
    monkeypatch.setattr(module, "KEPT_MAX_BYTES", 0)
    held = rows.load(10)
    rows.load(20)
    rows.load(30)
    assert rows.loader.block_at(1, 10) == held.result[0]
    assert rows.loader.block_at(1, 30)[0] == 30


class Blocks:
    """A file whose channels have 40 blocks of one message each."""

    threads, read_ahead_bytes = 1, 512 * 1024

    def __init__(self, size):
        self.data, self.read_count = block.encode([bytes(size)]), 0

    def cached_block(self, _channel_id, _seq):
        return None

    def blocks_from(self, _channel_id, seq, max_bytes):
        seqs = range(seq, 41)[: max_bytes // len(self.data) + 1]
        if not seqs:
            raise CorruptionError("block", "a block", "none")
        self.read_count += len(seqs)
        return [(one, self.data) for one in seqs]


@pytest.mark.parametrize("size", [8000, 64_000, 200_000])
@pytest.mark.parametrize("readers", [60, 100, 200])
def test_concurrent_replays_read_each_block_about_once(monkeypatch, readers, size):
    """O970."""
    monkeypatch.setattr(module, "KEPT_MAX_BYTES", 16 * 1024 * 1024)
    cold, blocks, random = ColdReads(monkeypatch), Blocks(size), Random(0)
    loader = Loader(blocks, lambda finish: finish(), Mock())
    positions, awaited = dict.fromkeys(range(readers), 1), {}
    while unfinished := [channel_id for channel_id, seq in positions.items() if seq <= 40]:
        for channel_id in random.sample(unfinished, len(unfinished)):
            try:
                loader.block_at(channel_id, positions[channel_id], may_read_ahead=True)
            except NotLoadedError as missing:
                awaited[channel_id] = missing.load
            else:
                positions[channel_id] += 1
                awaited.pop(channel_id, None)
        cold.run()
    assert blocks.read_count <= 1.2 * 40 * readers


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
        store.read_in_background(store._backend.reader)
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
