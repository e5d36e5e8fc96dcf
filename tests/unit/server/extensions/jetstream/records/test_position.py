"""Where a source continues in its stream, and what it copies, skips and counts as lost."""

from dataclasses import replace

import pytest

from server.extensions.jetstream.client.api import time_ns
from server.extensions.jetstream.client.reading import StreamMessage
from server.extensions.jetstream.records.position import (
    NO_ANCHOR,
    Anchor,
    SourcePosition,
    StreamState,
    beginning,
    decode,
    is_recreated,
    relocated,
    take,
)
from server.extensions.jetstream.records.status import SHOWN_RANGES_MAX, Losses
from store.machine.extension_state import VALUE_MAX_BYTES

AT_TEN = SourcePosition("S", (10, 110), passed=10, highest=10, newest_ns=110, is_exact=True)
"""A source that has taken the messages 1 to 10, which JetStream stored at the times 101 to 110."""

MARKER = b"NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\n\r\n"
MIRRORED = b"NATS/1.0\r\nStan-Sequence: 2\r\n\r\n"


def message(sequence: int, timestamp_ns: int = 0, payload: bytes | None = None, headers: bytes = b"") -> StreamMessage:
    data = b"%d" % sequence if payload is None else payload
    return StreamMessage(sequence, timestamp_ns or 100 + sequence, b"s", headers, data)


def is_mirrored(one: StreamMessage) -> bool:
    return one.headers == MIRRORED


PLACES = {
    "the anchor was deleted": (StreamState(1, 12, 11, 112), (9, 109), (11, 111), 10),
    "the anchor has expired": (StreamState(15, 20, 6, 120), NO_ANCHOR, (15, 115), 10),
    "purged": (StreamState(11, 10, 0, 110), NO_ANCHOR, NO_ANCHOR, 10),
    "purged, edited and restarted": (StreamState(11, 10, 0, 110, created_ns=200), NO_ANCHOR, NO_ANCHOR, 10),
    "the end was lost": (StreamState(1, 5, 5, 105), (5, 105), NO_ANCHOR, 5),
    "the end was lost, and the rest has expired": (StreamState(6, 5, 0, 105), NO_ANCHOR, NO_ANCHOR, 5),
    "the end was lost, and the new last message is deleted": (StreamState(1, 5, 4, 105), (4, 104), NO_ANCHOR, 5),
    "sequences were reused": (StreamState(1, 12, 12, 212), (5, 105), (6, 206), 5),
    "sequences were reused and deleted": (StreamState(1, 12, 10, 212), (5, 105), (8, 208), 5),
    "recreated, empty": (StreamState(created_ns=200), NO_ANCHOR, NO_ANCHOR, 0),
    "recreated, longer": (StreamState(1, 12, 12, 212, created_ns=200), NO_ANCHOR, (1, 201), 0),
    "recreated, partly expired": (StreamState(4, 12, 9, 212, created_ns=200), NO_ANCHOR, (4, 204), 0),
}


@pytest.mark.spec("O731")
@pytest.mark.parametrize(("state", "last_old", "first_new", "passed"), PLACES.values(), ids=PLACES)
def test_copying_from_a_stream_finds_its_position_when_the_last_copied_message_is_missing(
    state: StreamState, last_old: Anchor, first_new: Anchor, passed: int
) -> None:
    """The position is the sequence and timestamp of the last copied message.

    If the stream no longer has that message, copying resumes at the first newer one, even if JetStream has reused a
    sequence for it.
    """
    assert relocated(AT_TEN, state, last_old, first_new) == replace(
        AT_TEN, anchor=last_old, passed=passed, is_exact=False
    )


