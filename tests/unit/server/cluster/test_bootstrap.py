"""How nodes form or join a cluster, on a real NATS server (O402, O403, O406)."""

import asyncio
import logging
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from server.cluster import bootstrap
from server.cluster.bootstrap import SERVER_ID_MAX_BYTES, announce_bootstrap
from server.cluster.cluster_pb2 import JoinRequest, JoinResponse
from server.config.models.cluster import ClusterOptions
from server.errors import AnotherBootstrapError, JoinError
from store.entries.operations import FEATURE_LEVEL
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import NatsMessage, RawNats
from tests.unit.server.cluster.peers import DEADLINE_S, Peer, connected, until

QUICK_S = 0.05


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the interval between join requests."""
    monkeypatch.setattr(bootstrap, "JOIN_INTERVAL_S", QUICK_S)


@pytest.mark.spec("O402", "O406")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_peers_form_one_cluster(nats: NatsProcess, tmp_path: Path, cluster_id: str) -> None:
    """A node's peer list may be in any order, with or without its own ID."""
    async with AsyncExitStack() as stack:
        lists = {"c": ("b", "a"), "b": ("c", "b", "a"), "a": ("a", "b", "c")}
        peers = [
            await stack.enter_async_context(Peer(nats.url, tmp_path, node_id, cluster_id, ClusterOptions(peers=listed)))
            for node_id, listed in lists.items()
        ]
        await until(lambda: any(peer.leads for peer in peers))
        await until(lambda: all(peer.members == ("a", "b", "c") for peer in peers))
        configurations = {peer.raft.configuration for peer in peers}
        assert len(configurations) == 1
        assert sum(peer.leads for peer in peers) == 1


@pytest.mark.spec("O402")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_no_node_is_logged_as_unaccepted_before_the_first_election(
    nats: NatsProcess,
    tmp_path: Path,
    cluster_id: str,
    quick: None,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bootstrap, "REPORT_DELAY_S", DEADLINE_S)
    with caplog.at_level(logging.INFO):
        async with AsyncExitStack() as stack:
            options = ClusterOptions(peers=("a", "b", "c"))
            peers = [
                await stack.enter_async_context(Peer(nats.url, tmp_path, node_id, cluster_id, options))
                for node_id in "abc"
            ]
            await until(lambda: all(peer.members == ("a", "b", "c") for peer in peers))
    assert "forming a new cluster with members a, b, c" in caplog.text
    assert "belongs to a cluster" not in caplog.text


@pytest.mark.asyncio
@pytest.mark.slow
async def test_node_with_a_different_peer_list_is_logged_and_no_cluster_forms(
    nats: NatsProcess,
    tmp_path: Path,
    cluster_id: str,
    quick: None,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bootstrap, "REPORT_DELAY_S", QUICK_S)
    node_a = Peer(nats.url, tmp_path, "a", cluster_id, ClusterOptions(peers=("a", "b")))
    other = Peer(nats.url, tmp_path, "b", cluster_id, ClusterOptions(peers=("a", "b", "c")))
    with caplog.at_level(logging.ERROR):
        async with node_a, other:
            text = 'node "b" was started with different --cluster_peers than this node: cannot form a cluster'
            await until(lambda: text in caplog.text)
            assert node_a.raft.is_new
            assert other.raft.is_new
    caplog.clear()  # expected


@pytest.mark.spec("O402", "O403")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_one_node_bootstraps_and_the_others_join_it(
    nats: NatsProcess, tmp_path: Path, cluster_id: str, quick: None
) -> None:
    async with AsyncExitStack() as stack:
        first = Peer(nats.url, tmp_path, "a", cluster_id, ClusterOptions(bootstrap=True))
        await stack.enter_async_context(first)
        await until(lambda: first.leads)
        assert first.members == ("a",)
        joiner = Peer(nats.url, tmp_path, "b", cluster_id, ClusterOptions())
        await stack.enter_async_context(joiner)
        await until(lambda: first.members == joiner.members == ("a", "b"))
        assert not joiner.leads
        assert not joiner.fatal.done()
        late = Peer(nats.url, tmp_path, "c", cluster_id, ClusterOptions(peers=("x", "c")))
        await stack.enter_async_context(late)
        assert late.raft.is_new  # it waits for x


