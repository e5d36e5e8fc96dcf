"""A member copies messages from leaders whose stores are newer, older, damaged or of another history."""

import asyncio
from itertools import count, groupby
from random import Random

import pytest

from server.cluster.catch_up.copying_pb2 import Call
from server.protocol.stan_pb2 import MsgProto
from server.storage.backup.incomplete import prepare_for
from store.archive.slices import SliceBounds
from store.entries import block
from store.entries.operations import CreateChannel, DeleteChannel, Expire
from store.errors import CorruptionError, InvariantError, StoreError
from store.files.volume import Volume
from store.lmdb import layout, records
from store.lmdb.environment import read_meta
from store.lmdb.reading.tree import Tree
from store.lmdb.writing.archiver import Archiver
from store.lmdb.writing.completion import PreparedRecords
from store.machine import catch_up
from store.machine.catch_up import FetchedPart, MissingRange, PartKind
from tests.support.stores.store_digest import digest
from tests.unit.server.cluster.catch_up.sites import SIZE, assert_equal, crash_images
from tests.unit.store.builders import DEADLINE_S, SETUP, UNLIMITED, append, fill, log_entry, messages
from tests.unit.store.random_log import RandomLog

pytestmark = pytest.mark.asyncio


async def until(condition):
    async with asyncio.timeout(DEADLINE_S):
        while not condition():
            await asyncio.sleep(0.002)


def damage(node, seq):
    node.close()
    file = node.directory / "store/data.mdb"
    file.write_bytes(file.read_bytes().replace(bytes([seq]) * SIZE, bytes(SIZE)))
    node.open()


@pytest.mark.spec("O980")
@pytest.mark.parametrize(("own_key", "their_key"), [(b"", b""), (b"one", b"two"), (b"", b"two"), (b"one", b"")])
async def test_member_fetches_only_missing_messages_also_across_a_restart(site, own_key, their_key):
    leader, member = site(100, key=their_key), site(62, key=own_key)
    await member.copy_from(leader, replies=5)
    member.restart()
    assert member.copier.is_incomplete
    assert member.store.state.channels["foo"].last_seq == 75
    with pytest.raises(StoreError, match="incomplete"):
        member.store.copy(member.directory)
    with pytest.raises(StoreError, match="incomplete"):
        member.store.maintenance.supply().catalog()
    await member.copy_from(leader)
    assert leader.sent_bytes // SIZE == 38 + 2  # each start compares one message
    assert_equal(member, leader)
    assert (bytes([99]) * SIZE in (member.directory / "store/data.mdb").read_bytes()) == (not own_key)


@pytest.mark.spec("O980")
async def test_crash_after_any_transaction_leaves_an_intact_flagged_or_complete_store(site):
    leader, member = site(30), site(12)
    leader.apply(Expire(1, 4))
    old_entry, old_digest = member.store.last_applied(), digest(member.store)
    stages = []
    for image in await crash_images(member, leader):
        member.restart_with(image)
        if member.store.last_applied() != old_entry:
            stages.append("complete")
        elif member.copier.is_incomplete:
            stages.append("flagged")
            await member.copy_from(leader)
        else:
            stages.append("intact")
            assert digest(member.store) == old_digest
            continue
        assert_equal(member, leader)
    assert [stage for stage, _ in groupby(stages)] == ["intact", "flagged", "complete"]


@pytest.mark.spec("O1001")
@pytest.mark.parametrize(("at_first", "later"), [(False, False), (True, True), (True, False)])
async def test_member_keeps_its_own_choice_of_compression(site, at_first, later):
    leader, member = site(100, is_compressing=not at_first), site(12, is_compressing=at_first)

    def version_at_restart():
        member.close()
        version, _ = records.decode_version(read_meta(member.directory / "store", layout.FORMAT_KEY))
        member.open()
        return version

    await member.copy_from(leader, replies=5)
    member.is_compressing = later
    assert version_at_restart() == (2001 if at_first else 1001)
    assert member.copier.is_incomplete

    await member.copy_from(leader)
    assert version_at_restart() == (2 if at_first else 1)
    assert_equal(member, leader)
    assert (bytes([99]) * SIZE in (member.directory / "store/data.mdb").read_bytes()) == (not later)


@pytest.mark.spec("O980")
@pytest.mark.parametrize("seed", range(12))
async def test_interrupted_copies_from_leaders_of_any_age_end_equal_to_the_last(site, seed):
    random = Random(seed)
    entries = RandomLog(random, message_max_bytes=3000).extend(120)
    member, *leaders = (site() for _ in range(4))
    for node in (member, *leaders):
        for entry in entries[: random.randrange(30) if node is member else random.randrange(30, 120)]:
            node.store.apply([entry])
            if random.random() < 0.2:  # each node gets other block boundaries
                node.store.flush()
    member.install_snapshot = lambda _prepared: member.done.set_result(None)
    for leader in leaders:
        await member.copy_from(leader, replies=random.randrange(1, 12))
        member.restart()
        assert member.damages() == []
    del member.install_snapshot
    await member.copy_from(leaders[0])
    assert_equal(member, leaders[0])


