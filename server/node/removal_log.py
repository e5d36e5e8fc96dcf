"""Logs the notes of applied log entries, on every node (O933). `server.broker.removal_notes` words them."""

import logging
from datetime import UTC, datetime, timedelta
from typing import Final

from server.runtime.logs.output import RepeatedLine

logger = logging.getLogger(__name__)

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


def log_removals(notes: list[str], index: int, time_ns: int) -> None:
    """Log one line for each note. It has the entry's own time and index, as a node may apply it late, or again."""
    time = _EPOCH + timedelta(microseconds=time_ns // 1000)
    logger.info(RepeatedLine(f"Removal: %s time={time:%Y-%m-%dT%H:%M:%SZ} index={index}", notes))
