"""O970, O971: a file store that is not in the page cache is read in the background, and only as far as needed."""

from random import Random
from unittest.mock import Mock, patch

import pytest

from store.entries.message import lost
from store.entries.operations import DeleteChannel, Expire, Limits, SetLimits
from store.errors import DamagedBlockError, GapError, NotLoadedError, UnreadableError
from store.lmdb import layout
from store.lmdb.backend import LmdbBackend
from store.lmdb.reading.check import check_file
from store.lmdb.writing import deletion
from store.lmdb.writing.transaction import Patch
from store.persistence.loads import LoadUse
from store.persistence.search import SLICE_MAX_NS, LiteralBytes, PayloadQuery, SearchStep
from tests.support.stores.cold_reads import ColdReads
from tests.unit.store.builders import START_NS, append, log_entry, messages
from tests.unit.store.damaged_pair import COUNT, PAYLOAD, SIZES, Pair

pytestmark = pytest.mark.linux


class ColdPair(Pair):
    """Applies entries as Raft does, and counts those that had to wait."""

    def __init__(self, directory, monkeypatch, *, is_encrypted=False):
        self.cold, self.waits = ColdReads(monkeypatch), 0
        monkeypatch.setattr("store.persistence.loader.monotonic", lambda: 0)
        super().__init__(directory, is_encrypted=is_encrypted)

    def _open(self):
        store = super()._open()
        store.read_in_background()
        return store

    def run(self):
        count = self.cold.run()
        self.host.run_ready()
        return count

    def apply(self, *operations, blocks=()):
        while not self.store.is_ready_for(log_entry(self.intact.index + 1, operations, blocks), resume := Mock()):
            self.waits += 1
            self.run()
            resume.assert_called_once_with()
        super().apply(*operations, blocks=blocks)

    def loaded(self, read, *arguments):
        while True:
            try:
                return read(self.channel, *arguments)
            except NotLoadedError:
                self.waits += 1
            assert self.run()

    def stored_blocks(self):
        view = self.store._backend.view
        return view.transaction.stat(view.environment.databases[layout.MESSAGES])["entries"]


@pytest.fixture(params=["plain", "encrypted", "unknown format"])
def pair(request, tmp_path, monkeypatch):
    if request.param == "unknown format":
        monkeypatch.setattr("store.lmdb.environment._allows_random", lambda _: False)
    pair = ColdPair(tmp_path, monkeypatch, is_encrypted=request.param == "encrypted")
    yield pair
    pair.store.close()
    assert not pair.host.fatal


@pytest.mark.spec("O970")
def test_replay_waits_only_until_it_is_read_ahead_of(pair):
    pair.store.set_space_tight(is_tight=True)  # keeps the blocks as they are published
    for _ in range(30):
        pair.publish(10, 6000)
    for expected in pair.expected.tail:
        assert pair.loaded(pair.store.reads.read_block, expected.first_seq, 1000) == expected.data
        pair.run()
    assert pair.waits == 1
    assert pair.cold.read_bytes < 1.2 * pair.expected.total_bytes


def test_read_ahead_ends_with_the_stored_messages(pair):
    for seq in (101, 111):
        pair.loaded(pair.store.reads.read_messages, seq, 10, 10**6)
    assert pair.run() == 0
    pair.publish(10, 1000)
    assert pair.loaded(pair.store.reads.read_messages, 121, 1, 1) == (121, messages(121, 1, size=1000))
    assert not pair.store.unreadable


def test_reader_catches_up_with_a_limit_that_overtakes_its_load(pair):
    for first_seq in (21, 41):
        with pytest.raises(NotLoadedError):
            pair.store.reads.read_messages(pair.channel, 1, 1, 1)
        pair.apply(Expire(1, first_seq))
    assert pair.store.reads.read_messages(pair.channel, 1, 1, 1)[0] == 41


def test_timestamps_are_read_without_reading_ahead(pair):
    assert [pair.loaded(pair.store.reads.timestamp_of, seq) - START_NS for seq in (1, 11, 21)] == [1, 11, 21]
    assert (pair.waits, pair.run()) == (3, 0)


def test_search_by_time_passes_damage_unless_the_answer_is_in_it(pair):
    pair.damage(31, PAYLOAD)
    for seq in (120, 42, 30, 1):
        assert pair.loaded(pair.store.reads.first_message_at_or_after, START_NS + seq) == seq
    with pytest.raises(DamagedBlockError):
        pair.loaded(pair.store.reads.first_message_at_or_after, START_NS + 35)
    assert 1 in pair.store.unreadable
    assert pair.loaded(pair.store.reads.next_block, 35) == 41


