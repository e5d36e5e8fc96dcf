"""Tests the file that stores a journal's data keys."""

from pathlib import Path

import pytest

from store.encryption.ciphers import Cipher
from store.encryption.key_file import KEY_FILE, open_key_file, read_key_file, write_key_file
from store.encryption.operator_key import OperatorKey
from store.errors import CorruptionError, EncryptionKeyError

RIGHT = OperatorKey(b"right", cipher=Cipher.AES)


def test_key_file_is_private_survives_a_restart_and_can_be_removed(tmp_path: Path) -> None:
    assert open_key_file(tmp_path, None) is None
    keyring, again = open_key_file(tmp_path, RIGHT), open_key_file(tmp_path, RIGHT)
    assert keyring is not None
    assert again is not None
    assert keyring.newest_id == again.newest_id
    assert [(path.name, path.stat().st_mode & 0o777) for path in tmp_path.iterdir()] == [(KEY_FILE, 0o600)]
    write_key_file(tmp_path, None)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.spec("O576", "O577")
def test_wrong_key_changes_nothing(tmp_path: Path) -> None:
    open_key_file(tmp_path, RIGHT)
    before = (tmp_path / KEY_FILE).read_bytes()
    for given in (None, OperatorKey(b"wrong", cipher=Cipher.AES)):
        with pytest.raises(EncryptionKeyError):
            open_key_file(tmp_path, given)
    assert (tmp_path / KEY_FILE).read_bytes() == before


def test_damaged_file_is_reported_as_corruption_not_as_a_wrong_key(tmp_path: Path) -> None:
    open_key_file(tmp_path, RIGHT)
    file = tmp_path / KEY_FILE
    whole = file.read_bytes()
    for damaged in (whole[:-1], whole[:-1] + bytes([whole[-1] ^ 1]), b"", b"X" + whole[1:]):
        file.write_bytes(damaged)
        with pytest.raises(CorruptionError, match=KEY_FILE):
            read_key_file(tmp_path)
