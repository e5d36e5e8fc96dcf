"""Options of the FILE store that decide which messages are archived together."""

import pytest

from server.config.models.channel_limits import EffectiveLimits
from server.config.models.file_store import FileOptions
from server.config.units import SECOND_NS
from store.archive.slices import SliceBounds

NONE = {"slice_max_bytes": 0}


@pytest.mark.spec("O59-O61", "O550")
@pytest.mark.parametrize(
    ("options", "limits", "bounds"),
    [
        ({}, (100, 100, 100), SliceBounds(max_bytes=64 * 1024 * 1024)),
        ({"slice_max_msgs": 5, "slice_max_age_ns": 7, **NONE}, (100, 100, 100), SliceBounds(5, 0, 7)),
        (NONE, (100, 3, 40 * SECOND_NS), SliceBounds(25, 1, 10 * SECOND_NS)),
        (NONE, (0, 0, 2 * SECOND_NS), SliceBounds(0, 0, SECOND_NS)),
        (NONE, (0, 0, 0), SliceBounds()),
    ],
)
def test_archive_slice_bounds_default_to_a_quarter_of_the_channel_limits(options, limits, bounds):
    max_msgs, max_bytes, max_age_ns = limits
    found = FileOptions(**options).unit_bounds(EffectiveLimits(0, max_msgs, max_bytes, max_age_ns, 0))
    assert found == bounds
