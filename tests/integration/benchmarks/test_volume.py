"""The emulated cloud volume counts and delays operations, and the benchmark that uses it runs."""

import math
import mmap
import os
import time
from collections.abc import Iterator

import pytest

from benchmarks import run
from benchmarks.cold_rows import Build
from benchmarks.systems import Streaming
from benchmarks.volume import latency, main
from tests.support.disks.cloud_volume import CloudVolume, cloud_volume, missing_prerequisite

pytestmark = [pytest.mark.skipif(bool(missing_prerequisite()), reason=missing_prerequisite()), pytest.mark.full]


@pytest.fixture
def volume() -> Iterator[CloudVolume]:
    with cloud_volume(2**24) as running:
        yield running


def write_and_read(volume: CloudVolume, size: int) -> None:
    descriptor = os.open(volume.disk, os.O_RDWR | os.O_DIRECT)
    with os.fdopen(descriptor, "rb"), mmap.mmap(-1, size) as written, mmap.mmap(-1, size) as read:
        written.write(os.urandom(size))
        os.pwrite(descriptor, written, 0)
        os.fsync(descriptor)
        os.preadv(descriptor, [read], 0)
        assert read[:] == written[:]


def test_an_operation_has_up_to_256_kib_and_a_flush_is_free(volume: CloudVolume) -> None:
    write_and_read(volume, 2**20)
    assert volume.operations() == (4, 4)


@pytest.mark.parametrize(("budget", "latency_us"), [(50, 0), (0, 15_000)])
def test_reads_and_writes_share_the_limits(volume: CloudVolume, budget: int, latency_us: int) -> None:
    """The duration has only a lower bound, which a slow machine cannot break."""
    volume.limit(budget, latency_us)
    begin_s = time.monotonic()
    for _ in range(10):
        write_and_read(volume, 4096)
    assert time.monotonic() - begin_s >= 0.3


def test_a_failed_publish_counts_as_a_timeout() -> None:
    assert latency([(1, 2), (2, math.inf), (3, 3.5)]) == {"p50 ms": 1000, "p99 ms": 30_000, "failed": 1}


def test_run_records_no_disk_operations_for_a_system_whose_publishes_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    def measure(build: Build, *_: object) -> Iterator[tuple[str, dict[str, float]]]:
        yield "rate 20", {"operations/s": 44.0, "failed": 2 if build.is_original else 0}

    monkeypatch.setattr("benchmarks.volume.measure", measure)
    systems = {"ours": Streaming(()), "original-sync": Streaming((), is_original=True)}
    assert run.measure_disk(systems) == {
        "runs": {"ours": [{"operations_per_s": 44.0}]},
        "errors": {"original-sync": "2 publishes have failed"},
    }


def test_the_benchmark_measures_a_standalone_server(capfd: pytest.CaptureFixture[str]) -> None:
    assert main(["--only", "replay,scrub", "--seconds", "1"]) == 0
    assert [line.split()[0] for line in capfd.readouterr().out.splitlines()] == ["disk", "replay", "scrub"]
