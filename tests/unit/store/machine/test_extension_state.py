"""The values that extensions keep with a channel."""

import struct

import pytest

from store.entries.operations import FEATURE_LEVEL, SetExtensionState
from store.errors import FormatVersionError
from store.lmdb import layout
from store.lmdb.environment import read_meta
from store.machine import extension_state
from store.machine.state import Refusal
from tests.unit.store.builders import SETUP, Machine, append, log_entry, messages, opened


@pytest.mark.spec("O700")
def test_extension_state_is_refused_if_the_messages_that_it_describes_are_refused():
    """Extension state is key-value metadata of a channel.

    One value is the position up to which a JetStream stream has been copied into the channel, which must not advance
    past messages that were not stored.
    """
    machine = Machine(*SETUP)
    for first, last in ((1, 2), (4, 5)):
        operation, block = append(1, first, messages(first, 2))
        results = machine.apply(operation, SetExtensionState(1, "position", bytes([last]), last), blocks=[block])
    assert results[1] == Refusal('value "position" describes message 5, the channel ends with 2')
    assert machine.state.channels["foo"].extension_state == {"position": b"\2"}


@pytest.mark.spec("O700")
@pytest.mark.parametrize(
    ("operation", "text"),
    [
        (SetExtensionState(9, "k", b"v"), "stan: unknown channel"),
        (SetExtensionState(1, "", b"v"), "extension state key has 0 bytes, allowed: 1 to 256"),
        (SetExtensionState(1, "é" * 129, b"v"), "extension state key has 258 bytes, allowed: 1 to 256"),
        (SetExtensionState(1, "k", bytes(1025)), 'value "k" has 1025 bytes, allowed: at most 1024'),
        (SetExtensionState(1, "k", b"v"), 'cannot add value "k": channel "foo" has the maximum of 32 values'),
    ],
)
def test_extension_state_is_limited_to_fit_a_mysql_blob(operation, text):
    keys = [f"{number:256}" for number in range(32)]
    machine = Machine(*SETUP, *(SetExtensionState(1, key, bytes(1024)) for key in keys))
    channel = machine.state.channels["foo"]
    assert machine.one(operation) == Refusal(text)
    assert len(extension_state.encode(channel)) < 1 << 16
    assert not any(machine.apply(SetExtensionState(1, keys[0], b"new"), SetExtensionState(1, keys[1], b"")))
    assert channel.extension_state == {keys[0]: b"new"} | dict.fromkeys(keys[2:], bytes(1024))


@pytest.mark.spec("O701")
def test_stored_format_version_includes_a_feature_level_once_its_operations_are_used(tmp_path, monkeypatch):
    """Each operation belongs to a feature level, and a release supports the levels up to its own.

    The store records the highest level used, so that an earlier release refuses to open it.
    """
    with opened(tmp_path) as (store, _):
        store.apply([log_entry(1, SETUP)])
    assert read_meta(tmp_path / "store", layout.FORMAT_KEY) == struct.pack("<I", 1)
    with opened(tmp_path) as (store, _):
        store.apply([log_entry(2, [SetExtensionState(1, "k", b"v"), SetExtensionState(1, "k", b"")])])
    assert read_meta(tmp_path / "store", layout.FORMAT_KEY) == struct.pack("<II", 1, 4)
    assert read_meta(tmp_path / "store", layout.EXTENSION_KEY + layout.ID_KEY.pack(1)) is None
    with opened(tmp_path) as (store, _):
        assert store.state.used_level == 4
        monkeypatch.setattr(SetExtensionState, "level", FEATURE_LEVEL + 1)
        store.apply([log_entry(3, [SetExtensionState(1, "k", b"v")])])
    with pytest.raises(FormatVersionError, match=f"version {FEATURE_LEVEL + 1}"), opened(tmp_path):
        pass
