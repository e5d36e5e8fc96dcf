"""Tests the encryption of journal entries on disk, with the real cipher."""

import pytest

from raft.errors import CorruptionError
from raft.journal.files import open_journal
from raft.journal.journal_repair import repair_journal
from raft.journal.reader import read_last_index
from store.encryption.ciphers import Cipher
from store.encryption.keyring import Keyring
from tests.unit.raft.journal.journals import INCARNATION, append, segments, state

SEGMENT_BYTES = 4096


def opened(directory, cipher):
    return open_journal(
        directory,
        cluster_id="c1",
        node_id="n1",
        new_incarnation=INCARNATION,
        segment_bytes=SEGMENT_BYTES,
        cipher=cipher,
    )


def fill(directory, cipher, first, last):
    """Append entries, and return the resulting state of the log."""
    journal = opened(directory, cipher)
    journal.log.setCurrentTerm(1, "n1")
    append(journal, first, last, size=700)
    journal.files.close()
    return state(journal)


def is_readable(directory, index):
    """Return whether an entry's command appears in the files as plain text."""
    return any(f"{index}.1.".encode() in file.read_bytes() for file in segments(directory))


@pytest.mark.spec("O422")
def test_journal_with_encrypted_and_plaintext_entries_is_recovered(tmp_path):
    """Turning encryption on or off affects only new entries, so one journal can contain both kinds."""
    cipher = Keyring.new(Cipher.AES)
    fill(tmp_path, None, 1, 3)
    fill(tmp_path, cipher, 4, 12)
    assert len(segments(tmp_path)) > 1
    assert [is_readable(tmp_path, index) for index in (3, 4, 12)] == [True, False, False]
    off = Keyring({cipher.newest_id: cipher.exported()[8:]}, cipher=Cipher.CHACHA, is_sealing=False)
    expected = fill(tmp_path, off, 13, 14)
    assert [is_readable(tmp_path, index) for index in (12, 13)] == [False, True]
    assert read_last_index(tmp_path) == 14
    journal = opened(tmp_path, off)
    assert state(journal) == expected
    journal.files.close()


@pytest.mark.parametrize("cipher", [None, Keyring.new(Cipher.AES)])
def test_wrong_key_is_reported_and_truncates_nothing(tmp_path, cipher):
    fill(tmp_path, Keyring.new(Cipher.AES), 1, 2)
    before = segments(tmp_path)[0].read_bytes()
    with pytest.raises(CorruptionError) as caught:
        opened(tmp_path, cipher)
    assert str(segments(tmp_path)[0]) in str(caught.value)
    assert segments(tmp_path)[0].read_bytes() == before


def test_damage_is_detected_without_a_key(tmp_path):
    cipher = Keyring.new(Cipher.AES)
    fill(tmp_path, cipher, 1, 3)
    file = segments(tmp_path)[0]
    content = bytearray(file.read_bytes())
    content[700] ^= 1
    file.write_bytes(content)
    for key in (cipher, None):
        with pytest.raises(CorruptionError, match=r"byte|offset"):
            opened(tmp_path, key)


@pytest.mark.spec("O556")
def test_repaired_journal_stays_encrypted(tmp_path):
    cipher = Keyring.new(Cipher.AES)
    fill(tmp_path, cipher, 1, 12)
    file = segments(tmp_path)[0]
    content = bytearray(file.read_bytes())
    content[700] ^= 1
    file.write_bytes(content)
    assert repair_journal(tmp_path, 6, 1, cipher)
    journal = opened(tmp_path, cipher)
    assert [index for _, index, _ in journal.log] == list(range(5, 13))
    journal.files.close()
    assert not any(is_readable(tmp_path, index) for index in range(7, 13))
