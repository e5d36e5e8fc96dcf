"""Compares reading and marking encoded messages with the results of protobuf."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.protocol.stan_pb2 import MsgProto
from store.entries.message import redelivered, seq, timestamp_ns, with_data
from store.errors import CorruptionError

proto = st.builds(
    MsgProto,
    sequence=st.integers(0, 2**64 - 1),
    subject=st.text(max_size=20),
    reply=st.text(max_size=5),
    data=st.binary(max_size=300),
    timestamp=st.integers(-(2**63), 2**63 - 1),
)


@given(proto)
def test_sequence_and_timestamp_match_what_protobuf_reads(message):
    data = message.SerializeToString()
    assert seq(data) == message.sequence
    assert timestamp_ns(data) == message.timestamp


@pytest.mark.spec("B271", "B272")
@given(proto, st.integers(1, 2**32 - 1))
def test_redelivered_message_matches_what_protobuf_encodes(message, count):
    marked = redelivered(message.SerializeToString(), count)
    message.redelivered = True
    message.redeliveryCount = count
    assert marked == message.SerializeToString()


@given(proto, st.binary(max_size=300))
def test_replacing_the_data_keeps_the_other_fields(message, other):
    changed = with_data(message.SerializeToString(), lambda data: data + other)
    if message.data:
        message.data += other
        expected = message.data
        assert MsgProto.FromString(changed).data == expected
    assert changed == message.SerializeToString()


@pytest.mark.parametrize(
    "data",
    [
        b"\x08\x01\x12\x05ab",  # text longer than the message
        b"\x08\x01\x30\x01",  # a field that is not stored
        b"\x08\x80",  # unterminated varint
        b"\x08\x01\x28" + b"\x80" * 11,  # overlong varint
    ],
)
def test_invalid_message_is_reported_as_corruption(data):
    with pytest.raises(CorruptionError, match="is damaged"):
        timestamp_ns(data)
