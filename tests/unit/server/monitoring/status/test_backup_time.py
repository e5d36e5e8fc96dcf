"""Which node's record counts as the last backup of a cluster."""

import pytest

from server.monitoring.status.backup_time import newest_backup


@pytest.mark.parametrize(
    ("times_s", "expected"),
    [([None], None), ([5, None, 7], 7), ([5, 3610], 3610), ([5, 3611], 5), ([None, 3611], 3611)],
)
def test_newest_backup_counts_unless_it_is_more_than_an_hour_ahead(times_s, expected):
    assert newest_backup(times_s, now_s=10) == expected
