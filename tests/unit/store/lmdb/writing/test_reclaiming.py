"""Free pages are returned to the file system, and pages that are still in use never are."""

from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from store.files.system import allocated_bytes
from store.lmdb import layout
from store.lmdb.environment import Environment, StoreIdentity, open_environment
from store.lmdb.reading.structure import check_structure
from store.lmdb.writing import reclaiming
from store.lmdb.writing.compaction import Compaction
from store.lmdb.writing.reclaiming import FreePages
from tests.support.effort import sized
from tests.support.stores.store_digest import digest
from tests.support.tiers import slow
from tests.unit.store.builders import opened
from tests.unit.store.lmdb.compaction_steps import MB, apply, file_names, finish, mostly_deleted

pytestmark = pytest.mark.linux


@pytest.fixture
def environment(tmp_path):
    environment = open_environment(tmp_path, StoreIdentity("c", "a", "i"), is_synced=False)
    yield environment
    environment.close()


def change(environment, model, values):
    """Write `values` in one transaction. A value of None deletes its key."""
    with environment.handle.begin(write=True, db=environment.databases[layout.MESSAGES]) as transaction:
        for key, value in values.items():
            if value is None:
                transaction.delete(key)
                model.pop(key, None)
            else:
                transaction.put(key, value)
                model[key] = value


def reader(environment):
    return environment.handle.begin(db=environment.databases[layout.MESSAGES])


def release_all(environment, model):
    """Release all free pages, with a commit before each step, as the store does."""
    pages = FreePages(environment)
    while True:
        change(environment, model, {b"step": b"x"})
        if not pages.release():
            return


@pytest.mark.parametrize("per_transaction", [1, 600])
def test_hole_punching_returns_nearly_all_free_pages_to_the_file_system(environment, tmp_path, per_transaction):
    """LMDB's free list is tested with many short records (branch pages) and with one long record (overflow pages)."""
    model = {}
    change(environment, model, {b"%04d" % number: bytes([number % 255 + 1]) * 60_000 for number in range(700)})
    with reader(environment):
        for first in range(0, 600, per_transaction):
            change(environment, model, {b"%04d" % number: None for number in range(first, first + per_transaction)})
    release_all(environment, model)
    assert allocated_bytes(tmp_path / "data.mdb") < environment.usage().live_bytes + MB < 8 * MB
    with reader(environment) as transaction:
        assert dict(transaction.cursor()) == model
    check_structure(tmp_path / "data.mdb")


def test_hole_punching_frees_all_unused_pages_despite_a_concurrent_reader(environment, tmp_path):
    """Hole punching goes through LMDB's free pages only once.

    It must therefore wait for pages that a reader still uses, instead of skipping them.
    """
    model = {}
    change(environment, model, {b"%d" % number: b"x" * 60_000 for number in range(100)})
    change(environment, model, dict.fromkeys(model))
    pages = FreePages(environment)
    with reader(environment):
        change(environment, model, {b"step": b"x"})
        has_more = pages.release()
    while has_more:
        change(environment, model, {b"step": b"x"})
        has_more = pages.release()
    assert allocated_bytes(tmp_path / "data.mdb") < MB


@pytest.mark.parametrize("seed", [0, *slow(range(1, sized(routine=3, full=10)))])
def test_hole_punching_keeps_the_pages_of_readers_and_of_the_previous_commit(environment, tmp_path, monkeypatch, seed):
    """LMDB's recovery may fall back to the previous commit, so its pages must stay intact too."""
    monkeypatch.setattr(reclaiming, "STEP_PAGES", 300)
    random, model, snapshots, released = Random(seed), {}, [], 0
    pages = FreePages(environment)
    for _ in range(150):
        previous = dict(model)
        keys = [b"%d" % random.randrange(40) for _ in range(random.randint(1, 20))]
        change(
            environment,
            model,
            {key: random.choice([None, random.randbytes(random.randrange(30_000))]) for key in keys}
            | {b"n": random.randbytes(8)},
        )
        if random.random() < 0.1:
            snapshots.append((reader(environment), dict(model)))
        if snapshots and random.random() < 0.15:
            snapshots.pop(0)[0].abort()
        before = allocated_bytes(tmp_path / "data.mdb")
        if not pages.release():
            pages = FreePages(environment)
        released += before - allocated_bytes(tmp_path / "data.mdb")
        with reader(environment) as current:
            for transaction, expected in [*snapshots, (current, model)]:
                assert dict(transaction.cursor()) == expected
        data = (tmp_path / "data.mdb").read_bytes()
        assert all(value in data for key, value in previous.items() if key in keys)
    assert released > MB
    check_structure(tmp_path / "data.mdb")


