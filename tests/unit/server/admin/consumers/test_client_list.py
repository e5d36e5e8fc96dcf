"""The table of `stan-admin clients ls`."""

import pytest

from server.admin.consumers.client_list import clients_table


@pytest.mark.spec("O944")
@pytest.mark.parametrize(
    ("totals", "cells"),
    [
        ({"total_msgs": 5000, "total_bytes": 2**20, "totals_since": "2026-03-31T08:30:00Z"}, ("5000", "1.0M", "2h5m")),
        ({"total_msgs": 0, "total_bytes": 0}, ("0", "0", "-")),
        ({}, ("-", "-", "-")),
    ],
)
def test_totals_are_shown_with_their_age_by_the_clock_of_the_server(totals, cells):
    client = {"id": "importer", "hb_inbox": "hb", "msgs_per_s": 0, "bytes_per_s": 0, **totals}
    (row,) = clients_table([client], {"now": "2026-03-31T12:35:07.123456789+02:00"}).rows
    assert row[-3:] == cells
