"""The NATS messages that are published to a stream."""

from server.extensions.jetstream.frames import frames, lost_frames
from server.protocol.stan_pb2 import MsgProto


def test_messages() -> None:
    """Each names the one before it, its own sequence and time, and what the publisher wanted as reply."""
    messages = [
        MsgProto(sequence=9, subject="a", data=b"one", timestamp=5).SerializeToString(),
        MsgProto(sequence=10, subject="a", reply="back", timestamp=6).SerializeToString(),
    ]
    first, second = frames(b"js.a", b"inbox", b"a", 9, messages)
    headers = (
        b"NATS/1.0\r\nNats-Expected-Stream: a\r\nNats-Expected-Last-Sequence: 8\r\nStan-Sequence: 9\r\n"
        b"Stan-Timestamp: 5\r\n\r\n"
    )
    assert first == b"HPUB js.a inbox %d %d\r\n%bone\r\n" % (len(headers), len(headers) + 3, headers)
    assert b"Last-Sequence: 9\r\nStan-Sequence: 10\r\nStan-Timestamp: 6\r\nStan-Reply: back\r\n\r\n\r\n" in second


def test_lost_messages_keep_their_places() -> None:
    """They say that they are lost."""
    made = lost_frames(b"a", b"inbox", b"a", 3, 2)
    assert [b"Stan-Sequence: %d\r\nStan-Lost: true" % seq in one for seq, one in zip((3, 4), made, strict=True)] == [
        True
    ] * 2
