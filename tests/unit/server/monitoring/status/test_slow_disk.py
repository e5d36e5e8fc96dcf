"""The rule for journal writes that stay slow."""

from typing import NamedTuple

import pytest

from raft.journal.writer import WriteTotals
from server.monitoring.status.slow_disk import DiskSample, SlowDisk


class Second(NamedTuple):
    writes: int = 0
    each_s: float = 0.0
    each_bytes: int = 1000
    busy_s: float = 0.0
    lag_s: float = 0.001


IDLE = Second()
FAST = Second(200, 0.002, busy_s=0.2)
SLOW = Second(20, 0.05, busy_s=0.2)


def verdicts(seconds):
    """Return the reported duration of a write after each second."""
    disk, found = SlowDisk(), []
    writes = write_s = size = busy_s = 0
    for at_s, second in enumerate([IDLE, *seconds]):
        writes += second.writes
        write_s += second.writes * second.each_s
        size += second.writes * second.each_bytes
        busy_s += second.busy_s
        disk.add(DiskSample(at_s, WriteTotals(writes, write_s, size), busy_s, second.lag_s))
        found.append(disk.write_ms)
    return found


@pytest.mark.spec("O357")
@pytest.mark.parametrize("afterwards", [FAST, IDLE])
def test_slow_writes_are_reported_until_they_become_fast_or_stop(afterwards):
    assert verdicts([SLOW] * 60 + [afterwards] * 30) == [0] * 40 + [50] * 50 + [0]


def test_moderate_load_does_not_hide_the_slow_disk_of_a_leader():
    assert verdicts([Second(10, 0.04, busy_s=0.3)] * 60)[-1] == 40


def test_stall_of_a_slow_disk_does_not_interrupt_the_report():
    assert set(verdicts([SLOW] * 60 + [IDLE] * 15 + [Second(1, 16)] + [SLOW] * 60)[40:]) == {50}


@pytest.mark.spec("O357")
@pytest.mark.parametrize(
    "seconds",
    [
        pytest.param([FAST] * 15 + [IDLE] * 50 + [Second(1, 51)] + [FAST] * 60, id="one stall"),
        pytest.param([Second(1, 0.1), *[IDLE] * 4] * 20, id="nearly idle"),
        pytest.param([Second(100, 0.01)] * 100, id="hard disk"),
        pytest.param([Second(10, 0.1, each_bytes=4_000_000)] * 100, id="bulk load"),
        pytest.param([SLOW._replace(busy_s=0.9)] * 100, id="busy event loop"),
        pytest.param([SLOW._replace(lag_s=0.04)] * 100, id="busy machine"),
    ],
)
def test_healthy_disk_is_not_reported(seconds):
    assert not any(verdicts(seconds))
