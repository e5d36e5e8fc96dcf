"""The NATS messages that are published to a stream."""

from base64 import b64decode

import pytest

from server.extensions.jetstream.copying.frames import BATCH_MIN, Framer, HeaderStamp, message_max_bytes, stamp_of
from server.extensions.jetstream.records.mirror_pb2 import StoredMessage
from server.nats.reader import header_value
from server.protocol.stan_pb2 import MsgProto

FRAMER = Framer("js.a", "inbox", b"a%d", 100, 1 << 20)


def stored(data: bytes = b"", reply: bytes = b"") -> bytes:
    return StoredMessage(sequence=9, subject=b"a", reply=reply, data=data, timestamp=5).SerializeToString()


def frames(first: int, messages: list[bytes]) -> list[bytes]:
    return FRAMER.frames(first, FRAMER.records(first, messages))


def test_a_frame_has_the_expected_stream_sequence_and_the_channel_sequence() -> None:
    messages = [
        MsgProto(sequence=9, subject="a", data=b"one", timestamp=5).SerializeToString(),
        MsgProto(sequence=10, subject="a", reply="zurück.1 x", timestamp=6).SerializeToString(),
    ]
    (first,), (second,) = frames(9, messages), frames(10, messages[1:])
    headers = (
        b"NATS/1.0\r\nNats-Expected-Last-Sequence: 108\r\nStan-Sequence: 9\r\nStan-Timestamp: 5\r\n"
        b"Nats-Expected-Stream: a%d\r\n\r\n"
    )
    assert first == b"HPUB js.a inbox %d %d\r\n%bone\r\n" % (len(headers), len(headers) + 3, headers)
    assert header_value(second, b"Stan-Reply") == "zurück.1 x".encode()
    assert stamp_of(second, 7) == HeaderStamp(10, 6, 7)


@pytest.mark.parametrize(
    "reply", [b"x\r\nNats-Rollup: all", b"Nats-Msg-Id: x", b"a\nb", b"a\tb", b"\0", b" a", b"a ", b"\xff", b"\xc2\x85"]
)
def test_an_unusual_reply_is_encoded(reply: bytes) -> None:
    (frame,) = frames(9, [stored(reply=reply)])
    assert b64decode(header_value(frame, b"Stan-Reply-Base64") or b"") == reply
    assert (header_value(frame, b"Stan-Reply"), frame.count(b"\n"), frame.count(b"Nats-")) == (None, 9, 2)


@pytest.mark.spec("O1601")
def test_only_the_first_frame_of_a_batch_has_a_condition_and_only_the_last_one_a_reply() -> None:
    batch = frames(9, [stored()] * BATCH_MIN)
    others = [None] * (BATCH_MIN - 1)

    assert [header_value(one, b"Nats-Expected-Last-Sequence") for one in batch] == [b"108", *others]
    assert [header_value(one, b"Nats-Batch-Commit") for one in batch] == [*others, b"1"]
    assert [one.startswith(b"HPUB js.a inbox ") or None for one in batch] == [*others, True]
    assert [int(header_value(one, b"Nats-Batch-Sequence") or 0) for one in batch] == [*range(1, BATCH_MIN + 1)]
    assert len({header_value(one, b"Nats-Batch-Id") for one in batch}) == 1


def test_no_frame_of_a_batch_exceeds_the_size_limit() -> None:
    framer, first = Framer("js.a", "inbox", b"a", 0, 400), 10**15
    for size in range(100, 400):
        if records := framer.records(first, [stored(b"x" * size)] * 1000):
            assert max(int(one.split(b"\r\n")[0].split()[-1]) for one in framer.frames(first, records)) <= 400


def test_a_large_message_loses_optional_headers_before_it_is_given_up() -> None:
    framer = Framer("js.a", "inbox", b"a%d", 100, 300)
    assert len(framer.records(9, [stored(), stored(b"x" * 190), stored()])) == 1

    whole, with_reply, bare, nothing = (framer.alone(9, stored(b"x" * size, b"r")) for size in (150, 200, 236, 237))
    assert whole is not None
    assert (stamp_of(whole[0]), whole[1]) == (HeaderStamp(9, 5), True)
    for shortened, reply in ((with_reply, b"r"), (bare, None)):
        assert shortened is not None
        frame, is_whole = shortened
        assert (header_value(frame, b"Stan-Reply"), stamp_of(frame), is_whole) == (reply, HeaderStamp(9), False)
    assert nothing is None


def test_a_reply_cannot_exceed_the_header_limit() -> None:
    assert len(FRAMER.records(9, [stored(b"x" * 70_000), stored(reply=b"r" * 70_000)])) == 1
    frame, _ = FRAMER.alone(9, stored(reply=b"r" * 70_000)) or (b"", False)
    assert len(frame) in range(1, 200)


@pytest.mark.spec("O726")
@pytest.mark.parametrize(
    ("config", "size"),
    [({}, 2**25 - 38), ({"storage": "memory"}, 2**26), ({"max_msg_size": 500}, 500), ({"max_bytes": 500}, 462)],
)
def test_size_limit_of_a_message_is_the_lowest_that_applies(config: dict[str, object], size: int) -> None:
    assert message_max_bytes(2**26, {"storage": "file", "max_bytes": -1} | config, "js.a") == size


def test_placeholders_keep_the_sequences_aligned() -> None:
    made = FRAMER.frames(-1, FRAMER.placeholders(-1, BATCH_MIN, start=2))
    assert header_value(made[0], b"Nats-Expected-Last-Sequence") == b"98"
    assert [stamp_of(one).sequence for one in made[:5]] == [0, 0, 0, 2, 3]
    assert {header_value(one, b"Stan-Lost") for one in made} == {b"true"}


def test_message_of_another_publisher_has_no_channel_sequence() -> None:
    assert (
        stamp_of(b"") == stamp_of(b"NATS/1.0\r\nX: Stan-Sequence: 1\r\nStan-Sequence: one\r\n\r\n") == HeaderStamp(None)
    )
    assert stamp_of(b"NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\n\r\n").is_marker
