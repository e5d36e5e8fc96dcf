"""Sums the message and byte counts of all channels, in batches so that the event loop can run (O321, O336). Pure."""

from collections.abc import Generator
from dataclasses import dataclass
from typing import Final

from store.machine.state import State

from .chunks import Fragment

SLICE_SIZE: Final = 4000
"""Number of channels that are summed in one batch, after which the event loop may run other work.

With fewer channels, `/streaming/serverz` is generated as one chunk and sent at once. Health checks often request it.
"""

SLICE_US: Final = 1000
"""Measured cost of summing `SLICE_SIZE` channels, in microseconds."""


@dataclass(frozen=True, slots=True)
class Totals:
    """Counts summed over all channels."""

    msgs: int
    counted_bytes: int
    offline_groups: int
    """Number of durable queue groups that have no members."""
    ever_stored: int
    """Number of messages ever stored in the existing channels, including messages that have since been removed."""


def totals(state: State) -> Generator[Fragment, None, Totals]:
    """Sum the counts of all channels in batches, and return the totals.

    Between batches, the generator yields a response fragment without text, so that the caller can let the event loop
    run.

    The list of channels is fixed at the start. A channel that is deleted in the meantime counts with its last values.
    """
    msgs = counted_bytes = offline_groups = ever_stored = 0
    channels = list(state.channels.values())
    for start in range(0, len(channels), SLICE_SIZE):
        if start:
            yield Fragment("", SLICE_US)
        for channel in channels[start : start + SLICE_SIZE]:
            msgs += channel.count
            counted_bytes += channel.counted_bytes
            offline_groups += channel.offline_groups
            ever_stored += channel.last_seq
    return Totals(msgs, counted_bytes, offline_groups, ever_stored)