@pytest.mark.spec("O732")
@pytest.mark.parametrize(
    ("state", "first_new", "is_evident", "is_new"),
    [
        (StreamState(1, 12, 12, 212, created_ns=200), (1, 201), True, True),
        (StreamState(11, 12, 2, 212, created_ns=200), (11, 211), False, True),
        (StreamState(11, 10, 0, 210, created_ns=200), NO_ANCHOR, False, True),
        (StreamState(11, 12, 2, 212, created_ns=200), (11, 111), False, False),
        (StreamState(11, 10, 0, 110, created_ns=200), NO_ANCHOR, False, False),
        (StreamState(1, 12, 12, 212, created_ns=100), (1, 201), False, False),
    ],
)
def test_recreated_stream_is_distinguished_from_an_edited_one(
    state: StreamState, first_new: Anchor, is_evident: bool, is_new: bool
) -> None:
    """A changed creation time does not prove that a stream was recreated.

    Older NATS servers also change it when the stream's configuration is edited.
    """
    assert is_recreated(AT_TEN, state, NO_ANCHOR, first_new) == is_evident
    assert is_recreated(AT_TEN, replace(state, is_created_exact=True), NO_ANCHOR, first_new) == is_new


@pytest.mark.spec("O731")
def test_copying_from_a_stream_that_lost_its_newest_messages_resumes_at_the_first_new_message() -> None:
    """The stream reuses the lost sequences, so only the timestamp identifies the first new message.

    All later messages are copied regardless of their timestamps, because JetStream's clock can be set back.
    """
    position = relocated(AT_TEN, StreamState(1, 5, 5, 105), (3, 103), NO_ANCHOR)
    step = take(position, [message(4), message(5), message(6, 206), message(7, 50)], 9, is_mirrored)
    assert (step.payloads, step.removed) == ([b"6", b"7"], [])
    assert step.position == replace(AT_TEN, anchor=(7, 50), passed=7, newest_ns=206)
    assert not AT_TEN.has_taken(message(11, 50))


@pytest.mark.spec("O732")
def test_copying_from_a_stream_counts_gaps_and_oversized_messages_as_lost_but_not_delete_markers() -> None:
    """A delete marker is an empty message with a header that records a removal in JetStream.

    A message that has this header and a payload is copied normally.
    """
    key = b"NATS/1.0\r\nKV-Operation: DEL\r\n\r\n"
    messages = [message(13, 0, b"", MARKER), message(14, 0, b"", key), message(15, 0, b""), message(16, 0, b"large")]
    step = take(AT_TEN, [*messages, message(19, 0, b"data", key)], 4, is_mirrored)
    assert (step.payloads, step.removed, step.too_large) == ([b"", b"data"], [(11, 12), (17, 18)], [16])
    assert (step.position.losses, step.position.passed) == (Losses(5, ((11, 12), (16, 18))), 19)


def test_a_marker_does_not_end_the_mirrored_messages() -> None:
    messages = [message(1, 0, b"", MARKER), message(2, headers=MIRRORED), message(3)]
    assert take(SourcePosition("S"), messages, 9, is_mirrored).payloads == [b"3"]


@pytest.mark.spec("O732")
def test_gaps_that_a_stream_had_before_copying_started_do_not_count_as_lost_messages() -> None:
    """Messages that are removed later, before they were copied, do count."""
    position = beginning("S", StreamState(5, 10, 3))
    step = take(position, [message(5), message(10), message(12)], 9, is_mirrored)
    assert (step.payloads, step.position.losses.count) == ([b"5", b"10", b"12"], 2)


def test_the_largest_record_fits() -> None:
    losses = Losses(2**62, ((2**61, 2**62),) * SHOWN_RANGES_MAX)
    position = SourcePosition("é" * 127, (1, 2), 3, 4, 5, is_exact=True, holes=6, holes_to=7, losses=losses)
    assert decode(position.encode()) == position
    assert len(position.encode()) <= VALUE_MAX_BYTES


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("1970-01-01T00:00:01.000000002Z", 1_000_000_002),
        ("1970-01-01T01:00:01.25+01:00", 1_250_000_000),
        ("1970-01-01T00:00:01Z", 10**9),
        ("0001-01-01T00:00:00Z", 0),
    ],
)
def test_rfc3339_times_are_parsed_to_nanoseconds(text: str, wanted: int) -> None:
    assert time_ns(text) == wanted
