"""Covers server/runtime/memory.py: the garbage collector, reference cycles, and the thresholds of malloc."""

import gc
import platform
import weakref
from collections import Counter
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import pytest

from server.runtime import memory
from tests.support.leader_harness import Client, Leader, leading
from tests.support.moved_loop import MovedLoop


@pytest.fixture(autouse=True)
def _collector_as_before() -> Iterator[None]:
    thresholds, callbacks = gc.get_threshold(), list(gc.callbacks)
    yield
    gc.callbacks[:] = callbacks
    gc.unfreeze()
    gc.set_threshold(*thresholds)
    gc.enable()


def test_full_collections_look_at_what_came_since_the_last() -> None:
    """The store is read without any; later old garbage goes, and what stays is not looked at again."""
    memory.pause_gc()
    assert not gc.isenabled()
    memory.resume_gc()
    assert gc.isenabled()
    before = gc.get_freeze_count()
    kept: list[list[object]] = []
    dropped: list[weakref.ref[set[object]]] = []
    for _ in range(5000):
        cycle: set[object] = Cycle()
        dropped.append(weakref.ref(cycle))
        kept += [[number] for number in range(100)]
    assert gc.get_freeze_count() > before + 200_000
    assert sum(reference() is not None for reference in dropped) < len(dropped) / 2


class Cycle(set[object]):
    """Only the collector frees it."""

    def __init__(self) -> None:
        super().__init__()
        self.me = self


def left_in_cycles(action: Callable[[], object]) -> Counter[str]:
    """Types of the objects that only a full collection frees after `action`."""
    gc.collect()
    gc.disable()
    action()
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    found = Counter(type(garbage).__name__ for garbage in gc.garbage)
    gc.garbage.clear()
    gc.enable()
    return found


def use(leader: Leader, channels: int) -> Client:
    """A client with three subscriptions to each of so many channels, and messages on their way."""
    me = leader.client()
    for number in range(channels):
        me.subscribe(f"c{number}", "in", durable="d", ack_wait_s=1)
        me.subscribe(f"c{number}", "in", group="g")
        me.subscribe(f"c{number}", "in", group="g")
        me.publish(f"c{number}", 2)
    return me


@pytest.mark.slow
def test_subscriptions_and_clients() -> None:
    """Redeliveries included."""
    with leading() as leader:
        me = use(leader, 10)
        leader.loop.move(2)
        assert left_in_cycles(lambda: (me.close(), leader.loop.move(1))) == {}


@pytest.mark.slow
def test_leadership() -> None:
    """What is left of one that ended does not grow with what it served."""

    def left(channels: int) -> Counter[str]:
        with leading() as leader:
            use(leader, channels)
            return left_in_cycles(lambda: (leader.lose(), leader.loop.move(1)))

    assert left(5) == left(50)


@pytest.mark.parametrize(
    "environment", [{"MALLOC_TRIM_THRESHOLD_": "1"}, {"GLIBC_TUNABLES": "glibc.malloc.mmap_threshold=1"}]
)
def test_settings_of_the_operator_are_kept(environment):
    assert memory.tune_malloc(environment) is None


def test_glibc_is_recognized(monkeypatch):
    monkeypatch.setattr(memory, "MALLOC_THRESHOLDS", {})  # they would last for the rest of the tests
    release = memory.tune_malloc({})
    assert (release is not None) == (platform.libc_ver()[0] == "glibc")
    assert release is None or release().result() in (0, 1)


def test_memory_is_released_once_after_each_burst():
    loop, busy, released = MovedLoop(), [0.0], []
    selector = SimpleNamespace(busy_s=0.0)
    idle = memory.idle_release(loop, selector, lambda: released.append(len(busy) - 1))
    idle.start()
    for busy_s in (0, 1, 1, 0.01, 0, 0.1, 0, 1, 0, 0):
        busy.append(busy_s)
        selector.busy_s = sum(busy)
        loop.move(memory.CHECK_S)
    assert released == [4, 9]
    idle.stop()
    assert loop.timers() == []


def test_heartbeats_of_a_cluster_neither_prevent_nor_cause_a_release():
    loop, busy, released = MovedLoop(), [0.0], []
    selector = SimpleNamespace(busy_s=0.0)
    idle = memory.idle_release(loop, selector, lambda: released.append(len(busy) - 1))
    idle.start()
    for busy_s in (1, *[0.04] * 50):
        busy.append(busy_s)
        selector.busy_s = sum(busy)
        loop.move(memory.CHECK_S)
    assert released == [2]