def test_search_by_time_needs_no_other_result_to_stay_cached(pair, monkeypatch):
    monkeypatch.setattr(pair.store.reads._loader._memory, "max_bytes", 0)
    with pytest.raises(NotLoadedError):
        pair.store.reads.first_message_at_or_after(pair.channel, START_NS + 77)
    pair.run()
    assert pair.store.reads.first_message_at_or_after(pair.channel, START_NS + 77) == 77


@pytest.mark.parametrize(("first_seq", "unreadable"), [(1, {1: 31}), (121, {})])
def test_load_reports_damage_without_its_reader_unless_the_messages_were_removed(pair, first_seq, unreadable):
    pair.damage(31, PAYLOAD)
    with pytest.raises(NotLoadedError):
        pair.store.reads.read_messages(pair.channel, 31, 1, 1)
    pair.apply(Expire(1, first_seq))
    pair.run()
    assert pair.store.unreadable == unreadable


def search(pair, text, first=1, meanwhile=lambda: None):
    """Return the first and next sequence, the matches, and whether there is damage, for each step of a search."""
    steps = []
    while first <= pair.channel.last_seq:
        step = SearchStep(
            pair.store.reads,
            pair.channel,
            PayloadQuery(LiteralBytes(text), range(first, pair.channel.last_seq + 1), 99, 10**6),
        )
        for _ in step.run(lambda: 0):
            meanwhile()
            pair.run()
        steps.append((step.first, first := step.next, step.matches, bool(step.damage)))
    return steps


@pytest.mark.spec("O993")
def test_payload_search_reads_each_block_once_and_displaces_no_subscriber(pair, monkeypatch):
    monkeypatch.setattr("store.lmdb.backend.LmdbBackend.read_ahead_bytes", 15_000)
    assert search(pair, bytes([77]) * 9) == [(1, 121, messages(77, 1, size=1007), False)]
    assert pair.cold.read_bytes < 1.2 * pair.expected.total_bytes
    assert (pair.store.reads._cache, pair.store.reads.has_missed) == ({}, False)
    assert len(pair.store.reads._loader._memory._loads[LoadUse.CURRENT]) == 1


@pytest.mark.spec("O1471")
def test_payload_search_can_pause_after_each_slow_comparison(pair):
    pattern = Mock()
    pattern.is_in.return_value = False

    def clock_ns():
        return pattern.is_in.call_count * SLICE_MAX_NS

    step = SearchStep(pair.store.reads, pair.channel, PayloadQuery(pattern, range(1, 31), 99, 10**6))
    pauses = []
    for load in step.run(clock_ns):
        if load is None:
            pauses.append(pattern.is_in.call_count)
        pair.run()
    assert pauses == list(range(1, 31))


@pytest.mark.spec("O993")
def test_payload_search_reports_damage_in_a_step_of_its_own(pair, monkeypatch):
    monkeypatch.setattr(pair.store.reads._loader._memory, "max_bytes", 0)
    pair.damage(31, PAYLOAD)
    assert search(pair, b"none") == [(1, 31, [], False), (31, 41, [], True), (41, 121, [], False)]
    assert 1 in pair.store.unreadable


@pytest.mark.spec("O993")
def test_payload_search_skips_messages_that_are_removed_during_a_load(pair):
    assert search(pair, bytes([44]) * 9, meanwhile=lambda: pair.apply(Expire(1, 45))) == [(45, 121, [], False)]
    assert not pair.store.unreadable


@pytest.mark.spec("O993")
def test_payload_search_skips_lost_messages_and_deleted_rows_but_not_an_outage(pair, monkeypatch):
    operation, data = append(1, 121, [lost(START_NS + 121)])
    pair.apply(operation, blocks=[data])
    pair.publish(1, 9)
    assert search(pair, b"none") == [(1, 121, [], False), (122, 123, [], False)]
    pair.restart()
    read = Mock(side_effect=GapError(range(50, 123), START_NS))
    monkeypatch.setattr("store.lmdb.backend.LmdbBackend.blocks_from", read)
    assert search(pair, b"none", 50) == [(123, 123, [], False)]
    read.side_effect = UnreadableError("channel 1", "timeout")
    with pytest.raises(UnreadableError):
        search(pair, b"none")


def test_one_recheck_notices_a_repair(pair):
    """Otherwise the healer would replace the whole store."""
    repair = pair.loaded(pair.store.reads.read_block, 31, 40)
    pair.damage(31, PAYLOAD)
    with pytest.raises(DamagedBlockError):
        pair.loaded(pair.store.reads.read_messages, 31, 1, 1)
    pair.store.maintenance.patch(Patch(1, range(31, 41), [(31, repair)], patched := Mock()))
    pair.host.run_until(lambda: patched.called)
    found = []
    pair.store.reads.recheck_unreadable(lambda: found.append(dict(pair.store.unreadable)))
    pair.run()
    assert found == [{}]


