"""The protocol between the sender of an outbox and the owner of its target: subjects, limits and positions. Pure.

A *position* tells which messages of a batch the target has already stored. Sequences alone cannot tell, because a
cluster group that is restored from a backup uses them again. One leadership never does, so the position has a separate
entry for each.
"""

from collections.abc import Sequence
from typing import Final

from server.cluster.subjects import PREFIX
from server.errors import RequestError
from server.extensions.outbox.outbox_pb2 import Batch, Position

LEADERSHIPS_MAX: Final = 30
"""The maximum number of leaderships that a position tracks, so that it fits into one extension state value."""

IN_DOUBT: Final = (
    "the outbox was restored from a backup so old that the channel cannot tell whether it has stored these messages: "
    "copy any that it lacks to another channel, and purge the outbox"
)


VERSION: Final = 1
"""The version of the protocol. An owner refuses a batch of any other version."""

ENVELOPE_BYTES: Final = 64
"""An upper bound on the bytes that a batch with one message needs in addition to that message."""

AUTHOR_KEY: Final = "outbox"
"""The extension state key under which an outbox records the leadership that appended its messages.

Writing it also marks its feature level as used.
"""


def subject_prefix(cluster_id: str) -> str:
    """Return the beginning of a batch's subject. The sending cluster group, a dot and the target channel follow it."""
    return f"{PREFIX}.{cluster_id}.outbox."


def _last(position: Position, batch: Batch) -> Position.Last | None:
    return next((last for last in position.lasts if last.leadership == batch.author.leadership), None)


def count_stored(position: Position, batch: Batch, sequences: Sequence[int]) -> int:
    """Return how many of the batch's ascending `sequences` have been stored. Raises RequestError if that is unknown."""
    if (last := _last(position, batch)) is not None:
        return sum((batch.outbox_id, seq) <= (last.outbox_id, last.sequence) for seq in sequences)
    if sequences and position.forgotten > batch.author.forgotten:
        raise RequestError(IN_DOUBT, field="mark", value=batch.author.leadership)
    return 0


def advance(position: Position, batch: Batch, sequence: int) -> None:
    last = _last(position, batch) or position.lasts.add(leadership=batch.author.leadership)
    last.outbox_id = batch.outbox_id
    last.sequence = sequence
    if len(position.lasts) > LEADERSHIPS_MAX:
        del position.lasts[0]
        position.forgotten += 1
