"""Cluster formation, recovery after nodes stop, and rejection of another node's data (O402-O426).

Few trailing log entries are kept here, so a node that returns late or empty is restored from a snapshot.
"""

import asyncio
import shutil
from collections.abc import AsyncIterator, Iterator
from itertools import permutations

import pytest
import pytest_asyncio

from server.protocol import stan_pb2 as pb
from tests.conformance.cluster_steps import make_lead, nobody_answers, publish_again, read_all
from tests.conformance.steps import Clients, publish_numbered
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.agreement import all_follow, leader_of
from tests.support.effort import sized
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import NoRespondersError
from tests.support.servers.server_process import READY_TEXT, SIGTERM_STATUS
from tests.support.servers.three_nodes import CLUSTER_ID, NO_QUORUM, NODE_IDS, ClusterNode, ThreeNodes, bad_lines

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def nats() -> Iterator[NatsProcess]:
    """One NATS server for all clusters of this module (O414)."""
    with NatsProcess() as process:
        yield process


@pytest.fixture(scope="module")
def nodes(nats: NatsProcess) -> Iterator[ThreeNodes]:
    """A cluster that the tests leave with all nodes running."""
    with ThreeNodes(nats=nats, options=("-mc", "0", "-cluster_trailing_logs", "0")) as running:
        yield running
        assert len(running.running) == 3
        assert bad_lines(running.nodes.values()) == []


@pytest_asyncio.fixture
async def client(nodes: ThreeNodes) -> AsyncIterator[RawClient]:
    """A client of the cluster. All nodes have finished starting, so a test may stop any of them."""
    await leader_of(nodes)
    async with Clients(nodes.url) as clients:
        client = await clients.connect(cluster_id=CLUSTER_ID)
        await all_follow(nodes, client.nats)
        yield client
        await leader_of(nodes)


@pytest.mark.spec("O406", "O416-O418", "O423", "O424")
@pytest.mark.asyncio
async def test_nodes_log_their_settings_and_only_the_leader_logs_readiness(
    nodes: ThreeNodes, client: RawClient, channel: str
) -> None:
    await publish_numbered(client, channel, 1)
    leader = await leader_of(nodes)
    await asyncio.to_thread(leader.wait_for_log, READY_TEXT)
    for node in nodes.nodes.values():
        assert (READY_TEXT in node.log) == (node is leader)
        others = [node_id for node_id in NODE_IDS if node_id != node.node_id]
        assert [line.rpartition(": ")[2] for line in node.lines if "] STREAM: peer " in line] == [
            f'"{node_id}"' for node_id in others
        ]
        assert "Message store is RAFT_FILE" in node.log
        assert "Cluster sync: true" in node.log
        assert f"Cluster Node ID : {node.node_id}" in node.log
        assert any((node.log_path / CLUSTER_ID).iterdir())
    promotion = [line.partition("STREAM: ")[2].partition(" term=")[0] for line in leader.lines if "promotion" in line]
    assert promotion == [
        "server became leader, performing leader promotion actions",
        "finished leader promotion actions",
    ]


@pytest.mark.spec("O430")
@pytest.mark.asyncio
async def test_no_membership_requests_without_the_option(nodes: ThreeNodes, client: RawClient) -> None:
    for verb in ("add", "remove"):
        with pytest.raises(NoRespondersError):
            await client.nats.request(f"_STAN.raft.{CLUSTER_ID}.node.{verb}", b"x")


@pytest.mark.spec("O404", "O405")
@pytest.mark.asyncio
@pytest.mark.may_log(NO_QUORUM, "is stored, --cluster_node_id")
async def test_stored_node_id_and_peers_override_the_options(
    nodes: ThreeNodes, client: RawClient, channel: str
) -> None:
    await publish_numbered(client, channel, 1)
    node = nodes["c"]
    assert await asyncio.to_thread(node.stop) == SIGTERM_STATUS
    given = node.options
    node.options = (
        *given[: given.index("-cluster_peers")],
        "-cluster_node_id",
        "renamed",
        "-cluster_peers",
        "x,y",
        "-cluster_bootstrap",
    )
    node.spawn()
    await asyncio.to_thread(node.wait_for_log, 'node ID "c" is stored, --cluster_node_id "renamed" is ignored')
    assert "Cluster Node ID : c" in await asyncio.to_thread(node.wait_for_log, "Cluster Node ID")
    node.options = given
    if (await leader_of(nodes)) is not node:
        await make_lead(nodes, client, node, b"stored")
    assert [message.data for message in await read_all(client, channel, b"1")] == [b"1"]