@pytest.mark.spec("O403")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_join_fails_after_all_tries_if_no_leader_accepts_it(
    nats: NatsProcess, tmp_path: Path, cluster_id: str, quick: None
) -> None:
    async with await RawNats.connect(nats.url) as raw:
        requests: list[JoinRequest] = []
        raw.subscribe(
            f"_STAN.raft.{cluster_id}.join", lambda message: requests.append(JoinRequest.FromString(message.data))
        )
        await raw.flush()
        async with Peer(nats.url, tmp_path, "a", cluster_id, ClusterOptions()) as peer, asyncio.timeout(DEADLINE_S):
            error = await peer.fatal
            assert isinstance(error, JoinError)
            assert str(error) == f"failed to join Raft group {cluster_id}"
            assert peer.raft.is_new
            wanted = JoinRequest(version=1, node_id="a", incarnation=peer.raft.member.incarnation)
            wanted.feature_level = FEATURE_LEVEL
        await raw.flush()
        assert len(requests) == bootstrap.JOIN_TRIES
        assert all(request == wanted for request in requests)


@pytest.mark.spec("O403", "O441")
@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (b"\xff\xff", "ignoring a malformed reply to the join request: size=2"),
        (
            JoinResponse(error="not today").SerializeToString(),
            "the cluster refused this node's join request: not today",
        ),
    ],
    ids=["garbage", "refusal"],
)
@pytest.mark.asyncio
@pytest.mark.slow
async def test_join_reply_that_is_not_an_acceptance_is_logged_and_ignored(
    nats: NatsProcess,
    tmp_path: Path,
    cluster_id: str,
    quick: None,
    caplog: pytest.LogCaptureFixture,
    answer: bytes,
    text: str,
) -> None:
    async with await RawNats.connect(nats.url) as raw:

        def refuse(message: NatsMessage) -> None:
            raw.publish(message.reply, answer)

        raw.subscribe(f"_STAN.raft.{cluster_id}.join", refuse)
        await raw.flush()
        async with Peer(nats.url, tmp_path, "a", cluster_id, ClusterOptions()) as peer, asyncio.timeout(DEADLINE_S):
            assert isinstance(await peer.fatal, JoinError)
    assert text in caplog.text


@pytest.mark.spec("O623")
@pytest.mark.asyncio
@pytest.mark.slow
async def test_smallest_accepted_max_payload_elects_a_leader(tmp_path: Path, cluster_id: str) -> None:
    options = ClusterOptions(peers=("a", "b"))
    with NatsProcess(configuration="max_payload: 1444") as nats:
        async with (
            Peer(nats.url, tmp_path, "a", cluster_id, options) as a,
            Peer(nats.url, tmp_path, "b", cluster_id, options) as b,
        ):
            await until(lambda: a.leads or b.leads)


@pytest.mark.spec("O408")
@pytest.mark.asyncio
async def test_two_bootstrapping_servers_both_exit_and_name_each_other(nats: NatsProcess, cluster_id: str) -> None:
    errors: dict[str, list[BaseException]] = {}
    async with AsyncExitStack() as stack:
        for server_id, cluster in (("ONE", cluster_id), ("OTHER", f"{cluster_id}-other"), ("TWO", cluster_id)):
            connection = await stack.enter_async_context(connected(nats.url, cluster, server_id))
            told = errors.setdefault(server_id, [])
            probe = announce_bootstrap(connection, server_id, told.append)
            stack.callback(probe.stop)
        await until(lambda: errors["ONE"] and errors["TWO"])
    assert all(isinstance(error, AnotherBootstrapError) for error in (*errors["ONE"], *errors["TWO"]))
    assert {str(error) for error in errors["ONE"]} == {"Server TWO was also started with -cluster_bootstrap"}
    assert {str(error) for error in errors["TWO"]} == {"Server ONE was also started with -cluster_bootstrap"}
    assert errors["OTHER"] == []


@pytest.mark.asyncio
async def test_own_and_invalid_bootstrap_announcements_are_ignored(nats: NatsProcess, cluster_id: str) -> None:
    errors: list[BaseException] = []
    heard: list[bytes] = []
    async with connected(nats.url, cluster_id, "a") as a:
        a.listen(a.subjects.bootstrap, lambda payload, _reply: heard.append(payload))
        probe = announce_bootstrap(a, "ME", errors.append)
        foreign = [b"", b"two words", b"\xff\xfe", b"{}", b"-" * (SERVER_ID_MAX_BYTES + 1)]
        for payload in foreign:
            a.publish(a.subjects.bootstrap, payload)
        await until(lambda: heard.count(b"ME") == 2)
        probe.stop()
        probe.stop()
    assert [payload for payload in heard if payload != b"ME"] == foreign
    assert errors == []
