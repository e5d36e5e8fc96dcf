"""Repairing a damaged store: which data survives, and that the result is usable."""

import pytest

from store.entries import message
from store.entries.operations import CreateChannel, Expire, InitCluster, Limits, SetExtensionState, SetLimits
from store.errors import CorruptionError
from store.lmdb import layout
from store.lmdb.environment import DATA_FILE, open_handle
from store.lmdb.repair.store_repair import repair_store
from tests.unit.store.builders import START_NS, UNLIMITED, connect, fill, log_entry, messages, opened, subscribe

PER_BLOCK = 100


@pytest.fixture
def directory(tmp_path):
    """Return a store with 500 messages in five blocks, and subscriptions of all kinds."""
    with opened(tmp_path) as (store, _):
        operations = [
            InitCluster("test-cluster", "t"),
            CreateChannel(1, "foo", Limits(0, 1_000_000, 40)),
            CreateChannel(2, "bar", UNLIMITED),
            connect("me"),
            connect("you"),
            subscribe(1, durable="d"),
            subscribe(2, client_id="you", durable="d"),
            subscribe(3),
            subscribe(4, queue_group="g", durable="d"),
            subscribe(5, queue_group="g", durable="d", client_id="you"),
            subscribe(6, queue_group="g"),
        ]
        store.apply([log_entry(1, operations)])
        store.set_space_tight(is_tight=True)  # keeps the blocks separate
        for _ in range(5):
            fill(store, PER_BLOCK, per_block=PER_BLOCK, size=100)
            store.flush()
        fill(store, 10, channel_id=2)
        store.apply([log_entry(store.last_applied()[0] + 1, [Expire(1, 51)])])
    return tmp_path