@pytest.mark.spec("O540")
@pytest.mark.parametrize("can_punch", [True, False])
def test_holes_are_punched_if_a_compacted_copy_does_not_fit(tmp_path, monkeypatch, caplog, can_punch):
    """Compaction normally copies the live data (2 MB here) to a new file.

    With only 1 MB free, it punches holes in the existing file instead, or logs the lack of space if the file system
    does not support holes.
    """
    if not can_punch:
        monkeypatch.setattr(reclaiming, "punch_hole", lambda *_: False)
    with opened(tmp_path) as (store, host):
        mostly_deleted(store)
        expected = digest(store)

        def used():
            return sum(allocated_bytes(path) for path in (tmp_path / "store").iterdir())

        disk_bytes = used() + MB
        monkeypatch.setattr(Environment, "disk_free_bytes", lambda _: disk_bytes - used())
        store.maintenance.compact(4 * MB)
        finish(store, host)
        assert (used() < 3 * MB) is can_punch
        assert ("not enough disk space" in caplog.text) is not can_punch
        assert digest(store) == expected
    assert file_names(tmp_path) == ["data.mdb", "lock.mdb"]


@pytest.mark.spec("O977")
@pytest.mark.slow
def test_free_pages_are_returned_without_a_compaction(tmp_path):
    """That includes pages which a read still used during the first transaction."""
    file = tmp_path / "store" / "data.mdb"
    with opened(tmp_path, tail_max_bytes=0) as (store, host):
        mostly_deleted(store)
        expected = digest(store)
        with store._backend.view.environment.view():
            store.maintenance.reclaim(MB)
            apply(store)
            store.flush()
        host.run_until(lambda: not store.maintenance.space().is_reclaiming)
        assert allocated_bytes(file) < 3 * MB < 19 * MB < file.stat().st_size
        assert digest(store) == expected
    check_structure(file)


@pytest.mark.spec("O977")
def test_hole_punching_takes_steps_only_for_the_free_pages(environment, monkeypatch):
    monkeypatch.setattr(reclaiming, "STEP_PAGES", 100)
    change(environment, {}, {b"%03d" % number: b"x" * 60_000 for number in range(300)})
    change(environment, {}, {b"000": None, b"299": None})
    change(environment, {}, {b"step": b"x"})
    assert len(list(iter(FreePages(environment).release, False))) == 2


