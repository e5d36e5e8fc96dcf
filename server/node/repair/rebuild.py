"""Keeps a cluster node with damaged files out of Raft until the other nodes can rebuild it (O930).

The node may have lost votes and entries that it has acknowledged, so its vote could elect a leader that lacks them. A
leader that serves without it has every committed entry. The node then joins as a new member, like one that has lost its
disk. Until then its files stay in place, because they may hold the only copy of some messages.
"""

import asyncio
import logging
from collections.abc import Collection, Mapping
from functools import partial
from typing import Final

from raft.peers.links import SILENCE_S
from raft.snapshot.files import room_to_receive
from server.clock import monotonic_ns
from server.cluster.introductions import POLL_ALL, Introduction, parse_introduction
from server.cluster.subjects import RaftSubjects, verified
from server.config.models.cluster import ClusterOptions
from server.config.units import quote
from server.monitoring.node_status import UNREADABLE
from server.monitoring.status.facts import NodeFacts, NodeReport
from server.monitoring.status.reports import NodeReports
from server.nats.link import Link, new_inbox
from server.node.nats_access import NatsAccess
from server.node.repair.healing import (
    NO_LEADER,
    ClusterFacts,
    HealingStage,
    HealingState,
    Observation,
    next_state,
    obstacle,
)
from server.node.shutdown import Shutdown
from server.runtime.background import start_in_thread
from server.storage.damage.files import DamagedNodeError, set_aside
from server.version import VERSION
from store.files.directory import STORE_DIRECTORY
from store.files.system import allocated_bytes
from store.lmdb.environment import DATA_FILE

logger = logging.getLogger(__name__)

POLL_INTERVAL_S: Final = 0.25
ANSWER_CURRENT_NS: Final = 3 * 10**9
"""The time for which a node counts as running after it has answered a poll."""


def rebuild_obstacle(
    own: str,
    others: Collection[Introduction],
    facts: Mapping[str, NodeFacts],
    room_bytes: int,
    compressed_bytes: int | None = None,
) -> str:
    """Return why `others` cannot rebuild node `own`, or "" if they can. See `obstacle` for the sizes. Pure."""
    reasons = []
    for leader in (other for other in others if other.is_leader):
        # The genesis is a cluster's random ID, so this leaves out the nodes of any other cluster.
        up = {other.node_id for other in others if other.genesis == leader.genesis}
        if own not in leader.members:
            reasons.append("it is not a member of the cluster")
        elif own in up:
            reasons.append("another node has its ID")
        else:
            cluster = ClusterFacts(leader.node_id, leader.members, up, facts, needs_snapshot=leader.is_log_trimmed)
            reasons.append(obstacle(own, cluster, room_bytes, compressed_bytes))

    # The empty string sorts first: one leader that can rebuild the node is enough.
    return min(reasons, default=NO_LEADER)


class Rebuild:
    """Runs the stage LOCKED_OUT of `server.node.repair.healing`."""

    def __init__(self, error: DamagedNodeError, cluster: ClusterOptions, *, compresses: bool) -> None:
        self.node_id = error.record.node_id
        self.state = HealingState(HealingStage.LOCKED_OUT)
        self._error = error
        self._compresses = compresses
        self._secret = cluster.secret.get_secret_value().encode()
        self._subjects = RaftSubjects(error.record.cluster_id, cluster.group)
        self._inbox = new_inbox()
        self._reports = NodeReports(self._secret, self._subjects.reports)
        self._answers: dict[str, tuple[int, Introduction]] = {}
        """The latest answer of each other node to a poll, with the monotonic time at which it arrived."""

    @property
    def damage(self) -> str:
        """The damage and what the node waits for, or "" once the files have been set aside."""
        if self.state.stage is not HealingStage.LOCKED_OUT:
            return ""
        reason = f" They cannot yet, because {self.state.obstacle}." if self.state.obstacle else ""
        return (
            f"{self._error}; this node does not vote, and waits for a quorum of the other members to rebuild it."
            f"{reason} See `stan-admin manual repair damaged-data`"
        )

    async def run(self, nats: NatsAccess, shutdown: Shutdown) -> None:
        """Set the damaged files aside once the other members can replace them. Return early at a shutdown."""
        logger.error("%s", self.damage)
        async with nats.temporary_link() as link:
            link.listen(self._inbox, self._on_answer)
            link.listen(self._subjects.reports, self._on_report)
            # This shows an empty node with --cluster_bootstrap that a cluster exists (O620).
            link.listen(self._subjects.join, lambda _payload, _reply: None)
            await asyncio.sleep(SILENCE_S)  # the others would mistake an earlier join for a second process with this ID

            while self.state.stage is HealingStage.LOCKED_OUT:
                self._poll(link)
                await asyncio.sleep(POLL_INTERVAL_S)
                if shutdown.is_requested:
                    return
                state = next_state(self.state, self._observe())
                if state.obstacle not in ("", self.state.obstacle):
                    logger.warning("this node cannot be rebuilt yet, because %s", state.obstacle)
                self.state = state

        moving = start_in_thread(partial(set_aside, self._error.directory, self._error.record))
        place = await asyncio.wrap_future(moving)
        logger.warning("rebuilding this node from the leader: its damaged files are in %s meanwhile", quote(str(place)))

    def _poll(self, link: Link) -> None:
        """Ask the other nodes to introduce themselves, and report to them why this node is absent."""
        link.publish(self._subjects.takeover, POLL_ALL, self._inbox)

        damage = f"{UNREADABLE}: {self.damage}"
        own = NodeFacts(id=self.node_id, version=VERSION, unready=damage, damage=damage, is_member=False)
        message = self._reports.encode(NodeReport(own, None), link.connection.max_payload)
        if message is not None:
            link.publish(self._subjects.reports, message)

    def _on_answer(self, payload: bytes, _reply: bytes) -> None:
        other = parse_introduction(verified(self._secret, self._inbox.encode(), payload))
        if other is not None:
            self._answers[other.node_id] = (monotonic_ns(), other)

    def _on_report(self, payload: bytes, _reply: bytes) -> None:
        self._reports.receive(payload, monotonic_ns())

    def _observe(self) -> Observation:
        now_ns = monotonic_ns()
        others = [other for heard_ns, other in self._answers.values() if now_ns < heard_ns + ANSWER_CURRENT_NS]
        facts = {name: report.node for name, report in self._reports.current(now_ns).items()}
        room_bytes = room_to_receive(self._error.directory)
        compressed_bytes = self._store_bytes() if self._compresses else None
        reason = rebuild_obstacle(self.node_id, others, facts, room_bytes, compressed_bytes)
        return Observation(is_open=False, obstacle=reason)

    def _store_bytes(self) -> int:
        try:
            return allocated_bytes(self._error.directory / STORE_DIRECTORY / DATA_FILE)
        except OSError:
            return 0  # the copy still checks the space before each step
