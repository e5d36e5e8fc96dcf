"""The thresholds of malloc yield to the operator's, and free memory is released only when work has ended."""

import platform

import pytest

from server.runtime import allocator
from tests.support.moved_loop import MovedLoop


@pytest.mark.parametrize(
    "environment", [{"MALLOC_TRIM_THRESHOLD_": "1"}, {"GLIBC_TUNABLES": "glibc.malloc.mmap_threshold=1"}]
)
def test_settings_of_the_operator_are_kept(environment):
    assert allocator.tune(environment) is None


def test_glibc_is_recognized(monkeypatch):
    monkeypatch.setattr(allocator, "THRESHOLDS", {})  # they would last for the rest of the tests
    release = allocator.tune({})
    assert (release is not None) == (platform.libc_ver()[0] == "glibc")
    assert release is None or release().result() in (0, 1)


def test_memory_is_released_once_after_each_burst():
    loop, busy, released = MovedLoop(), [0.0], []
    idle = allocator.IdleRelease(lambda: released.append(len(busy) - 1), lambda: sum(busy), loop)
    for busy_s in (0, 1, 1, 0.01, 0, 0.1, 0, 1, 0, 0):
        busy.append(busy_s)
        loop.move(allocator.CHECK_S)
    assert released == [4, 9]
    idle.stop()
    assert loop.timers() == []


def test_heartbeats_of_a_cluster_neither_prevent_nor_cause_a_release():
    loop, busy, released = MovedLoop(), [0.0], []
    allocator.IdleRelease(lambda: released.append(len(busy) - 1), lambda: sum(busy), loop)
    for busy_s in (1, *[0.04] * 50):
        busy.append(busy_s)
        loop.move(allocator.CHECK_S)
    assert released == [2]
