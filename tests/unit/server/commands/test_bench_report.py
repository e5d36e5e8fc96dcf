"""Lines and columns of the benchmark, as the original writes them."""

import pytest

from server.commands.bench_report import BenchSample, Latencies, report, shares, table

S = 1_000_000_000


def sample(count: int, start_s: float = 0, end_s: float = 1) -> BenchSample:
    """Return a sample of `count` messages of 1 KiB each."""
    return BenchSample(
        count=count,
        size_bytes=count * 1024,
        start_ns=int(start_s * S),
        end_ns=int(end_s * S),
        nats_message_count=2 * count,
    )


def test_one_publisher_gets_one_unindented_line() -> None:
    assert report([sample(386193)], []) == "Pub stats: 386,193 msgs/sec ~ 377.14 MB/sec\n"


def test_total_of_publisher_and_subscriber_comes_first_and_spans_both_runs() -> None:
    assert report([sample(1000)], [sample(1000, 1, 2)]) == (
        "NATS Streaming Pub/Sub stats: 1,000 msgs/sec ~ 1000.00 KB/sec\n"
        " Pub stats: 1,000 msgs/sec ~ 1000.00 KB/sec\n"
        " Sub stats: 1,000 msgs/sec ~ 1000.00 KB/sec\n"
    )


def test_several_subscribers_get_a_line_each_and_a_line_of_statistics() -> None:
    assert report([], [sample(1000), sample(3000, 0, 2), sample(2000)]) == (
        "Sub stats: 3,000 msgs/sec ~ 2.93 MB/sec\n"
        " [1] 1,000 msgs/sec ~ 1000.00 KB/sec (1000 msgs)\n"
        " [2] 1,500 msgs/sec ~ 1.46 MB/sec (3000 msgs)\n"
        " [3] 2,000 msgs/sec ~ 1.95 MB/sec (2000 msgs)\n"
        " min 1,000 | avg 1,500 | max 2,000 | stddev 408 msgs\n"
    )


def test_throughput_below_one_kb_is_shown_in_bytes_with_decimals() -> None:
    tiny = BenchSample(count=5, size_bytes=50, start_ns=0, end_ns=S)
    assert report([tiny], []) == "Pub stats: 5 msgs/sec ~ 50.00 B/sec\n"


def test_empty_report_has_the_text_of_the_original() -> None:
    assert report([], []) == "No publisher or subscribers. Nothing to report.\n"


def test_csv_lists_subscribers_first_and_counts_nats_messages() -> None:
    assert table("run", [sample(10, 0, 4)], [sample(20, 0, 0.5)]) == (
        "#RunID,ClientID,MsgCount,MsgBytes,MsgsPerSec,BytesPerSec,DurationSecs\n"
        "run,S0,40,20480,40,40960.000000,0.500000\n"
        "run,P0,20,10240,2,2560.000000,4.000000\n"
    )


@pytest.mark.parametrize(("count", "clients", "expected"), [(10, 3, [4, 3, 3]), (2, 3, [1, 1, 0]), (5, 0, [])])
def test_messages_are_divided_evenly_among_clients(count: int, clients: int, expected: list[int]) -> None:
    assert shares(count, clients) == expected


def test_percentiles_are_right_within_the_width_of_a_bucket() -> None:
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
def test_latencies_are_shown_with_three_digits_in_a_suitable_unit(taken_ns: list[int], expected: str) -> None:
    latencies = Latencies()
    latencies.add(10**12, [10**12 - one for one in taken_ns])
    assert str(latencies) == expected


def test_empty_latencies_are_falsy() -> None:
    assert not Latencies()
    assert Latencies().percentile(50) == 0