@pytest.mark.spec("O413", "O424", "B399")
@pytest.mark.parametrize(
    "order", sized(routine=[NODE_IDS, NODE_IDS[::-1]], full=list(permutations(NODE_IDS))), ids="".join
)
@pytest.mark.asyncio
@pytest.mark.may_log(NO_QUORUM, "leadership transfer timed out")  # the chosen successor may have just stopped
async def test_cluster_recovers_when_nodes_restart_in_any_order(
    nodes: ThreeNodes, client: RawClient, channel: str, order: tuple[str, ...]
) -> None:
    subscription = await client.subscribe(channel, durable_name="d", auto_ack=False, ack_wait_s=1)
    await publish_numbered(client, channel, 20)
    await subscription.wait_count(20)
    for sequence in range(1, 11):
        subscription.ack(sequence)
    assert (await client.ping()).error == ""
    for node_id in order:
        if order[0] == "a":
            await asyncio.to_thread(nodes[node_id].stop)
        else:
            await asyncio.to_thread(nodes[node_id].kill)
    seen = len(subscription.received)
    for node_id in order:
        nodes[node_id].spawn()
        await asyncio.to_thread(nodes[node_id].wait_for_log, "Store location")
    await leader_of(nodes)
    assert (await publish_again(client, channel, b"21")).error == ""
    await subscription.wait_until(lambda: set(range(11, 22)) <= set(subscription.sequences[seen:]))
    again = [message for message in subscription.received[seen:] if message.sequence <= 20]
    assert all(message.redelivered for message in again)
    assert len(await read_all(client, channel, b"21")) >= 21


@pytest.mark.spec("O413", "B398")
@pytest.mark.asyncio
@pytest.mark.may_log(NO_QUORUM)
async def test_restarted_cluster_serves_only_once_it_has_a_quorum(
    nodes: ThreeNodes, client: RawClient, channel: str
) -> None:
    await publish_numbered(client, channel, 5)
    for node_id in NODE_IDS:
        await asyncio.to_thread(nodes[node_id].kill)
    nodes["b"].spawn()
    await asyncio.to_thread(nodes["b"].wait_for_log, "Store location")
    assert await nobody_answers(client, client.connect_subject, b"")
    assert READY_TEXT not in "\n".join(nodes["b"].lines)
    nodes["c"].spawn()
    await publish_again(client, channel, b"6")
    stored = [message.data for message in await read_all(client, channel, b"6")]
    assert list(dict.fromkeys(stored)) == [b"%d" % number for number in range(1, 7)]
    nodes["a"].spawn()


@pytest.mark.spec("O410", "O426")
@pytest.mark.parametrize("lost", ["store", "both"])
@pytest.mark.asyncio
@pytest.mark.may_log(
    NO_QUORUM,
    "entries between them are missing and are fetched from the leader",
    "is its volume mounted?",
    "two processes appear to use node ID",
    "join with a new journal: a node with that ID is still running",
    "the cluster refused this node's join request: another running node has the id",
)
async def test_node_that_lost_its_data_is_restored_from_a_snapshot(
    nodes: ThreeNodes, client: RawClient, channel: str, lost: str
) -> None:
    subscription = await client.subscribe(channel, durable_name="d", auto_ack=False)
    await publish_numbered(client, channel, 300)
    await subscription.wait_count(300)
    subscription.ack(2)
    node = (await asyncio.to_thread(nodes.followers))[0]
    await asyncio.to_thread(node.stop)
    if lost == "both":
        node.wipe()
    else:
        shutil.rmtree(node.directory)
    await publish_numbered(client, channel, 100, first=301)
    node.spawn()
    await asyncio.to_thread(node.wait_for_log, "done restoring from snapshot")
    if lost == "both":
        await asyncio.to_thread(
            nodes.wait_until,
            lambda: f'node "{node.node_id}" has caught up and becomes a member' in log_of(nodes),
            "member",
        )
    await make_lead(nodes, client, node, lost.encode())
    stored = await read_all(client, channel, b"400")
    assert [message.data for message in stored] == [b"%d" % number for number in range(1, 401)]
    assert (await client.ping()).error == ""
    again = await client.subscribe(channel, durable_name="d")
    assert again.error == "stan: duplicate durable registration"


@pytest.mark.spec("O426")
@pytest.mark.asyncio
@pytest.mark.may_log(NO_QUORUM)
async def test_follower_behind_the_leaders_log_is_restored_from_a_snapshot(
    nodes: ThreeNodes, client: RawClient, channel: str
) -> None:
    node = (await asyncio.to_thread(nodes.followers))[-1]
    await asyncio.to_thread(node.kill)
    for first in range(1, 501, 50):
        await publish_numbered(client, channel, 50, first=first)
    node.spawn()
    await make_lead(nodes, client, node, b"late")
    stored = await read_all(client, channel, b"500")
    assert [message.data for message in stored] == [b"%d" % number for number in range(1, 501)]


