"""Keys, payloads and checks for the tests of encrypted databases."""

import pytest

from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.errors import EncryptionKeyError
from tests.unit.store.builders import opened

REQUIRED, WRONG = "^store is encrypted, key required$", "^encryption key does not match the store$"
LOOKS = b"\1" + bytes(11) + b"\1" + bytes(30)
"""A plain payload that looks as if the original server had encrypted it."""


def key(text, *older, cipher=Cipher.AES, must_encrypt=True):
    return OperatorKey(text, older=older, cipher=cipher, must_encrypt=must_encrypt)


def info_of(tables):
    database = tables.connect()
    with database.transaction() as connection:
        ((info,),) = connection.rows("SELECT proto FROM ServerInfo")
    database.close()
    return info


def refused(tables, text, given):
    """Check that opening the database with this key fails and changes nothing."""
    before = info_of(tables)
    with pytest.raises(EncryptionKeyError, match=text), opened(tables._replace(operator_key=given)):
        pass
    assert info_of(tables) == before
