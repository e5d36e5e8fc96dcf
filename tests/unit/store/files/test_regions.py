"""Covers store/files/regions.py."""

from store.files.regions import REGION_BYTES, REMEMBERED_MAX, SharedRegions, WholePass

REGION = range(3 * REGION_BYTES, 4 * REGION_BYTES)
SMALL, NEIGHBOUR, LARGE = REGION[:8192], REGION[8192:16384], REGION[65536:]


def test_whole_pass_reads_a_region_once_and_only_for_a_small_value():
    assert list(map(WholePass().around, (LARGE, NEIGHBOUR, SMALL))) == [[], [REGION], []]


def test_region_is_read_when_a_second_channel_needs_a_small_value_in_it():
    regions = SharedRegions()
    assert regions.around(SMALL, b"a") == regions.around(NEIGHBOUR, b"a") == regions.around(LARGE, b"b") == []
    assert regions.around(NEIGHBOUR, b"b") == [REGION]


def test_old_readers_are_forgotten():
    regions = SharedRegions()
    for start in range(0, REMEMBERED_MAX * REGION_BYTES, REGION_BYTES):
        regions.around(range(start, start + 4096), b"a")
    assert regions.around(SMALL, b"b") == []
