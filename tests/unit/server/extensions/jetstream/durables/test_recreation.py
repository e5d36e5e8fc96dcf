"""The position at which a moved durable's missing consumer is recreated."""

import pytest

from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client.reading import StreamMessage
from server.extensions.jetstream.durables.recreation import is_unchanged, recreated_position
from server.extensions.jetstream.records.crossing import Crossing
from store.entries.operations import MoveMark

MARK = MoveMark("foo", "d", stream_seq=103, offset=100, stream_time_ns=50, accepted_to=0, keeps_jobs=False)

pytestmark = pytest.mark.spec("O1289")


@pytest.mark.parametrize(
    ("reused", "expected"),
    [
        (111, DurablePosition(103, ((105, 106), (108, 109)))),
        (109, DurablePosition(103, ((105, 106), (108, 108)))),
        (105, DurablePosition(103)),
        (102, DurablePosition(102)),
    ],
)
def test_neither_the_start_nor_an_ack_hides_a_reused_sequence(reused, expected):
    assert recreated_position(MARK, DurablePosition(3, ((5, 6), (8, 9))), reused, None) == expected


def test_consumer_starts_at_the_mark_wherever_the_ack_floor_is():
    assert recreated_position(MARK, DurablePosition(7, ((9, 9),)), 111, None) == DurablePosition(103, ((109, 109),))
    assert recreated_position(MARK, DurablePosition(1, ((2, 4),)), 111, None) == DurablePosition(105)


@pytest.mark.parametrize(
    ("time_ns", "header", "expected"),
    [(50, b"", True), (51, b"", False), (51, b"Stan-Sequence: 5\r\n", True), (51, b"Stan-Sequence: 4\r\n", False)],
)
def test_later_message_is_unchanged_only_if_it_was_mirrored_with_the_same_offset(time_ns, header, expected):
    message = StreamMessage(105, time_ns, b"foo", b"NATS/1.0\r\n%b\r\n" % header, b"")
    assert is_unchanged(MARK, message) == expected


@pytest.mark.spec("O1342")
def test_no_ack_is_translated_into_a_crossing():
    crossing = Crossing(stream_first=106, stream_last=108, channel_last=8)
    position = recreated_position(MARK, DurablePosition(3, ((5, 6), (8, 9))), 111, crossing)
    assert position == DurablePosition(103, ((105, 105), (109, 109)))
