"""Covers raft/journal/sizing.py, and how the journal's files follow it."""

import pytest

from raft.constants import BALLAST_BYTES
from raft.journal import files as files_module
from raft.journal.sizing import segment_bytes_for, trailing_bounds_for
from raft.journal.trailing import TrailingBounds
from store.files.volume import Volume
from tests.unit.raft.journal.journals import append, open_small, segments, state, write

MIB = 1024 * 1024
SEGMENT = 2 * MIB


@pytest.mark.spec("O601")
@pytest.mark.parametrize(
    ("total_mib", "segment_mib", "tail_mib", "hold_mib"),
    [(64, 1, 4, 8), (256, 2, 16, 32), (1024, 8, 64, 128), (8192, 64, 64, 256), (10**6, 64, 64, 256), (0, 64, 64, 256)],
)
def test_segment_and_tail_sizes_scale_with_the_volume(total_mib, segment_mib, tail_mib, hold_mib):
    volume = Volume(total_mib * MIB, 0)
    assert segment_bytes_for(volume) == segment_mib * MIB
    assert trailing_bounds_for(volume, TrailingBounds(7)) == TrailingBounds(7, tail_mib * MIB, hold_mib * MIB)


def prepare(journal):
    while journal.files.can_prepare:
        journal.files.prepare()


def spare_sizes(directory):
    return [file.stat().st_size for file in directory.glob("*.spare")]


@pytest.mark.spec("O601")
def test_journal_shrinks_without_a_further_entry(tmp_path):
    journal = open_small(tmp_path, segment_bytes=SEGMENT)
    append(journal, 1, 16, size=MIB // 2 - 1000)
    journal.log.trim(16)
    journal.log.record_trim()
    write(journal)
    assert spare_sizes(tmp_path) != []
    journal.files.shrink()
    prepare(journal)
    assert (len(segments(tmp_path)), spare_sizes(tmp_path), journal.files.can_shrink) == (1, [BALLAST_BYTES], False)
    append(journal, 17, 18, size=MIB // 2)
    prepare(journal)
    assert spare_sizes(tmp_path) == [SEGMENT]
    before = state(journal)
    journal.files.close()
    again = open_small(tmp_path, segment_bytes=SEGMENT)
    assert state(again) == before
    again.files.close()


@pytest.mark.spec("O601")
@pytest.mark.parametrize(
    ("free_mib", "active", "spares"), [(128, SEGMENT, [SEGMENT]), (127, SEGMENT, [BALLAST_BYTES]), (31, 0, [])]
)
def test_preallocation_depends_on_the_free_space(tmp_path, monkeypatch, free_mib, active, spares):
    """The server reserves some free disk space, here 64 MiB, which preallocated journal files must not use."""
    monkeypatch.setattr(files_module, "read_volume", lambda _: Volume(1024 * MIB, free_mib * MIB))
    journal = open_small(tmp_path, segment_bytes=SEGMENT)
    prepare(journal)
    journal.files.close()
    assert (segments(tmp_path)[0].stat().st_size, spare_sizes(tmp_path)) == (active, spares)


@pytest.mark.spec("O601")
def test_oversized_preallocation_is_removed(tmp_path):
    """Earlier releases preallocated 64 MiB on any volume."""
    journal = open_small(tmp_path, segment_bytes=SEGMENT)
    append(journal, 1, 20)
    prepare(journal)
    before, (_, end) = state(journal), journal.files.position
    journal.files.close()
    for _ in range(2):
        again = open_small(tmp_path)
        assert state(again) == before
        again.files.close()
        assert (segments(tmp_path)[0].stat().st_size, spare_sizes(tmp_path)) == (end, [])
