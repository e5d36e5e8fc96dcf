"""The status of a JetStream mirror or source. Monitoring needs it without the data API's other models. Pure."""

from typing import Annotated, TypeAlias

from pydantic import Strict

from server.protocol.data_api import Reply

Ranges: TypeAlias = Annotated[tuple[Annotated[tuple[int, int], Strict(False)], ...], Strict(False)]
"""The first and last sequence of each range."""


class CopyStatus(Reply):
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
    offset: int = 0
    """A mirrored message's sequence in the stream minus its sequence in the channel. It is 0 for a source."""
    lost: int = 0
    """The total of the following four kinds of losses, each of which lists only its most recent ranges."""
    lost_sequences: Ranges = ()
    """The stream sequences that were lost in this direction."""
    unmirrored: Ranges = ()
    """The ranges of channel sequences that had not been mirrored when the stream became the channel's source."""
    opposite_sequences: Ranges = ()
    """The stream sequences that were lost while messages were copied in the other direction."""
    deleted_sequences: Ranges = ()
    """The channel sequences that were lost or unconfirmed when a channel with this name was deleted."""
    group: str = ""
    """The cluster group that has the channel. Only `stan-admin` sets it."""
