"""Adds and removes cluster members on the leader, one at a time. Pure.

Pending changes are dropped when leadership ends. Rules:
- A joining node first receives the log as a non-voting *learner*. It becomes a member only when it has nearly caught
  up, so that commits never wait for it (Raft dissertation, section 4.2.1).
- A node that joins with a member's node ID but a new journal replaces that member in two changes: the old member is
  removed, and then the new one is added. An empty disk must not count as the disk that acknowledged entries. The
  replacement is refused while the old member is alive.
- If an operator adds a node that does not connect within a second, it is added without an incarnation. It
  cannot vote until it connects and catches up (O430).
- A change is refused if a quorum of the new configuration is unreachable, because it could never be committed.
- A change is proposed only after the previous change and the leader's no-op are committed.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Protocol

from raft.membership import Configuration, Member
from stan_common.rate_limit import RateLimit

from .catch_up import LagTracker
from .replica import Replica

logger = logging.getLogger(__name__)

type MembershipCallback = Callable[[str | None], None]
"""The callback of a membership request. It is called once, with None on success or with the reason for failure."""

LEARNER_LAG_MAX: Final = 64
LEARNER_LAG_MAX_S: Final = 1.0
"""A learner becomes a member when it lacks at most this many entries, or only those of this many seconds.

A busy cluster commits more entries than that during one round trip to a distant learner.
"""

APPEARANCE_TIMEOUT_S: Final = 1.0
"""Seconds that the leader waits for a node to connect after an operator adds it. Then it is added unconnected."""

LEARNER_TIMEOUT_S: Final = 60.0
"""How long a learner may be unreachable before the leader drops it, in seconds."""

REFUSAL_LOG_INTERVAL_NS: Final = 10 * 10**9
"""The minimum interval between log lines about one node's refused join requests, which it repeats every second."""

# The reasons for refusing a membership request. They are sent in replies, and other nodes and stan-admin compare some
# of them. Where the original has a text for the case, it is used unchanged (O431).
NOT_LEADER: Final = "node is not the leader"
LEADERSHIP_LOST: Final = "leadership lost"
INVALID_ID: Final = "invalid node ID"
NO_QUORUM: Final = "too few nodes of the cluster could be reached then"
ONLY_NODE: Final = "it is the only node of the cluster"
REMOVED: Final = "it was removed; it must be added again"


class Reachability(Protocol):
    """Reports which other nodes can be reached. `raft.node.node.RaftNode` implements it."""

    def is_up(self, member: Member) -> bool:
        """Return whether the link to `member` works in both directions."""

    def is_alive(self, member: Member) -> bool:
        """Return whether `member` sent a hello recently, even if this node now talks to another process with its ID."""

    def up_members(self) -> list[Member]:
        """Return the reachable nodes of this cluster, including nodes that are not in the configuration."""


@dataclass(slots=True, eq=False)
class _Change:
    """An operator's request to add or remove a node, from its arrival at `since_s` until `done` is called."""

    node_id: str
    is_addition: bool
    done: MembershipCallback
    since_s: float
    members: tuple[Member, ...] = ()
    """For a removal: the members and learners that had this node ID when the request arrived."""