def test_cached_error_keeps_no_read_transaction_open(pair):
    pair.damage(31, PAYLOAD)
    with pytest.raises(DamagedBlockError):
        pair.loaded(pair.store.reads.read_messages, 31, 1, 1)
    pair.publish(1, 1)
    handle = pair.store._backend.view.environment.handle
    assert {line.split()[-1] for line in handle.readers().splitlines()[1:]} - {"-"} == {
        str(handle.info()["last_txnid"])
    }


@pytest.mark.parametrize("seed", range(4))
def test_entry_that_is_ready_reads_nothing_and_removes_the_same(pair, seed):
    random = Random(seed)
    with patch.object(LmdbBackend, "lengths_at", side_effect=AssertionError):
        for _ in range(25):
            seq, appends = pair.channel.last_seq + 1, []
            for count, size in random.choices([(1, 10), (9, 2000), (1200, 1), (1, 70_000)], k=random.randrange(3)):
                appends.append(append(1, seq, messages(seq, count, size=size)))
                seq += count
            limits = Limits(random.choice((0, 100, 3000)), random.choice((0, 90_000, 300_000)), random.choice((0, 40)))
            others = [SetLimits(1, limits), Expire(1, min(pair.channel.first_seq + random.randrange(40), seq))]
            pair.apply(
                *(one for one, _ in appends),
                *random.sample(others, random.randrange(3)),
                blocks=[data for _, data in appends],
            )
            assert (pair.channel.first_seq, pair.channel.total_bytes) == (
                pair.expected.first_seq,
                pair.expected.total_bytes,
            )
    assert pair.waits


@pytest.mark.parametrize("limits", [Limits(125, 0, 0), Limits(0, 135_000, 40)])
def test_publishes_at_a_limit_find_the_sizes_in_memory(pair, limits):
    pair.apply(SetLimits(1, limits))
    for _ in range(50):
        pair.publish(3, 1000)
        pair.run()
    assert pair.channel.first_seq > 120
    assert pair.waits == 0


def test_publishes_at_a_limit_start_one_load_for_several_blocks(tmp_path, monkeypatch):
    pair = ColdPair(tmp_path, monkeypatch)
    for _ in range(50):
        pair.publish(10, 6000)
    pair.apply(SetLimits(1, Limits(500, 0, 0)))
    loads = 0
    for _ in range(100):
        pair.publish(2, 6000)
        loads += pair.run()
    pair.store.close()
    assert loads <= 5  # for 20 blocks


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("operation", [Expire(1, 415), SetLimits(1, Limits(0, 30_000, 0)), DeleteChannel(1)])
def test_removal_reads_only_first_pages(tmp_path, monkeypatch, operation, is_encrypted):
    pair = ColdPair(tmp_path, monkeypatch, is_encrypted=is_encrypted)
    for _ in range(30):
        pair.publish(10, 6000)
    with (
        patch("store.lmdb.reading.reader.CommitReader._through_cursor") as reader,
        patch.object(deletion, "delete_below") as cursor,
    ):
        pair.apply(operation)
    assert pair.stored_blocks() <= 1
    pair.store.close()
    assert (reader.call_count, cursor.call_count) == (0, 0)
    assert 0 < pair.cold.read_bytes < 50 * 4096


@pytest.mark.parametrize("offset", [COUNT, SIZES, None])
def test_recount_after_damage_continues_in_the_background(pair, offset):
    pair.damage(21, offset)
    pair.apply(Expire(1, 55))
    assert pair.store.state.recounts
    while pair.store.state.recounts:
        assert pair.run()
    pair.assert_converges()


def test_small_publish_does_not_read_a_large_last_block(tmp_path, monkeypatch):
    pair = ColdPair(tmp_path, monkeypatch)
    pair.publish(10, 6000)
    count = pair.stored_blocks()
    pair.restart()
    with patch("store.lmdb.writing.joining._joinable", side_effect=AssertionError):
        pair.publish(1, 10)
    pair.restart()
    pair.publish(1, 10)
    assert pair.stored_blocks() == count + 1
    pair.store.close()


@pytest.mark.spec("O972")
def test_dead_blocks_are_deleted_in_steps_and_after_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(deletion, "STEP_BLOCKS", 1)
    pair = ColdPair(tmp_path, monkeypatch)
    pair.apply(Expire(1, 121))
    assert pair.stored_blocks() == 9
    pair.store.close()
    assert check_file(pair.file).state.channels["foo"].count == 0
    pair.restart()
    pair.publish(10, 1000)
    pair.host.run_until(lambda: pair.stored_blocks() == 1)
    assert pair.loaded(pair.store.reads.read_messages, 1, 10, 10**6) == (121, messages(121, 10, size=1000))
    pair.store.close()
