"""The estimate of a copy's remaining time."""

import pytest

from server.cluster.catch_up.progress import CatchUpMeter

MIB = 2**20
COPYING = "it is copying messages from the leader"


@pytest.mark.spec("O983")
@pytest.mark.parametrize(
    ("traffic_mib_s", "text"),
    [
        (-5, "100.00 MB left at 10.00 MB/s, about 10s"),
        (0, "400.00 MB left at 10.00 MB/s, about 40s"),
        (8, "880.00 MB left at 10.00 MB/s, about 7m20s"),
        (11, "1.04 GB left at 10.00 MB/s, but new messages arrive faster"),
    ],
)
def test_estimate_allows_for_traffic(traffic_mib_s, text):
    meter = CatchUpMeter()
    assert meter.progress(0).describe() == COPYING
    for now_s in range(0, 61, 5):
        meter.copied_bytes = 10 * now_s * MIB
        meter.begin_round((1000 + traffic_mib_s * now_s) * MIB - meter.copied_bytes, now_s)
    assert meter.progress(60).describe() == f"{COPYING}, {text}"


def test_waiting_for_an_obstacle_is_not_blamed_on_traffic():
    meter = CatchUpMeter()
    meter.obstacle = "it waits"
    for now_s in range(60):
        meter.begin_round(100 * MIB, now_s)
    assert meter.progress(59).describe() == f"{COPYING}, 100.00 MB left, but it waits"
    meter.obstacle, meter.copied_bytes, meter.missing_bytes = "", 20 * MIB, 80 * MIB
    assert meter.progress(60).describe() == f"{COPYING}, 80.00 MB left at 20.00 MB/s, about 4s"


def test_copy_that_receives_nothing_is_not_blamed_on_traffic():
    meter = CatchUpMeter()
    for now_s in range(60):
        meter.begin_round(100 * MIB, now_s)
    assert meter.progress(59).describe() == f"{COPYING}, 100.00 MB left"
