"""The store: applying entries, asynchronous writes, reads that span memory and disk, failures, and closing."""

import gc
import threading
import time
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from store.constants import SPLIT_MAX_BYTES, WRITE_PAUSE_S
from store.entries import entry
from store.entries.operations import (
    BeginLeadership,
    CleanStop,
    CloseClient,
    CloseSubscription,
    ConnectClient,
    CreateChannel,
    DeleteChannel,
    Expire,
    InitCluster,
    Limits,
    Progress,
    SetLimits,
    Unsubscribe,
)
from store.errors import CorruptionError, DirectoryInUseError, IdentityError, InvariantError, StoreError, WriteError
from store.files.directory import DataDirectory
from store.lmdb import environment, layout
from store.lmdb.environment import StoreIdentity
from store.lmdb.writing.batch import PART
from store.machine.tail import Block
from store.opening import open_store
from store.store import Callbacks
from tests.support.cluster import capabilities
from tests.support.cluster.capabilities import Capability
from tests.support.cluster.disks import ImageDisk, run_directory
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import (
    DEADLINE_S,
    IDENTITY,
    SETUP,
    START_NS,
    UNLIMITED,
    Host,
    LogEntry,
    append,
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

kinds = pytest.mark.parametrize("kind", [*LASTING, "MEMORY"])


DISK_BYTES = 64 * 1024 * 1024


@pytest.fixture(params=LASTING)
def place(request, tmp_path):
    """Return the location of a store that survives a restart."""
    return place_for(request.param, tmp_path / "data")


def setup(store, *more):
    store.apply([log_entry(1, [*SETUP, *more])])
    return store.state.channels["foo"]


@kinds
def test_durability_is_reported_asynchronously_on_the_owners_thread(kind, tmp_path):
    with opened(place_for(kind, tmp_path / "data")) as (store, host):
        assert (store.last_applied(), store.durable_index()) == ((0, 0), 0)
        setup(store)
        assert (store.last_applied(), store.durable_index(), host.durable) == ((1, 1), 0, [])
        host.run_until(lambda: host.durable == [1])
        assert store.durable_index() == 1
        store.apply([no_op(2, term=4)])
        assert store.last_applied() == (2, 4)
        host.run_until(lambda: host.durable == [1, 2])
        store.apply([no_op(3, term=4)])
        store.flush()
        assert (store.durable_index(), host.durable) == (3, [1, 2])
        host.run_until(lambda: host.durable == [1, 2, 3])


def test_entries_applied_during_a_write_share_the_next_transaction(place):
    with opened(place) as (store, host):
        setup(store)
        for index in range(2, 50):
            store.apply([no_op(index)])
        host.run_until(lambda: store.durable_index() == 49)
        assert host.durable == [1, 49]


@pytest.mark.timeout(120)
def test_store_delays_its_transaction_until_an_event_makes_it_urgent(tmp_path, monkeypatch):
    """Applied entries are already safe in the journal, so the store writes them to LMDB in delayed batches.

    It writes at once on `write_soon` or `flush`, when much data is waiting, and when the cluster membership changes.
    """
    monkeypatch.setattr("store.lmdb.backend.LmdbBackend.write_delay_s", 3600)
    monkeypatch.setattr("store.store.WRITE_DUE_BYTES", 10_000)
    monkeypatch.setattr("store.store.WRITE_DUE_BLOCKS", 10)
    with opened(tmp_path) as (store, host):
        setup(store)
        host.run_until(lambda: host.durable == [1])
        for request in (
            store.write_soon,
            lambda: fill(store, 1, size=10_000),
            lambda: fill(store, 9, per_block=1),
            lambda: store.apply([configuration(store.last_applied()[0] + 1, b"members")]),
            store.flush,
        ):
            fill(store, 1)
            time.sleep(2 * WRITE_PAUSE_S)
            host.run_ready()
            assert store.durable_index() == store.last_applied()[0] - 1
            request()
            host.run_until(lambda: store.durable_index() == store.last_applied()[0])
        store.maintenance.compact(0, 1)
        host.run_until(lambda: not store.maintenance.space().is_compacting)
        fill(store, 1)
    with opened(tmp_path) as (reopened, _):
        assert reopened.last_applied() == store.last_applied()


def test_client_counter_is_stored_without_triggering_a_transaction_of_its_own(tmp_path, monkeypatch):
    """Each new client takes a number from a counter.

    The next regular transaction must store the counter, even if the client has disconnected by then.
    """
    monkeypatch.setattr("store.lmdb.backend.LmdbBackend.write_delay_s", 3600)
    with opened(tmp_path) as (store, host):
        setup(store)
        host.run_until(lambda: host.durable == [1])
        store.apply([log_entry(2, [ConnectClient("brief", b"id", "hb", 1, 5, 3), CloseClient("brief")])])
        time.sleep(2 * WRITE_PAUSE_S)
        host.run_ready()
        assert store.durable_index() == 1
    with opened(tmp_path) as (reopened, _):
        assert reopened.state.next_client_number == store.state.next_client_number


def test_large_change_is_collected_in_time_slices_and_written_in_one_transaction(tmp_path):
    with opened(tmp_path / "data") as (store, host):
        setup(store, *(subscribe(number) for number in range(1, 4 * PART)))
        left = [store.state.changes.record_count]
        while left[-1]:
            host.posted.get(timeout=DEADLINE_S)()
            left.append(store.state.changes.record_count)
        assert max(before - after for before, after in pairwise(left)) == PART
        host.run_until(lambda: host.durable == [1])
        assert store.durable_index() == 1


def test_pending_bytes_include_running_and_waiting_writes(place):
    with opened(place) as (store, host):
        (first, first_block), (second, second_block) = append(1, 1, messages(1, 5)), append(1, 6, messages(6, 5))
        store.apply([log_entry(1, [*SETUP, first], [first_block])])  # handed over at once
        assert store.pending_bytes == len(first_block)
        store.apply([log_entry(2, [second], [second_block])])  # waits
        assert store.pending_bytes == len(first_block) + len(second_block)
        host.run_until(lambda: store.durable_index() == 2)
        assert store.pending_bytes == 0


def test_applying_entries_blocks_at_the_limit_of_unwritten_bytes(tmp_path):
    """A replay or a follower cannot apply backpressure to publishers, and would otherwise outrun the disk."""
    bound = 10_000
    with opened(tmp_path, pending_max_bytes=bound) as (store, host):
        setup(store)
        largest = 0
        for _ in range(60):
            fill(store, 1, size=1000)
            largest = max(largest, store.pending_bytes)
        assert bound / 2 < largest <= bound + 1100
        assert host.durable == []  # reported in a later loop iteration
        host.run_until(lambda: store.durable_index() == 61)


@kinds
def test_reads_span_memory_and_disk(kind, tmp_path):
    with opened(place_for(kind, tmp_path / "data"), tail_max_bytes=20_000) as (store, host):
        channel = setup(store)
        for _ in range(10):
            fill(store, 100, per_block=7, size=50)
            host.run_ready()
            for seq in (1, channel.last_seq // 2, channel.last_seq - 20, channel.last_seq):
                assert store.reads.read_messages(channel, seq, 50, 1 << 20) == (
                    seq,
                    messages(seq, min(50, channel.last_seq - seq + 1), size=50),
                )
        store.flush()
        assert store.state.tail.used_bytes <= 20_000
        first, found = store.reads.read_messages(channel, 0, 5000, 1 << 20)
        assert (first, found) == (1, messages(1, 1000, size=50))
        assert store.reads.timestamp_of(channel, 500) == START_NS + 500
        assert store.reads.first_message_at_or_after(channel, START_NS + 500) == 500


def test_block_stays_in_memory_until_it_is_durable(place):
    with opened(place, tail_max_bytes=0) as (store, _):
        channel = setup(store)
        fill(store, 20)
        assert len(channel.tail) == 2
        store.flush()
        assert len(channel.tail) == 0
        assert store.reads.read_messages(channel, 1, 100, 1 << 20)[1] == messages(1, 20)


def publish_own(store, content):
    """Apply an entry as the leader that has encoded it does, and return the new block."""
    operation, data = append(1, store.state.channels["foo"].last_seq + 1, content)
    operation.messages = content
    encoded = log_entry(store.last_applied()[0] + 1, [operation], [data])
    ((created,),) = store.apply([LogEntry(encoded.index, encoded.term, encoded.data, encoded_from=[operation])])
    assert isinstance(created, Block)
    return created


def test_leader_keeps_its_message_objects_only_for_channels_with_subscribers(place):
    with opened(place) as (store, _):
        channel = setup(store)
        assert publish_own(store, messages(1, 5)).messages is None
        store.apply([log_entry(3, [subscribe(1)])])
        content = messages(6, 5)
        publish_own(store, content)
        assert store.reads.read_messages(channel, 7, 1, 1000)[1][0] is content[1]


@pytest.mark.spec("B235")
def test_removed_messages_are_skipped(place):
    with opened(place) as (store, _):
        channel = setup(store)
        fill(store, 30)
        store.apply([log_entry(5, [Expire(1, 12)])])
        assert store.reads.read_messages(channel, 3, 2, 1000) == (12, messages(12, 2))
        assert store.reads.read_messages(channel, 31, 2, 1000) == (31, [])
        store.apply([log_entry(6, [Expire(1, 31)])])
        assert store.reads.read_messages(channel, 3, 2, 1000) == (31, [])


@pytest.mark.spec("B360", "O510")
def test_state_and_sequences_survive_a_restart(place):
    with opened(place) as (store, _):
        setup(store, CreateChannel(2, "bar", Limits(5, 0, 40)), subscribe(1, durable="d"))
        fill(store, 30)
        fill(store, 30, channel_id=2)
        index = store.last_applied()[0]
        store.apply([log_entry(index + 1, [Progress(1, 20, 3, ((5, 9),)), Expire(1, 31)], term=7)])
        expected, applied = digest(store), store.last_applied()
    with opened(place) as (store, host):
        assert (digest(store), store.last_applied(), store.durable_index()) == (expected, applied, applied[0])
        assert host.durable == []
        channel = store.state.channels["foo"]
        assert (channel.first_seq, channel.last_seq) == (31, 30)
        fill(store, 1)
        assert store.reads.read_messages(channel, 1, 5, 1000) == (31, messages(31, 1))
        assert store.state.channels["bar"].first_seq == 26


@pytest.mark.parametrize(
    "operation",
    [
        InitCluster("c", "t"),
        CreateChannel(3, "baz", UNLIMITED),
        SetLimits(1, Limits(100, 0, 0)),
        SetLimits(1, Limits(3, 0, 0)),
        DeleteChannel(1),
        Expire(1, 4),
        connect("other"),
        CloseClient("me"),
        subscribe(4),
        subscribe(4, durable="e", last_sent=7),
        subscribe(3, durable="off", inbox="new"),
        CloseSubscription(1),
        CloseSubscription(2),
        Unsubscribe(1),
        Unsubscribe(2),
        Progress(1, 7, 2, ((4, 5),)),
        Progress(3, 7, 7, ()),
        CleanStop(),
    ],
    ids=lambda operation: type(operation).__name__,
)
def test_each_operation_survives_a_restart(place, operation):
    with opened(place) as (store, _):
        subscriptions = [subscribe(1), subscribe(2, durable="d"), subscribe(3, durable="off"), CloseSubscription(3)]
        store.apply([log_entry(1, [*SETUP[1:], CreateChannel(2, "bar", UNLIMITED), *subscriptions])])
        fill(store, 10)
        store.flush()
        before = digest(store)
        assert store.apply([log_entry(3, [operation])]) == [[None]]
        expected = digest(store)
        assert expected != before
    with opened(place) as (store, _):
        assert digest(store) == expected


@kinds
def test_newest_configuration_survives_a_restart(kind, tmp_path):
    content = memoryview(bytearray(b"\xff\0members"))
    place = place_for(kind, tmp_path / "data")
    with opened(place) as (store, _):
        assert store.configuration() == b""
        setup(store)
        before = digest(store)
        assert store.apply([configuration(2, b"older"), configuration(3, content), no_op(4)]) == [[], [], []]
        content[0] = 0  # the journal may reuse its buffer
        assert (store.configuration(), store.last_applied()) == (b"\xff\0members", (4, 1))
        assert digest(store) != before
        store.flush()
    if place is not None:
        with opened(place) as (store, _):
            assert (store.configuration(), store.last_applied()) == (b"\xff\0members", (4, 1))
            store.apply([configuration(5, b"")])
        with opened(place) as (store, _):
            assert (store.configuration(), digest(store)) == (b"", before)


@pytest.mark.spec("B394")
def test_possibly_sent_marks_survive_a_restart(place):
    with opened(place) as (store, _):
        setup(store, subscribe(1, last_sent=0))
        fill(store, 10)
        store.apply([log_entry(store.last_applied()[0] + 1, [BeginLeadership(6)])])
        assert store.state.subscriptions[1].maybe_sent_to == 6
        store.apply([log_entry(store.last_applied()[0] + 1, [CleanStop()])])
    with opened(place) as (store, _):
        assert store.state.subscriptions[1].maybe_sent_to == 6
        assert store.state.progress_is_exact


@pytest.mark.slow
def test_restart_does_not_read_messages(tmp_path):
    with opened(tmp_path) as (store, _):
        channel = setup(store)
        fill(store, 200_000, per_block=1000, size=100)
    with opened(tmp_path) as (store, _):
        channel = store.state.channels["foo"]
        assert (channel.first_seq, channel.last_seq, channel.count) == (1, 200_000, 200_000)
        assert len(channel.tail) == 0
        assert store.reads.read_messages(channel, 123_456, 2, 1000) == (123_456, messages(123_456, 2, size=100))
        assert store.reads.first_message_at_or_after(channel, START_NS + 77_777) == 77_777


@pytest.mark.parametrize("index", [0, 1, 3])
def test_gap_in_the_log_stops_the_node(place, index):
    host = Host()
    store = host.open(place)
    setup(store)
    store.flush()
    with pytest.raises(InvariantError, match=f"cannot apply entry {index}: the last applied entry is 1"):
        store.apply([no_op(index)])
    with pytest.raises(StoreError, match="the store is broken"):
        store.apply([no_op(2)])
    store.close()
    with opened(place) as (store, _):
        assert store.last_applied() == (1, 1)


def test_half_applied_entry_is_never_written(place):
    host = Host()
    store = host.open(place)
    setup(store)
    store.flush()
    expected = digest(store)
    operation, block = append(1, 1, messages(1, 3))
    damaged = block[:-1] + b"\xff"
    with pytest.raises(CorruptionError):
        store.apply([no_op(2), log_entry(3, [CreateChannel(2, "bar", UNLIMITED), operation], [damaged])])
    host.run_ready()
    store.close()
    with opened(place) as (store, _):
        assert (store.last_applied(), digest(store)) == ((1, 1), expected)


def test_entry_in_a_newer_format_stops_the_node(place, monkeypatch):
    monkeypatch.setattr(entry, "ENTRY_FORMAT_VERSION", 2)
    newer = log_entry(1, SETUP)
    monkeypatch.undo()
    with opened(place) as (store, _), pytest.raises(StoreError, match="log entry has format version 2"):
        store.apply([newer])


@pytest.mark.linux
def test_free_bytes_count_unwritten_data_and_reusable_pages(tmp_path, monkeypatch):
    monkeypatch.setattr(environment, "MAP_MAX_BYTES", 1 << 24)
    with opened(tmp_path) as (store, _):
        setup(store)
        store.flush()
        empty = store.free_bytes()
        fill(store, 20, per_block=1, size=100_000)
        assert empty - 2_200_000 < store.free_bytes() < empty - 2_000_000
        store.flush()
        assert empty - 2_200_000 < store.free_bytes() < empty - 2_000_000
        store.apply([log_entry(22, [DeleteChannel(1)])])
        store.flush()
        assert store.free_bytes() > empty - 100_000


def test_full_lmdb_map_is_fatal(tmp_path, monkeypatch):
    monkeypatch.setattr(environment, "MAP_MAX_BYTES", 1 << 20)
    host = Host()
    store = host.open(tmp_path)
    setup(store)
    store.flush()
    fill(store, 20, per_block=1, size=100_000)
    host.run_until(lambda: bool(host.fatal))
    (error,) = host.fatal
    assert isinstance(error, WriteError)
    assert "data.mdb failed" in str(error)
    assert "MDB_MAP_FULL" in str(error)
    with pytest.raises(StoreError, match="the store is broken"):
        store.apply([no_op(22)])
    with pytest.raises(StoreError, match="the store is broken"):
        store.flush()
    store.close()
    host.run_ready()
    assert len(host.fatal) == 1
    with opened(tmp_path) as (store, _):
        assert store.last_applied()[0] == max(host.durable)


@pytest.mark.skipif(Capability.IMAGE_DISKS in capabilities.missing(), reason="no disk images can be mounted")
def test_full_disk_is_reported_as_no_space_left():
    """LMDB itself reports only an I/O error."""
    host = Host()
    with (
        TemporaryDirectory(dir=(run := run_directory())) as parent,
        closing(ImageDisk(Path(parent) / "disk", DISK_BYTES)) as disk,
    ):
        store = host.open(disk.path)
        setup(store)
        store.flush()
        disk.fill()
        fill(store, 20, per_block=1, size=100_000)
        host.run_until(lambda: bool(host.fatal))
        store.close()
    run.rmdir()
    assert str(host.fatal[0]).endswith("data.mdb failed: [Errno 28] No space left on device")


def test_write_failure_is_raised_to_a_caller_that_waits(tmp_path, monkeypatch):
    monkeypatch.setattr(environment, "MAP_MAX_BYTES", 1 << 20)
    host = Host()
    store = host.open(tmp_path)
    setup(store)
    fill(store, 20, per_block=1, size=100_000)
    with pytest.raises(WriteError, match="MDB_MAP_FULL"):
        store.close()
    store.close()
    with pytest.raises(StoreError, match="the store is closed"):
        store.apply([no_op(22)])
    with opened(tmp_path):  # the lock is free
        pass


def test_close_works_after_the_event_loop_has_closed(tmp_path):

    def post(_function):
        raise RuntimeError("Event loop is closed")

    host = Host()
    store = open_store(
        DataDirectory(tmp_path),
        StoreIdentity("c", "n", "i"),
        Callbacks(post=post, on_durable=host.durable.append, on_fatal=host.fatal.append),
    )
    setup(store)
    store.close()
    with opened(tmp_path, cluster_id="c", node_id="n", incarnation="i") as (store, _):
        assert store.last_applied() == (1, 1)


def test_memory_store_leaves_no_files_even_while_open(tmp_path, monkeypatch):
    monkeypatch.setattr("store.files.directory.SHARED_MEMORY", tmp_path / "nowhere")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with opened(None, tail_max_bytes=0) as (store, _):
        channel = setup(store)
        fill(store, 100)
        store.flush()
        assert list(tmp_path.iterdir()) == []
        assert store.reads.read_messages(channel, 1, 100, 1 << 20)[1] == messages(1, 100)


def test_repeated_opening_leaks_no_threads_or_descriptors(tmp_path):
    gc.collect()  # garbage from earlier tests may hold descriptors
    before = threading.active_count(), len(list(Path("/dev/fd").iterdir()))
    for directory in (tmp_path, None, tmp_path):
        with opened(directory) as (store, _):
            store.apply([no_op(store.last_applied()[0] + 1)])
        with pytest.raises(IdentityError), opened(tmp_path, cluster_id="other"):
            pass
    assert (threading.active_count(), len(list(Path("/dev/fd").iterdir()))) == before


@pytest.mark.spec("O524")
def test_directory_cannot_be_opened_twice(tmp_path):
    with opened(tmp_path), pytest.raises(DirectoryInUseError), opened(tmp_path):
        pass


@pytest.mark.spec("O534")
def test_damaged_message_is_reported_and_the_rest_stays_readable(tmp_path):
    with opened(tmp_path) as (store, _):
        setup(store)
        fill(store, 20, size=5000)
    stored = environment.open_environment(tmp_path / "store", environment.StoreIdentity(**IDENTITY), is_synced=True)
    key = layout.MESSAGE_KEY.pack(1, 1)
    with stored.handle.begin(write=True, db=stored.databases[layout.MESSAGES]) as transaction:
        value = bytearray(transaction.get(key))
        value[-1] ^= 1
        transaction.put(key, bytes(value))
    stored.close()
    with opened(tmp_path) as (store, _):
        channel = store.state.channels["foo"]
        with pytest.raises(CorruptionError, match=r"^channel 1, sequence 3 is damaged"):
            store.reads.read_messages(channel, 3, 5, 1 << 20)
        assert store.reads.next_block(channel, 3) == 11
        assert store.reads.read_messages(channel, 11, 1, 1 << 20) == (11, messages(11, 1, size=5000))
        assert store.reads.next_block(channel, 11) == 21


def test_cache_of_individual_messages_is_bounded(tmp_path):
    with opened(tmp_path) as (store, _):
        channel = setup(store)
        store.apply([log_entry(2, [subscribe(1)])])
        blocks = []
        while channel.total_bytes < 2 * SPLIT_MAX_BYTES:
            blocks.append(publish_own(store, messages(channel.last_seq + 1, 10, size=100_000)))
        kept = sum(cached.size for cached in blocks if cached.messages is not None)
        assert SPLIT_MAX_BYTES / 2 < kept <= SPLIT_MAX_BYTES
        assert store.reads.read_messages(channel, 1, 1, 1 << 20) == (1, messages(1, 1, size=100_000))


def test_the_cache_grows_only_after_a_miss(tmp_path, monkeypatch):
    monkeypatch.setattr("store.lmdb.backend.LmdbBackend.tail_start_bytes", 1000)
    with opened(tmp_path) as (store, _):
        channel = setup(store)
        for cached_blocks in (0, 1):
            publish_own(store, messages(channel.last_seq + 1, 1, size=2000))
            store.flush()
            assert len(channel.tail) == cached_blocks
            store.reads.read_messages(channel, 1, 1, 1 << 20)
