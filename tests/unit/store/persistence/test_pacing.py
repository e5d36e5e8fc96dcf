"""A file store postpones its transactions by their cost, unless something needs one."""

import pytest

from store.constants import POSTPONED_MAX_S
from store.entries.operations import CreateChannel, DeleteChannel, Expire, Limits, SetLimits
from store.persistence import pacing
from store.persistence.pacing import OPERATIONS_PER_S, WriteBudget
from tests.unit.store.builders import SETUP, UNLIMITED, fill, opened, subscribe
from tests.unit.store.lmdb.compaction_steps import apply


def pauses(operations, interval_s=0.25):
    """Return the postponements of 100 equal transactions."""
    budget, now_s, found = WriteBudget(), 0.0, []
    for _ in range(100):
        found.append(budget.spend(operations, now_s))
        now_s += interval_s + found[-1]
    return found


@pytest.mark.spec("O975")
@pytest.mark.parametrize("operations", [11, 30])
def test_steady_traffic_keeps_to_the_rate_of_operations(operations):
    assert operations / (0.25 + pauses(operations)[-1]) == OPERATIONS_PER_S


@pytest.mark.spec("O975")
def test_postponement_is_limited_and_leaves_no_debt():
    assert set(pauses(10_000)) == {POSTPONED_MAX_S}
    budget = WriteBudget()
    budget.spend(10_000, 0)
    assert budget.spend(11, 2 * POSTPONED_MAX_S) == 0


def test_occasional_changes_are_not_postponed():
    assert not any(pauses(11, interval_s=3))
    assert not any(pauses(11)[:10])


@pytest.fixture
def postponing(tmp_path, monkeypatch):
    """Yield a store with 2 MB of messages, whose next transaction is postponed for an hour."""
    monkeypatch.setattr(pacing, "POSTPONED_MAX_S", 3600)
    monkeypatch.setattr(pacing, "OPERATIONS_PER_S", 1e-6)
    monkeypatch.setattr("store.lmdb.backend.LmdbBackend.write_delay_s", 0)
    with opened(tmp_path) as (store, host):
        apply(store, *SETUP)
        fill(store, 200, size=10_000)
        store.write_soon()
        host.run_until(lambda: store.is_written)
        fill(store, 1)
        yield store, host


NEEDS = {
    "write_soon": lambda store: store.write_soon(),
    "end_postponement": lambda store: store.end_postponement(),
    "tight space": lambda store: store.set_space_tight(is_tight=True),
    "entries without messages": lambda store: [apply(store) for _ in range(400)],
    "bytes": lambda store: fill(store, 8, per_block=1, size=100_000),
    "purge": lambda store: apply(store, Expire(1, 202)),
    "partial purge": lambda store: apply(store, Expire(1, 150)),
    "lower limit": lambda store: apply(store, SetLimits(1, Limits(1, 0, 0))),
    "deletion of a large channel": lambda store: apply(store, DeleteChannel(1)),
    "compaction": lambda store: store.maintenance.compact(0),
}


@pytest.mark.spec("O975")
@pytest.mark.parametrize("need", NEEDS)
def test_postponement_ends_when_a_transaction_is_needed(postponing, need):
    store, host = postponing
    assert store._writer.postponed_s > 3000
    NEEDS[need](store)
    host.run_until(lambda: store.is_written)


@pytest.mark.spec("O975")
def test_ordinary_traffic_stays_postponed(postponing):
    """That includes subscriptions, and a full channel's removals."""
    store, _ = postponing
    apply(store, SetLimits(1, Limits(200, 0, 0)), subscribe(1))
    fill(store, 50, per_block=1, size=10_000)
    assert 1 in store.state.subscriptions
    assert store._writer.postponed_s > 3000


@pytest.mark.spec("O975")
def test_short_lived_channel_stays_postponed_and_its_id_is_not_reused(postponing, tmp_path):
    store, _ = postponing
    apply(store, CreateChannel(2, "bar", UNLIMITED))
    apply(store, DeleteChannel(2))
    assert store._writer.postponed_s > 3000

    store.close()
    with opened(tmp_path) as (reopened, _):
        assert reopened.state.next_channel_id == 3


def test_when_durable_waits_for_the_entries_that_were_applied_before(postponing):
    store, host = postponing
    seen = []
    store.when_durable(lambda: seen.append(store.durable_index()))
    assert not seen
    host.run_until(lambda: seen)
    store.when_durable(lambda: seen.append(store.durable_index()))
    assert seen == [store.last_applied()[0]] * 2


def test_memory_store_is_never_postponed(monkeypatch):
    monkeypatch.setattr(pacing, "OPERATIONS_PER_S", 1e-6)
    with opened(None) as (store, _):
        apply(store, *SETUP)
        assert store._writer.postponed_s == 0