@pytest.mark.spec("O541")
def test_file_is_rewritten_if_holes_free_no_space(tmp_path, monkeypatch):
    """Btrfs frees the space of a hole only when the data around it is rewritten.

    If a file system snapshot shares that data, rewriting consumes space instead, so the store stops and tries again at
    the next compaction.
    """
    monkeypatch.setattr(reclaiming, "REWRITE_STEP_BYTES", MB // 4)
    volume = {"free": MB, "freed": 0, "per_byte": 0}
    write_at = reclaiming.write_at

    def rewrite(descriptor, buffers, offset):
        size = write_at(descriptor, buffers, offset)
        volume["free"] -= size
        volume["freed"] += volume["per_byte"] * size
        return size

    def commit(_):
        volume.update(free=volume["free"] + volume["freed"], freed=0)

    monkeypatch.setattr(reclaiming, "write_at", rewrite)
    monkeypatch.setattr(reclaiming, "sync_file_system", commit)
    with opened(tmp_path) as (store, host):
        mostly_deleted(store)
        expected = digest(store)
        monkeypatch.setattr(Environment, "disk_free_bytes", lambda _: volume["free"])
        store.maintenance.compact(MB // 2)
        finish(store, host)
        assert (store.maintenance.space().has_failed, volume["free"]) == (True, MB // 2)
        volume["per_byte"] = 3
        store.maintenance.compact(MB // 2)
        finish(store, host)
        assert not store.maintenance.space().has_failed
        assert store.maintenance.space().file_bytes < 3 * MB
        assert digest(store) == expected


@pytest.mark.spec("O604")
@pytest.mark.slow
def test_holes_do_not_count_towards_the_size_of_a_snapshot(tmp_path):
    """An overestimate would make the leader refuse to create a snapshot that fits on the disk."""
    (tmp_path / "copy").mkdir()
    with opened(tmp_path) as (store, _):
        mostly_deleted(store)
        apply(store)
        store.flush()
        pages = FreePages(store._backend._environment)
        while pages.release():
            pass
        assert allocated_bytes(Path(store.place)) - store.maintenance.space().live_bytes < MB
        store.copy(tmp_path / "copy")
        assert store.copy_bytes() == pytest.approx((tmp_path / "copy" / "data.mdb").stat().st_size, rel=0.05)


@pytest.mark.spec("O540")
@pytest.mark.parametrize(("spare_mb", "is_copied"), [(-0.5, False), (0.5, True)])
def test_compaction_completes_only_if_its_copy_fits_outside_the_reserved_disk_space(
    tmp_path, monkeypatch, spare_mb, is_copied
):
    """The server refuses publishes when free space falls below a reserve, and compaction must not cause that."""
    with opened(tmp_path) as (store, host):
        mostly_deleted(store)
        reserve, free_after_steps, copy = 3 * MB, [], Compaction._copy

        def disk_free_bytes(_):
            used = sum(allocated_bytes(path) for path in (tmp_path / "store").iterdir())
            return int(disk_bytes - used)

        def measured_copy(*arguments):
            copy(*arguments)
            free_after_steps.append(disk_free_bytes(None))

        disk_bytes = 2 * store.maintenance.space().live_bytes + reserve + spare_mb * MB
        monkeypatch.setattr(Environment, "disk_free_bytes", disk_free_bytes)
        monkeypatch.setattr(Compaction, "_copy", measured_copy)
        store.maintenance.compact(reserve)
        finish(store, host)
        assert (store.maintenance.space().file_bytes < 3 * MB) is is_copied
        assert store.maintenance.space().has_failed is not is_copied
        assert bool(free_after_steps) is is_copied
        assert min([*free_after_steps, disk_free_bytes(None)]) >= reserve


def test_copy_may_use_the_reserve_if_holes_cannot_be_punched(tmp_path, monkeypatch):
    monkeypatch.setattr(reclaiming, "punch_hole", lambda *_: False)
    with opened(tmp_path) as (store, host):
        mostly_deleted(store)
        monkeypatch.setattr(Environment, "disk_free_bytes", lambda _: 6 * MB)
        store.maintenance.compact(10 * MB)
        finish(store, host)
        assert store.maintenance.space().file_bytes < 3 * MB


def test_no_hole_is_punched_in_a_file_with_an_unknown_layout(environment, monkeypatch):
    punch_hole = Mock()
    monkeypatch.setattr(reclaiming, "punch_hole", punch_hole)
    monkeypatch.setattr(reclaiming, "has_known_layout", lambda _: False)
    change(environment, {}, {b"key": bytes(60_000)})
    change(environment, {}, {b"key": None})
    release_all(environment, {})
    punch_hole.assert_not_called()


def test_only_the_data_near_a_hole_is_rewritten(environment, monkeypatch):
    change(environment, {}, {b"key": bytes(MB)})
    data = [range(1000), range(2000, 3000)]

    def next_data(_descriptor, offset):
        return next((range(max(offset, one.start), one.stop) for one in data if offset < one.stop), range(0))

    write_at = Mock(wraps=reclaiming.write_at)
    monkeypatch.setattr(reclaiming, "next_data", next_data)
    monkeypatch.setattr(reclaiming, "write_at", write_at)
    monkeypatch.setattr(reclaiming, "sync_file_system", Mock())
    monkeypatch.setattr(Environment, "disk_free_bytes", lambda _: MB)
    monkeypatch.setattr(reclaiming, "EXTENT_MAX_BYTES", 100)
    monkeypatch.setattr(reclaiming, "REWRITE_STEP_BYTES", 100)
    steps = reclaiming.Reclaiming(environment, 0, is_withheld=True)
    while steps.step():
        change(environment, {}, {b"step": b"x"})
    assert [call.args[2] for call in write_at.call_args_list] == [0, 900, 2000, 2900]
