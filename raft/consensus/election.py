"""The rules for pre-votes, vote counting and leader stickiness. Pure.

Rules (Raft dissertation, sections 9.6 and 4.2.3):
- Before a node increments its term, it checks with a pre-vote that a quorum would vote for it. A partitioned or lagging
  node therefore cannot disrupt the cluster.
- A node grants no vote within the minimum election timeout of hearing from a leader. The same applies after it starts,
  because it may have heard from a leader just before. A leadership transfer overrides this rule.
- Only members of the configuration can cast a vote or pre-vote, and each counts once.
"""

import math
from dataclasses import dataclass, field

from raft.membership import Configuration, Member


@dataclass(slots=True)
class Ballot:
    """The votes, or the pre-votes, that this node has received in one term."""

    term: int = -1
    """The term whose votes are being counted, or -1 if no count is open."""
    voters: set[Member] = field(default_factory=set)

    def open(self, term: int, me: Member) -> None:
        """Start a new count for `term`, with only this node's own vote."""
        self.term = term
        self.voters = {me}

    def close(self) -> None:
        """End the count, so that late votes are ignored."""
        self.term = -1
        self.voters = set()

    def count(self, voter: Member, term: int, configuration: Configuration | None) -> bool:
        """Record a vote and return True. Return False for a duplicate, a vote of another term, or a non-member's."""
        is_member = configuration is not None and voter in configuration.members
        if term != self.term or voter in self.voters or not is_member:
            return False
        self.voters.add(voter)
        return True

    def is_won(self, configuration: Configuration) -> bool:
        return len(self.voters.intersection(configuration.members)) >= configuration.majority


@dataclass(slots=True)
class Stickiness:
    """Leader stickiness: a node refuses to vote while it has recently heard from a leader."""

    election_min_s: float
    heard_s: float
    """The clock time at which this node last heard from a leader, or initially the time at which it started."""

    promised_s: float = -math.inf
    """The clock time until which this node has promised not to vote, so that a distant leader has a longer lease."""

    def holds(self, now: float) -> bool:
        """Return whether this node must still refuse its vote."""
        return now - self.heard_s < self.election_min_s or now < self.promised_s


def is_up_to_date(last_term: int, last_index: int, own_term: int, own_index: int) -> bool:
    """Return whether a candidate's log is at least as up to date as this node's (Raft paper, section 5.4.1)."""
    return (last_term, last_index) >= (own_term, own_index)