@dataclass(slots=True)
class Admission:
    """Tracks the learners and the pending membership changes while this node is the leader."""

    replica: Replica
    peers: Reachability
    clock: Callable[[], float]
    is_self_removed: bool = False
    """Whether this node's own removal from the cluster has been committed."""
    _is_serving: bool = False
    _learners: dict[Member, float] = field(default_factory=dict)
    """The nodes that are catching up, each with the clock time at which it was last reachable."""
    _lags: dict[Member, LagTracker] = field(default_factory=dict)
    _changes: list[_Change] = field(default_factory=list)
    _refusal_log: RateLimit = field(default_factory=lambda: RateLimit(REFUSAL_LOG_INTERVAL_NS))
    _removed: set[Member] = field(default_factory=set)
    """The members that an operator removed. Their delayed join requests must not add them again."""

    @property
    def is_busy(self) -> bool:
        """Whether this leader has membership work left: a learner, a queued change or a member that never connected."""
        configuration = self.replica.configuration
        has_unseen_members = configuration is not None and "" in dict(configuration.members).values()
        return self._is_serving and bool(self._learners or self._changes or has_unseen_members)

    def targets(self) -> list[str]:
        """Return the IDs of the non-members that the leader must keep contacting: learners and nodes being added."""
        added = [change.node_id for change in self._changes if change.is_addition]
        return [learner.node_id for learner in self._learners] + added

    def begin(self) -> None:
        self._is_serving = True

    def end(self) -> None:
        """Drop all learners and fail all pending changes, because leadership has ended."""
        self._is_serving = False
        self.is_self_removed = False
        self._learners.clear()
        self._lags.clear()
        self._refusal_log = RateLimit(REFUSAL_LOG_INTERVAL_NS)
        self._removed.clear()

        changes = self._changes
        self._changes = []
        for change in changes:
            change.done(LEADERSHIP_LOST)

    def admit(self, member: Member, done: MembershipCallback) -> None:
        """Handle a join request, and report the answer to `done` at once. An accepted non-member becomes a learner."""
        configuration = self.replica.configuration
        if not self._is_serving or configuration is None:
            done(NOT_LEADER)
            return
        if member in self._removed:
            done(REMOVED)
            return

        # A rival has the same node ID, but another journal. It can be replaced only after it has stopped.
        known = configuration.find(member.node_id)
        rivals = [learner for learner in self._learners if learner.node_id == member.node_id and learner != member]
        if known is not None and known.incarnation and known != member:
            rivals.append(known)
        running = next((rival for rival in rivals if rival == self.replica.me or self.peers.is_alive(rival)), None)
        if running is not None:
            if self._refusal_log.admit(member.node_id, round(self.clock() * 1e9)) is not None:
                logger.error(
                    'refused to let node "%s" join with a new journal: a node with that ID is still running',
                    member.node_id,
                )
            done(f'another running node has the id "{member.node_id}"')
            return

        if known != member and member not in self._learners:
            for rival in rivals:
                self._learners.pop(rival, None)
            self._learners[member] = self.clock()
            logger.info('node "%s" is joining the cluster', member.node_id)
        done(None)

    def add(self, node_id: str, done: MembershipCallback) -> None:
        """Queue an operator's request to add a node (O430)."""
        if not node_id:
            done(INVALID_ID)
        elif not self._is_serving:
            done(NOT_LEADER)
        else:
            # The operator wants this node after all, so stop refusing its join requests if it was removed earlier.
            self._removed = {member for member in self._removed if member.node_id != node_id}
            self._changes.append(_Change(node_id, is_addition=True, done=done, since_s=self.clock()))

    def remove(self, node_id: str, done: MembershipCallback) -> None:
        """Queue an operator's request to remove a node. A learner with that ID is dropped at once."""
        configuration = self.replica.configuration
        if not self._is_serving or configuration is None:
            done(NOT_LEADER)
        elif configuration.node_ids == (node_id,):
            done(ONLY_NODE)
        else:
            voters = [member for member in configuration.members if member.node_id == node_id]
            removed = (*self._drop_learners(node_id), *voters)
            self._changes.append(_Change(node_id, is_addition=False, done=done, since_s=self.clock(), members=removed))

    def advance(self) -> None:
        """Complete the committed changes, update the learners, and propose the next configuration if one is ready."""
        configuration = self.replica.configuration
        if not self._is_serving or configuration is None or not self.replica.is_configuration_committed:
            return

        # `LeaderRole` reports this leader's own removal after the call, so that the request is answered first.
        self.is_self_removed = not self.replica.is_voter
        self._complete_changes(configuration)

        self._add_awaited_learners(configuration)
        self._prune_learners(configuration)
        self.replica.set_learners(self._learners)

        wanted = self._next_configuration(configuration)
        if wanted is not None:
            logger.info("configuration proposed members=%s", ", ".join(wanted.node_ids))
            self.replica.propose_configuration(wanted)
            self.replica.flush()

    def _complete_changes(self, configuration: Configuration) -> None:
        """Report success for each request that the committed `configuration` fulfils."""
        node_ids = configuration.node_ids
        completed = [change for change in self._changes if (change.node_id in node_ids) == change.is_addition]
        self._changes = [change for change in self._changes if change not in completed]
        for change in completed:
            if not change.is_addition:
                # The node may have requested to join, or connected, before its removal was committed.
                self._removed.update(change.members, self._drop_learners(change.node_id))
            logger.info('%s node "%s"', "Added" if change.is_addition else "Removed", change.node_id)
            change.done(None)

    def _drop_learners(self, node_id: str) -> list[Member]:
        dropped = [learner for learner in self._learners if learner.node_id == node_id]
        for member in dropped:
            del self._learners[member]
        return dropped

    def _add_awaited_learners(self, configuration: Configuration) -> None:
        """Make a learner of each reachable node that an operator is adding, or added while it was not connected."""
        wanted = {member.node_id for member in configuration.members if not member.incarnation}
        wanted.update(change.node_id for change in self._changes if change.is_addition)
        for member in self.peers.up_members():
            if member.node_id in wanted and member not in self._learners:
                self._learners[member] = self.clock()

    def _prune_learners(self, configuration: Configuration) -> None:
        """Forget the learners that have become members, or have been unreachable for too long."""
        now = self.clock()
        for member in list(self._learners):
            if self.peers.is_up(member):
                self._learners[member] = now
            if member in configuration.members:
                # Only now is the configuration committed, so that an operator may stop another member.
                logger.info('node "%s" has caught up and becomes a member', member.node_id)
                del self._learners[member]
            elif now - self._learners[member] > LEARNER_TIMEOUT_S:
                logger.warning('node "%s" stopped responding while joining the cluster: join abandoned', member.node_id)
                del self._learners[member]

        self._lags = {member: self._lags.get(member) or LagTracker() for member in self._learners}

    def _next_configuration(self, configuration: Configuration) -> Configuration | None:
        """Return the next configuration to propose, which differs by one member, or None if no change is ready."""
        # An operator's requests take precedence over joining nodes.
        for change in list(self._changes):
            wanted = self._configuration_after(configuration, change)
            if wanted is None:
                continue
            if self._has_quorum(wanted):
                return wanted
            self._changes.remove(change)
            change.done(NO_QUORUM)

        for member in self._learners:
            if not self._has_caught_up(member):
                continue
            known = configuration.find(member.node_id)
            # An old member with the same ID is removed first. A later call then adds the learner.
            replaces_member = known is not None and bool(known.incarnation)
            wanted = configuration.without(member.node_id) if replaces_member else configuration.with_member(member)
            if self._has_quorum(wanted):
                if replaces_member:
                    logger.info(
                        'node "%s" rejoins with a new Raft log: removing its old membership before adding it again',
                        member.node_id,
                    )
                return wanted
        return None

    def _has_caught_up(self, learner: Member) -> bool:
        """Return whether the log of `learner` matches the leader's, except for the entries that are in flight.

        A small lag is not enough: after an import or a restore, the log is so short that even an empty node has one.
        """
        progress = None if self.replica.sender is None else self.replica.sender.find(learner)
        if progress is None or progress.is_probing or not self.peers.is_up(learner):
            return False

        last_index = self.replica.consensus.last_index
        lag = self._lags[learner]
        now = self.clock()
        lag.sample(last_index, progress.match_index, now)

        is_all_sent = progress.next_index > last_index
        is_close_in_entries = is_all_sent and last_index - progress.match_index <= LEARNER_LAG_MAX
        is_close_in_time = now - lag.up_to_date_s <= LEARNER_LAG_MAX_S
        return is_close_in_entries or is_close_in_time

    def _has_appeared(self, learner: Member) -> bool:
        """Return whether `learner` has ever responded, or is reachable. A dead node seems reachable for two seconds."""
        progress = None if self.replica.sender is None else self.replica.sender.find(learner)
        return self.peers.is_up(learner) or (progress is not None and progress.confirmed_s >= 0)

    def _configuration_after(self, configuration: Configuration, change: _Change) -> Configuration | None:
        """Return the configuration that results from `change`, or None if the change must wait."""
        if not change.is_addition:
            return configuration.without(change.node_id) if len(configuration.members) > 1 else None

        # A node that connects is added as soon as it has caught up. Any other is added without an incarnation.
        is_learner = any(
            learner.node_id == change.node_id and self._has_appeared(learner) for learner in self._learners
        )
        if is_learner or self.clock() - change.since_s < APPEARANCE_TIMEOUT_S:
            return None
        return configuration.with_member(Member(change.node_id, incarnation=""))

    def _has_quorum(self, configuration: Configuration) -> bool:
        reached = sum(member == self.replica.me or self.peers.is_up(member) for member in configuration.members)
        return reached >= configuration.majority
