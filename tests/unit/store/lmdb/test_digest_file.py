from copy import deepcopy

import pytest

from store.encryption.ciphers import Cipher
from store.encryption.keyring import Keyring
from store.lmdb.digest_file import DigestFile, DigestRecorder


@pytest.mark.spec("O810")
def test_digests_match_the_transaction_that_the_store_has_committed(tmp_path):
    file = DigestFile(tmp_path, None)
    recorder, states = DigestRecorder(file, 2), {}
    for index in range(3, 8):
        if index == 6:
            recorder.remove(1)
        recorder.add(1, index, [bytes([index]) * 200_000])
        recorder.record(index)
        states[index] = deepcopy(recorder.digests)
    assert {index: file.read(index) for index in states} == states
    assert file.read(8) == {}  # an earlier release has continued the import
    assert DigestRecorder(file, 5).digests == file.read(5) == states[5]
    assert file.read(6) == file.read() == {}


@pytest.mark.spec("O810")
@pytest.mark.parametrize("keyring", [None, Keyring.new(Cipher.AES)])
def test_digests_that_are_damaged_or_of_other_data_are_not_used(tmp_path, keyring):
    file, digests = DigestFile(tmp_path, keyring, "token"), {7: bytearray(b"secret" * 4)}
    file.write(digests)
    content = file.path.read_bytes()
    assert (file.read(), b"secret" in content) == (digests, keyring is None)
    assert DigestFile(tmp_path, keyring, "other").read() == {}
    for other in {None, Keyring.new(Cipher.AES)} - {keyring}:
        assert DigestFile(tmp_path, other, "token").read() == {}
    for damaged in (content[:2], content[:-1], content[:-1] + bytes([content[-1] ^ 1])):
        file.path.write_bytes(damaged)
        assert file.read() == {}
