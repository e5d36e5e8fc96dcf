"""The log entry: the round trip of all operations, the layout, and invalid input."""

import runpy
import struct
import sys
from typing import get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.entries import block, entry, entry_pb2
from store.entries.operations import (
    AdoptChannel,
    Append,
    BeginLeadership,
    CleanStop,
    CloseClient,
    CloseSubscription,
    ConfirmRestore,
    ConnectClient,
    CreateChannel,
    DeleteChannel,
    Expire,
    GroupProgress,
    InitCluster,
    LeaderLimits,
    Limits,
    MarkDurable,
    MoveMark,
    OfferChannel,
    Operation,
    Progress,
    ReceiveChannel,
    RecordClosedConnections,
    RecordGroupToken,
    RecordOwner,
    ReleaseChannel,
    SetActiveMember,
    SetDelays,
    SetExtensionState,
    SetLimits,
    SetMark,
    SetPublishers,
    Subscribe,
    Unsubscribe,
)
from store.errors import EntryError, FormatVersionError

u64 = st.integers(0, 2**64 - 1)
i64 = st.integers(-(2**63), 2**63 - 1)
text = st.text(max_size=10)
limits = st.builds(Limits, u64, u64, u64, st.none() | st.builds(LeaderLimits, u64, u64, u64))
move_marks = st.builds(MoveMark, text, text, u64, i64, i64, u64, st.booleans())
blocks = st.lists(st.binary(max_size=20), min_size=1, max_size=3).map(block.encode)
tallies = st.lists(st.tuples(u64, st.integers(0, 65535)), max_size=4).map(tuple)

kinds = {
    InitCluster: st.builds(InitCluster, text, text),
    RecordGroupToken: st.builds(RecordGroupToken, text, text),
    SetMark: st.builds(SetMark, st.binary(), st.booleans()),
    CreateChannel: st.builds(CreateChannel, u64, text, limits),
    SetLimits: st.builds(SetLimits, u64, limits),
    DeleteChannel: st.builds(DeleteChannel, u64),
    ReceiveChannel: st.builds(ReceiveChannel, u64, text, limits, u64, text, u64),
    OfferChannel: st.builds(OfferChannel, u64, text, u64),
    ReleaseChannel: st.builds(ReleaseChannel, u64, text, u64),
    RecordOwner: st.builds(RecordOwner, text, text, u64, text),
    ConfirmRestore: st.builds(ConfirmRestore, st.integers(0, 2**63 - 1)),
    AdoptChannel: st.builds(AdoptChannel, u64, text, u64, st.binary(max_size=5), u64),
    Expire: st.builds(Expire, u64, u64),
    SetExtensionState: st.builds(SetExtensionState, u64, text, st.binary(max_size=5), u64),
    SetPublishers: st.builds(SetPublishers, u64, st.binary(max_size=5)),
    ConnectClient: st.builds(ConnectClient, text, st.binary(max_size=5), text, i64, i64, i64),
    CloseClient: st.builds(CloseClient, text, st.booleans()),
    RecordClosedConnections: st.builds(RecordClosedConnections, st.binary(max_size=16)),
    Subscribe: st.builds(Subscribe, u64, u64, text, text, text, text, text, u64, u64, u64, u64),
    CloseSubscription: st.builds(CloseSubscription, u64),
    Unsubscribe: st.builds(Unsubscribe, u64),
    SetActiveMember: st.builds(SetActiveMember, u64),
    MarkDurable: st.builds(MarkDurable, u64, i64, st.none() | move_marks, u64),
    SetDelays: st.builds(SetDelays, u64, st.lists(st.tuples(u64, u64), max_size=4).map(tuple)),
    Progress: st.builds(Progress, u64, u64, u64, st.lists(st.tuples(u64, u64), max_size=4).map(tuple), tallies, u64),
    GroupProgress: st.builds(
        GroupProgress,
        u64,
        u64,
        u64,
        st.lists(u64, max_size=4).map(tuple),
        st.lists(st.tuples(u64, st.integers(0, 65535)), max_size=4).map(tuple),
        u64,
        st.binary(max_size=5).map(lambda data: data * 2),
        tallies,
        u64,
    ),
    CleanStop: st.just(CleanStop()),
    BeginLeadership: st.builds(BeginLeadership, u64, st.booleans()),
}
operations = st.one_of(*kinds.values())
appends = st.tuples(st.builds(Append, u64, u64, u64, st.just(0), i64), blocks)


