"""Positions in a section that a channel and its stream have in different orders."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from server.errors import ServerError
from server.extensions.jetstream.durables.source_match import SourceMatch
from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.records.crossed_positions import consumer_start, passed_in_channel
from server.extensions.jetstream.records.crossing import CROSSING_KEY, Crossing
from server.extensions.jetstream.records.status import BINDING_KEY
from store.entries.stream_offset import Offset

OFFSET = 100
CHANNEL = "abcdeXY"
STREAM = "abXcYde"
"""The mirror wrote a and b, another publisher X and Y, and the source appended the rest."""

CROSSING = Crossing(stream_first=103, stream_last=107, channel_last=7)


@pytest.mark.spec("O1342")
@pytest.mark.parametrize("first", range(1, 8))
def test_consumer_receives_all_that_the_durable_needs(first):
    start = consumer_start(CROSSING, first, Offset(OFFSET))
    assert set(CHANNEL[first - 1 :]) <= set(STREAM[start - OFFSET - 1 :])
    assert start >= min(first, 3) + OFFSET, "it repeats messages from before the crossing"


@pytest.mark.spec("O1342")
@pytest.mark.parametrize("floor", range(101, 108))
def test_rollback_passes_only_what_the_consumer_has_processed(floor):
    passed = passed_in_channel(CROSSING, floor, Offset(OFFSET))
    assert CHANNEL[: passed - 1] == STREAM[: min(floor - OFFSET - 1, 2)]


@pytest.mark.spec("O1342")
def test_present_offset_applies_only_after_a_finished_crossing():
    assert passed_in_channel(CROSSING, 108, Offset(OFFSET)) is None
    assert passed_in_channel(replace(CROSSING, channel_last=0), 108, Offset(OFFSET)) == 3


@pytest.mark.spec("O1342")
def test_no_durable_moves_until_the_crossing_has_finished():
    crossing = replace(CROSSING, stream="foo", reversed_at=3)
    state = {BINDING_KEY: Binding("foo", reversed_at=3).encode(), CROSSING_KEY: crossing.encode()}
    port = SimpleNamespace(feeds={"foo": SimpleNamespace(refuses_publishes=True)})
    source = SimpleNamespace(stream="foo", subject="")
    match = SourceMatch(port, None, source, SimpleNamespace(name="foo", extension_state=state))
    match.check_exchanged()

    state[CROSSING_KEY] = replace(crossing, channel_last=0).encode()
    with pytest.raises(ServerError, match="still appending"):
        match.check_exchanged()
