"""The losses of a stream that keep a durable from following its consumer."""

import pytest

from server.extensions.jetstream.consumer_position import doubt_about_stream
from server.extensions.jetstream.status import SHOWN_RANGES_MAX

LATER_LOSSES = tuple((seq, seq) for seq in range(100, 100 + 2 * SHOWN_RANGES_MAX, 2))


@pytest.mark.spec("O749")
@pytest.mark.parametrize(
    ("stream_first", "lost", "is_refused"),
    [
        (10, (), False),
        (11, (), True),
        (1, ((5, 9), (20, 25)), False),
        (1, ((5, 10),), True),
        (1, ((19, 25),), True),
        (1, LATER_LOSSES[1:], False),
        (1, LATER_LOSSES, True),  # a full list may have dropped earlier ranges
    ],
)
def test_only_losses_among_the_skipped_messages_count(stream_first, lost, is_refused):
    assert bool(doubt_about_stream({"state": {"first_seq": stream_first}}, lost, 10, 20)) == is_refused