def damage(directory, name, key):
    """Change one bit of a value."""
    handle = open_handle(directory / "store")
    with handle.begin(write=True) as transaction:
        database = handle.open_db(name, txn=transaction, create=False)
        data = bytearray(transaction.get(key, db=database))
        data[len(data) // 2] ^= 1
        transaction.put(key, bytes(data), db=database)
    handle.close()


def read(store, name="foo"):
    """Return the sequences of all messages of a channel."""
    channel = store.state.channels[name]
    seq, found = channel.first_seq, []
    while seq <= channel.last_seq:
        seq, content = store.reads.read_messages(channel, seq, 64, 1 << 20)
        found += map(message.seq, content)
        seq += len(content)
    return found


@pytest.mark.spec("O556")
@pytest.mark.parametrize(
    ("blocks", "left"),
    [
        ([201], [*range(51, 201), *range(301, 501)]),
        ([1], [*range(101, 501)]),
        ([401], [*range(51, 401)]),
        ([101, 201, 401], [*range(51, 101), *range(301, 401)]),
        ([1, 101, 201, 301, 401], []),
    ],
)
def test_lost_messages_are_logged_and_the_others_keep_their_sequences(directory, caplog, blocks, left):
    for first_seq in blocks:
        damage(directory, layout.MESSAGES, layout.MESSAGE_KEY.pack(1, first_seq))
    repair_store(directory / "store")
    for first_seq in blocks:
        assert f"channel 1, sequence {first_seq}" in caplog.text
    with opened(directory) as (store, _):
        channel = store.state.channels["foo"]
        assert read(store) == left
        assert read(store, "bar") == [*range(1, 11)]
        times = [store.reads.timestamp_of(channel, seq) for seq in range(channel.first_seq, channel.last_seq + 1)]
        assert times == sorted(times)
        for seq in left[::50]:
            assert store.reads.first_message_at_or_after(channel, START_NS + seq) == seq
        assert (channel.first_seq, channel.last_seq) == (51, 500)
        fill(store, 10)
        store.flush()
        assert read(store) == [*left, *range(501, 511)]
        store.apply([log_entry(store.last_applied()[0] + 1, [Expire(1, 501)])])
        assert channel.total_bytes == sum(map(len, messages(501, 10)))
    caplog.clear()
    repair_store(directory / "store")
    assert not caplog.messages


@pytest.mark.spec("O556")
@pytest.mark.parametrize("name", [layout.CLIENTS, layout.SUBSCRIPTIONS, layout.PROGRESS])
def test_lost_client_record_disconnects_all_clients_but_keeps_durables(directory, caplog, name):
    damage(directory, name, layout.ID_KEY.pack(1))
    repair_store(directory / "store")
    assert "all clients are closed" in caplog.text
    with opened(directory) as (store, _):
        state = store.state
        assert not state.clients
        durables = {key[0] for key in state.durables}
        assert durables == ({"me", "you"} if name == layout.CLIENTS else {"you"})
        assert all(not durable.is_online for durable in state.durables.values())
        assert [(group.durable_name, group.members) for group in state.groups.values()] == [("d", {})]
        assert read(store) == [*range(51, 501)]
        results = store.apply(
            [log_entry(store.last_applied()[0] + 1, [connect("me"), subscribe(7, queue_group="g", durable="d")])]
        )
        assert results == [[None, None]]


@pytest.mark.spec("O556")
@pytest.mark.parametrize(("name", "groups"), [(layout.GROUPS, 0), (layout.GROUP_PROGRESS, 0)])
def test_lost_queue_group_record_drops_only_that_group(directory, name, groups):
    damage(directory, name, layout.ID_KEY.pack(4))
    repair_store(directory / "store")
    with opened(directory) as (store, _):
        assert len(store.state.groups) == groups
        assert len(store.state.durables) == 2


@pytest.mark.spec("O556")
@pytest.mark.parametrize("blocks", [[], [201], [1]])
def test_lost_channel_record_is_rebuilt_from_its_messages(directory, caplog, blocks):
    damage(directory, layout.CHANNELS, layout.ID_KEY.pack(1))
    for first_seq in blocks:
        damage(directory, layout.MESSAGES, layout.MESSAGE_KEY.pack(1, first_seq))
    repair_store(directory / "store")
    assert "rebuilt the record of channel foo from its messages" in caplog.text
    with opened(directory) as (store, _):
        lost = {seq for first_seq in blocks for seq in range(first_seq, first_seq + PER_BLOCK)}
        assert read(store) == [seq for seq in range(1, 501) if seq not in lost]
        assert len(store.state.clients) == 2
        assert len(store.state.channels["foo"].subscription_ids) == 6
        fill(store, 10)
        assert read(store)[-10:] == [*range(501, 511)]
        channel = store.state.channels["foo"]
        store.apply([log_entry(store.last_applied()[0] + 1, [SetLimits(1, Limits(10, 0, 0))])])
        assert (channel.first_seq, channel.total_bytes) == (501, sum(map(len, messages(501, 10))))


@pytest.mark.spec("O556")
@pytest.mark.parametrize("queue_group", ["", "late"])
def test_rebuilt_channel_continues_after_its_subscribers(directory, caplog, queue_group):
    with opened(directory) as (store, _):
        store.apply([log_entry(store.last_applied()[0] + 1, [subscribe(7, last_sent=480, queue_group=queue_group)])])
    damage(directory, layout.CHANNELS, layout.ID_KEY.pack(1))
    damage(directory, layout.MESSAGES, layout.MESSAGE_KEY.pack(1, 401))
    repair_store(directory / "store")
    assert "messages 401 to 480 of channel foo are lost" in caplog.text
    with opened(directory) as (store, _):
        fill(store, 1)
        assert read(store)[-2:] == [400, 481]


@pytest.mark.spec("O556")
def test_channel_without_record_and_messages_is_dropped(directory, caplog):
    damage(directory, layout.CHANNELS, layout.ID_KEY.pack(2))
    damage(directory, layout.MESSAGES, layout.MESSAGE_KEY.pack(2, 1))
    repair_store(directory / "store")
    assert "dropped a record that cannot be used" in caplog.text
    with opened(directory) as (store, _):
        assert list(store.state.channels) == ["foo"]
        assert store.apply([log_entry(store.last_applied()[0] + 1, [CreateChannel(3, "bar", UNLIMITED)])]) == [[None]]


def test_intact_store_is_left_unchanged(directory, caplog):
    with opened(directory) as (store, _):
        applied = store.last_applied()
    assert repair_store(directory / "store") == applied
    assert not caplog.messages
    assert repair_store(directory) is None


@pytest.mark.spec("O556")
def test_store_without_a_readable_commit_is_refused_and_left_unchanged(directory):
    data = directory / "store" / DATA_FILE
    content = bytearray(data.read_bytes())
    content[3 * 4096 : len(content)] = bytes(len(content) - 3 * 4096)
    data.write_bytes(content)
    with pytest.raises(CorruptionError, match=DATA_FILE):
        repair_store(directory / "store")
    assert data.read_bytes() == content


@pytest.mark.spec("O534", "O556")
@pytest.mark.parametrize("key", [layout.APPLIED_KEY, layout.CLUSTER_KEY, layout.IDENTITY_KEY])
def test_store_with_a_damaged_meta_record_returns_to_its_previous_commit(directory, key):
    damage(directory, layout.META, key)
    with pytest.raises(CorruptionError, match=DATA_FILE), opened(directory):
        pass
    repair_store(directory / "store")
    with opened(directory) as (store, _):
        assert read(store) == [*range(51, 501)]


@pytest.mark.spec("O556", "O700")
def test_damaged_extension_state_is_refused_until_repair_drops_it(directory, caplog):
    with opened(directory) as (store, _):
        store.apply(
            [
                log_entry(
                    store.last_applied()[0] + 1, [SetExtensionState(channel_id, "k", b"v") for channel_id in (1, 2)]
                )
            ]
        )
    damage(directory, layout.META, layout.EXTENSION_KEY + layout.ID_KEY.pack(1))
    with pytest.raises(CorruptionError), opened(directory):
        pass
    repair_store(directory / "store")
    assert "dropped a record" in caplog.text
    with opened(directory) as (store, _):
        assert [channel.extension_state for channel in store.state.channels.values()] == [{}, {"k": b"v"}]
