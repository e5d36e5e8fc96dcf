"""The comparison of a channel's messages with those of its stream."""

import pytest

from server.extensions.jetstream.mirrors.comparison import Range, compare, complete, limits_exclude
from server.protocol.stan_pb2 import MsgProto

SECOND = 1_000_000_000


def stored(seq: int, data: bytes = b"data") -> bytes:
    return MsgProto(sequence=seq, data=data, timestamp=seq * SECOND).SerializeToString()


def headers(seq: int, timestamp: int | None = None) -> bytes:
    return b"NATS/1.0\r\nStan-Sequence: %d\r\nStan-Timestamp: %d\r\n\r\n" % (seq, timestamp or seq * SECOND)


@pytest.mark.spec("O751")
@pytest.mark.parametrize(
    ("block", "payload", "in_both", "in_stream_only"),
    [
        (headers(5), b"data", "equal", "stream_only"),
        (headers(5), b"Data", "payload", "stream_only"),
        (headers(5), b"", "payload", "stream_only"),
        (headers(5, 50 * SECOND), b"data", "timestamp", "stream_only"),
        (headers(55, 5 * SECOND), b"data", "misplaced", "misplaced"),
        (b"NATS/1.0\r\nStan-Sequence: 5\r\nStan-Lost: true\r\n\r\n", b"", "placeholder", "placeholder"),
        (headers(5)[:-2] + b"Stan-Reply: Stan-Lost: true\r\n\r\n", b"data", "equal", "stream_only"),
        (b"NATS/1.0\r\nStan-Sequence: 5\r\n\r\n", b"data", "equal", "stream_only"),
        (b"", b"data", "foreign", "foreign"),
        (b"", b"other", "foreign", "foreign"),
        (b"NATS/1.0\r\nOther: 1\r\n\r\n", b"other", "foreign", "foreign"),
    ],
)
def test_one_message_is_compared_with_its_copy_in_the_stream(
    block: bytes, payload: bytes, in_both: str, in_stream_only: str
) -> None:
    assert compare([(5, block, payload)], 5, [stored(5)]) == [(in_both, 5, 5)]
    assert compare([(5, block, payload)], 6, [stored(6)]) == [(in_stream_only, 5, 5)]


def test_reply_subject_that_is_not_text_compares_equal() -> None:
    message = MsgProto(sequence=5, reply="??", data=b"data", timestamp=5 * SECOND).SerializeToString()
    assert compare([(5, headers(5), b"data")], 5, [message.replace(b"??", b"\xff\xfe")]) == [("equal", 5, 5)]


def test_adjacent_messages_form_ranges() -> None:
    copies = [(seq, headers(seq), b"x" if seq in (7, 8) else b"data") for seq in (1, 2, 3, 4, 6, 7, 8, 9)]
    assert compare(copies, 3, [stored(seq) for seq in range(3, 10)]) == [
        ("stream_only", 1, 2), ("equal", 3, 4), ("equal", 6, 6), ("payload", 7, 8), ("equal", 9, 9),
    ]  # fmt: skip


@pytest.mark.spec("O751")
@pytest.mark.parametrize(
    ("found", "channel_first", "stream", "is_limited", "gaps"),
    [
        ([(1, 10)], 1, (1, 10), False, []),
        ([(1, 5)], 1, (1, 5), False, [("not_copied", 6, 10)]),
        ([], 1, (1, 0), False, [("not_copied", 1, 10)]),
        ([(1, 3), (6, 9)], 1, (1, 10), True, [("missing", 4, 5), ("missing", 10, 10)]),
        ([(1, 3), (6, 10)], 8, (1, 10), True, [("missing", 4, 5)]),
        ([(4, 10)], 1, (4, 10), True, [("channel_only", 1, 3)]),
        ([(4, 10)], 1, (4, 10), False, [("purged", 1, 3)]),
        ([], 1, (11, 10), False, [("purged", 1, 10)]),
        ([], 1, (6, 5), False, [("purged", 1, 5), ("not_copied", 6, 10)]),
        ([(1, 2), (8, 10)], 5, (8, 99), True, [("removed", 3, 4), ("channel_only", 5, 7)]),
        ([(4, 10)], 6, (4, 10), False, [("removed", 1, 3)]),
    ],
)
def test_every_sequence_of_the_range_gets_exactly_one_finding(found, channel_first, stream, is_limited, gaps) -> None:
    equal: list[Range] = [("equal", first, last) for first, last in found]
    span = range(stream[0], stream[1] + 1)
    ranges = complete(equal, 1, 10, channel_first=channel_first, stream=span, is_limited=is_limited)
    assert ranges == sorted([*equal, *gaps], key=lambda one: one[1])


@pytest.mark.spec("O751")
@pytest.mark.parametrize(
    ("limits", "is_explained"),
    [
        ({}, False),
        ({"max_msgs": 10}, True),
        ({"max_msgs": -1, "max_msgs_per_subject": 10}, True),
        ({"max_msgs": 11}, False),
        ({"max_bytes": 104_000}, True),
        ({"max_bytes": 110_000}, False),
        ({"max_bytes": -1}, False),
        ({"max_age": 60 * SECOND}, True),
        ({"max_age": 70 * SECOND}, False),
    ],
)
def test_stream_limits_can_explain_missing_oldest_messages(limits, is_explained) -> None:
    info = {"state": {"messages": 10, "bytes": 100_000}, "config": {"max_bytes": 0, "max_age": 0} | limits}
    assert limits_exclude(info, stored(5, bytes(5000)), 65 * SECOND) == is_explained
