"""Data types for the status of copying between channels and JetStream streams, for the data API and the metrics."""

from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True)
class CopyStatus:
    """The progress of copying between one channel and its JetStream stream. The field names are JSON keys."""

    channel: str
    stream: str
    direction: str
    """`to` for a mirror, which copies to the stream, or `from` for a source, which copies from it."""
    last_sequence: int
    """The stream sequence of the last message that has been copied."""
    lag: int | None
    """The number of channel messages not yet copied to the JetStream stream. None when copying from a stream, because
    only JetStream knows that lag."""
    trouble: str
    """The error that currently prevents copying, or "" if copying works."""


class MirrorOrSource(Protocol):
    """The status interface of a mirror (which copies a channel to a stream) or a source (a stream to a channel)."""

    def copy_status(self) -> CopyStatus:
        """Return the progress and any current error of this copy between a channel and a JetStream stream."""
        ...
