"""Covers the snapshots of store/store.py: creating one during other work, and installing another node's state."""

import gc
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries.operations import CloseClient, DeleteChannel
from store.errors import IdentityError, InvariantError, StoreError, WriteError
from store.lmdb.environment import StoreIdentity
from store.lmdb.snapshots.snapshot import CLOSER_THREAD_NAME
from store.opening import open_store
from store.sql import sizes
from store.store import Callbacks
from tests.support.stores.databases import DRIVERS
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import (
    SETUP,
    Host,
    configuration,
    connect,
    fill,
    log_entry,
    messages,
    no_op,
    opened,
    subscribe,
)
from tests.unit.store.places import LASTING, place_for
from tests.unit.store.random_log import RandomLog

FOLLOWER = {"node_id": "b", "incarnation": "ff00"}
DEADLINE_S = 30.0

kinds = pytest.mark.parametrize("kind", [*LASTING, "MEMORY"])


def copied(store, directory):
    """Copy the store into a new directory."""
    directory.mkdir(parents=True)
    return store.copy(directory)


def leader_copy(tmp_path, *, entries=()):
    """Return a copy of a leader's store after `entries` and some messages, with its digest and last entry."""
    with opened(tmp_path / "leader") as (leader, _):
        leader.apply(list(entries) or [log_entry(1, [*SETUP, subscribe(1, durable="d")])])
        leader.apply([configuration(leader.last_applied()[0] + 1, b"members", term=3)])
        if not entries:
            fill(leader, 300, size=500)
        leader.flush()
        target = tmp_path / "follower" / "incoming"
        assert copied(leader, target) == leader.last_applied()
        return target, digest(leader), leader.last_applied()


def held():
    """Wait for background threads to exit, and return the numbers of threads and open descriptors."""
    for thread in threading.enumerate():
        if thread.name in (CLOSER_THREAD_NAME, sizes.THREAD_NAME):
            thread.join(DEADLINE_S)
    return threading.active_count(), len(list(Path("/dev/fd").iterdir()))


@kinds
def test_copy_contains_all_durable_entries(kind, tmp_path):
    with opened(place_for(kind, tmp_path / "follower")) as (store, _):
        store.apply([log_entry(1, SETUP)])
        store.flush()
        store.apply([log_entry(2, [subscribe(1)])])
        store.flush()
        store.apply([no_op(3, term=4)])  # delayed by the pause after the last transaction
        index, term = copied(store, tmp_path / "copy")
        assert (index, term) in {(2, 1), (3, 4)}
        assert store.durable_index() <= index


def test_copies_are_consistent_while_the_store_is_written(tmp_path):
    entries = RandomLog(Random(11), message_max_bytes=3000).extend(239)
    window = 20
    copies = []
    with opened(tmp_path / "leader") as (store, _), ThreadPoolExecutor() as pool:
        for begin in range(0, len(entries), window):
            store.apply(entries[begin : begin + 1])
            store.flush()
            copy = pool.submit(copied, store, tmp_path / f"copy{begin}" / "store")
            for entry in entries[begin + 1 : begin + window]:
                store.apply([entry])
                store.flush()
            index, term = copy.result(DEADLINE_S)
            assert begin < index <= begin + window
            copies.append((tmp_path / f"copy{begin}", index, term))
    with opened(None) as (model, _):
        for directory, index, term in copies:
            model.apply(entries[model.last_applied()[0] : index])
            with opened(directory) as (found, _):
                assert found.last_applied() == (index, term) == model.last_applied()
                assert digest(found) == digest(model)


@kinds
def test_installed_snapshot_replaces_the_state_and_survives_a_restart(kind, tmp_path):
    place = place_for(kind, tmp_path / "follower")
    with opened(place, tail_max_bytes=10_000, **FOLLOWER) as (store, host):
        store.apply([log_entry(1, SETUP), configuration(2, b"old")])
        fill(store, 50, size=100)
        store.reads.read_messages(store.state.channels["foo"], 1, 50, 1 << 20)
        host.run_until(lambda: store.durable_index() == store.last_applied()[0])
        target, expected, applied = leader_copy(tmp_path)
        old_state, told = store.state, list(host.durable)
        prepared = store.prepare(target)
        fill(store, 3)  # meanwhile
        assert (prepared.index, prepared.term, prepared.configuration) == (*applied, b"members")
        store.install(prepared)
        assert (store.last_applied(), store.durable_index(), store.pending_bytes) == (applied, applied[0], 0)
        assert store.configuration() == b"members"
        assert store.state is not old_state
        held()
        assert (old_state.channels, old_state.subscriptions, old_state.clients) == (
            {},
            {},
            {},
        )  # freed in steps, by a thread
        assert digest(store) == expected
        assert store.state.tail.max_bytes == 10_000
        assert host.durable == told
        host.run_until(lambda: len(host.durable) > len(told))
        assert host.durable == [*told, applied[0]]
        assert not target.exists()
        fill(store, 30, size=100)
        assert store.reads.read_messages(store.state.channels["foo"], 295, 10, 1 << 20)[1] == [
            *messages(295, 6, size=500),
            *messages(301, 4, size=100),
        ]
        store.flush()
        expected, applied = digest(store), store.last_applied()
        assert host.fatal == []
    if place is not None:
        for _ in range(2):
            with opened(place, **FOLLOWER) as (store, _):
                assert (digest(store), store.last_applied(), store.configuration()) == (expected, applied, b"members")
        with pytest.raises(IdentityError), opened(place):
            pass


