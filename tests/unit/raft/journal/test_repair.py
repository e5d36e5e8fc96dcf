"""Covers raft/journal/journal_repair.py: which entries of a damaged journal survive, and that the result is usable."""

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raft.errors import CorruptionError
from raft.journal.files import JournalFiles
from raft.journal.frame import FRAME_ALIGNMENT
from raft.journal.journal_repair import repair_journal
from raft.journal.log import BASE_COMMAND
from raft.journal.reader import read_journal
from raft.journal.replay import Salvage
from tests.unit.raft.journal.journals import INCARNATION, append, command, open_small, segments, write

SECTOR = FRAME_ALIGNMENT
LAST = 20


def filled(directory, last=LAST):
    """Write the entries 1 to `last`, one per frame and eight per segment, and return the segments."""
    journal = open_small(directory)
    append(journal, 1, last)
    journal.files.close()
    return segments(directory)


def flip(file, at):
    """Damage one byte."""
    data = bytearray(file.read_bytes())
    data[at] ^= 0xFF
    file.write_bytes(data)


def repaired(directory, applied):
    """Repair and reopen the journal, check that it accepts appends, and return the indexes that survived."""
    assert repair_journal(directory, applied, 1)
    assert not repair_journal(directory, applied, 1)
    journal = open_small(directory)
    entries = list(journal.log)
    bases = [index for command, index, _ in entries if command == BASE_COMMAND]
    assert bases == ([applied - 1, applied] if applied else [])
    found = entries[len(bases) :]
    assert found == [(command(index), index, 1) for index in range(applied + 1, applied + 1 + len(found))]
    last = applied + len(found)
    append(journal, last + 1, last + 20, term=2)
    journal.files.close()
    again = open_small(directory)
    assert again.log[-1][1] == last + 20
    again.files.close()
    return [index for _, index, _ in found]


@pytest.mark.spec("O556")
@pytest.mark.parametrize(("applied", "kept"), [(0, [1, 2, 3]), (2, [3]), (3, []), (4, [*range(5, 21)]), (20, [])])
def test_damaged_frame_loses_later_entries_unless_the_store_has_applied_it(tmp_path, caplog, applied, kept):
    file, *_ = filled(tmp_path)
    flip(file, 3 * SECTOR + 100)  # entry 4
    assert repaired(tmp_path, applied) == kept
    assert f"dropped unreadable journal data: {file} is damaged at byte 1536" in caplog.text
    assert ("dropped entries" in caplog.text) == (applied < 4)
    assert "dropped the end" not in caplog.text
    if applied == 2:
        assert "dropped entries 4 to 20 of the journal" in caplog.text


@pytest.mark.spec("O556")
def test_intact_entries_after_a_damaged_frame_are_offered_for_a_rescue(tmp_path):
    file, *_ = filled(tmp_path)
    flip(file, 3 * SECTOR + 100)  # entry 4
    offered = []

    def rescue(kept, salvage):
        offered.extend(entry.index for entry in kept + salvage.stranded)
        return []

    assert repair_journal(tmp_path, 2, 1, rescue=rescue)
    assert offered == [3, *range(5, 21)]


@pytest.mark.spec("O556")
def test_entries_lost_at_the_end_are_logged(tmp_path, caplog):
    *_, file = filled(tmp_path)
    for number in (1, 2, 3):  # entries 18 to 20
        flip(file, number * SECTOR + 100)
    assert repaired(tmp_path, 10) == [*range(11, 18)]
    lost = f"from byte 512 of {file}: any entries after 17 are lost"
    assert f"dropped the end of the journal, which is unreadable {lost}" in caplog.text


@pytest.mark.spec("O556")
def test_lost_entry_is_logged_even_if_only_a_vote_follows(tmp_path, caplog):
    journal = open_small(tmp_path)
    append(journal, 1, 3)
    journal.log.setCurrentTerm(2, "n1")
    write(journal)
    journal.files.close()
    (file,) = segments(tmp_path)
    flip(file, 2 * SECTOR + 100)
    assert repair_journal(tmp_path, 1, 1)
    assert f"from byte 1024 of {file}: any entries after 2 are lost" in caplog.text


