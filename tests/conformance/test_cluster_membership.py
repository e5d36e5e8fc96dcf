"""Nodes join and leave a running cluster, by themselves or at an operator's request (O402, O403, O430-O434).

The tests that begin with a single node have their own clusters. The others share one, and each of them leaves a, b and
c as its running members.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager

import pytest
import pytest_asyncio

from raft.messages import AppendEntries
from raft.peers.frame import FrameKind, decode_frame
from raft.peers.links import HELLO_S, SILENCE_S
from raft.peers.wire import decode
from server.cluster.cluster_pb2 import JoinRequest
from tests.conformance.cluster_steps import publish_again, read_all, wait_said
from tests.conformance.hostile import payloads
from tests.conformance.steps import Clients, listen, publish_numbered, until
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.agreement import all_follow, leader_of
from tests.support.network.raw_nats import NatsMessage
from tests.support.servers.three_nodes import NO_QUORUM, ClusterNode, ThreeNodes, bad_lines

pytestmark = pytest.mark.slow

CLUSTER_ID = "grown"
ADD, REMOVE, JOIN = (f"_STAN.raft.{CLUSTER_ID}.{name}" for name in ("node.add", "node.remove", "join"))
OK = b"+OK"

CHANGE_S = 20.0
"""Deadline for one change of the members, seconds."""

REMOVAL = ("this node was removed from its cluster", "this node is not a member of its cluster", NO_QUORUM)
"""The warnings that removing a node provokes."""


@contextmanager
def bootstrapped() -> Iterator[ThreeNodes]:
    """Run a cluster whose only member is a, and check its logs at the end."""
    options = ("-mc", "0", "-cluster_allow_add_remove_node")
    with ThreeNodes((), cluster_id=CLUSTER_ID, options=options, peers=False, is_patient=True) as cluster:
        cluster.make("a", extra=("-cluster_bootstrap",)).spawn()
        cluster.wait_leader()
        yield cluster
        assert bad_lines(cluster.nodes.values()) == []


def grow(cluster: ThreeNodes) -> None:
    """Start the empty nodes b and c, and wait until all nodes know that they have joined."""
    for node_id in ("b", "c"):
        cluster.make(node_id).spawn()
        cluster["a"].wait_for_log(f'node "{node_id}" has caught up and becomes a member')
    for node in cluster.nodes.values():
        node.wait_for_log("configuration members=a, b, c")


@pytest.fixture
def own_cluster() -> Iterator[ThreeNodes]:
    with bootstrapped() as cluster:
        yield cluster


@pytest_asyncio.fixture
async def own_client(own_cluster: ThreeNodes) -> AsyncIterator[RawClient]:
    async with Clients(own_cluster.url) as clients:
        yield await clients.connect(cluster_id=CLUSTER_ID)


@pytest.fixture(scope="module")
def nodes() -> Iterator[ThreeNodes]:
    """The shared cluster, which has grown from one node to three."""
    with bootstrapped() as cluster:
        grow(cluster)
        yield cluster
        assert {node.node_id for node in cluster.running} == {"a", "b", "c"}


@pytest_asyncio.fixture
async def client(nodes: ThreeNodes) -> AsyncIterator[RawClient]:
    """A client of the shared cluster, once that has recovered from the previous test."""
    await leader_of(nodes)
    async with Clients(nodes.url) as clients:
        connected = await clients.connect(cluster_id=CLUSTER_ID)
        await all_follow(nodes, connected.nats)
        yield connected


async def change(client: RawClient, subject: str, node_id: str) -> bytes:
    """Send a membership request and return the response."""
    return (await client.nats.request(subject, node_id.encode(), timeout_s=CHANGE_S)).data


async def needs_both(
    nodes: ThreeNodes, client: RawClient, away: ClusterNode, needed: ClusterNode, channel: str
) -> None:
    """With one of three cluster members down, check that an ack proves that `needed` counts towards the quorum."""
    await asyncio.to_thread(away.kill)
    await publish_again(client, channel, b"needs %s" % needed.node_id.encode())
    away.spawn()


@pytest.mark.spec("O402", "O431")
@pytest.mark.asyncio
@pytest.mark.may_log("Error adding node", "Error removing node")
async def test_single_node_refuses_to_remove_itself_or_add_an_absent_node(own_client: RawClient) -> None:
    await publish_numbered(own_client, "kept", 10)
    assert await change(own_client, REMOVE, "a") == b'-ERR removing node "a": it is the only node of the cluster'
    refused = await change(own_client, ADD, "absent")
    assert refused.startswith(b'-ERR adding node "absent": '), refused
    assert await change(own_client, REMOVE, "absent") == OK
    assert await change(own_client, ADD, "a") == OK
    await publish_numbered(own_client, "kept", 10, first=11)


@pytest.mark.spec("O402", "O403")
@pytest.mark.asyncio
@pytest.mark.may_log(NO_QUORUM)
async def test_empty_nodes_join_and_receive_the_messages(own_cluster: ThreeNodes, own_client: RawClient) -> None:
    await publish_numbered(own_client, "kept", 20)
    subscription = await own_client.subscribe("kept", durable_name="d")
    await asyncio.to_thread(grow, own_cluster)
    first = own_cluster["a"]
    assert await leader_of(own_cluster) is first
    await publish_numbered(own_client, "kept", 1, first=21)
    await asyncio.to_thread(first.kill)
    assert await leader_of(own_cluster, other_than=first) is not first
    await publish_again(own_client, "kept", b"22")
    await subscription.wait_until(lambda: subscription.received[-1].data == b"22")
    stored = await read_all(own_client, "kept", b"22")
    assert list(dict.fromkeys(one.data for one in stored)) == [b"%d" % number for number in range(1, 23)]
    first.spawn()  # its --cluster_bootstrap is now ignored (O404)
    await all_follow(own_cluster, own_client.nats)
    assert first.is_running


@pytest.mark.spec("O431", "O432")
@pytest.mark.asyncio
@pytest.mark.may_log("Error adding node")
async def test_invalid_ids_are_refused_and_redundant_changes_succeed(nodes: ThreeNodes, client: RawClient) -> None:
    for wrong in ("", "two words", "a.*", "a/b", "join", "node.add", "x" * 300):
        assert await change(client, ADD, wrong) == f'-ERR adding node "{wrong}": invalid node ID'.encode()
    for node_id in ("a", "b", "c"):
        assert await change(client, ADD, node_id) == OK
    for unknown in ("unknown", "", "two words"):
        assert await change(client, REMOVE, unknown) == OK
    client.nats.publish(ADD, b"b")  # without a reply subject
    await client.nats.flush()
    await publish_numbered(client, "answers", 3)


@pytest.mark.spec("O431")
@pytest.mark.asyncio
@pytest.mark.may_log("Error adding node")
async def test_node_id_that_is_not_utf8_is_refused(nodes: ThreeNodes, client: RawClient) -> None:
    answer = (await client.nats.request(ADD, b"\xff\xfe", timeout_s=CHANGE_S)).data
    if answer == OK:  # later tests need the quorum
        await client.nats.request(REMOVE, b"\xff\xfe", timeout_s=CHANGE_S)
    assert answer.startswith(b'-ERR adding node "')
    assert answer.endswith(b'": invalid node ID')


@pytest.mark.spec("O432", "O433")
@pytest.mark.asyncio
@pytest.mark.may_log(*REMOVAL)
async def test_removed_follower_gets_no_entries_until_it_is_added_again(nodes: ThreeNodes, client: RawClient) -> None:
    leader = await leader_of(nodes)
    removed, other = await asyncio.to_thread(nodes.followers)
    mark = removed.mark()
    assert await change(client, REMOVE, removed.node_id) == OK
    await asyncio.to_thread(leader.wait_for_log, f'Removed node "{removed.node_id}"')
    frames: list[NatsMessage] = []
    for node_id in nodes.nodes:
        client.nats.subscribe(f"_STAN.raft.{CLUSTER_ID}.{node_id}", frames.append)
    await until_frames(client, frames, other, 20)
    frames.clear()
    await publish_numbered(client, "without", 50)
    await until_frames(client, frames, other, 20)
    assert removed.is_running
    assert bad_lines([removed]) == []
    assert [one for one in frames if is_append(one, removed)] == []
    assert [one for one in frames if is_append(one, other)] != []
    await asyncio.to_thread(other.kill)  # one of two members, so the quorum is lost
    other.spawn()
    await publish_again(client, "without", b"51")
    assert await change(client, ADD, removed.node_id) == OK
    await asyncio.to_thread(removed.wait_for_log, "configuration members=a, b, c", since=mark)
    await needs_both(nodes, client, other, removed, "without")
    stored = await read_all(client, "without", b"needs %s" % removed.node_id.encode())
    assert [one.data for one in stored][:51] == [b"%d" % number for number in range(1, 52)]


def is_append(message: NatsMessage, target: ClusterNode) -> bool:
    """Whether the frame carries entries or a leader heartbeat for `target`."""
    frame = decode_frame(message.data)
    is_data = frame.header.kind is FrameKind.DATA and frame.header.fragment_count == 1
    return frame.header.destination == target.node_id and is_data and isinstance(decode(frame.body), AppendEntries)


async def until_frames(client: RawClient, frames: list[NatsMessage], target: ClusterNode, count: int) -> None:
    """Wait until the given number of frames was sent to the node. Cluster traffic serves as a clock."""

    async def are_there() -> bool:
        await client.nats.flush()
        return sum(one.subject.endswith(f".{target.node_id}") for one in frames) >= count

    await until(are_there, f"{count} frames to {target.node_id}")


@pytest.mark.spec("O404", "O433")
@pytest.mark.asyncio
@pytest.mark.may_log(*REMOVAL)
async def test_removed_node_that_restarts_does_not_disrupt_the_cluster(nodes: ThreeNodes, client: RawClient) -> None:
    removed = (await asyncio.to_thread(nodes.followers))[0]
    assert await change(client, REMOVE, removed.node_id) == OK
    await asyncio.to_thread(removed.kill)
    await publish_numbered(client, "meanwhile", 20)
    leader = await leader_of(nodes)
    term = leader.leads_in
    removed.spawn()
    await asyncio.to_thread(removed.wait_for_log, "Store location")
    await publish_numbered(client, "meanwhile", 20, first=21)
    mark = removed.mark()
    assert await change(client, ADD, removed.node_id) == OK
    await asyncio.to_thread(removed.wait_for_log, "configuration members=a, b, c", since=mark)
    assert (await leader_of(nodes)).leads_in == term
    other = next(node for node in nodes.nodes.values() if node not in (leader, removed))
    await needs_both(nodes, client, other, removed, "meanwhile")


@pytest.mark.spec("O433")
@pytest.mark.asyncio
@pytest.mark.may_log(*REMOVAL)
async def test_leader_that_removes_itself_exits_and_can_rejoin(nodes: ThreeNodes, client: RawClient) -> None:
    leader = await leader_of(nodes)
    subscription = await client.subscribe("self", durable_name="d")
    await publish_numbered(client, "self", 10)
    assert await change(client, REMOVE, leader.node_id) == OK
    assert await asyncio.to_thread(leader.wait_end) == 0
    assert any("Shutting down." in line for line in leader.lines)
    successor = await leader_of(nodes, other_than=leader)
    mark = successor.mark()
    await publish_again(client, "self", b"11")
    await subscription.wait_until(lambda: subscription.received[-1].data == b"11")
    assert await change(client, ADD, leader.node_id) == OK
    leader.spawn()
    await asyncio.to_thread(successor.wait_for_log, f'node "{leader.node_id}" has caught up', since=mark)
    other = next(node for node in await asyncio.to_thread(nodes.followers) if node is not leader)
    await needs_both(nodes, client, other, leader, "self")
    assert len(await read_all(client, "self", b"needs %s" % leader.node_id.encode())) >= 12


@pytest.mark.spec("O430", "O432", "O434")
@pytest.mark.asyncio
@pytest.mark.may_log(*REMOVAL)
async def test_node_added_before_it_starts_joins_later_and_can_be_removed(nodes: ThreeNodes, client: RawClient) -> None:
    """Removal is idempotent, so two concurrent requests to remove the node both succeed."""
    assert await change(client, ADD, "late") == OK
    await publish_numbered(client, "late", 10)
    late = nodes.make("late")
    late.spawn()
    await wait_said(nodes, 'node "late" has caught up and becomes a member')
    await asyncio.to_thread(late.wait_for_log, "configuration members=a, b, c, late")  # it stops asking to join
    answers = await asyncio.gather(*(change(client, REMOVE, node_id) for node_id in ("late", "none", "late")))
    assert answers == [OK, OK, OK]
    await asyncio.to_thread(late.stop)
    del nodes.nodes["late"]
    await publish_numbered(client, "late", 10, first=11)


@pytest.mark.spec("O431", "O434")
@pytest.mark.asyncio
@pytest.mark.may_log(NO_QUORUM, "Error removing node")
async def test_removal_that_would_lose_the_quorum_is_refused(nodes: ThreeNodes, client: RawClient) -> None:
    down, needed = await asyncio.to_thread(nodes.followers)
    leader = await leader_of(nodes)
    frames: list[NatsMessage] = []
    client.nats.subscribe(f"_STAN.raft.{CLUSTER_ID}.{leader.node_id}", frames.append)
    await asyncio.to_thread(down.kill)
    frames.clear()
    await publish_numbered(client, "majority", 5)

    async def is_noticed() -> bool:
        await client.nats.flush()
        hellos = [one for one in frames if decode_frame(one.data).header.kind is FrameKind.HELLO]
        count = sum(decode_frame(one.data).header.source.node_id == needed.node_id for one in hellos)
        return count * HELLO_S > SILENCE_S + 1

    await until(is_noticed, "so many hellos that silence is noticed")
    answer = await change(client, REMOVE, needed.node_id)
    assert answer.startswith(f'-ERR removing node "{needed.node_id}": '.encode()), answer
    await publish_numbered(client, "majority", 5, first=6)
    down.spawn()
    await publish_again(client, "majority", b"11")


@pytest.mark.spec("O441")
@pytest.mark.asyncio
@pytest.mark.may_log("refused a malformed or incompatible join request")
async def test_invalid_join_requests_are_logged_and_ignored(nodes: ThreeNodes, client: RawClient) -> None:
    leader = await leader_of(nodes)
    term = leader.leads_in
    good = JoinRequest(version=1, node_id="foreign", incarnation="0" * 32, feature_level=7)
    foreign = [
        b"",
        b'{"ID":"foreign","Addr":"foreign","Inbox":"_INBOX.1"}',
        JoinRequest(version=2, node_id="foreign", incarnation="0" * 32).SerializeToString(),
        JoinRequest(version=1, node_id="foreign", incarnation="xyz").SerializeToString(),
        JoinRequest(version=1, node_id="", incarnation="0" * 32).SerializeToString(),
        JoinRequest(version=1, node_id="node.add", incarnation="0" * 32).SerializeToString(),
        JoinRequest(version=1, node_id="*", incarnation="0" * 32).SerializeToString(),
        JoinRequest(version=1, node_id="x" * 300, incarnation="0" * 32).SerializeToString(),
    ]
    foreign += [spoilt for spoilt in payloads(good.SerializeToString(), seed=1) if not is_acceptable(spoilt)]
    inbox = client.nats.new_inbox()
    answers = listen(client.nats, inbox)
    for payload in foreign:
        client.nats.publish(JOIN, payload, reply=inbox)
    await publish_numbered(client, "foreign", 10)
    assert (await client.ping()).error == ""
    await asyncio.to_thread(leader.wait_for_log, "refused a malformed or incompatible join request")
    assert answers == []
    assert leader.leads_in == term


def is_acceptable(payload: bytes) -> bool:
    """Whether a corrupted request is nevertheless a valid request from some node."""
    try:
        request = JoinRequest.FromString(payload)
    except Exception:  # noqa: BLE001  any decoding error
        return False
    digits = set(request.incarnation) <= set("0123456789abcdef")
    return request.version == 1 and len(request.incarnation) == 32 and digits and request.node_id.isprintable()


@pytest.mark.spec("O403")
@pytest.mark.asyncio
@pytest.mark.may_log(
    NO_QUORUM,
    "join with a new journal: a node with that ID is still running",
    "two processes appear to use node ID",
    "another running node uses this node's ID",
    "the cluster refused this node's join request: another running node has the id",
    "failed to join Raft group",
)
async def test_second_process_with_the_id_of_a_running_node_is_rejected(nodes: ThreeNodes, client: RawClient) -> None:
    named, other = await asyncio.to_thread(nodes.followers)
    second = nodes.make(named.node_id, name="second")
    second.spawn()
    assert await asyncio.to_thread(second.wait_end) == 1
    assert f"failed to join Raft group {CLUSTER_ID}" in second.lines[-1]
    assert bad_lines([second]) == []
    del nodes.nodes["second"]
    await wait_said(nodes, "join with a new journal: a node with that ID is still running")
    await publish_again(client, "named", b"1")
    await needs_both(nodes, client, other, named, "named")
