"""Each verdict of the endurance run can fail, and accepts what a healthy cluster does."""

import platform
import subprocess
import sys

import pytest

from store.lmdb.reading.scrub import ScrubPosition
from tests.support.campaigns.endurance import selected_environment
from tests.support.endurance.memory import MemoryProbe
from tests.support.endurance.verdicts import (
    Checker,
    ScrubState,
    exits,
    fatal_lines,
    fits_in_memory,
    growth,
    problems,
    scrub_faults,
    whole_snapshots,
)
from tests.support.servers.processes import Run


def test_acked_message_is_lost_until_every_reader_has_finished_it() -> None:
    checker = Checker({"jobs": ("early", "late")})
    checker.record("acked", "jobs", "", range(10))
    checker.record("finished", "jobs", "early", range(12))  # two publishes timed out, but were stored
    assert checker.losses() == ["loss: late lacks 10 messages (0-9) of jobs"]
    checker.record("unmarked", "jobs", "late", range(10))
    checker.record("finished", "jobs", "late", range(2, 9))
    assert checker.losses() == ["loss: late lacks 3 messages (0-1, 9) of jobs"]
    checker.record("finished", "jobs", "late", range(10))
    assert checker.losses() == []


def test_only_a_second_unmarked_delivery_to_the_same_reader_is_a_duplicate() -> None:
    checker = Checker({"jobs": ("one", "two")})
    for event, reader in (("unmarked", "one"), ("unmarked", "two"), ("finished", "one"), ("finished", "one")):
        assert checker.record(event, "jobs", reader, range(5)) == []
    assert checker.record("unmarked", "jobs", "one", range(3, 8)) == [
        "unmarked duplicate: one received 3-4 of jobs again"
    ]


@pytest.mark.parametrize(("stored", "cached", "count"), [(300, 100, 0), (299, 10, 1), (400, 101, 1)])
def test_store_must_be_several_times_the_memory_and_mostly_uncached(stored: int, cached: int, count: int) -> None:
    assert len(fits_in_memory("a", {"stored MiB": stored, "cached MiB": cached}, 100)) == count


def test_only_a_transferred_snapshot_is_whole() -> None:
    assert whole_snapshots("b", ["copied the missing messages bytes=9", "restoring from snapshot index=5"]) == []
    assert whole_snapshots("b", ["snapshot transfer started leader=a size=9 index=5"])


def test_only_an_exit_that_nobody_caused_fails() -> None:
    runs = [Run(1, 0, 0, status=-9, is_expected_end=True), Run(2, 0, 0, status=0), Run(3, 0, 0)]
    assert exits("a", runs) == ["exit: a exited by itself with status 0"]


@pytest.mark.parametrize("line", ["Traceback (most recent call last):", "[7] [FTL] STREAM: ", "panic: runtime error"])
def test_traceback_or_fatal_line_fails(line: str) -> None:
    assert fatal_lines("a", ["[7] [ERR] Error trying to connect to route", line]) == [f"log of a: {line}"]


def full(channel: str) -> dict[str, object]:
    return {"problems": [{"kind": "channel_full", "channel": channel, "place": channel, "text": "refused"}]}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, []),
        (full("bulk"), []),
        (full("jobs"), ["status of a: channel_full: jobs: refused"]),
        ({"health": "degraded"}, ["status of a: degraded"]),
        ({"scrub_findings": 1}, ["status of a: a scrub has found damage"]),
        ({"role": None}, ["status: the roles are ['None', 'follower', 'follower']"]),
    ],
)
def test_status_must_show_three_healthy_nodes(change: dict[str, object], expected: list[str]) -> None:
    a, b, c = ({"node_id": name, "role": "follower", "health": "ready", "problems": []} for name in "abc")
    assert problems([a | {"role": "leader"} | change, b, c]) == expected


def test_leak_is_found_despite_peaks() -> None:
    samples = [100 + 2 * cycle + 80 * (cycle % 7 == 6) for cycle in range(28)]
    assert growth("memory", samples, 12) == ["growth: memory rose from 120 to 134 to 148"]


@pytest.mark.parametrize(
    "samples",
    [
        pytest.param([min(20 * cycle, 320) for cycle in range(28)], id="cache that fills for over half of the run"),
        pytest.param([100] * 17 + [200] * 11, id="single step"),
        pytest.param([30 * (cycle % 6) for cycle in range(28)], id="compactions"),
        pytest.param(list(range(28)), id="within the tolerance"),
    ],
)
def test_bounded_use_is_not_growth(samples: list[int]) -> None:
    assert growth("memory", samples, 12) == []


def test_growth_is_not_judged_in_a_short_run() -> None:
    assert growth("memory", range(0, 1100, 100), 12) is None


@pytest.mark.parametrize(
    ("at_start", "now", "count"),
    [
        (ScrubState(ScrubPosition(1)), ScrubState(ScrubPosition(2)), 0),
        (ScrubState(ScrubPosition(1)), ScrubState(ScrubPosition(1), finished_ns=5), 0),
        (ScrubState(finished_ns=5), ScrubState(finished_ns=5), 0),
        (ScrubState(), ScrubState(), 1),
        (ScrubState(ScrubPosition(1)), ScrubState(ScrubPosition()), 1),
        (ScrubState(ScrubPosition(1), finished_ns=5), ScrubState(ScrubPosition(1), finished_ns=5), 1),
        (ScrubState(ScrubPosition(1)), ScrubState(ScrubPosition(2), findings=1), 1),
    ],
)
def test_scrub_must_finish_or_advance_without_findings(at_start: ScrubState, now: ScrubState, count: int) -> None:
    assert len(scrub_faults("b", at_start, now)) == count


def test_environment_that_the_run_cannot_provide_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_ENVIRONMENT", "overlayfs,distant")
    with pytest.raises(ValueError, match="does not support 'distant', allowed: overlayfs, "):
        selected_environment()


ALLOCATIONS = """
import sys
from concurrent.futures import ThreadPoolExecutor

def allocate():
    return [b"x" * 32768 for _ in range(1024)]

def pause():
    print(flush=True)
    sys.stdin.readline()

pause()
in_main_arena, in_other_arena = allocate(), ThreadPoolExecutor().submit(allocate).result()
pause()
kept = in_main_arena[::64], in_other_arena[::64], in_main_arena[-1], in_other_arena[-1]  # malloc cannot shrink a heap
del in_main_arena, in_other_arena
pause()
small_objects = [bytes(400) for _ in range(75_000)]
pause()
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_memory_in_use_counts_a_leak_but_not_the_free_memory_of_malloc(tmp_path) -> None:
    probe = MemoryProbe(tmp_path / "report")
    command = [sys.executable, "-c", ALLOCATIONS]
    samples = []
    with subprocess.Popen(command, env=probe.variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin
        assert process.stdout
        while process.stdout.readline():
            samples.append(probe.used_bytes(process.pid) / 2**20)
            process.stdin.write(b"\n")
            process.stdin.flush()
    assert [sample - samples[0] for sample in samples] == pytest.approx([0, 64, 1, 33], abs=4)
