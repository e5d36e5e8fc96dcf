"""Logs why data was removed (O933), and who paused or resumed a service (O1721), on every node.

The leader attaches a *note* to the operation that removes the data, and each node logs it after applying the entry.
`server.broker.removal_notes` words the notes.
"""

import logging
from datetime import UTC, datetime, timedelta
from itertools import groupby
from typing import Final

from server.broker import removal_notes
from server.runtime.logs.output import RepeatedLine
from store.store import Store

logger = logging.getLogger(__name__)

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


def log_removals(store: Store, notes: list[str], index: int, time_ns: int) -> None:
    """Log one line for each note. It has the entry's own time and index, as a node may apply it late, or again."""
    time = _EPOCH + timedelta(microseconds=time_ns // 1000)
    for is_of_pause, similar in groupby(notes, removal_notes.is_of_pause):
        topic = "Pause" if is_of_pause else "Removal"
        logger.info(RepeatedLine(f"{topic}: %s time={time:%Y-%m-%dT%H:%M:%SZ} index={index}", list(similar)))

    # A restart applies an unwritten entry again, which repeats its lines. That is accepted for inactive channels,
    # because several can expire each second, and a transaction for each would double the disk operations.
    if not all(map(removal_notes.is_of_inactivity, notes)):
        store.write_soon()
