"""Joining a cluster despite a badly timed restart or election."""

from pathlib import Path

import pytest

from raft.consensus import admission
from server.cluster import bootstrap
from server.config.models.cluster import ClusterOptions
from tests.support.network.nats_process import NatsProcess
from tests.unit.server.cluster.peers import Peer, until

pytestmark = pytest.mark.slow

PEERS = ClusterOptions(peers=("a", "b", "c"))


async def stopped(peer: Peer) -> None:
    await peer.__aexit__(None, None, None)


@pytest.mark.asyncio
async def test_replacement_node_joins_even_if_it_restarts_while_catching_up(
    nats: NatsProcess, tmp_path: Path, cluster_id: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ADR 6: a node that lost its disk rejoins without an operator, even if the leader changes in the meantime."""
    peers = {node_id: Peer(nats.url, tmp_path / "1", node_id, cluster_id, PEERS) for node_id in "abc"}
    for peer in peers.values():
        await peer.__aenter__()
    await until(lambda: any(peer.leads for peer in peers.values()))
    await until(lambda: all(peer.members == ("a", "b", "c") for peer in peers.values()))
    leader = next(peer for peer in peers.values() if peer.leads)
    lost, other = [peer for peer in peers.values() if peer is not leader]
    await stopped(lost)  # and its disk is gone
    has_caught_up = admission.Admission._has_caught_up
    monkeypatch.setattr(admission.Admission, "_has_caught_up", lambda *_: False)  # it is still catching up ...
    empty = Peer(nats.url, tmp_path / "2", lost.node_id, cluster_id, PEERS)
    await empty.__aenter__()
    await until(lambda: empty.raft.last_applied >= 2)
    assert empty.raft.configuration.find(lost.node_id) != empty.raft.member
    await stopped(empty)  # ... when it is killed
    member = empty.raft.member
    # the leader changes, or forgets the silent learner after a minute
    await stopped(leader)
    again = Peer(nats.url, tmp_path / "1", leader.node_id, cluster_id, PEERS)
    await again.__aenter__()
    await until(lambda: other.leads or again.leads)
    monkeypatch.setattr(admission.Admission, "_has_caught_up", has_caught_up)
    back = Peer(nats.url, tmp_path / "2", lost.node_id, cluster_id, PEERS)
    await back.__aenter__()
    try:
        assert back.raft.member == member
        await until(lambda: back.raft.configuration.find(lost.node_id) == member)
    finally:
        for peer in (back, again, other):
            await stopped(peer)


@pytest.mark.spec("O402")
@pytest.mark.asyncio
async def test_bootstrap_flag_founds_no_second_cluster_during_an_election(
    nats: NatsProcess, tmp_path: Path, cluster_id: str
) -> None:
    """The node has lost its disk, and restarts with --cluster_bootstrap while the cluster has no leader."""
    first = Peer(nats.url, tmp_path / "1", "a", cluster_id, ClusterOptions(bootstrap=True))
    await first.__aenter__()
    await until(lambda: first.leads)
    others = [Peer(nats.url, tmp_path / "1", node_id, cluster_id, ClusterOptions()) for node_id in "bc"]
    for peer in others:
        await peer.__aenter__()
    await until(lambda: all(peer.members == ("a", "b", "c") for peer in others))
    assert first.leads
    genesis = first.raft.configuration.genesis
    await stopped(first)  # killed, and its disk is gone; its supervisor starts it at once
    again = Peer(nats.url, tmp_path / "2", "a", cluster_id, ClusterOptions(bootstrap=True))
    await again.__aenter__()
    try:
        await until(lambda: again.raft.configuration is not None)
        await until(lambda: any(peer.leads for peer in others))
        assert again.raft.configuration.genesis == genesis
    finally:
        for peer in (again, *others):
            await stopped(peer)


@pytest.mark.spec("O432")
@pytest.mark.asyncio
async def test_node_that_is_removed_while_it_joins_stops_sending_join_requests(
    nats: NatsProcess,
    tmp_path: Path,
    cluster_id: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Only the current leader remembers the removal.

    If the node kept asking, the next leader would admit it again.
    """
    monkeypatch.setattr(admission.Admission, "_has_caught_up", lambda *_: False)  # it never finishes catching up
    monkeypatch.setattr(bootstrap, "ACCEPTED_WAIT_S", 0.01)
    waits: list[float] = []
    wait = bootstrap.Bootstrap._wait

    async def counted(self: bootstrap.Bootstrap, timeout_s: float) -> None:
        waits.append(timeout_s)
        await wait(self, timeout_s)

    monkeypatch.setattr(bootstrap.Bootstrap, "_wait", counted)
    async with (
        Peer(nats.url, tmp_path, "a", cluster_id, ClusterOptions(bootstrap=True)) as leader,
    ):
        await until(lambda: leader.leads)
        async with Peer(nats.url, tmp_path, "b", cluster_id, ClusterOptions()) as joiner:
            await until(lambda: joiner.members)
            leader.raft.remove_node("b", lambda _error: None)
            await until(lambda: admission.REMOVED in caplog.text)
            waits.clear()
            await until(lambda: len(waits) >= 3)
            assert caplog.text.count(admission.REMOVED) == 1
