"""Finding and repairing damage in the data file of a running store (O909 to O911)."""

import struct
from pathlib import Path
from unittest.mock import Mock

import pytest

from server.protocol.stan_pb2 import MsgProto
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries import block, message
from store.entries.operations import CreateChannel, Expire, Limits, SetExtensionState, SetLimits
from store.errors import CorruptionError
from store.lmdb import layout, stored
from store.lmdb.reading import scrub
from store.lmdb.reading.check import check_file
from store.lmdb.reading.scrub import ACCOUNTING, Damage, ScrubPosition
from store.lmdb.writing.transaction import Patch
from store.store import Store
from tests.unit.store.builders import SETUP, UNLIMITED, append, connect, fill, messages, opened
from tests.unit.store.lmdb.damage_steps import SIZE, apply, change, damage_message

PAGE = 4096


def publish(store: Store, channel_id: int, content: list[bytes]) -> None:
    operation, data = append(channel_id, store.state.channels_by_id[channel_id].last_seq + 1, content)
    apply(store, operation, blocks=[data])


def named(name: str, first: int) -> list[bytes]:
    return [MsgProto(sequence=seq, subject=name).SerializeToString() for seq in range(first, first + 10)]


@pytest.fixture
def file(tmp_path) -> Path:
    """A store whose channel 1 has five blocks of ten messages. The fourth holds placeholders."""
    with opened(tmp_path) as (store, _):
        apply(store, *SETUP, connect("other"), CreateChannel(2, "two", UNLIMITED), CreateChannel(3, "three", UNLIMITED))
        apply(store, SetExtensionState(1, "position", b"1"))
        for first in range(1, 51, 10):
            publish(store, 1, [message.lost(1)] * 10 if first == 31 else messages(first, 10, size=SIZE))
        publish(store, 2, named("two", 1))
        publish(store, 3, named("three", 1))
    return tmp_path / "store" / "data.mdb"


def move_key(file: Path, old: tuple[int, int], new: tuple[int, int]) -> None:
    change(file, b"\x10\0" + layout.MESSAGE_KEY.pack(*old), b"\x10\0" + layout.MESSAGE_KEY.pack(*new))


def findings(store: Store, between=lambda: None, last_stage=ACCOUNTING - 1) -> list[Damage]:
    position, found = ScrubPosition(), []
    while position.stage <= last_stage:
        if (step := store.maintenance.scrub(position)) is not None:
            position = step.following
            found += filter(None, [step.damage])
        between()
    return found


def patch(store: Store, host, seqs: range) -> bool:
    results = []
    data = block.encode(messages(seqs.start, len(seqs), size=SIZE))
    store.maintenance.patch(Patch(1, seqs, [(seqs.start, data)], results.append))
    host.run_until(lambda: results)
    return results[0]


@pytest.mark.spec("O909")
@pytest.mark.parametrize(
    ("old", "new"),
    [((1, 11), (1, 9)), ((1, 11), (1, 15)), ((1, 31), (1, 29)), ((1, 31), (1, 35)), ((3, 1), (2, 1)), ((2, 1), (3, 1))],
)
def test_block_under_a_wrong_key_is_never_served(tmp_path, file, old, new):
    """Each read returns what it returned before, or fails."""

    def read_all() -> dict[tuple[int, int], object]:
        results = {}
        with opened(tmp_path) as (store, _):
            for channel in store.state.channels.values():
                for seq in range(channel.last_seq, 0, -1):
                    try:
                        results[channel.channel_id, seq] = store.reads.read_messages(channel, seq, 1, 1)
                    except CorruptionError:
                        assert findings(store)
        return results

    before = read_all()
    move_key(file, old, new)
    assert read_all().items() < before.items()
    with pytest.raises(CorruptionError):
        check_file(file)


@pytest.mark.spec("O909")
def test_limits_do_not_count_a_block_with_a_wrong_size(tmp_path, file):
    """The channel's size would differ from the other nodes'."""
    size = len(block.encode(messages(11, 10, size=SIZE)))
    change(file, *(struct.pack("<IHH", one, 1, 16) + layout.MESSAGE_KEY.pack(1, 11) for one in (size, size - 4)))
    with opened(tmp_path) as (store, _):
        apply(store, Expire(1, 45))
        assert store.state.channels["foo"].total_bytes == sum(map(len, messages(45, 6, size=SIZE)))


