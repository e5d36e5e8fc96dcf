"""Brings a new node into a cluster: it forms one with its peers or alone, or asks a leader to join (O402, O403).

It also detects another node that was started with --cluster_bootstrap and would form a second cluster (O408).
"""

import asyncio
import logging
import secrets
from collections.abc import Callable, Sequence
from typing import Final

from google.protobuf.message import DecodeError

from raft.consensus.admission import REMOVED
from raft.membership import GENESIS_BYTES, Configuration
from raft.node import RaftNode
from raft.peers.formation import Decision, Form, Join, PeerListMismatch, Wait, decide, peers_digest
from server.cluster.bootstrap_survey import may_have_members
from server.cluster.cluster_pb2 import JoinRequest, JoinResponse
from server.cluster.connection import RaftConnection
from server.cluster.members import JOIN_VERSION
from server.errors import AnotherBootstrapError, JoinError
from server.nats.link import NoRespondersError
from server.runtime.timer import RepeatingTimer
from store.entries.operations import FEATURE_LEVEL

logger = logging.getLogger(__name__)


JOIN_TRIES: Final = 5
JOIN_INTERVAL_S: Final = 1.0
"""Duration in seconds of each of the `JOIN_TRIES` attempts to join a cluster (O403)."""

ACCEPTED_WAIT_S: Final = 5.0
"""Time after which a node that was accepted but is not yet a member repeats its join request, in seconds.

The request is repeated in case the leader has changed. Otherwise it has no effect.
"""

REPORT_DELAY_S: Final = 3.0
"""The delay before a node logs why it has no cluster yet, so that nodes that start together log nothing."""

TAKEOVER_REPORT_S: Final = 15.0

ANNOUNCE_INTERVAL_S: Final = 1.0
"""The interval at which a node tells the others that it was started with --cluster_bootstrap (O408)."""

SERVER_ID_MAX_BYTES: Final = 64