@pytest.mark.spec("O570")
@pytest.mark.parametrize("moves_open_files", [True, False])
def test_snapshot_is_installed_in_an_encrypted_store_after_the_key_was_discarded(
    tmp_path, monkeypatch, moves_open_files
):
    """The operator's encryption key is erased from memory after startup.

    Installing a snapshot must not need it, even on Windows, where the snapshot's file is closed and reopened in order
    to rename it.
    """
    for module in ("backend", "snapshots.snapshot"):
        monkeypatch.setattr(f"store.lmdb.{module}.MOVES_OPEN_FILES", moves_open_files)
    key = OperatorKey(b"k", cipher=Cipher.AES)
    with opened(tmp_path / "follower", operator_key=key, **FOLLOWER) as (store, _):
        key.forget()
        target, expected, _ = leader_copy(tmp_path)
        store.install(store.prepare(target))
        assert digest(store) == expected
        fill(store, 10)
        store.flush()
        expected = digest(store)
    with opened(tmp_path / "follower", operator_key=OperatorKey(b"k", cipher=Cipher.AES), **FOLLOWER) as (store, _):
        assert digest(store) == expected


def test_store_can_be_closed_right_after_an_installation(tmp_path):
    target, expected, applied = leader_copy(tmp_path)
    host = Host()
    store = host.open(tmp_path / "follower", **FOLLOWER)
    store.install(store.prepare(target))
    store.close()
    host.run_ready()
    assert (host.durable, host.fatal) == ([], [])
    with opened(tmp_path / "follower", **FOLLOWER) as (store, _):
        assert (digest(store), store.last_applied(), store.durable_index()) == (expected, applied, applied[0])


@kinds
def test_idle_store_reports_the_installation_as_durable(kind, tmp_path):
    target, _, applied = leader_copy(tmp_path)
    with opened(place_for(kind, tmp_path / "follower"), **FOLLOWER) as (store, host):
        store.install(store.prepare(target))
        assert host.durable == []
        host.run_until(lambda: bool(host.durable))
        assert (host.durable, host.posted.empty()) == ([applied[0]], True)


def test_installation_drops_unwritten_changes_and_their_notifications(tmp_path):
    target, expected, applied = leader_copy(tmp_path)
    with opened(tmp_path / "follower", **FOLLOWER) as (store, host):
        store.apply([log_entry(1, SETUP)])
        fill(store, 200, per_block=100, size=1000)  # the first entry is being written, the rest waits
        store.install(store.prepare(target))
        assert store.pending_bytes == 0
        host.run_until(lambda: bool(host.durable))
        host.run_ready()
        assert (host.durable, host.fatal) == ([applied[0]], [])
        assert digest(store) == expected


@kinds
def test_repeated_installations_leak_no_resources(kind, tmp_path):
    place = place_for(kind, tmp_path / "follower")  # may start the database server
    gc.collect()  # garbage from earlier tests may hold descriptors
    before = held()
    random = Random(5)
    log = RandomLog(random, message_max_bytes=300)
    with (
        opened(tmp_path / "leader") as (leader, _),
        opened(place, **FOLLOWER) as (store, host),
    ):
        while_open = held()
        for number in range(6):
            entries = log.extend(25)
            leader.apply(entries[leader.last_applied()[0] :])
            behind = store.last_applied()[0]
            store.apply(entries[behind : behind + random.randint(0, 30)])
            leader.flush()
            target = tmp_path / "follower" / f"incoming{number}"
            assert copied(leader, target) == leader.last_applied()
            store.install(store.prepare(target))
            assert (digest(store), store.last_applied()) == (digest(leader), leader.last_applied())
            assert kind in DRIVERS or held() == while_open  # SQL opens connections and threads on demand
        assert host.fatal == []
    assert held() == before


def test_discarded_snapshot_leaves_the_store_unchanged(tmp_path):
    target, _, _ = leader_copy(tmp_path)
    with opened(tmp_path / "follower", **FOLLOWER) as (store, _):
        store.apply([log_entry(1, SETUP)])
        expected = digest(store)
        gc.collect()  # garbage from earlier tests may hold descriptors
        before = held()
        store.prepare(target).discard()
        assert (digest(store), held(), target.exists()) == (expected, before, False)


