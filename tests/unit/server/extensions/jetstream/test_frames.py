"""The NATS messages that are published to a stream."""

from base64 import b64decode

import pytest

from server.extensions.jetstream.frames import Framer, HeaderStamp, stamp_of
from server.extensions.jetstream.mirror_pb2 import StoredMessage
from server.nats.reader import header_value
from server.protocol.stan_pb2 import MsgProto

FRAMER = Framer(b"HPUB js.a inbox ", b"a%d", 100, 1 << 20)


def stored(data: bytes = b"", reply: bytes = b"") -> bytes:
    return StoredMessage(sequence=9, subject=b"a", reply=reply, data=data, timestamp=5).SerializeToString()


def test_a_frame_has_the_expected_stream_sequence_and_the_channel_sequence() -> None:
    messages = [
        MsgProto(sequence=9, subject="a", data=b"one", timestamp=5).SerializeToString(),
        MsgProto(sequence=10, subject="a", reply="zurück.1 x", timestamp=6).SerializeToString(),
    ]
    first, second = FRAMER.frames(9, messages)
    headers = (
        b"NATS/1.0\r\nNats-Expected-Last-Sequence: 108\r\nStan-Sequence: 9\r\nStan-Timestamp: 5\r\n"
        b"Nats-Expected-Stream: a%d\r\n\r\n"
    )
    assert first == b"HPUB js.a inbox %d %d\r\n%bone\r\n" % (len(headers), len(headers) + 3, headers)
    assert second.endswith("\r\nStan-Reply: zurück.1 x\r\n\r\n\r\n".encode())
    assert stamp_of(second, 7) == HeaderStamp(10, 6, 7)


@pytest.mark.parametrize(
    "reply", [b"x\r\nNats-Rollup: all", b"Nats-Msg-Id: x", b"a\nb", b"a\tb", b"\0", b" a", b"a ", b"\xff", b"\xc2\x85"]
)
def test_an_unusual_reply_is_encoded(reply: bytes) -> None:
    (frame,) = FRAMER.frames(9, [stored(reply=reply)])
    assert b64decode(header_value(frame, b"Stan-Reply-Base64") or b"") == reply
    assert (header_value(frame, b"Stan-Reply"), frame.count(b"\n"), frame.count(b"Nats-")) == (None, 9, 2)


def test_a_large_message_loses_optional_headers_before_it_is_given_up() -> None:
    framer = Framer(b"HPUB js.a inbox ", b"a%d", 100, 300)
    assert len(framer.frames(9, [stored(b"x" * 190), stored(b"x" * 191), stored()])) == 1
    with_reply, without_reply, nothing = (framer.shortened(9, stored(b"x" * size, b"r")) for size in (200, 236, 237))
    assert (header_value(with_reply or b"", b"Stan-Reply"), stamp_of(with_reply or b"")) == (b"r", HeaderStamp(9))
    assert (header_value(without_reply or b"", b"Stan-Reply"), stamp_of(without_reply or b"")) == (None, HeaderStamp(9))
    assert nothing is None


def test_a_reply_cannot_exceed_the_header_limit() -> None:
    assert len(FRAMER.frames(9, [stored(b"x" * 70_000), stored(reply=b"r" * 70_000)])) == 1
    assert len(FRAMER.shortened(9, stored(reply=b"r" * 70_000)) or b"") in range(1, 200)


def test_placeholders_keep_the_sequences_aligned() -> None:
    made = FRAMER.placeholders(-1, 2, start=2)
    assert [header_value(one, b"Nats-Expected-Last-Sequence") for one in made] == [b"98", b"99", b"100", b"101"]
    assert [(stamp_of(one).sequence, header_value(one, b"Stan-Lost")) for one in made[2:]] == [
        (0, b"true"),
        (2, b"true"),
    ]


def test_message_of_another_publisher_has_no_channel_sequence() -> None:
    assert (
        stamp_of(b"") == stamp_of(b"NATS/1.0\r\nX: Stan-Sequence: 1\r\nStan-Sequence: one\r\n\r\n") == HeaderStamp(None)
    )
    assert stamp_of(b"NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\n\r\n").is_marker