@pytest.mark.spec("O556")
def test_repair_handles_a_damaged_first_frame_and_a_missing_segment(tmp_path, caplog):
    first, second, _ = filled(tmp_path)
    flip(first, 0)
    second.unlink()
    assert repaired(tmp_path, 16) == [17, 18, 19, 20]
    assert "dropped unreadable journal data" in caplog.text


def test_intact_journal_is_left_alone(tmp_path):
    files = filled(tmp_path)
    flip(files[-1], files[-1].stat().st_size - SECTOR)
    before = [file.read_bytes() for file in files]
    assert not repair_journal(tmp_path, 3, 1)
    assert [file.read_bytes() for file in files] == before
    assert not repair_journal(tmp_path / "none", 0, 0)


@pytest.mark.spec("O556")
@pytest.mark.parametrize("left", [1, 2, 3])
def test_interrupted_repair_can_be_repeated(tmp_path, left):
    files = filled(tmp_path)
    flip(files[0], SECTOR)
    flip(files[2], SECTOR)
    old = {file: file.read_bytes() for file in files}
    assert repair_journal(tmp_path, 12, 1)
    for file in files[-left:]:
        file.write_bytes(old[file])
    assert repaired(tmp_path, 12) == [13, 14, 15, 16, 17]


@pytest.mark.spec("O556")
def test_failed_repair_keeps_the_old_segments(tmp_path, monkeypatch):
    files = filled(tmp_path)
    flip(files[0], SECTOR)
    with monkeypatch.context() as patch:
        patch.setattr(JournalFiles, "write", lambda *_: 1 // 0)
        with pytest.raises(ZeroDivisionError):
            repair_journal(tmp_path, 12, 1)
    assert repaired(tmp_path, 12) == [*range(13, 21)]


def test_journal_with_a_damaged_identity_cannot_be_repaired(tmp_path):
    filled(tmp_path)
    flip(tmp_path / "identity.json", 5)
    with pytest.raises(CorruptionError, match="identity"):
        repair_journal(tmp_path, 0, 0)


@pytest.mark.spec("O556")
@given(st.lists(st.integers(0, LAST * SECTOR - 1), min_size=1, max_size=4), st.integers(0, LAST))
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=30)
def test_repaired_journal_keeps_all_entries_before_the_first_lost_one(tmp_path_factory, places, applied):
    directory = tmp_path_factory.mktemp("j")
    files = filled(directory)
    for at in places:
        flip(files[at // (8 * SECTOR)], at % (8 * SECTOR))
    if repair_journal(directory, applied, 1):
        journal = open_small(directory)
        found = [index for command, index, _ in journal.log if command != BASE_COMMAND]
        journal.files.close()
        lost = {at // SECTOR + 1 for at in places if places.count(at) % 2}
        safe = next((index for index in range(applied + 1, LAST + 1) if index in lost), LAST + 1)
        assert found[: safe - applied - 1] == [*range(applied + 1, safe)]


@pytest.mark.parametrize(("damaged", "terms"), [(0, [1, 2, 2]), (3, [1, 1])])
def test_entries_of_two_leaders_are_not_joined_across_damage(tmp_path, damaged, terms):
    """The fourth frame replaces entry 3. If it is lost, entry 4 must not follow the old entry 3."""
    journal = open_small(tmp_path)
    append(journal, 1, 3)
    journal.log.deleteEntriesFrom(2)
    append(journal, 3, 3, term=2)
    journal.log.trim(2)
    append(journal, 4, 4, term=2)
    journal.files.close()
    flip(segments(tmp_path)[0], damaged * SECTOR + 100)
    assert repair_journal(tmp_path, 1, 1)
    assert [entry.term for entry in read_journal(tmp_path).log.entries[2:]] == terms


def test_salvage_reports_a_lost_oldest_segment_and_the_entries_that_depend_on_it(tmp_path):
    filled(tmp_path)[0].unlink()
    for applied, kept, losses in [(8, 12, 1), (7, 0, 2)]:
        salvage = Salvage(INCARNATION, applied, 1)
        entries = salvage.unapplied(read_journal(tmp_path, salvage=salvage).log)
        assert (len(entries), len(salvage.losses)) == (kept, losses)