async def test_older_leader_supplies_removed_messages_and_newer_ones_are_dropped(site):
    newer, older, member = site(60), site(43), site(30)
    newer.apply(Expire(1, 23))
    await member.copy_from(newer, replies=8)
    channel = member.store.state.channels["foo"]
    assert (channel.first_seq, channel.last_seq) == (23, 60)
    await member.copy_from(older)
    assert older.sent_bytes // SIZE == 22 + 1
    assert_equal(member, older)


@pytest.mark.parametrize("is_linux", [True, False])
async def test_final_round_reads_one_commit_while_limits_remove_every_message(site, monkeypatch, is_linux):
    if not is_linux:
        monkeypatch.setattr("store.lmdb.environment.is_supported", lambda: False)
    leader, member = site(20), site(10)
    digests = {}

    def replace_messages(_reply):
        fill(leader.store, 2, size=SIZE)
        leader.apply(Expire(1, leader.store.state.channels["foo"].last_seq - 1))
        digests[leader.store.last_applied()] = digest(leader.store)
        return True

    leader.passes = replace_messages
    await member.copy_from(leader)
    assert digest(member.store) == digests[member.store.last_applied()]


async def test_channel_of_another_history_is_copied_whole(site, caplog):
    leader, member = site(30), site(10)
    fill(member.store, 5, size=3)
    await member.copy_from(leader)
    assert 'channel "foo" differs' in caplog.text
    assert_equal(member, leader)


async def test_lost_replies_are_requested_again(site, monkeypatch):
    monkeypatch.setattr("server.cluster.catch_up.calls.WINDOW", 3)
    leader, member, numbers = site(30), site(), count(1)
    leader.passes = lambda _reply: next(numbers) % 7
    await member.copy_from(leader)
    assert_equal(member, leader)


@pytest.mark.spec("O980")
async def test_removed_messages_are_archived_once(site, tmp_path):
    slices = []
    leader, member = site(80), site(25, archiver=Archiver(tmp_path, lambda _: SliceBounds(10, 0, 0), slices.append))
    leader.apply(Expire(1, 41))
    await member.copy_from(leader)
    member.apply(Expire(1, 71))
    member.close()
    archived = b"".join(one.data_file.read_bytes() for one in slices)
    assert [archived.count(bytes([seq]) * SIZE) for seq in range(1, 61)] == [1] * 25 + [0] * 15 + [1] * 20


@pytest.mark.spec("O961")
async def test_only_a_lagging_member_continues_without_the_leaders_damaged_messages(site):
    leader, member = site(40), site(22)
    damage(leader, 22)
    member.begin_copy(leader)
    await until(lambda: 'messages 23 to 25 of channel "foo" are damaged' in member.copier.progress().obstacle)
    assert leader.store.unreadable == {1: 23}
    member.snapshots.may_mend = lambda: True
    await member.done
    await until(lambda: member.store.unreadable == {1: 23})
    member.restart()
    assert member.damages() == ['messages 23 to 25 of channel "foo" are missing']


@pytest.mark.spec("O912")
async def test_damaged_store_is_kept_until_its_replacement_is_complete(site):
    leader, member = site(40), site(30, key=b"own")
    member.is_replacing_store = True
    before = digest(member.store)
    await member.copy_from(leader, replies=4)
    assert (member.copier.is_incomplete, digest(member.store)) == (False, before)
    await member.copy_from(leader)
    assert member.store.replacements == 1
    await until(lambda: not any(member.snapshots.files.incoming_path().parent.iterdir()))
    assert_equal(member, leader)


async def test_member_that_meets_its_own_damaged_page_replaces_its_store(site):
    """It must not exit, because the cluster may need its vote."""
    leader, member = site(60), site(30)
    member.restart()
    with member.store._backend.reading() as view:
        tree = Tree(view.environment, view.transaction)
        assert list(tree.blocks(1, 0))
    member.close()
    with (member.directory / "store/data.mdb").open("r+b") as file:
        file.seek(max(tree._pages) * 4096)
        file.write(bytes(4096))
    member.open()
    await member.copy_from(leader)
    assert member.store.replacements == 1
    assert_equal(member, leader)


@pytest.mark.parametrize("prefix", [layout.LIMITS_KEY, layout.ARCHIVED_KEY])
async def test_damaged_record_that_a_start_tolerates_does_not_block_a_copy(site, prefix):
    leader, member = site(20), site(10)
    environment = leader.store._backend.view.environment
    with environment.handle.begin(write=True, db=environment.databases[layout.META]) as transaction:
        transaction.put(prefix + layout.ID_KEY.pack(1), b"x" * 12)
    await member.copy_from(leader)
    assert_equal(member, leader)


