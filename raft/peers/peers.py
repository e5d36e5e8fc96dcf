"""Tracks the other nodes: which are reachable, which belong to a different cluster, and which are unresponsive.

Nodes of clusters that were formed separately never mix, even if their cluster IDs are equal. A node of such a cluster
is ignored: it counts as unreachable, and its messages are dropped. So is a node whose feature level is too low to apply
the log, or whose history differs from the quorum's. The module performs I/O only through its carrier.
"""

import logging
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Final, Protocol

from raft.membership import Configuration, Member
from raft.messages import Message
from raft.space import SpaceLevel

from .frame import NodeInfo
from .links import Carrier, Links

logger = logging.getLogger(__name__)

UNREACHABLE_S: Final = 10.0
"""Time in seconds after which a warning is logged about an unreachable member (O415)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    """The transport and credentials with which the members of a cluster communicate."""

    cluster_id: str
    secret: bytes | None
    carrier: Carrier
    new_session: Callable[[], int]
    """Returns the number of a new link session. It must rise with every call and across restarts, as Unix time does."""
    settings_digest: Callable[[], int]
    """Returns a hash of the settings that should be equal on all members. Hellos carry it, to reveal a mismatch."""
    yields_settings: Callable[[], bool]
    """Returns `NodeInfo.yields_settings`, which must change only together with the digest."""
    release: str
    feature_level: int
    copies_messages: bool
    accepts_level: Callable[[int], bool]
    """Returns whether a node that announces the given feature level may take part in the cluster.

    It is called when a link comes up, and when a node's status, this node's role or the configuration changes.
    """


class PeerEvents(Protocol):
    """The link events and messages that `Peers` reports. `raft.node.node.RaftNode` implements it."""

    def on_connected(self, member: Member) -> None:
        """Called when the link to `member` comes up, and when frames on that link have been lost."""

    def on_disconnected(self, member: Member) -> None:
        """Called when the link to `member` goes down, because of a timeout, a restart or a reconnect."""

    def on_link_changed(self) -> None:
        """Called when any link comes up or goes down, or a node's `NodeInfo` changes."""

    def on_message(self, member: Member, message: Message) -> None: ...

    def on_fragment(self, member: Member) -> None:
        """Called for each fragment of an incomplete message, which shows that its sender is alive."""

    def on_excluded(self, term: int) -> None:
        """Called when the leader of `term` reports that this node is not a cluster member."""


