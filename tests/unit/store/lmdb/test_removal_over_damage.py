"""Limits and purges that reach damaged blocks (O960). A damaged store is compared with an intact one."""

from pathlib import Path
from random import Random

import pytest

from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries.operations import DeleteChannel, Expire, Limits, SetLimits
from store.errors import CorruptionError
from store.lmdb import layout
from store.lmdb.check import check_file
from store.lmdb.environment import open_handle
from store.lmdb.transaction import Patch
from store.machine import recounts
from store.store import Store
from tests.unit.store.builders import SETUP, START_NS, Host, Machine, append, log_entry, messages

PAGE = 4096
COUNT, SEALED_COUNT, SIZES, PAYLOAD = 0, 4, 12, 3000
"""Offsets in a stored block."""


class Pair:
    """A store on disk and a state in memory that apply the same entries. The channel has 12 blocks of 10 messages."""

    def __init__(self, directory: Path, *, is_encrypted: bool = False) -> None:
        self.file = directory / "store" / "data.mdb"
        self._directory = directory
        self._is_encrypted = is_encrypted
        self.intact = Machine()
        self.host = Host()
        self.store = self._open()
        self.apply(*SETUP)
        for number in range(12):
            self.publish(10, 1000 + number)

    def _open(self) -> Store:
        key = OperatorKey(b"key", cipher=Cipher.AES) if self._is_encrypted else None
        return self.host.open(self._directory, operator_key=key, tail_max_bytes=0)

    def restart(self) -> None:
        self.store.close()
        self.store = self._open()

    def apply(self, *operations, blocks=()) -> None:
        self.intact.apply(*operations, blocks=blocks)
        self.store.apply([log_entry(self.intact.index, operations, blocks)])
        self.store.flush()

    def publish(self, count: int, size: int) -> None:
        first = self.channel.last_seq + 1
        operation, data = append(1, first, messages(first, count, size=size))
        self.apply(operation, blocks=[data])

    @property
    def channel(self):
        return self.store.state.channels["foo"]

    @property
    def expected(self):
        return self.intact.state.channels["foo"]

    def damage(self, seq: int, offset: int | None, bit: int = 0) -> None:
        """Flip a bit of the block that begins with `seq`, or zero its first page if `offset` is None."""
        self.store.close()
        with open_handle(self.file, is_read_only=True) as handle:
            table = handle.open_db(layout.MESSAGES, create=False)
            with handle.begin() as transaction:
                value = transaction.get(layout.MESSAGE_KEY.pack(1, seq), db=table)
        data = bytearray(self.file.read_bytes())
        start = data.index(value)
        if offset is None:
            start -= start % PAGE
            data[start : start + PAGE] = bytes(PAGE)
        else:
            data[start + offset] ^= 1 << bit
        self.file.write_bytes(data)
        self.store = self._open()

    def assert_converges(self) -> None:
        self.store.resume_work()
        self.host.run_until(lambda: not self.store.state.recounts)
        assert self.channel.first_seq == self.expected.first_seq
        assert self.channel.total_bytes == self.expected.total_bytes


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
    assert pair.store.read_messages(pair.channel, 1, 1, 1) == (55, messages(55, 1, size=1005))


def test_size_limit_keeps_unreadable_messages_until_they_are_repaired(pair):
    repair = pair.store.read_block(pair.channel, 25, 30)
    pair.damage(21, SIZES)
    pair.apply(SetLimits(1, Limits(0, pair.expected.total_bytes - 24_000, 0)))
    pair.host.run_ready()
    assert (pair.channel.first_seq, pair.expected.first_seq) == (21, 25)
    pair.store.remove_before(pair.channel, 25)
    pair.store.patch(Patch(1, range(21, 31), [(25, repair)], lambda _: None))
    pair.assert_converges()
    pair.store.close()
    check_file(pair.file)


def test_damaged_messages_expire_with_the_next_readable_one(pair):
    pair.damage(1, PAYLOAD)
    assert pair.store.first_message_at_or_after(pair.channel, START_NS + 12) == 12
    with pytest.raises(CorruptionError):
        pair.store.first_message_at_or_after(pair.channel, START_NS + 5)


@pytest.mark.parametrize("offset", [SIZES, None])
def test_channel_can_be_deleted_during_its_recount(pair, offset):
    pair.damage(21, offset)
    pair.apply(Expire(1, 25))
    pair.apply(DeleteChannel(1))
    pair.restart()
    assert not pair.store.state.channels
    assert not pair.store.state.recounts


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
