"""A member keeps what it has imported from its own replica, where the leader has imported the same (O810)."""

import asyncio
import shutil
from contextlib import closing
from random import Random

import pytest

from server.cluster.catch_up.supplier import read_parts
from store.archive.slices import SliceBounds
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries.operations import DeleteChannel, Expire, InitCluster
from store.lmdb.digest_file import digest_files
from store.lmdb.environment import StoreIdentity
from store.lmdb.writing.archiver import Archiver
from store.machine.catch_up import FetchedPart, PartKind
from store.machine.range_digests import common
from store.original.messages import Run
from store.original.target import TargetStore, mark_unverified
from tests.support.original.store import message
from tests.unit.server.cluster.catch_up.sites import assert_equal, crash_images
from tests.unit.store.builders import DEADLINE_S

pytestmark = pytest.mark.asyncio

SIZE = 1000


@pytest.fixture
def imported(site, monkeypatch):
    """Provide a function that opens a node with the given messages by channel. A range has about four."""
    monkeypatch.setattr("store.machine.range_digests.RANGE_BYTES", 4096)
    monkeypatch.setattr("store.machine.range_digests._SCATTER", 2531)

    def make(replica, *, is_leader=False, key=b"", per_block=7, archiver=None):
        node = site(key=key, archiver=archiver)
        node.close()
        directory, identity = node.directory / "store", StoreIdentity("test-cluster", *node.member)
        shutil.rmtree(directory)
        directory.mkdir()
        operator_key = OperatorKey(key, cipher=Cipher.AES) if key else None
        with closing(TargetStore(directory, identity, operator_key, records_digests=True)) as target:
            for name, payloads in replica.items():
                seqs = list(payloads)
                for start in range(0, len(seqs), per_block):
                    messages = [message(seq, name, payloads[seq]) for seq in seqs[start : start + per_block]]
                    target.append(target.channel(name, seqs[0]), Run(seqs[start], messages, 0))
            target.finish([InitCluster("test-cluster", "token")] * is_leader)
            if not is_leader:
                target.end_digests()
        if not is_leader:
            mark_unverified(directory, identity)
        node.open()
        return node

    return make


def channel(first_seq=1, last_seq=300, differing=()):
    return {seq: (b"y" if seq in differing else b"x") * SIZE for seq in range(first_seq, last_seq + 1)}


@pytest.mark.spec("O810")
@pytest.mark.parametrize("keys", [(b"", b""), (b"one", b"two")])
async def test_only_the_range_with_a_difference_is_fetched(imported, caplog, keys):
    """The nodes have found the channels in different orders, and their newest messages are equal."""
    leader = imported({"a": channel(), "b": channel()}, is_leader=True, key=keys[0])
    member = imported({"b": channel(differing=[150]), "a": channel()}, key=keys[1], per_block=5)
    await member.copy_from(leader)
    assert leader.sent_bytes < 20 * SIZE
    assert 'differs from the imported one in channel "b"' in caplog.text
    assert_equal(member, leader)

    late = imported({"a": channel(), "b": channel(differing=[150])})
    await late.copy_from(member)
    assert member.sent_bytes < 20 * SIZE
    assert_equal(late, leader)


@pytest.mark.spec("O810")
async def test_last_range_of_a_channel_that_has_grown_is_kept_unless_it_differs(imported, monkeypatch):
    """Each channel is a single range."""
    monkeypatch.setattr("store.machine.range_digests.RANGE_BYTES", 1 << 30)
    leader = imported({"a": channel(), "b": channel(1, 10)}, is_leader=True)
    member = imported({"a": channel(1, 299), "b": channel(1, 9, [5])})
    await member.copy_from(leader)
    assert leader.sent_bytes < 20 * SIZE
    assert_equal(member, leader)


@pytest.mark.spec("O810")
async def test_verification_resumes_after_a_crash_at_any_write(imported):
    leader = imported({"a": channel(1, 60)}, is_leader=True)
    member = imported({"a": channel(1, 60, differing=[1, 20, 40, 60])})
    digests = leader.store.maintenance.digest_file("token").read()
    were_unverified = set()
    for image in await crash_images(member, leader):
        member.restart_with(image)
        were_unverified.add(member.store.state.is_unverified)
        if member.store.state.channels["a"].last_seq < 60:  # the messages have begun to change
            own = member.store.maintenance.digest_file("").read()
            assert common(own, digests) == own

        leader.sent_bytes = 0
        if member.copier.is_incomplete:
            await member.copy_from(leader)
        assert leader.sent_bytes < 40 * SIZE
        assert member.store.maintenance.digest_file("token").read() == digests
        assert_equal(member, leader)
    assert were_unverified == {True, False}


@pytest.mark.spec("O810")
async def test_only_the_clusters_messages_are_archived(imported, tmp_path):
    (archive := tmp_path / "archive").mkdir()
    archiver = Archiver(archive, lambda _name: SliceBounds(max_msgs=20), lambda _slice: None)
    leader = imported({"a": channel()}, is_leader=True)
    member = imported({"a": channel(differing=range(60))}, archiver=archiver)
    await member.copy_from(leader)
    member.apply(Expire(member.store.state.channels["a"].channel_id, 22))
    assert [path.read_bytes().count(b"x" * SIZE) for path in archive.rglob("*.dat.bak")] == [20]


@pytest.mark.spec("O810")
@pytest.mark.parametrize("loser", [0, 1])
async def test_nothing_is_kept_without_digests(imported, loser):
    leader, member = nodes = imported({"a": channel(1, 30)}, is_leader=True), imported({"a": channel(1, 30, [15])})
    digest_files(nodes[loser].directory / "store")[0].unlink()
    await member.copy_from(leader)
    assert_equal(member, leader)


@pytest.mark.spec("O810")
async def test_own_messages_are_not_kept_in_place_of_the_leaders_damaged_ones(imported, monkeypatch):
    leader, member = imported({"a": channel(1, 30)}, is_leader=True), imported({"a": channel(1, 30, [15])})
    monkeypatch.setattr(
        "server.cluster.catch_up.supplier.read_parts", lambda *_: [(0, FetchedPart(PartKind.DAMAGED, 1))]
    )
    member.begin_copy(leader)
    async with asyncio.timeout(DEADLINE_S):
        while "is damaged" not in member.copier.progress().describe():
            await asyncio.sleep(0.001)
    assert member.store.state.is_unverified
    monkeypatch.setattr("server.cluster.catch_up.supplier.read_parts", read_parts)
    await member.done
    assert_equal(member, leader)


@pytest.mark.spec("O810")
@pytest.mark.parametrize("seed", range(12))
async def test_random_replicas_become_equal_despite_restarts_and_removals(imported, monkeypatch, seed):
    """With five IDs, the channels' names often collide."""
    random = Random(seed)
    monkeypatch.setattr("store.original.target.NAMED_IDS", random.choice([5, 1 << 24]))

    def replica():
        return {
            name: channel(random.randint(1, 20), random.randint(20, 70), random.sample(range(70), 3))
            for name in random.sample("abcde", 4)
        }

    leader, member = imported(replica(), is_leader=True), imported(replica(), per_block=random.randint(1, 30))
    for replies in range(2, 5):
        if member.store.state.is_unverified:
            one = random.choice(list(leader.store.state.channels.values()))
            expiry = Expire(one.channel_id, random.randint(one.first_seq, one.last_seq + 1))
            leader.apply(random.choice([expiry, expiry, DeleteChannel(one.channel_id)]))
            await member.copy_from(leader, replies=replies)
            member.restart()
    await member.copy_from(leader)
    assert_equal(member, leader)
