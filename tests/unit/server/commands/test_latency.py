"""Latency percentiles."""

import pytest

from server.commands.latency import Latencies


def test_percentiles_are_right_within_the_width_of_a_bucket() -> None:
    """1 to 10,000 µs: at most 1/64 too much, and the greatest exactly."""
    latencies = Latencies()
    end_ns = 10**10
    latencies.add(end_ns, (end_ns - us * 1000 for us in range(1, 10_001)))
    for percent in (1, 50, 90, 99):
        exact = percent * 100_000
        assert exact <= latencies.percentile(percent) <= exact * 65 // 64
    assert latencies.percentile(100) == 10_000_000


@pytest.mark.parametrize(
    ("taken_ns", "expected"),
    [
        ([0], "p50 0s | p90 0s | p99 0s | max 0s"),
        ([100], "p50 100ns | p90 100ns | p99 100ns | max 100ns"),
        ([1_234_567], "p50 1.23ms | p90 1.23ms | p99 1.23ms | max 1.23ms"),
        ([100] * 9 + [2_000_000_000], "p50 100ns | p90 100ns | p99 2s | max 2s"),
        ([-5], "p50 0s | p90 0s | p99 0s | max 0s"),
    ],
)
def test_text(taken_ns: list[int], expected: str) -> None:
    """Three digits, in the unit that fits."""
    latencies = Latencies()
    latencies.add(10**12, [10**12 - one for one in taken_ns])
    assert str(latencies) == expected


def test_nothing_counted_is_false() -> None:
    """Then there is no line."""
    assert not Latencies()
    assert Latencies().percentile(50) == 0