class Peers:
    """This node's links to the others, without the nodes that are in another cluster or lack a used feature level."""

    def __init__(
        self,
        me: Member,
        network: Network,
        events: PeerEvents,
        clock: Callable[[], float],
    ) -> None:
        self._me = me
        self._events = events
        self._clock = clock
        self._configuration: Configuration | None = None
        self._extra_targets: tuple[str, ...] = ()
        self._peers_digest = 0
        self._settings_digest = network.settings_digest
        self._yields_settings = network.yields_settings
        self._accepts_level = network.accepts_level
        self._info = NodeInfo(
            release=network.release, feature_level=network.feature_level, copies_messages=network.copies_messages
        )
        self._ignored: set[Member] = set()
        self._down_since: dict[Member, float] = {}  # infinity once the warning has been logged
        self._links = Links(
            cluster_id=network.cluster_id,
            me=me,
            secret=network.secret,
            carrier=network.carrier,
            clock=clock,
            new_session=network.new_session,
            events=self,
        )

    # ---- queries

    def is_up(self, member: Member) -> bool:
        """Return whether `member`, with this incarnation, is reachable and not ignored."""
        return member not in self._ignored and self._links.is_up(member)

    def is_alive(self, member: Member) -> bool:
        """Return whether `member` sent a hello recently, even if this node now talks to another process with its ID."""
        return self._links.is_alive(member)

    def up_members(self) -> list[Member]:
        return [member for member in self._links.up_members() if member not in self._ignored]

    def peer_infos(self) -> dict[Member, NodeInfo]:
        """Return the latest `NodeInfo` of every reachable node, including the ignored ones."""
        infos = ((member, self._links.peer_info(member)) for member in self._links.up_members())
        return {member: info for member, info in infos if info is not None}

    def feature_levels(self) -> dict[Member, int]:
        """Return the feature level of every other member and reachable node. It is 0 for an unreachable member."""
        members = () if self._configuration is None else self._configuration.members
        up = {member: info.feature_level for member, info in self.peer_infos().items() if member not in self._ignored}
        return {member: 0 for member in members if member != self._me} | up

    # ---- commands

    def set_hello_targets(self, node_ids: Iterable[str], peers_digest: int) -> None:
        """Set the non-members that also receive this node's hellos, from the next `configure` call on.

        These are the peers of a cluster that is to be formed, or a leader that has accepted this node. `peers_digest`
        is the hash of the configured peer list that hellos carry. Passing 0 keeps the previous hash, because peers that
        are still forming the cluster compare it with their own.
        """
        self._extra_targets = tuple(node_ids)
        self._peers_digest = peers_digest or self._peers_digest

    def configure(self, configuration: Configuration | None, *, is_new: bool, newcomers: Iterable[str]) -> None:
        """Update the content and the recipients of this node's hellos from the cluster's current membership.

        `is_new` is true if this node has never belonged to a cluster. `newcomers` are non-members that get hellos too.
        """
        self._configuration = configuration
        members = () if configuration is None else configuration.members
        self._links.set_members(member for member in members if member.incarnation)
        wanted = dict.fromkeys((*(member.node_id for member in members), *self._extra_targets, *newcomers))
        self._links.set_targets([node_id for node_id in wanted if node_id != self._me.node_id])

        genesis = b"" if configuration is None else configuration.genesis
        self._info = replace(
            self._info,
            genesis=genesis,
            is_fresh=is_new,
            peers_digest=self._peers_digest,
            settings_digest=self._settings_digest(),
            yields_settings=self._yields_settings(),
        )
        self._links.set_info(self._info)

        for member, info in self.peer_infos().items():
            self._check_ignored(member, info)

    def set_followers(self, leader_term: int, followers: Iterable[Member]) -> None:
        """Set the nodes to which this node replicates in `leader_term`, which is 0 unless this node is the leader."""
        self._links.set_followers(leader_term, followers)

    def set_space(self, level: SpaceLevel, headroom_mib: int, room_mib: int) -> None:
        """Set the free disk space that this node reports to the others. A change is sent immediately."""
        self._info = replace(self._info, space=level, headroom_mib=headroom_mib, room_mib=room_mib)
        self._links.set_info(self._info)

    def set_memory(self, limit_mib: int, used_mib: int) -> None:
        """Set the memory usage that this node reports to the others. A change is sent immediately."""
        self._info = replace(self._info, memory_limit_mib=limit_mib, memory_used_mib=used_mib)
        self._links.set_info(self._info)

    def set_diverged(self) -> None:
        """Announce that this node's history differs from the quorum's, so that the others stop counting on it."""
        self._info = replace(self._info, is_diverged=True)
        self._links.set_info(self._info)

    def send(self, member: Member, message: Message) -> None:
        """Send `message` to `member`, or drop it unless `is_up(member)`."""
        if member not in self._ignored:
            self._links.send(member, message)

    def receive(self, data: bytes | memoryview) -> None:
        self._links.receive(data)

    def restart(self) -> None:
        """Reset all links after the transport has disconnected or reconnected, because frames may have been lost."""
        self._links.restart()

    def tick(self) -> None:
        """Send hellos if they are due or this node's settings have changed, and warn about unreachable members."""
        settings_digest = self._settings_digest()
        if settings_digest != self._info.settings_digest:
            self._info = replace(self._info, settings_digest=settings_digest, yields_settings=self._yields_settings())
            self._links.set_info(self._info)
        self._links.tick()
        self._report_unreachable(self._clock())

    def next_deadline(self) -> float:
        return self._links.next_deadline()

    # ---- link events

    def on_up(self, member: Member, info: NodeInfo) -> None:
        down_since_s = self._down_since.pop(member, None)
        if down_since_s == math.inf:  # it was reported as unreachable
            logger.info('node "%s" can be reached again', member.node_id)
        self._update_info(member, info)
        self._events.on_connected(member)
        self._events.on_link_changed()

    def on_down(self, member: Member, reason: str) -> None:
        logger.debug("link is down node=%s reason=%s", member.key, reason)
        self._events.on_disconnected(member)
        self._events.on_link_changed()

    def on_info(self, member: Member, info: NodeInfo) -> None:
        self._update_info(member, info)
        self._events.on_link_changed()

    def on_gap(self, member: Member) -> None:
        """Treat the loss of frames from `member` as a reconnect, because frames sent to it may have been lost too."""
        self._events.on_connected(member)

    def on_fragment(self, member: Member) -> None:
        if member not in self._ignored:
            self._events.on_fragment(member)

    def on_message(self, member: Member, message: Message) -> None:
        if member not in self._ignored:
            self._events.on_message(member, message)

    def _update_info(self, member: Member, info: NodeInfo) -> None:
        self._check_ignored(member, info)
        if info.excluded_in_term and member not in self._ignored:
            self._events.on_excluded(info.excluded_in_term)

    def _check_ignored(self, member: Member, info: NodeInfo) -> None:
        """Decide from its status whether to ignore `member`, and log the reason when that begins."""
        own_genesis = b"" if self._configuration is None else self._configuration.genesis
        is_foreign = own_genesis and info.genesis and own_genesis != info.genesis
        if not is_foreign and not info.is_diverged and self._accepts_level(info.feature_level):
            self._ignored.discard(member)
        elif member not in self._ignored:
            self._ignored.add(member)
            if is_foreign:
                logger.error(
                    'ignoring node "%s": it belongs to a separately formed cluster with the same ID; decide which of'
                    " the two to keep, and move the directories of the other's nodes away",
                    member.node_id,
                )
            elif info.is_diverged:
                logger.error('ignoring node "%s": its history differs from that of the quorum', member.node_id)
            else:
                logger.error('ignoring node "%s": it lacks a feature level that the cluster has used', member.node_id)

    def _report_unreachable(self, now: float) -> None:
        """Log one warning for each member that has been unreachable for `UNREACHABLE_S` (O415)."""
        members = () if self._configuration is None else self._configuration.members
        for member in members:
            if member == self._me or self.is_up(member):
                continue
            down_since_s = self._down_since.setdefault(member, now)
            if down_since_s + UNREACHABLE_S < now:
                self._down_since[member] = math.inf
                logger.warning('node "%s" cannot be reached for %.0f seconds', member.node_id, UNREACHABLE_S)

        for member in [down for down in self._down_since if down not in members]:
            del self._down_since[member]
