"""Covers raft/journal/replay.py: replaying records reproduces the changes to the log."""

from raft.journal.log import BASE_COMMAND
from raft.journal.record import EntryRecord, ResetRecord, StateRecord, TrimRecord, TruncateRecord, VoteRecord
from raft.journal.replay import ReplayedLog, Salvage


def replayed(*records, begin: StateRecord | None = None) -> ReplayedLog:
    log = ReplayedLog()
    assert begin is None or log.begin(begin) is None
    for record in records:
        assert log.apply(record) is None, record
    return log


def indexes(log: ReplayedLog) -> list[tuple[int, int]]:
    return [(index, term) for _, index, term in log.entries]


def test_truncated_entry_is_replaced_by_the_next_record():
    log = replayed(
        EntryRecord(1, 1, b"a"),
        EntryRecord(2, 1, b"b"),
        EntryRecord(3, 1, b"c"),
        TruncateRecord(2),
        EntryRecord(2, 2, b"d"),
    )
    assert log.entries == [(b"a", 1, 1), (b"d", 2, 2)]
    assert (log.first_index, log.next_index, log.start_index) == (1, 3, 1)


def test_last_vote_counts():
    log = replayed(VoteRecord(2, None), VoteRecord(2, "n1"), VoteRecord(3, None))
    assert (log.term, log.voted_for) == (3, None)


def test_trim_drops_the_entries_before_the_index():
    log = replayed(EntryRecord(1, 1, b""), EntryRecord(2, 1, b""), EntryRecord(3, 1, b""), TrimRecord(3))
    assert (indexes(log), log.first_index) == ([(3, 1)], 3)


def test_reset_leaves_two_placeholders():
    log = replayed(EntryRecord(1, 1, b"a"), ResetRecord(9, 3, 2), EntryRecord(10, 3, b"b"))
    assert log.entries == [(BASE_COMMAND, 8, 2), (BASE_COMMAND, 9, 3), (b"b", 10, 3)]
    assert (log.first_index, log.next_index) == (8, 11)


class TestAfterATrim:
    """Replay starts in the middle of the log, because the segments with older entries were removed."""

    def test_replay_starts_from_the_segments_state_record(self):
        log = replayed(EntryRecord(9, 4, b""), EntryRecord(10, 4, b""), begin=StateRecord(4, "n2", 5, 9))
        assert (indexes(log), log.start_index, log.first_index) == ([(9, 4), (10, 4)], 9, 5)
        assert (log.term, log.voted_for) == (4, "n2")

    def test_truncation_into_removed_segments_drops_all_entries(self):
        held = [EntryRecord(index, 4, b"") for index in (9, 10, 11)]
        log = replayed(*held, TruncateRecord(7), EntryRecord(7, 5, b""), begin=StateRecord(4, None, 5, 9))
        assert (indexes(log), log.start_index) == ([(7, 5)], 7)

    def test_trim_within_removed_segments_drops_no_entries(self):
        log = replayed(EntryRecord(9, 4, b""), TrimRecord(7), TrimRecord(9), begin=StateRecord(4, None, 5, 9))
        assert (indexes(log), log.first_index) == ([(9, 4)], 9)


def test_refused_record_changes_nothing():
    log = replayed(EntryRecord(1, 2, b""), EntryRecord(2, 2, b""), VoteRecord(4, "n1"))
    before = ReplayedLog(log.entries[:], log.term, log.voted_for, log.first_index, log.next_index)
    for record in (
        EntryRecord(4, 2, b""),
        EntryRecord(3, 1, b""),
        TruncateRecord(1),
        TruncateRecord(3),
        VoteRecord(3, None),
        ResetRecord(0, 1, 1),
        ResetRecord(5, 1, 2),
        TrimRecord(0),
        TrimRecord(3),
        StateRecord(4, "n2", 1, 3),
    ):
        assert log.apply(record)
        assert log == before
    assert log.apply(StateRecord(4, "n1", 1, 3)) is None
    assert log.begin(StateRecord(1, None, 3, 2))


def test_salvage_drops_stranded_entries_that_a_later_record_supersedes():
    salvage = Salvage(incarnation="", applied_index=0, applied_term=0)
    log = ReplayedLog()
    for record in (EntryRecord(5, 1, b"kept"), EntryRecord(6, 1, b"truncated"), TruncateRecord(6)):
        salvage.apply(log, record)
    assert [entry.index for entry in salvage.stranded] == [5]