@pytest.mark.spec("O604")
async def test_member_without_space_keeps_its_store_intact_and_waits(site, monkeypatch):
    leader, member = site(10), site(10)
    leader.apply(DeleteChannel(1), CreateChannel(2, "bar", UNLIMITED))
    fill(leader.store, 150, size=SIZE, channel_id=2)
    with monkeypatch.context() as full:
        full.setattr("store.files.room.read_volume", lambda _path: Volume(2**28, 2**22))
        member.begin_copy(leader)
        await until(lambda: member.copier.progress().obstacle)
        assert member.copier.progress().describe().endswith("no room for them: at least 2 MiB more are needed")
        assert list(member.store.state.channels) == ["foo"]
        assert member.copier.is_incomplete  # Raft must apply nothing, as the copy can begin at any moment
        member.restart()
        assert not member.copier.is_incomplete
        member.begin_copy(leader)
        await until(lambda: member.copier.progress().obstacle)
    await member.done
    assert_equal(member, leader)


async def test_member_on_a_full_volume_makes_room_if_the_copy_can_then_fit(site, monkeypatch):
    leader, member = site(150), site(150)
    member.store.flush()
    leader.apply(DeleteChannel(1), CreateChannel(2, "bar", UNLIMITED))
    fill(leader.store, 100, size=SIZE, channel_id=2)
    monkeypatch.setattr(
        "store.files.room.read_volume",
        lambda _path: Volume(2**28, 2**22 + (0 if "foo" in member.store.state.channels else 150 * SIZE)),
    )
    await member.copy_from(leader)
    assert_equal(member, leader)


async def test_records_are_not_installed_without_their_messages(site):
    leader, member = site(20), site(10)
    await member.copy_from(leader, replies=3)
    member.store.flush()
    with pytest.raises(InvariantError, match="its messages differ"):
        member.store.install(PreparedRecords.of(leader.store.maintenance.supply().records()))
    member.restart()
    assert member.copier.is_incomplete


@pytest.mark.parametrize(
    "data", [block.encode(messages(12, 2)), block.encode(messages(11, 3)), block.encode(messages(11, 2))[:-1] + b"!"]
)
async def test_misplaced_or_damaged_block_is_refused(site, data):
    state = site(10).store.state
    with pytest.raises(CorruptionError):
        catch_up.add(state, MissingRange(1, range(11, 20)), FetchedPart(PartKind.BLOCK, 2, data))
    assert (state.channels["foo"].last_seq, state.changes.splices) == (10, [])


@pytest.mark.spec("O982")
async def test_salvage_keeps_the_journals_messages_after_a_partly_copied_block(site):
    store = site(12, size=7).store
    operation, data = append(1, 11, messages(11, 5))
    assert prepare_for(store, log_entry(9, [operation], [data]))
    assert store.reads.read_messages(store.state.channels["foo"], 1, 99, 10**6) == (1, messages(1, 15))
    assert not prepare_for(store, log_entry(10, [CreateChannel(1, "never committed", UNLIMITED)]))


@pytest.mark.spec("O980")
@pytest.mark.parametrize(("wants_max", "sizes"), [(4096, [300, 300]), (0, [256, 44, 256, 44])])
async def test_many_small_channels_are_compared_and_copied_once_in_calls_as_large_as_the_leader_allows(
    site, monkeypatch, wants_max, sizes
):
    """A leader that announces no limit would read all channels of a call together."""
    monkeypatch.setattr("server.cluster.catch_up.supplier.RANGES_MAX", wants_max)
    monkeypatch.setattr("server.cluster.catch_up.supplier.REPLY_BYTES", 50_000)
    leader, member, ids, calls = site(), site(), range(2, 302), []

    def publish(node, seq):
        contents = {one: MsgProto(sequence=seq, subject=f"c{one}", timestamp=seq).SerializeToString() for one in ids}
        operations, blocks = zip(*(append(one, seq, [contents[one]]) for one in ids), strict=True)
        node.store.apply([log_entry(node.store.last_applied()[0] + 1, operations, blocks)])

    for node in (leader, member):
        node.apply(*SETUP, *(CreateChannel(one, f"c{one}", UNLIMITED) for one in ids))
        publish(node, 1)
    publish(leader, 2)
    member.passes = lambda request: calls.append(Call.FromString(request.body)) or True
    await member.copy_from(leader)
    assert [len(call.wants) for call in calls if call.wants] == sizes
    assert [call for call in calls if call.wants][-1].is_final
    assert_equal(member, leader)
