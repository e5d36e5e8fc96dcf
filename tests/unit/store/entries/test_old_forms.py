import pytest

from store.entries import entry
from store.entries.old_forms import OldRecordGroupToken, OldSetMark
from store.entries.operations import RecordGroupToken, SetMark
from tests.unit.store.builders import Machine

MARK = b"12345678"


@pytest.mark.spec("O696")
@pytest.mark.parametrize(
    ("operation", "released"),
    [
        (OldSetMark(MARK, is_set=True), "1000000008011a0c420a1a083132333435363738"),
        (OldSetMark(MARK, is_set=False), "1000000008011a0c420a22083132333435363738"),
        (OldRecordGroupToken("eu", "x", "c", "t"), "1300000008011a0f0a0d0a01631201741a026575220178"),
    ],
)
def test_old_forms_have_the_encoding_of_release_0_5_0(operation, released):
    assert b"".join(entry.encode([operation], [], 0)).hex() == released
    assert entry.decode(memoryview(bytes.fromhex(released))).operations == [operation]


@pytest.mark.spec("O696")
def test_old_and_new_forms_differ_only_in_their_feature_level():
    old = Machine(OldSetMark(MARK, is_set=True), OldRecordGroupToken("eu", "x", "c", "t")).state
    new = Machine(SetMark(MARK, is_set=True), RecordGroupToken("eu", "x")).state
    assert old.closed.pages == new.closed.pages == {1: MARK}
    assert old.group_tokens == new.group_tokens == {"eu": "x"}
    assert (old.used_level, new.used_level) == (0, 5)
