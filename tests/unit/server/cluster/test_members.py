"""Membership requests to the leader of a one-node cluster (O403, O430-O432, O441)."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from server.cluster.cluster_pb2 import JoinRequest, JoinResponse
from server.cluster.members import peers_reply
from server.config.models.cluster import ClusterOptions, is_node_id
from tests.support.clocks.moved_loop import MovedLoop
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import NoRespondersError, RawNats
from tests.unit.raft.nodes import Nodes
from tests.unit.server.cluster.peers import DEADLINE_S, Peer, until

INCARNATION = "0" * 32


@pytest_asyncio.fixture
async def raw(nats: NatsProcess) -> AsyncIterator[RawNats]:
    """Yield a plain NATS connection."""
    async with await RawNats.connect(nats.url) as connected:
        yield connected


@pytest_asyncio.fixture
async def leader(nats: NatsProcess, tmp_path: Path, cluster_id: str, raw: RawNats) -> AsyncIterator[Peer]:
    """Yield the leader of a one-node cluster that allows adding and removing nodes."""
    options = ClusterOptions(bootstrap=True, allow_add_remove_node=True)
    async with Peer(nats.url, tmp_path, "a", cluster_id, options) as peer:
        await until(lambda: peer.leads)
        await until_heard(raw, f"_STAN.raft.{cluster_id}.node.remove")
        yield peer


async def until_heard(raw: RawNats, subject: str) -> None:
    """Wait until NATS has a subscriber for node removal requests on that subject."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            try:
                await raw.request(subject, b"unknown")
            except NoRespondersError:
                continue
            return


ANSWERS = (
    ("add", b"a", b"+OK"),
    ("remove", b"unknown", b"+OK"),
    ("remove", b"", b"+OK"),
    ("add", b"", b'-ERR adding node "": invalid node ID'),
    ("add", b"a b", b'-ERR adding node "a b": invalid node ID'),
    ("add", b"*", b'-ERR adding node "*": invalid node ID'),
    ("add", b"join", b'-ERR adding node "join": invalid node ID'),
    ("add", b'say "x"', b'-ERR adding node "say \\"x\\"": invalid node ID'),
    ("remove", b"a", b'-ERR removing node "a": it is the only node of the cluster'),
    ("transfer", b"a", b"+OK"),
    ("transfer", b"", b'-ERR transferring leadership to node "": no other member can be reached'),
    ("transfer", b"x", b'-ERR transferring leadership to node "x": it is no member of the cluster'),
)


@pytest.mark.spec("O431", "O432")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_add_and_remove_requests_get_the_exact_replies(leader: Peer, raw: RawNats, cluster_id: str) -> None:
    for verb, payload, answer in ANSWERS:
        assert (await raw.request(f"_STAN.raft.{cluster_id}.node.{verb}", payload)).data == answer, payload
    assert leader.members == ("a",)


@pytest.mark.spec("O431")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_node_id_that_is_not_utf8_is_invalid(leader: Peer, raw: RawNats, cluster_id: str) -> None:
    answer = (await raw.request(f"_STAN.raft.{cluster_id}.node.add", b"\xff")).data
    assert answer.endswith(b": invalid node ID")


@pytest.mark.spec("O403")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_join_is_accepted_but_the_node_is_not_a_member_until_it_responds(
    leader: Peer, raw: RawNats, cluster_id: str
) -> None:
    request = JoinRequest(version=1, node_id="new", incarnation=INCARNATION, feature_level=7)
    answer = await raw.request(f"_STAN.raft.{cluster_id}.join", request.SerializeToString())
    assert JoinResponse.FromString(answer.data) == JoinResponse(leader_id="a")
    assert leader.members == ("a",)


@pytest.mark.spec("O403")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_join_with_the_id_of_a_running_node_is_refused(leader: Peer, raw: RawNats, cluster_id: str) -> None:
    request = JoinRequest(version=1, node_id="a", incarnation=INCARNATION, feature_level=7)
    answer = await raw.request(f"_STAN.raft.{cluster_id}.join", request.SerializeToString())
    assert JoinResponse.FromString(answer.data).error == 'another running node has the id "a"'


@pytest.mark.spec("O694")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_join_is_refused_if_the_node_lacks_the_minimum_feature_level(
    leader: Peer, raw: RawNats, cluster_id: str
) -> None:
    assert leader.data is not None
    assert leader.data.store.state.used_level == 0
    for level, error in (
        (6, "the cluster needs feature level 7, which this node's release lacks: upgrade it"),
        (7, ""),
    ):
        request = JoinRequest(version=1, node_id="new", incarnation=INCARNATION, feature_level=level)
        answer = await raw.request(f"_STAN.raft.{cluster_id}.join", request.SerializeToString())
        assert JoinResponse.FromString(answer.data).error == error