class Bootstrap:
    """Makes one node a member of its cluster."""

    def __init__(self, node: RaftNode, connection: RaftConnection) -> None:
        self._node = node
        self._connection = connection
        self._changed = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._has_no_subscribers = False
        """Whether NATS answered every request of the last join attempt with "no responders" (status 503)."""
        self._was_removed = False
        """Whether an operator removed this node while it was joining.

        The node then stops sending join requests, because the next leader would not know of the removal (O432).
        """

    def changed(self) -> None:
        """Wake the task that forms or joins the cluster after a node has connected, disconnected or changed state."""
        self._changed.set()

    async def run(
        self,
        *,
        peers: Sequence[str],
        bootstrap: bool,
        has_joined: bool = True,
        is_taken_over: bool = False,
        was_rebuilt: bool = False,
    ) -> None:
        """Form or join the cluster. Return when this node is a member, or at once if it was removed from the cluster.

        A new node forms a cluster with `peers`, or else alone if `bootstrap` is set. `has_joined` is false if the node
        has never been a member, as after a crash while it was catching up. It then repeats its join request.

        `is_taken_over` is true if the node has replaced one of the original. It then never forms a cluster, which would
        lack the original's data. Neither does a node that `was_rebuilt` after damage.

        Raises:
            JoinError: No leader accepted the node, and it has neither peers nor the bootstrap option (O403).
        """
        node = self._node
        was_joining = node.configuration is None and not node.is_new  # it has copied a part of the leader's store
        if node.configuration is None and is_taken_over and not was_rebuilt:
            self._loop.call_later(TAKEOVER_REPORT_S, self._report_stalled_takeover)
        elif was_joining or (node.is_new and was_rebuilt):
            await self._request_join()
        elif node.is_new and peers:
            await self._form_with_peers(peers)
        elif node.is_new and bootstrap:
            await self._form_alone()
        elif node.is_new:
            await self._join()
        elif has_joined and node.configuration is not None and not self.is_member:
            logger.warning(
                "this node is not a member of its cluster (members: %s): add it with `stan-admin cluster add`, or"
                " restart it with empty directories so that it joins",
                ", ".join(node.configuration.node_ids),
            )
            return

        # Only a leader answers, but this subscription shows a bootstrapping node that the cluster exists.
        self._connection.listen(self._connection.subjects.join, lambda _payload, _reply: None)
        while not self.is_member:  # waiting for entries or a snapshot
            is_unknown = node.leader is None and (is_taken_over or was_rebuilt)
            await self._wait(JOIN_INTERVAL_S if is_unknown else ACCEPTED_WAIT_S)
            if not self.is_member and not self._was_removed:
                await self._request_join()
        node.set_hello_targets(())

    @property
    def is_member(self) -> bool:
        """Whether this node is a member according to its own copy of the cluster configuration."""
        configuration = self._node.configuration
        return configuration is not None and self._node.member in configuration.members

    def _report_stalled_takeover(self) -> None:
        if self._node.configuration is None and self._node.leader is None:
            logger.warning(
                "the imported cluster has no leader: start the nodes that took part in the import. If the original has"
                " served since then, stop all nodes, and run stan-admin migrate undo on each to import again"
            )

    async def _form_with_peers(self, peers: Sequence[str]) -> None:
        node = self._node
        node.set_hello_targets(peers, peers_digest(node.member.node_id, peers))
        previous: Decision | None = None
        reported: Decision | None = None
        while node.is_new:
            self._changed.clear()
            decision = decide(node.member, peers, node.peer_infos())
            if decision != previous:
                previous = decision
                report_at = self._loop.time() + REPORT_DELAY_S

            if isinstance(decision, Form):
                self._form(Configuration.of(_genesis(), decision.members))
                return
            if isinstance(decision, Join) and (await self._request_join() is not None or not node.is_new):
                return
            if decision != reported and self._loop.time() >= report_at:
                reported = decision
                _report(decision)
            await self._wait(JOIN_INTERVAL_S)

    async def _form_alone(self) -> None:
        """Form a single-node cluster. If a cluster already exists, wait until its leader accepts this node (O620)."""
        node = self._node
        while await self._request_join() is None and node.is_new:
            is_alone = self._has_no_subscribers or not await may_have_members(self._connection, node.member)
            # A leader may have reached this node during the survey, so `is_new` is checked again.
            if is_alone and node.is_new:
                self._form(Configuration.of(_genesis(), [node.member]))
                return
            logger.info("a cluster exists and has no leader yet: ignoring --cluster_bootstrap and waiting for a leader")
        logger.warning("a cluster already exists: ignoring --cluster_bootstrap and joining it")

    def _form(self, configuration: Configuration) -> None:
        logger.info("forming a new cluster with members %s", ", ".join(configuration.node_ids))
        self._node.form(configuration)

    async def _join(self) -> None:
        """Send join requests until a leader accepts this node. Raises JoinError after `JOIN_TRIES` attempts."""
        for _ in range(JOIN_TRIES):
            if await self._request_join() is not None:
                return
        raise JoinError(self._connection.subjects.cluster_id)

    async def _request_join(self) -> str | None:
        """Try to join for up to `JOIN_INTERVAL_S`. Return the ID of the leader that accepted this node, or None."""
        member = self._node.member
        request = JoinRequest(
            version=JOIN_VERSION, node_id=member.node_id, incarnation=member.incarnation, feature_level=FEATURE_LEVEL
        )
        loop = self._loop
        until = loop.time() + JOIN_INTERVAL_S
        leader_id = None
        self._has_no_subscribers = True
        while leader_id is None and (left := until - loop.time()) > 0:
            answer, is_no_responders = None, False
            try:
                answer = await self._connection.request_or_raise(
                    self._connection.subjects.join, request.SerializeToString(), left
                )
            except TimeoutError as error:
                is_no_responders = isinstance(error, NoRespondersError)
            self._has_no_subscribers &= is_no_responders

            leader_id = self._accepting_leader(answer)
            if leader_id is None:
                pause_s = JOIN_INTERVAL_S if answer is not None else JOIN_INTERVAL_S / 4
                await asyncio.sleep(max(0.0, min(pause_s, until - loop.time())))

        if leader_id is not None:
            self._node.set_hello_targets((leader_id,))
        return leader_id

    def _accepting_leader(self, answer: bytes | None) -> str | None:
        """Return the leader's ID from a join response, or None if the response is missing, invalid or a refusal."""
        if answer is None:
            return None
        try:
            response = JoinResponse.FromString(answer)
        except DecodeError:
            logger.warning("ignoring a malformed reply to the join request: size=%d", len(answer))
            return None
        if response.error:
            self._was_removed |= response.error == REMOVED
            logger.warning("the cluster refused this node's join request: %s", response.error)
            return None
        return response.leader_id or None  # an empty reply from an unrelated subscriber also decodes

    async def _wait(self, timeout_s: float) -> None:
        self._changed.clear()
        try:
            async with asyncio.timeout(timeout_s):
                await self._changed.wait()
        except TimeoutError:
            return


def _report(decision: Decision) -> None:
    match decision:
        case Join():
            logger.info('node "%s" belongs to a cluster: waiting for its leader to accept this node', decision.witness)
        case PeerListMismatch():
            logger.error(
                'node "%s" was started with different --cluster_peers than this node: cannot form a cluster',
                decision.node_id,
            )
        case Wait() if decision.missing:
            logger.info("waiting for all peers before forming a new cluster; missing: %s", ", ".join(decision.missing))


def _genesis() -> bytes:
    return secrets.token_bytes(GENESIS_BYTES)


def announce_bootstrap(
    connection: RaftConnection, server_id: str, on_fatal: Callable[[BaseException], None]
) -> RepeatingTimer:
    """Announce that this server has --cluster_bootstrap, until the returned timer is stopped.

    If another server announces the same, both exit.
    """

    def announce() -> None:
        connection.publish(connection.subjects.bootstrap, server_id.encode())

    def on_announcement(payload: bytes, _reply: bytes) -> None:
        other = payload[:SERVER_ID_MAX_BYTES].decode(errors="replace")
        if other != server_id and other.isalnum():
            announce()  # the other server may not have heard this one yet, and must exit too
            on_fatal(AnotherBootstrapError(other))

    connection.listen(connection.subjects.bootstrap, on_announcement)
    timer = RepeatingTimer(asyncio.get_running_loop(), ANNOUNCE_INTERVAL_S, announce)
    timer.run_now()
    return timer
