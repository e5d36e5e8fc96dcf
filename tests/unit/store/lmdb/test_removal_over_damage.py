"""Limits and purges that reach damaged blocks (O960). A damaged store is compared with an intact one."""

from io import FileIO
from random import Random

import pytest

from store.archive.slices import SliceBounds
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries.operations import CreateChannel, DeleteChannel, Expire, Limits, SetExtensionState, SetLimits
from store.errors import CorruptionError
from store.lmdb import layout
from store.lmdb.pages import CommitPages
from store.lmdb.reading.check import check_file
from store.lmdb.repair.salvage import StoreOwner
from store.lmdb.repair.store_repair import repair_store
from store.lmdb.writing.archiver import Archiver
from store.lmdb.writing.transaction import Patch
from store.machine import recounts
from tests.unit.store.builders import START_NS, UNLIMITED, messages
from tests.unit.store.damaged_pair import COUNT, PAGE, PAYLOAD, SEALED_COUNT, SIZES, Pair


@pytest.fixture(params=["plain", "encrypted"])
def pair(request, tmp_path, monkeypatch):
    monkeypatch.setattr(recounts, "STEP_BLOCKS", 2)
    pair = Pair(tmp_path, is_encrypted=request.param == "encrypted")
    yield pair
    pair.store.close()
    assert not pair.host.fatal


@pytest.mark.parametrize("offset", [SIZES, None])
def test_purge_takes_effect_at_once_and_its_recount_survives_a_restart(pair, offset):
    pair.damage(21, offset)
    pair.apply(Expire(1, 25))
    assert pair.channel.first_seq == 25
    assert pair.store.unreadable == {1: 25}
    pair.apply(Expire(1, 55))
    pair.restart()
    pair.assert_converges()
    assert pair.store.reads.read_messages(pair.channel, 1, 1, 1) == (55, messages(55, 1, size=1005))


def test_snapshot_passes_an_unfinished_recount_on_to_its_receiver(pair, tmp_path_factory):
    receiver = Pair(tmp_path_factory.mktemp("receiver"), is_encrypted=bool(pair.store.copy_key()))
    pair.damage(21, SIZES)
    pair.apply(Expire(1, 55))
    pair.restart()
    directory = tmp_path_factory.mktemp("snapshot")
    pair.store.copy(directory)

    receiver.store.install(receiver.store.prepare(directory, pair.store.copy_key()))
    assert list(receiver.store.state.recounts) == [1]
    receiver.host.run_until(lambda: not receiver.store.state.recounts)
    assert (receiver.channel.first_seq, receiver.channel.total_bytes) == (55, pair.expected.total_bytes)
    receiver.store.close()


def test_size_limit_keeps_unreadable_messages_until_they_are_repaired(pair):
    repair = pair.store.reads.read_block(pair.channel, 25, 30)
    pair.damage(21, SIZES)
    pair.apply(SetLimits(1, Limits(0, pair.expected.total_bytes - 24_000, 0)))
    pair.host.run_ready()
    assert (pair.channel.first_seq, pair.expected.first_seq) == (21, 25)
    pair.store.remove_before(pair.channel, 25)
    pair.store.maintenance.patch(Patch(1, range(21, 31), [(25, repair)], lambda _: None))
    pair.assert_converges()
    pair.store.close()
    check_file(pair.file)


def test_count_limit_removes_unreadable_messages_at_once(pair):
    pair.damage(21, SIZES)
    pair.apply(SetLimits(1, Limits(pair.expected.count - 44, 0, 0)))
    assert pair.channel.first_seq == 45
    pair.assert_converges()


def test_full_work_queue_can_measure_past_damaged_messages(pair):
    """They free no room, so the queue displaces them together with the next finished jobs."""
    pair.damage(21, SIZES)
    assert pair.store.reads.lengths_from(pair.channel, 25) == [0] * 6


def test_damaged_messages_expire_with_the_next_readable_one(pair):
    pair.damage(1, PAYLOAD)
    assert pair.store.reads.first_message_at_or_after(pair.channel, START_NS + 12) == 12
    with pytest.raises(CorruptionError):
        pair.store.reads.first_message_at_or_after(pair.channel, START_NS + 5)


@pytest.mark.parametrize("offset", [SIZES, None])
def test_channel_can_be_deleted_during_its_recount(pair, offset):
    pair.damage(21, offset)
    pair.apply(Expire(1, 25))
    pair.apply(DeleteChannel(1))
    pair.restart()
    assert not pair.store.state.channels
    assert not pair.store.state.recounts


@pytest.mark.spec("O961")
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_lagging_member_accepts_a_damaged_snapshot_and_keeps_its_own_copies(pair, tmp_path_factory, is_encrypted):
    """Only the sender has messages 121 to 140, and neither has 31 to 40."""

    def prepare(*, may_mend):
        directory = tmp_path_factory.mktemp("snapshot")
        pair.store.copy(directory)
        return lagging.store.prepare(directory, pair.store.copy_key(), may_mend=may_mend)

    lagging = Pair(tmp_path_factory.mktemp("lagging"), is_encrypted=is_encrypted)
    lagging.damage(31, PAYLOAD)
    pair.store.set_space_tight(is_tight=True)  # keeps the blocks separate
    pair.publish(10, 1000)
    pair.publish(10, 1000)
    for seq in (21, 31, 41, 121):
        pair.damage(seq, PAYLOAD)
    with pytest.raises(CorruptionError):
        prepare(may_mend=False)
    lagging.store.install(prepare(may_mend=True))
    lagging.host.run_until(lambda: lagging.store.unreadable)
    lagging.restart()
    lacking = []
    for recent in pair.expected.tail:
        try:
            assert lagging.store.reads.read_block(lagging.channel, recent.first_seq, 140) == recent.data
        except CorruptionError:
            lacking.append(recent.first_seq)
    lagging.store.close()
    assert lacking == [31, 121]