FOREIGN = (
    b"",
    b'{"ID":"x"}',
    b"\xff" * 20,
    JoinRequest(version=0, node_id="x", incarnation=INCARNATION).SerializeToString(),
    JoinRequest(version=2, node_id="x", incarnation=INCARNATION).SerializeToString(),
    JoinRequest(version=1, node_id="", incarnation=INCARNATION).SerializeToString(),
    JoinRequest(version=1, node_id="x").SerializeToString(),
    JoinRequest(version=1, node_id="x", incarnation="f" * 31).SerializeToString(),
    JoinRequest(version=1, node_id="x", incarnation="G" * 32).SerializeToString(),
    JoinRequest(version=1, node_id="bootstrap", incarnation=INCARNATION).SerializeToString(),
    JoinRequest(version=1, node_id="x y", incarnation=INCARNATION).SerializeToString(),
)


@pytest.mark.spec("O441")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_malformed_join_request_is_logged_and_not_answered(
    leader: Peer, raw: RawNats, cluster_id: str, caplog: pytest.LogCaptureFixture
) -> None:
    answers: list[bytes] = []
    raw.subscribe("x.answers", lambda message: answers.append(message.data))
    for payload in FOREIGN:
        raw.publish(f"_STAN.raft.{cluster_id}.join", payload, reply="x.answers")
    assert (await raw.request(f"_STAN.raft.{cluster_id}.node.remove", b"unknown")).data == b"+OK"
    assert caplog.text.count("refused a malformed or incompatible join request") == len(FOREIGN)
    assert answers == []
    assert leader.members == ("a",)


@pytest.mark.spec("O430")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_membership_requests_need_the_option_and_a_leader(
    nats: NatsProcess, tmp_path: Path, cluster_id: str, raw: RawNats
) -> None:
    prefix = f"_STAN.raft.{cluster_id}."
    async with Peer(nats.url, tmp_path, "a", cluster_id, ClusterOptions(bootstrap=True)) as peer:
        await until(lambda: peer.leads)
        for name in ("node.add", "node.remove", "node.transfer"):
            with pytest.raises(NoRespondersError):
                await raw.request(prefix + name, b"x")
        answer = json.loads((await raw.request(prefix + "node.peers", b"")).data)
        members = [{"node_id": "a", "state": "leader", "lag": 0}]
        assert answer == {"leader": "a", "term": 1, "members": members, "refuses_changes": True}
    waits = Peer(
        nats.url, tmp_path, "b", f"{cluster_id}-new", ClusterOptions(peers=("b", "c"), allow_add_remove_node=True)
    )
    async with waits, asyncio.timeout(20):
        for name in ("node.add", "node.remove", "node.transfer", "node.peers", "join"):
            with pytest.raises(NoRespondersError):
                await raw.request(f"_STAN.raft.{cluster_id}-new.{name}", b"x")


def test_peers_reply_gives_the_state_and_lag_of_each_member() -> None:
    nodes = Nodes(MovedLoop(), "abc")
    leader = nodes.leader()
    nodes.move(1)
    away, near = (machine.me.node_id for machine in nodes.followers(leader))
    nodes.cut(away)
    nodes.move(3)
    leader.propose("x")
    nodes.move(1)
    answer = json.loads(peers_reply(leader.me.node_id, leader.node.statistics()))
    assert (answer["leader"], answer["term"]) == (leader.me.node_id, leader.node.term)
    members = {member["node_id"]: (member["state"], member["lag"]) for member in answer["members"]}
    assert list(members) == ["a", "b", "c"]
    assert members == {leader.me.node_id: ("leader", 0), near: ("follower", 0), away: ("unreachable", 1)}


def test_peers_reply_lists_a_learner_as_joining() -> None:
    nodes = Nodes(MovedLoop(), "ab", of="a")
    leader = nodes.leader()
    nodes["b"].node.set_hello_targets(["a"])
    nodes.move(1)
    leader.node._replica.set_learners([nodes["b"].me])
    answer = json.loads(peers_reply("a", leader.node.statistics()))
    assert answer["members"][1] == {"node_id": "b", "state": "joining", "lag": None}


@pytest.mark.parametrize("text", ["a", "node-1", "node_1", "a.b", "Ж", "x" * 255])
def test_valid_node_ids_are_accepted(text: str) -> None:
    assert is_node_id(text)


@pytest.mark.spec("O431")
@pytest.mark.parametrize(
    "text",
    ["", " ", "a b", "a*", "*", ">", "a.>", "a..b", ".a", "a.", "a/b", "x" * 256, "join", "node.add", "\ud800", "a\n"],
)
def test_invalid_node_ids_are_refused(text: str) -> None:
    """A node ID must be usable in a NATS subject and as a directory name, and must not be reserved."""
    assert not is_node_id(text)
