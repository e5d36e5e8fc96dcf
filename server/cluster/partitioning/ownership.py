"""Decides which channels belong to this server, from its configured list and from channel moves (O476). Pure.

A channel that has moved belongs to its recipient, regardless of the configured lists. The list that is sent to other
servers consists of the configured entries, the channels that have moved here, and `without NAME` for each channel that
has moved away. That is not a valid channel name, so servers that do not understand it find no conflict with it.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from server.protocol.sublist import Sublist

WITHOUT: Final = "without "


class Ownership:
    """Decides which channels belong to one server, or to the Raft cluster `group`, when channels are partitioned.

    `homes` returns the cluster group that now owns each channel that has been moved.
    """

    def __init__(self, channels: Iterable[str], group: str, homes: Callable[[], Mapping[str, str]]) -> None:
        self._list = Sublist(channels)
        self._widest = self._list.widest()
        self._group = group
        self._homes = homes

    @property
    def entries(self) -> tuple[str, ...]:
        """The channel names and wildcard patterns that cover all of this server's channels, without redundant ones.

        A pattern may also match channels that have moved away.
        """
        named = (entry for entry in self._widest.entries if self._homes().get(entry, self._group) == self._group)
        return (*named, *(entry for entry in self.moved_here() if self._widest.entry_of(entry) is None))

    def entry_of(self, channel: str) -> str | None:
        """Return the name or wildcard pattern in this server's channel list that covers `channel`, or None."""
        return self._widest.entry_of(channel) or (channel if self.has_moved_here(channel) else None)

    def has(self, channel: str) -> bool:
        home = self._homes().get(channel)
        return self._widest.entry_of(channel) is not None if home is None else home == self._group

    @property
    def is_group(self) -> bool:
        return bool(self._group)

    def configured(self) -> list[str]:
        """Return the configured channel names and patterns, and `without NAME` for each channel that has moved away."""
        homes = self._homes()
        moved = [WITHOUT + name for name, home in homes.items() if home != self._group]
        return [*(entry for entry in self._list.entries if entry not in homes), *moved]

    def common_with(self, announced: Iterable[str], *, may_lag: bool = False) -> str | None:
        """Check another server's channel list for a conflict: return an entry that overlaps this server's, or None.

        With `may_lag`, the other server may not know yet which channels have been moved between the servers, so moved
        channels are not conflicts.
        """
        announced = tuple(announced)
        theirs = [entry for entry in announced if not entry.startswith(WITHOUT)]
        not_theirs = {entry.removeprefix(WITHOUT) for entry in announced if entry.startswith(WITHOUT)}
        settled = {name for name, home in self._homes().items() if may_lag or home != self._group}
        not_ours = not_theirs | settled
        ours = [entry for entry in (*self._list.entries, *self.moved_here()) if entry not in not_ours]
        return Sublist(ours).common_with(Sublist(entry for entry in theirs if entry not in settled))

    def has_moved_here(self, channel: str) -> bool:
        return self._homes().get(channel) == self._group

    def moved_here(self) -> list[str]:
        return [name for name, home in self._homes().items() if home == self._group]
