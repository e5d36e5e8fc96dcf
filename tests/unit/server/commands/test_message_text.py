"""A message as the Go client prints it."""

import pytest

from server.commands.message_text import message_text
from server.protocol.stan_pb2 import MsgProto


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        (
            MsgProto(sequence=1, subject="foo", data=b"bar", timestamp=1570000000000000001),
            'sequence:1 subject:"foo" data:"bar" timestamp:1570000000000000001 ',
        ),
        (
            MsgProto(sequence=2, subject="a.b", reply="in", redelivered=True, redeliveryCount=3),
            'sequence:2 subject:"a.b" reply:"in" redelivered:true redeliveryCount:3 ',
        ),
        (MsgProto(data=b'"\\\n\r\t~'), 'data:"\\"\\\\\\n\\r\\t~" '),
        (MsgProto(data=b"\x00\x1f\x7f\xff"), 'data:"\\000\\037\\177\\377" '),
        (MsgProto(data="ä".encode()), 'data:"\\303\\244" '),
    ],
)
def test_text(message: MsgProto, expected: str) -> None:
    """Fields appear in order, non-ASCII bytes are octal, and the text ends with a space."""
    assert message_text(message) == expected