def test_state_replaced_by_a_snapshot_is_freed_without_garbage_collection(tmp_path):
    """A full garbage collection of a large state would stall the server."""
    target, _, _ = leader_copy(tmp_path)
    members = [subscribe(number, queue_group="g", durable="d") for number in (2, 3)]
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        with opened(tmp_path / "follower", **FOLLOWER) as (store, _):
            store.apply([log_entry(1, [*SETUP, subscribe(1, durable="d"), *members])])
            fill(store, 20)
            store.apply([log_entry(4, [CloseClient("me"), DeleteChannel(1), connect("you")])])
            store.install(store.prepare(target))
            store.apply([log_entry(store.last_applied()[0] + 1, [CloseClient("me"), DeleteChannel(1)])])
            held()
            gc.collect()
            kinds = {type(garbage) for garbage in gc.garbage}
        assert [kind for kind in kinds if kind.__module__.startswith("store.")] == []
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


def test_snapshot_that_is_not_newer_than_the_state_is_refused(tmp_path):
    target, expected, applied = leader_copy(tmp_path)
    with opened(tmp_path / "follower", **FOLLOWER) as (store, host):
        store.apply([no_op(index, term=3) for index in range(1, applied[0] + 1)])
        prepared = store.prepare(target)
        store.install(prepared)
        assert digest(store) == expected
        host.run_until(lambda: host.durable[-1:] == [applied[0]])
        target = tmp_path / "follower" / "second"
        copied(store, target)
        store.apply([no_op(applied[0] + 1, term=3)])
        prepared = store.prepare(target)
        with pytest.raises(InvariantError, match=rf"snapshot at entry {applied[0]}: the state is already at"):
            store.install(prepared)
        store.apply([no_op(applied[0] + 2, term=3)])
        prepared.discard()


def test_failed_installation_stops_the_store_and_keeps_the_old_state_on_disk(tmp_path):
    target, _, _ = leader_copy(tmp_path)
    host = Host()
    store = host.open(tmp_path / "follower", **FOLLOWER)
    store.apply([log_entry(1, SETUP)])
    store.flush()
    expected = digest(store)
    prepared = store.prepare(target)
    (tmp_path / "follower" / "incoming" / "data.mdb").unlink()
    with pytest.raises(WriteError, match=r"store/data\.mdb failed"):
        store.install(prepared)
    with pytest.raises(StoreError, match="the store is broken"):
        store.apply([no_op(2)])
    store.close()
    host.run_ready()
    with opened(tmp_path / "follower", **FOLLOWER) as (store, _):
        assert (digest(store), store.last_applied()) == (expected, (1, 1))


@pytest.mark.parametrize("ending", ["install", "close"])
def test_copy_in_progress_survives_an_installation_and_delays_close(tmp_path, monkeypatch, ending):
    target, _, applied = leader_copy(tmp_path)
    begun, may_go_on, events = threading.Event(), threading.Event(), []

    def waiting(environment, directory):
        begun.set()
        assert may_go_on.wait(DEADLINE_S)
        events.append(real(environment, directory))
        return events[-1]

    from store.lmdb import backend as module  # noqa: PLC0415 - to hold up what it calls

    real = module.copy_environment
    monkeypatch.setattr(module, "copy_environment", waiting)
    host = Host()
    store = host.open(tmp_path / "follower", **FOLLOWER)
    store.apply([log_entry(1, SETUP)])
    store.flush()
    thread = threading.Thread(target=copied, args=[store, tmp_path / "copy"])
    thread.start()
    assert begun.wait(DEADLINE_S)
    if ending == "install":
        store.install(store.prepare(target))
        assert store.last_applied() == applied
        may_go_on.set()
        thread.join(DEADLINE_S)
        store.close()
        assert events == [(1, 1)]
    else:

        def close():
            store.close()
            events.append("closed")

        def copy_until_refused():
            while True:
                copied(store, tmp_path / "other")
                shutil.rmtree(tmp_path / "other")

        closing = threading.Thread(target=close)
        store._thread_id = None  # it is closed by another thread here
        closing.start()
        monkeypatch.setattr(module, "copy_environment", real)
        with pytest.raises(StoreError, match="the store is closed"):
            copy_until_refused()
        may_go_on.set()
        closing.join(DEADLINE_S)
        thread.join(DEADLINE_S)
        assert events == [(1, 1), "closed"]
    with pytest.raises(StoreError, match="the store is closed"):
        store.copy(tmp_path)


def test_installation_works_after_the_event_loop_has_closed(tmp_path):
    target, _, applied = leader_copy(tmp_path)

    def post(_function):
        raise RuntimeError("Event loop is closed")

    store = open_store(
        None, StoreIdentity("test-cluster", "n", "i"), Callbacks(post=post, on_durable=print, on_fatal=print)
    )
    store.install(store.prepare(target))
    assert store.last_applied() == applied
    store.close()
