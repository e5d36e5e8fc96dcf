"""Chooses the one node of the original's cluster whose data is imported. Pure.

A replaced node has stopped the original, so its copy of the original's Raft log no longer grows. Once a quorum is
replaced, the original cannot commit, and the newest log in that quorum has everything that it has acknowledged.

Different nodes may see different quorums, so they vote:
- A node that has not voted is a *candidate*. A random *token* identifies its candidacy, which ends for good when the
  node votes, restarts or fails to import.
- A node votes for the candidate with the newest log, if that is at least as new as its own and could get a quorum.
- A vote is durable, and binding until the candidate answers with another token.
- A candidate that has the votes of a quorum, counting its own, imports its data. No other can then win.

The new cluster has the original's members, so the winner acknowledges nothing until a quorum has its data.

There is no vote while a node of this server has data. The others then join its cluster, if that loses nothing.
"""

import secrets
from collections.abc import Collection
from dataclasses import dataclass, replace

from raft.membership import Member
from server.cluster.introductions import Introduction
from store.original.raft_log import LogEnd


@dataclass(frozen=True, slots=True, kw_only=True)
class TakeoverBallot:
    """The state of one replaced node, with which it answers the polls of the others."""

    node_id: str
    incarnation: str
    log_end: tuple[int, int]
    """The term and index of the last entry in the original's Raft log."""
    voters: tuple[str, ...]
    """The IDs of the original's cluster members according to that node's log."""
    token: str = ""
    """The token of the node's candidacy, or empty if it is not a candidate."""
    vote: tuple[str, str] | None = None
    """The node ID and token of the candidate for which the node has voted. Invariant: `token` is then empty."""

    def is_quorum(self, supporters: Collection[TakeoverBallot]) -> bool:
        """Return whether this node and `supporters` are a quorum of the cluster that this node knows."""
        node_ids = {self.node_id, *(ballot.node_id for ballot in supporters)}
        return self.node_id in self.voters and 2 * len(node_ids.intersection(self.voters)) > len(self.voters)


def has_won(me: TakeoverBallot, others: Collection[TakeoverBallot]) -> bool:
    return bool(me.token) and me.is_quorum([other for other in others if other.vote == (me.node_id, me.token)])


def next_ballot(me: TakeoverBallot, others: Collection[TakeoverBallot], *, can_import: bool) -> TakeoverBallot:
    """Return this node's next state. `others` must have answered a poll that was sent after its last vote."""
    if me.vote is not None:
        # A candidate that does not answer may have won and be importing, so only its own answer releases the vote.
        node_id, token = me.vote
        if not any(other.node_id == node_id and other.token != token for other in others):
            return me

    me = replace(me, vote=None, token=(me.token or secrets.token_hex(8)) if can_import else "")

    # A node votes only for a log that covers its own, so a candidate can count only on those that are not ahead of it.
    everyone = [me, *others]
    viable = [
        candidate
        for candidate in everyone
        if candidate.token
        and candidate.log_end >= me.log_end
        and candidate.is_quorum([other for other in everyone if other.log_end <= candidate.log_end])
    ]
    best = max(viable, key=lambda candidate: (candidate.log_end, candidate.node_id), default=me)
    return me if best is me else replace(me, token="", vote=(best.node_id, best.token))


def may_join(log_end: LogEnd, cluster: Introduction) -> bool:
    """Return whether `cluster` has everything that the original may have acknowledged in a log with this end.

    A log that continues after the imported one is harmless only if the rest was never committed. That needs two proofs.
    The term is the same, so the original was not restarted after the import. And the cluster has a leader and a quorum
    of the original's members, so the original has had no quorum since.
    """
    if not cluster.is_imported:
        return False
    if cluster.origin is None or (log_end.term, log_end.index) <= cluster.origin:
        return True
    return cluster.is_leader and is_forming(log_end, cluster)


def is_forming(log_end: LogEnd, cluster: Introduction) -> bool:
    """Return whether a node whose log continues after the imported one may join `cluster` once that has a leader."""
    has_quorum = 2 * len({*cluster.members} & {*log_end.voters}) > len(log_end.voters)
    return cluster.is_imported and has_quorum and cluster.origin is not None and log_end.term == cluster.origin[0]


def other_members(winner: TakeoverBallot, others: Collection[TakeoverBallot]) -> list[Member]:
    """Return the new cluster's members besides `winner`.

    A node that has not shown that the winner's log covers its own gets no incarnation, so it cannot be part of the
    first quorum.
    """
    covered = {other.node_id: other.incarnation for other in others if other.log_end <= winner.log_end}
    return [Member(node_id, covered.get(node_id, "")) for node_id in winner.voters if node_id != winner.node_id]