@pytest.mark.spec("O409")
@pytest.mark.asyncio
@pytest.mark.may_log(NO_QUORUM, "is its volume mounted?", 'streaming state was recovered but cluster log path "')
async def test_node_with_a_store_but_no_raft_log_refuses_to_start(
    nodes: ThreeNodes, client: RawClient, channel: str
) -> None:
    await publish_numbered(client, channel, 1)
    node = (await asyncio.to_thread(nodes.followers))[0]
    await asyncio.to_thread(node.stop)
    kept = node.log_path.rename(node.home / "kept")
    text = (
        f'[FTL] STREAM: Failed to start: streaming state was recovered but cluster log path "{node.log_path}" is empty'
    )
    for _ in range(2):
        node.spawn()
        assert await asyncio.to_thread(node.wait_end) == 1
        assert [line for line in node.lines if line.endswith(text)] != []
        shutil.rmtree(node.log_path, ignore_errors=True)
    kept.rename(node.log_path)
    node.spawn()
    await make_lead(nodes, client, node, b"put-back")


@pytest.mark.spec("O405", "O417")
@pytest.mark.parametrize("part", ["data", "log"])
@pytest.mark.asyncio
@pytest.mark.may_log(
    NO_QUORUM, "is stored, --cluster_node_id", "[FTL] STREAM: Failed to start: node ID of the journal in"
)
async def test_nodes_with_swapped_stores_or_logs_refuse_to_start(
    nodes: ThreeNodes, client: RawClient, part: str
) -> None:
    ours, theirs = await asyncio.to_thread(nodes.followers)
    for node in (ours, theirs):
        await asyncio.to_thread(node.kill)
    swap(ours, theirs, part)
    for node in (ours, theirs):
        node.spawn()
    for node in (ours, theirs):
        assert await asyncio.to_thread(node.wait_end) == 1
        (fatal,) = [line for line in node.lines if "[FTL]" in line]
        assert f"node ID of the journal in {node.log_path}" in fatal, fatal
    swap(ours, theirs, part)
    for node in (ours, theirs):
        node.spawn()
    await publish_again(client, f"swapped-{part}", b"1")


@pytest.mark.spec("O402", "O412")
@pytest.mark.asyncio
async def test_new_cluster_waits_for_all_peers_whichever_starts_first(nats: NatsProcess, nodes: ThreeNodes) -> None:
    await leader_of(nodes)
    cluster = ThreeNodes(nats=nats, cluster_id="formed")
    try:
        for node_id in ("c", "a"):
            cluster[node_id].spawn()
        for node_id in ("c", "a"):
            await asyncio.to_thread(
                cluster[node_id].wait_for_log, "waiting for all peers before forming a new cluster; missing: b"
            )
        async with Clients(nats.url) as clients:
            with pytest.raises(NoRespondersError):
                await clients.connect("me", cluster_id="formed")
            cluster["b"].spawn()
            await leader_of(cluster)
            client = await clients.connect("me", cluster_id="formed")
            await publish_numbered(client, "here", 3)
            there = await clients.connect("me", cluster_id=CLUSTER_ID)
            subscription = await there.subscribe("here", start=pb.First)
            await publish_numbered(there, "here", 1)
            assert (await subscription.next()).sequence == 1
            for node in cluster.nodes.values():
                assert "configuration members=a, b, c" in await asyncio.to_thread(node.wait_for_log, "configuration")
        assert bad_lines(cluster.nodes.values()) == []
    finally:
        await asyncio.to_thread(cluster.close)


@pytest.mark.spec("O403", "O408")
@pytest.mark.asyncio
async def test_nodes_exit_without_a_cluster_to_join_or_after_a_double_bootstrap(nats: NatsProcess) -> None:
    lonely = ThreeNodes(("x",), nats=nats, cluster_id="lonely", peers=False)
    double = ThreeNodes((), nats=nats, cluster_id="double", peers=False)
    try:
        lonely["x"].spawn()
        one = double.make("one", extra=("-cluster_bootstrap",))
        one.spawn()
        await leader_of(double)
        two = double.make("two", extra=("-cluster_bootstrap",))
        two.spawn()
        for node in (one, two):
            assert await asyncio.to_thread(node.wait_end) == 1
        for node, other in ((one, two), (two, one)):
            (server_id,) = [line.rpartition(" ")[2] for line in other.lines if "ServerID: " in line]
            text = f"[FTL] STREAM: Server {server_id} was also started with -cluster_bootstrap"
            assert [line for line in node.lines if line.endswith(text)] != []
        assert await asyncio.to_thread(lonely["x"].wait_end) == 1
        assert lonely["x"].lines[-1].endswith("[FTL] STREAM: failed to join Raft group lonely")
    finally:
        await asyncio.to_thread(lonely.close)
        await asyncio.to_thread(double.close)


def log_of(nodes: ThreeNodes) -> str:
    """Return the combined log of all nodes."""
    return "\n".join(node.log for node in nodes.nodes.values())


def swap(one: ClusterNode, other: ClusterNode, part: str) -> None:
    """Exchange the stores (`data`) or the logs (`log`) of two nodes."""
    aside = one.home / "aside"
    (one.home / part).rename(aside)
    (other.home / part).rename(one.home / part)
    aside.rename(other.home / part)