def test_limits_remove_a_message_with_a_damaged_payload(tmp_path, file):
    damage_message(file, 15)
    with opened(tmp_path) as (store, _):
        apply(store, Expire(1, 45))
        assert store.state.channels["foo"].total_bytes == sum(map(len, messages(45, 6, size=SIZE)))
        assert findings(store) == []


@pytest.mark.linux
def test_limits_remove_whole_encrypted_blocks_without_decrypting_them(tmp_path, monkeypatch):
    key = OperatorKey(b"key", cipher=Cipher.AES)
    with opened(tmp_path, operator_key=key) as (store, _):
        apply(store, *SETUP)
        for first in range(1, 51, 10):
            publish(store, 1, messages(first, 10, size=SIZE))
    with opened(tmp_path, operator_key=key) as (store, _):
        monkeypatch.setattr(stored, "from_stored", decrypt := Mock(wraps=stored.from_stored))
        apply(store, Expire(1, 45))
        assert store.state.channels["foo"].total_bytes == sum(map(len, messages(45, 6, size=SIZE)))
        assert not decrypt.called


def hide_last_client(file: Path) -> None:
    data = file.read_bytes()
    header = data[data.index(b"hb.other") // PAGE * PAGE :][:14]
    change(file, header, header[:12] + struct.pack("<H", 18))


@pytest.mark.spec("O909")
@pytest.mark.parametrize("spoil", [hide_last_client, lambda file: change(file, b"extension", b"extensioo")])
@pytest.mark.linux
def test_record_that_has_vanished_is_noticed(tmp_path, file, spoil):
    with opened(tmp_path) as (store, _):
        spoil(file)
        assert [damage.seqs for damage in findings(store)] == [range(0)]
    with pytest.raises(CorruptionError), opened(tmp_path):
        pass


def test_damaged_and_missing_blocks_are_found_and_replaced(tmp_path, file):
    damage_message(file, 5)
    damage_message(file, 50)
    move_key(file, (1, 21), (1, 23))
    with opened(tmp_path) as (store, host):
        found = findings(store)
        assert [damage.seqs for damage in found] == [range(1, 11), range(21, 23), range(23, 31), range(41, 51)]
        assert [store.maintenance.scrub(damage.position).damage for damage in found] == found
        assert not patch(store, host, range(11, 15))
        assert all(patch(store, host, damage.seqs) for damage in found)
        assert findings(store, last_stage=ACCOUNTING) == []
        assert store.reads.read_messages(store.state.channels["foo"], 1, 30, 10**6) == (1, messages(1, 30, size=SIZE))
    assert check_file(file).state.channels["foo"].last_seq == 50


def test_removed_and_shortened_files_are_found(tmp_path, file):
    with opened(tmp_path) as (store, _):
        data = file.read_bytes()
        file.rename(tmp_path / "moved")  # while it has a link, the next file counts as the store's own
        assert "No such file" in findings(store)[0].text
        file.write_bytes(data[: 3 * PAGE])
        assert "a file of 12288 bytes" in findings(store)[0].text


@pytest.mark.spec("O910")
def test_pass_ends_without_an_alarm_while_traffic_outruns_it(tmp_path, file, monkeypatch):
    """Blocks are merged and removed between the steps, and compaction replaces the file."""
    monkeypatch.setattr(scrub, "STEP_RECORDS", 1)
    with opened(tmp_path) as (store, _):
        apply(store, SetLimits(1, Limits(400, 0, 0)))
        inodes = set()

        def traffic() -> None:
            store.maintenance.compact(0)
            fill(store, 150, size=SIZE)
            publish(store, 2, named("two", store.state.channels["two"].last_seq + 1))
            inodes.add(file.stat().st_ino)

        assert findings(store, traffic, ACCOUNTING) == []
        assert len(inodes) > 1
