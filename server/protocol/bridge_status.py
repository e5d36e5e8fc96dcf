"""The status of a JetStream mirror or source. It is separate so that monitoring need not import all requests. Pure."""

from typing import Annotated, Literal

from pydantic import Strict

from server.protocol.data_api import Reply

Ranges = Annotated[tuple[Annotated[tuple[int, int], Strict(False)], ...], Strict(False)]
"""Inclusive ranges of sequences, as (first, last) pairs."""

ConsumerProblemKind = Literal[
    "consumer_missing",
    "consumer_skips",
    "consumer_differs",
    "consumer_lost",
    "consumer_idle",
    "consumer_cut_off",
    "consumer_unchecked",
]
"""What can be wrong with the JetStream consumer of a moved durable."""


class BridgeStatus(Reply):
    """The progress of copying between one channel and its stream."""

    channel: str
    stream: str
    direction: str
    """`to` for a mirror, which copies to the stream, or `from` for a source, which copies from it."""
    last_sequence: int
    """The stream sequence of the last message that has been copied."""
    lag: int | None
    """The number of messages that have not been copied yet. None until a source has learnt its stream's state."""
    trouble: str
    """The error that currently prevents copying, or "" if copying works."""
    cause: str = ""
    """The `server.errors.Cause` of `trouble`, or "" if it has none."""
    warning: str = ""
    """A problem that does not stop copying, or ""."""
    offset: int = 0
    """A mirrored message's sequence in the stream minus its sequence in the channel. It is 0 for a source."""
    lost: int = 0
    """The total number of messages lost in copying. The fields that list lost sequences hold only recent ranges."""
    lost_sequences: Ranges = ()
    """The stream sequences of the messages that this mirror or source has lost instead of copying."""
    unmirrored: Ranges = ()
    """The channel sequences that were still not mirrored when the channel's mirror was replaced by a source."""
    opposite_sequences: Ranges = ()
    """The stream sequences that were lost earlier, when this mirror was a source or this source was a mirror."""
    deleted_sequences: Ranges = ()
    """The sequences of a deleted channel with the same name that are not known to have reached the stream."""
    recreated_after: Annotated[tuple[int, ...], Strict(False)] = ()
    """The last sequence that a source had copied from its stream, for each time that the stream was recreated.

    Nobody knows how many later messages the deleted stream had, so each recreation counts as 1 in `lost`.
    """
    subject: str = ""
    """The subject that a source selects, if any. `lag` and the removed messages in `lost` count all subjects."""
    phase: str = ""
    """`closed` or `source` if the channel's publishers have moved to JetStream, and otherwise ""."""
    appending: int = 0
    """The number of the channel's messages that a source has yet to append to the stream. They are not in `lost`."""
    group: str = ""
    """The cluster group that has the channel. Only `stan-admin` sets it."""

    @property
    def is_switching(self) -> bool:
        """Whether the channel has been closed to publishes, but the stream may still lack some of its messages."""
        return bool(self.appending) or (bool(self.phase) and self.direction == "to")