@pytest.mark.slow
@given(st.lists(operations | appends, max_size=8), i64)
def test_entry_round_trips(items, time_ns):
    given_operations, given_blocks = [], []
    for item in items:
        if isinstance(item, tuple):
            operation, data = item
            item = Append(
                operation.channel_id, operation.first_seq, operation.count, len(data), operation.last_timestamp_ns
            )
            given_blocks.append(data)
        given_operations.append(item)
    parts = entry.encode(given_operations, given_blocks, time_ns)
    assert all(part is data for part, data in zip(parts[1:], given_blocks, strict=True))  # uncopied
    decoded = entry.decode(memoryview(b"".join(parts)))
    assert decoded.operations == given_operations
    assert decoded.blocks == b"".join(given_blocks)
    assert (decoded.version, decoded.time_ns) == (1, time_ns)


def test_round_trip_covers_every_operation():
    tried = {*kinds, Append}
    assert tried == set(get_args(Operation))
    assert len(entry_pb2.Operation.DESCRIPTOR.fields) == len(tried)


def test_layout_is_length_envelope_and_blocks():
    data = block.encode([b"abc"])
    head, tail = entry.encode([Append(1, 1, 1, len(data), 5)], [data], 7)
    (length,) = struct.unpack_from("<I", head)
    envelope = entry_pb2.Envelope.FromString(head[4:])
    assert length == len(head) - 4
    assert (envelope.version, envelope.time_ns, tail) == (1, 7, data)


def test_newer_format_is_refused_with_both_versions():
    envelope = entry_pb2.Envelope(version=2).SerializeToString()
    with pytest.raises(
        FormatVersionError, match="log entry has format version 2, this program supports versions 1 to 1"
    ):
        entry.decode(memoryview(struct.pack("<I", len(envelope)) + envelope))


def wrapped(envelope: bytes) -> bytes:
    return struct.pack("<I", len(envelope)) + envelope


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"", "allowed: at least 4"),
        (b"\x05\0\0\0abc", "envelope ends at 9"),
        (wrapped(b"\xff\xff"), "cannot be decoded"),
        (wrapped(b""), "no format version"),
        (wrapped(b"\x08\x01\x1a\x00"), "operation 0 is of an unknown kind; allowed: init_cluster"),
        (wrapped(b"\x08\x01\x1a\x04\x92\x06\x01\x00"), "operation 0 is of an unknown kind"),
        (wrapped(b"\x08\x01\x1a\x05\x62\x03\x22\x01\x05"), "ack range without an end"),
        (wrapped(b"\x08\x01\x1a\x05\x62\x03\x2a\x01\x05"), "subscription 0 has a sequence without its delivery count"),
        (wrapped(b"\x08\x01\x1a\x08\x7a\x06\x42\x04\x05\x80\x80\x04"), "value of 65536, allowed: 0 to 65535"),
        (wrapped(b"\x08\x01\x1a\x06\x92\x02\x03\x12\x01\x05"), "consumer 0 have a sequence without a value"),
    ],
)
def test_invalid_entry_is_refused_with_the_reason(data, text):
    with pytest.raises(EntryError, match=text):
        entry.decode(memoryview(data))


def test_truncated_or_extended_entry_is_refused():
    data = block.encode([b"abc"])
    whole = b"".join(entry.encode([Append(1, 1, 1, len(data), 5), CloseClient("me")], [data], 7))
    assert entry.decode(memoryview(whole)).operations[1] == CloseClient("me")
    for end in range(len(whole)):
        with pytest.raises(EntryError):
            entry.decode(memoryview(whole)[:end])
    with pytest.raises(EntryError):
        entry.decode(memoryview(whole + b"\0"))


def test_big_endian_machine_is_refused(monkeypatch):
    """A big-endian machine would write arrays that other machines cannot read."""
    monkeypatch.setattr(sys, "byteorder", "big")
    with pytest.raises(ImportError, match="big-endian machines are not supported"):
        runpy.run_path(block.__file__)