def stored_keys(pair):
    with FileIO(pair.file) as file:
        return [
            layout.MESSAGE_KEY.unpack(node.key) for node in CommitPages(file, "", PAGE, 0).nodes(layout.MESSAGES, b"")
        ]


@pytest.mark.parametrize("page", [bytes(PAGE), Random(1).randbytes(PAGE)], ids=["zeros", "garbage"])
def test_only_the_block_with_a_bad_page_stays_in_the_file(pair, page):
    pair.damage(21, None, page=page)
    pair.apply(Expire(1, 115))
    assert stored_keys(pair) == [(1, 21), (1, 111)]
    pair.apply(Expire(1, 121))
    pair.restart()
    pair.publish(1, 1)
    pair.apply(DeleteChannel(1))
    assert stored_keys(pair) == [(1, 21)]


def test_messages_around_a_zeroed_page_are_archived_once(pair, tmp_path):
    slices = []
    pair.archiver = Archiver(tmp_path, lambda _: SliceBounds(10, 0, 0), slices.append)
    pair.damage(21, None)
    pair.apply(Expire(1, 55))
    pair.host.run_until(lambda: stored_keys(pair)[1] == (1, 51))
    pair.store.close()
    archived = b"".join(one.data_file.read_bytes() for one in slices)
    counts = [archived.count(bytes([seq]) * 1000) for seq in range(1, 56)]
    assert counts == [1] * 20 + [0] * 10 + [1] * 20 + [0] * 5


@pytest.mark.linux  # with larger pages, a stale copy of the keys shares its page with messages
def test_encrypted_store_survives_the_loss_of_the_page_with_its_data_keys(tmp_path):
    """The meta table has several pages here, and no entry changes the one with the keys."""
    pair = Pair(tmp_path, is_encrypted=True)
    for number in range(2, 12):
        pair.apply(CreateChannel(number, f"c{number}", UNLIMITED), SetExtensionState(number, "key", bytes(900)))
    for _ in range(30):
        pair.publish(1, 3000)
    pair.apply(Expire(1, 1))  # a repair can fall back to the previous commit, and there is no journal to replay
    pair.store.close()
    owner = StoreOwner(check_file(pair.file).identity, b"")
    data = pair.file.read_bytes()
    copies = [at for at in range(0, len(data), PAGE) if b"\x04\0" + layout.KEYS_KEY in data[at : at + PAGE]]
    assert len(copies) > 1
    for at in copies:
        pair.file.write_bytes(data[:at] + bytes(PAGE) + data[at + PAGE :])
        repair_store(pair.file.parent, on_loss=print, operator_key=OperatorKey(b"key", cipher=Cipher.AES), owner=owner)
        assert check_file(pair.file).state.channels["foo"].total_bytes == pair.expected.total_bytes


@pytest.mark.spec("O960")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_damaged_store_never_removes_more_than_an_intact_one_and_ends_equal(pair, seed):
    random = Random(seed)
    for seq in random.sample(range(1, 111, 10), 3):
        pair.damage(seq, random.choice((COUNT, COUNT + 2, SEALED_COUNT, SIZES, PAYLOAD, None)), random.randrange(8))
    limits = Limits(random.choice((0, 110)), random.choice((0, 100_000, 125_000)), random.choice((0, 40)))
    pair.apply(SetLimits(1, limits))
    while pair.expected.first_seq < 130:
        pair.publish(random.randint(1, 9), random.randint(1, 2000))
        if random.random() < 0.2:
            pair.apply(Expire(1, min(pair.expected.first_seq + random.randint(1, 40), pair.expected.last_seq)))
        random.choice((pair.restart, pair.host.run_ready, int, int))()
        assert pair.channel.first_seq <= pair.expected.first_seq
        assert pair.channel.first_seq == pair.expected.first_seq or limits.max_bytes
        assert pair.channel.total_bytes >= pair.expected.total_bytes
    pair.assert_converges()


def test_repair_can_begin_before_the_first_stored_block(pair):
    repair = pair.store.reads.read_block(pair.channel, 11, 20)
    pair.damage(11, PAYLOAD)
    pair.apply(Expire(1, 11))
    results = []
    pair.store.maintenance.patch(Patch(1, range(1, 21), [(11, repair)], results.append))
    pair.host.run_until(lambda: results)
    assert pair.store.reads.read_block(pair.channel, 11, 20) == repair


def test_deleting_a_channel_deletes_the_record_of_its_recount(pair):
    def record():
        environment = pair.store._backend._environment
        with environment.handle.begin(db=environment.databases[layout.META]) as transaction:
            return transaction.get(layout.RECOUNT_KEY + layout.ID_KEY.pack(1))

    pair.damage(21, SIZES)
    pair.apply(Expire(1, 25))
    assert record() is not None
    pair.apply(DeleteChannel(1))
    assert record() is None
