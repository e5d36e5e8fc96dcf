"""Covers store/sql/sealing.py: the contents of encrypted message rows, and decoding arbitrary rows."""

import pytest

from server.protocol.stan_pb2 import MsgProto
from store.encryption.ciphers import Cipher
from store.encryption.payloads import PayloadCipher, master_key
from store.entries.message import lost
from store.errors import CorruptionError
from store.sql.sealing import ENCRYPTED, ROW_OVERHEAD_BYTES, RowCipher
from tests.unit.store.builders import START_NS, message
from tests.unit.store.sql.encrypted_tables import LOOKS

OLD, NEW = master_key("old"), master_key("new")


def rows(*keys, cipher=Cipher.AES, is_sealing=True, has_original_rows=False):
    return RowCipher(keys or (NEW,), cipher, is_sealing=is_sealing, has_original_rows=has_original_rows)


def original(seq, data, key="old"):
    """Return a row as the original server encrypts it."""
    cipher = PayloadCipher(key)
    cipher.begin("foo", b"rand" + seq.to_bytes(8))
    return message(seq, data=cipher.seal("foo", data))


@pytest.mark.spec("O562", "O580")
@pytest.mark.parametrize("cipher", Cipher)
@pytest.mark.parametrize("size", [1, 97, 98, 127, 128, 20_000])
def test_encrypted_rows_are_readable_by_the_original(cipher, size):
    plain = message(300, data=b"d" * size)
    (row,) = rows(cipher=cipher).to_rows([plain])
    found = MsgProto.FromString(row)
    assert (found.sequence, found.subject, found.timestamp) == (300, "foo", START_NS)
    assert PayloadCipher("new").open("foo", found.data) == b"d" * size
    assert found.data[0] == cipher
    assert len(plain) < len(row) <= len(plain) + ROW_OVERHEAD_BYTES
    assert rows().from_rows([row]) == [plain]


def test_messages_round_trip_through_encrypted_rows_that_contain_no_plaintext():
    """The messages include varints of several lengths, data that resembles other fields, replies and lost messages."""
    plain = [
        MsgProto(
            sequence=number, subject="foo", reply="r" * (number % 7 == 0), data=data, timestamp=START_NS
        ).SerializeToString()
        for number, data in enumerate(
            [b"", b"x", b'\x12\x03foo"' * 20, b"y" * 127, b"z" * 128, b"z" * 16383, b"z" * 16384] * 20, 60
        )
    ]
    for messages in (plain, plain[1:], plain[67:], plain[68:], [lost(START_NS)] * 2, [lost(START_NS), *plain]):
        found = rows().to_rows(messages)
        assert rows().from_rows(found) == messages
        assert not any(b"z" * 9 in row or b"y" * 9 in row for row in found)


@pytest.mark.spec("O570")
def test_empty_messages_are_not_encrypted():
    assert rows().to_rows([message(1, data=b"")]) == [message(1, data=b"")]


@pytest.mark.spec("O575")
@pytest.mark.parametrize("has_original_rows", [False, True])
@pytest.mark.parametrize("data", [b"\1", b"\2" * 40, LOOKS, b"x", b"", ENCRYPTED])
def test_plain_rows_are_never_mistaken_for_encrypted_ones(has_original_rows, data):
    plain = message(5, data=data)
    (row,) = rows(is_sealing=False, has_original_rows=has_original_rows).to_rows([plain])
    assert rows(has_original_rows=has_original_rows).from_rows([row]) == [plain]


@pytest.mark.spec("O575", "O580")
def test_originals_rows_are_read_whether_encrypted_or_plain():
    cipher = rows(NEW, OLD, has_original_rows=True)
    assert cipher.from_rows([original(7, b"text")]) == [message(7, data=b"text")]
    for data in (b"plain", b"\1plain", b"\2" * 40):
        assert cipher.from_rows([message(7, data=data)]) == [message(7, data=data)]
    with pytest.raises(
        CorruptionError,
        match="channel foo, sequence 7 is damaged: expected data encrypted with one of the store's keys",
    ):
        cipher.from_rows([original(7, b"text", "unknown")])


@pytest.mark.spec("O580")
def test_rows_that_the_original_has_added_unnoticed_are_decrypted():
    foreign = original(8, b"text", "unknown")
    assert rows(NEW, OLD).from_rows([original(7, b"text"), foreign]) == [message(7, data=b"text"), foreign]


@pytest.mark.spec("O574", "O576")
def test_row_decrypts_with_an_older_key_but_not_with_a_wrong_one():
    plain = message(1)
    (row,) = rows(OLD).to_rows([plain])
    assert rows(NEW, OLD, cipher=Cipher.CHACHA).from_rows([row]) == [plain]
    with pytest.raises(CorruptionError):
        rows(NEW).from_rows([row])


@pytest.mark.spec("O574")
def test_nonces_never_repeat_across_retries_or_processes():
    found = [
        MsgProto.FromString(row).data[1:13]
        for cipher in (rows(), rows())
        for _ in range(2)
        for row in cipher.to_rows([message(seq) for seq in range(1, 50)])
    ]
    assert len(set(found)) == len(found) == 196
