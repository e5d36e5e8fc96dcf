"""Covers raft/journal/reader.py: the last entry is found without opening the journal, in any state of the files."""

import os
import tracemalloc
from random import Random

import pytest

from raft.errors import CorruptionError
from raft.journal.reader import read_last_index
from tests.unit.raft.journal.journals import append, open_small, segments, write


@pytest.mark.parametrize("seed", range(2))
def test_last_index_is_read_correctly_from_an_open_journal(tmp_path, seed):
    """The test reads the files after each random append, truncation, trim and reset."""
    random = Random(seed)
    journal = open_small(tmp_path)
    log = journal.log
    assert read_last_index(tmp_path) == 0
    last, rolled = 0, False
    for _ in range(150):
        kind = random.choice("aaaaatcr")
        if kind == "t":
            log.trim(last - 2)
        elif kind == "c" and len(log) > 3:
            log.deleteEntriesFrom(len(log) - 1)
            last -= 1
            write(journal)
        elif kind == "r" and last:
            last += 5
            log.reset(last, 1, 1)
            write(journal)
        else:
            append(journal, last + 1, last + 1, size=random.choice((10, 700, 5000)))
            last += 1
        assert read_last_index(tmp_path) == last
        rolled |= segments(tmp_path)[0].stem != "0000000000000001"
    journal.files.close()
    assert rolled, "no file was taken out of the journal"


def test_last_index_is_read_without_a_copy_of_the_segment(tmp_path):
    """A backup reads it within the server's memory limit."""
    journal = open_small(tmp_path)
    append(journal, 1, 3)
    file, _ = journal.files.position
    journal.files.close()
    os.truncate(file, size := 16 * 1024 * 1024)

    tracemalloc.start()
    try:
        assert read_last_index(tmp_path) == 3
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < size // 2


def test_incomplete_last_frame_is_ignored(tmp_path):
    journal = open_small(tmp_path)
    append(journal, 1, 2)
    file, end = journal.files.position
    append(journal, 3, 3)
    journal.files.close()
    data = bytearray(file.read_bytes())
    data[end + 100] ^= 0xFF
    file.write_bytes(data)
    assert read_last_index(tmp_path) == 2


def test_last_index_includes_an_entry_with_a_flipped_bit(tmp_path):
    """The entry may have been acknowledged, so it must not be ignored as a torn write."""
    journal = open_small(tmp_path)
    append(journal, 1, 3)
    file, end = journal.files.position
    journal.files.close()
    data = bytearray(file.read_bytes())
    data[end - 512 + 8] ^= 4
    file.write_bytes(data)
    assert read_last_index(tmp_path) == 3


def test_directory_without_a_journal_is_refused(tmp_path):
    with pytest.raises(CorruptionError, match="the identity of a journal"):
        read_last_index(tmp_path)
    open_small(tmp_path).files.close()
    segments(tmp_path)[0].unlink()
    with pytest.raises(CorruptionError, match="segment"):
        read_last_index(tmp_path)
