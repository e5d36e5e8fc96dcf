"""The garbage collector, reference cycles, and the thresholds of malloc."""

import gc
import platform
import weakref
from collections import Counter
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from server.node.role.raft_role import RaftRole
from server.runtime import memory
from tests.support.clocks.moved_loop import MovedLoop
from tests.support.leader.harness import Client, Leader, leading


@pytest.fixture(autouse=True)
def _collector_as_before() -> Iterator[None]:
    thresholds, callbacks = gc.get_threshold(), list(gc.callbacks)
    yield
    gc.callbacks[:] = callbacks
    gc.unfreeze()
    gc.set_threshold(*thresholds)
    gc.enable()


def test_full_collections_free_new_garbage_and_freeze_the_survivors() -> None:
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
    """An object in a reference cycle, which only the garbage collector frees."""

    def __init__(self) -> None:
        super().__init__()
        self.me = self


@pytest.mark.slow
def test_former_leader_frees_its_frozen_leaderships_together_unless_it_leads_again() -> None:
    loop, router = MovedLoop(), Mock()
    role = RaftRole.__new__(RaftRole)
    role._loop, role._router, role._cluster, role._gate, role._promotion = loop, router, Mock(), Mock(), None
    with leading() as leader:
        use(leader, 1)
        memory.resume_gc()
        ended = weakref.ref(leader.leadership)
        leader.lose()
        del leader.leadership
        leader.loop.move(100)
        role._ended_leaderships = 0
        for current in (*[None] * (memory.ENDED_LEADERSHIPS_MAX - 1), Mock(), None):
            assert ended() is not None
            router.leadership = current
            role.on_lost()
            loop.move(memory.COLLECT_AFTER_S)
        assert ended() is None
        leader.regain()


def left_in_cycles(action: Callable[[], object]) -> Counter[str]:
    """Count by type the objects that `action` leaves in unreachable reference cycles."""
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
    """Return a client with three subscriptions and pending messages on each of `channels` channels."""
    me = leader.client()
    for number in range(channels):
        me.subscribe(f"c{number}", "in", durable="d", ack_wait_s=1)
        me.subscribe(f"c{number}", "in", group="g")
        me.subscribe(f"c{number}", "in", group="g")
        me.publish(f"c{number}", 2)
    return me


@pytest.mark.slow
def test_closed_client_leaves_no_reference_cycles() -> None:

    def left() -> Counter[str]:
        with leading() as leader:
            me = use(leader, 10)
            leader.loop.move(2)
            return left_in_cycles(lambda: (me.close(), leader.loop.move(1)))

    left()  # the first use of a generated dataclass method leaves a temporary class
    assert left() == {}


@pytest.mark.full
def test_cycles_left_by_a_lost_leadership_do_not_grow_with_its_channels() -> None:

    def left(channels: int) -> Counter[str]:
        with leading() as leader:
            use(leader, channels)
            return left_in_cycles(lambda: (leader.lose(), leader.loop.move(1)))

    left(5)  # the first use of a generated dataclass method leaves a temporary class
    assert left(5) == left(50)


@pytest.mark.parametrize(
    "environment", [{"MALLOC_TRIM_THRESHOLD_": "1"}, {"GLIBC_TUNABLES": "glibc.malloc.mmap_threshold=1"}]
)
def test_operators_malloc_settings_are_kept(environment):
    assert memory.tune_malloc(environment) is None


@pytest.mark.linux
def test_malloc_is_tuned_only_with_glibc(monkeypatch):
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


def test_cluster_heartbeats_neither_prevent_nor_cause_a_memory_release():
    loop, busy, released = MovedLoop(), [0.0], []
    selector = SimpleNamespace(busy_s=0.0)
    idle = memory.idle_release(loop, selector, lambda: released.append(len(busy) - 1))
    idle.start()
    for busy_s in (1, *[0.04] * 50):
        busy.append(busy_s)
        selector.busy_s = sum(busy)
        loop.move(memory.CHECK_S)
    assert released == [2]
