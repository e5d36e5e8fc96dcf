"""Waits until the nodes agree on a leader and its log, and checks that they have stored the same data."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

from raft.messages import AppendResponse
from raft.peers.frame import FrameKind, decode_frame
from raft.peers.wire import decode
from store.store import Store
from tests.support.cluster.offline import StoppedNode, compare
from tests.support.network.raw_nats import NatsMessage, RawNats
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes
from tests.support.stores.store_digest import digest

POLL_S = 0.005
RECOVERY_S: Final = 40.0
"""Deadline for what needs a new leader first, seconds."""


async def leader_of(nodes: ThreeNodes, *, other_than: ClusterNode | None = None) -> ClusterNode:
    """Return the current or next leader, without blocking the clients' heartbeat responses."""
    return await asyncio.to_thread(nodes.wait_leader, other_than=other_than)


async def all_follow(nodes: ThreeNodes, nats: RawNats) -> ClusterNode:
    """Return the leader once every other running node has confirmed that it has all entries."""
    async with asyncio.timeout(RECOVERY_S):
        while True:
            leader = await leader_of(nodes)
            term = leader.leads_in
            await _wait_followers(nodes, nats, leader)
            if term and leader.leads_in == term:
                return leader


async def _wait_followers(nodes: ThreeNodes, nats: RawNats, leader: ClusterNode) -> None:
    """Wait until every follower has the entries that any of them reports first, or the leader has stepped down.

    One response is not enough, because a follower that the quorum does not need receives entries later.
    """
    followers = {node.node_id for node in nodes.running} - {leader.node_id}
    first: dict[str, int] = {}
    latest = dict.fromkeys(followers, -1)

    def heard(message: NatsMessage) -> None:
        frame = decode_frame(message.data)
        if frame.header.kind is FrameKind.DATA and frame.header.fragment_count == 1:
            answer = decode(frame.body)
            if isinstance(answer, AppendResponse) and answer.is_success and frame.header.source.node_id in followers:
                latest[frame.header.source.node_id] = answer.next_index
                first.setdefault(frame.header.source.node_id, answer.next_index)

    sid = nats.subscribe(f"_STAN.raft.{nodes.cluster_id}.{leader.node_id}", heard)
    while leader.leads_in and any(index < max(first.values(), default=0) for index in latest.values()):
        await asyncio.sleep(POLL_S)
    nats.unsubscribe(sid)


async def end_alike(nodes: ThreeNodes, copies: Path, *, digest: Callable[[Store], str] = digest) -> None:
    """Kill all nodes and check that their states have the same `digest` (R6).

    Their data is copied to the directory `copies`.
    """
    async with await RawNats.connect(nodes.url) as nats:
        await all_follow(nodes, nats)
    for node in nodes.nodes.values():
        node.pause()  # or the survivors of the first kill could elect a leader, which adds an entry
    stopped = {}
    for name, node in nodes.nodes.items():
        node.kill()
        key = (node.environment or {}).get("NATS_STREAMING_ENCRYPTION_KEY", "")
        stopped[name] = StoppedNode(node.directory, node.log_path, encryption_key=key)
    compared = compare(stopped, copies, digest=digest)
    assert (compared.violations, compared.damage) == ([], []), compared
