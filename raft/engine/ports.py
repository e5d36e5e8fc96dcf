"""The types that `Consensus` shares with its callers: roles, timeouts, and what it needs from its node. Pure."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import Protocol

from raft.journal.log import LogEntry
from raft.membership import Member
from raft.messages import Message

type ResultCallback = Callable[[object, int], None]
"""PySyncObj's callback for a proposal. It receives the store's result, and `SUCCESS` or the reason for a failure."""

type Clock = Callable[[], float]
"""A function that returns the monotonic time in seconds."""


class Role(IntEnum):
    """A Raft role (Raft paper, section 5.1). The values are PySyncObj's."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2


class RandomSource(Protocol):
    """The random number generator for election timeouts, such as `random.Random`."""

    def random(self) -> float:
        """Return a random number in [0, 1)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """The Raft timeouts, in seconds.

    A follower starts an election after a random time between `election_min_s` and `election_max_s`.

    A leader may serve until `lease_s` after it sent the latest message that a quorum has answered. No member of that
    quorum votes for another node within `election_min_s` of hearing from the leader. The lease is shorter than that, so
    it expires before another leader can serve.

    `quorum_silence_s` is how long a leader keeps its role without hearing from a quorum. If a quorum responds within
    that time, the leader resumes serving.

    For a follower that responds slowly, the election timeouts and the lease are `stretch` times as long.
    """

    election_min_s: float = 0.6
    election_max_s: float = 1.4
    heartbeat_s: float = 0.15
    lease_s: float = 0.5
    quorum_silence_s: float = 2.0
    stretch: float = 1.0

    def __post_init__(self) -> None:
        if not 0 < 3 * self.heartbeat_s < self.election_min_s < self.election_max_s:
            raise ValueError(f"{self}: allowed: 0 < 3 * heartbeat_s < election_min_s < election_max_s")
        if not self.heartbeat_s < self.lease_s < self.election_min_s:
            raise ValueError(f"{self}: allowed: heartbeat_s < lease_s < election_min_s")
        if not self.lease_s <= self.quorum_silence_s:
            raise ValueError(f"{self}: allowed: lease_s <= quorum_silence_s")
        if self.stretch < 1:
            raise ValueError(f"{self}: allowed: stretch >= 1")

    @property
    def slow_round_trip_s(self) -> float:
        """The round trip above which a follower is asked to stretch its timeouts, well before the lease would lapse."""
        return self.lease_s - 2 * self.heartbeat_s if self.stretch > 1 else math.inf

    @property
    def round_trip_max_s(self) -> float:
        """The longest round trip with which heartbeats keep the lease valid."""
        return self.stretch * self.lease_s - self.heartbeat_s


class ConsensusPorts(Protocol):
    """What `Consensus` and `Replica` need from their node. `raft.node.node.RaftNode` implements it.

    The methods run on the event loop's thread, from inside a call into either class.
    """

    def is_up(self, member: Member) -> bool:
        """Return whether the link to `member` works in both directions."""

    def send(self, member: Member, message: Message) -> None:
        """Send `message` as soon as the journal has fsynced the state that the message reports."""

    def may_apply(self) -> bool:
        """Return whether the store can apply an entry: not if it has too much unwritten data or needs a snapshot."""

    def on_store_ready(self) -> None:
        """Called when the store has finished the read for which applying was paused."""

    def encoded_from(self, index: int, term: int) -> object:
        """Return an entry's unencoded form if this node proposed it, so that it need not be decoded, or else None."""

    def on_applied(self, entries: list[LogEntry]) -> None:
        """Called with the newly applied entries, after their proposals' callbacks. The handler may propose more."""

    def on_heartbeat_due(self) -> float:
        """Called on the leader when it is elected, and then at the clock time that the previous call returned."""

    def on_role_changed(self, old: Role, new: Role) -> None:
        """Called before this node acts in its new role."""

    def on_snapshot_needed(self, leader: Member, base_index: int) -> None:
        """Called when this node must fetch a snapshot from `leader` that reaches at least `base_index`."""

    def on_diverged(self) -> None:
        """Called once, when this node learns that a quorum has continued without entries that it has committed."""

    def on_configuration_changed(self) -> None:
        """Called when a different cluster configuration has taken effect."""
