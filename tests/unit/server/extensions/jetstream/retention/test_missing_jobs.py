"""Which losses of a stream make a work queue keep the jobs of a moved durable."""

from dataclasses import replace

import pytest

from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.records.status import Losses
from server.extensions.jetstream.retention.missing_jobs import before_losses
from store.entries.operations import MoveMark

# The consumer starts at message 10 of the channel.
MARK = MoveMark("jobs", "d", stream_seq=110, offset=100, stream_time_ns=0, accepted_to=0, keeps_jobs=False)
BINDING = Binding("jobs", offset=100)


@pytest.mark.spec("O1302")
@pytest.mark.parametrize(
    ("binding", "accepted_to", "first_stored", "intact_to"),
    [
        (BINDING, 0, 1, 50),
        (BINDING.with_loss(105, 109), 0, 1, 50),
        (BINDING.with_loss(120, 125).with_loss(130, 130), 0, 1, 19),
        (BINDING.with_loss(120, 125).with_loss(130, 130), 22, 1, 22),
        (BINDING.with_loss(120, 125).with_loss(130, 130), 25, 1, 29),
        (BINDING.with_loss(120, 125), 0, 26, 50),
        (BINDING.with_loss(160, 160), 0, 1, 50),
        (replace(BINDING, losses=Losses(2, ((140, 140),))), 15, 1, 15),  # an earlier loss is no longer listed
        (replace(BINDING, losses=Losses(2, ((140, 140),))), 40, 1, 50),
        (replace(BINDING.with_loss(120, 120), offset=200, start=30), 0, 1, 19),
        (replace(BINDING, unmirrored=((30, 31),)), 0, 1, 29),
    ],
)
def test_jobs_are_safe_only_up_to_the_first_loss_that_was_not_accepted(
    binding: Binding, accepted_to: int, first_stored: int, intact_to: int
) -> None:
    assert before_losses(50, binding, replace(MARK, accepted_to=accepted_to), first_stored) == intact_to
