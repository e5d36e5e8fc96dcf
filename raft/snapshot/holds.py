"""Keeps the log entries that a member needs after its snapshot, however long it takes to load that. Pure."""

from collections.abc import Callable
from dataclasses import dataclass

from raft.membership import Member

from .server import IDLE_S


@dataclass(slots=True)
class _Hold:
    index: int
    """The member needs the entries after this one."""
    connected_s: float
    """The clock time at which the member was last known to be connected."""


class LogHolds:
    """Tracks a *hold* for each member that gets a snapshot: the index after which the log must be kept for it.

    `match_index` returns a member's last acknowledged entry, or None unless it is a connected follower.
    """

    def __init__(self, match_index: Callable[[Member], int | None], clock: Callable[[], float]) -> None:
        self._match_index = match_index
        self._clock = clock
        self._holds: dict[Member, _Hold] = {}

    def add(self, member: Member, index: int) -> None:
        self._holds[member] = _Hold(index, self._clock())

    def limit(self, trim_index: int, log_start: int) -> int:
        """Return the index up to which the log may be trimmed, which is `trim_index` unless a member needs more.

        A hold ends when its member has caught up to `trim_index`, when the member has been disconnected for `IDLE_S`,
        or when the log has outgrown its buffer and has been trimmed in spite of the hold.
        """
        lowest = trim_index
        for member, hold in list(self._holds.items()):
            matched = self._match_index(member)
            if matched is not None:
                hold.index = max(hold.index, matched)
                hold.connected_s = self._clock()

            has_caught_up = matched == hold.index and hold.index >= trim_index
            is_already_trimmed = hold.index < log_start
            if has_caught_up or is_already_trimmed or self._clock() >= hold.connected_s + IDLE_S:
                del self._holds[member]
            else:
                lowest = min(lowest, hold.index)
        return lowest
