"""How --cluster_bootstrap looks for an existing cluster when NATS reports no missing responders (O620)."""

import logging
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from raft.membership import GENESIS_BYTES, Member
from raft.peers import links
from raft.peers.frame import FrameKind, Header, NodeInfo, encode_frame, encode_info
from server.cluster import bootstrap
from server.cluster.bootstrap_survey import OWN_HELLOS, BootstrapSurvey
from server.config.models.cluster import ClusterOptions
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.unit.server.cluster.peers import Peer, until

pytestmark = pytest.mark.slow

ME = Member("a", "a" * 32)
OTHER = Member("b.example", "b" * 32)
MEMBER = NodeInfo(genesis=b"g" * GENESIS_BYTES)
FRESH = NodeInfo(is_fresh=True)
BOOTSTRAP = ClusterOptions(bootstrap=True)
WAITING = "a cluster exists and has no leader yet"


def hello(source: Member, info: NodeInfo, *, session: int = 1, key: bytes | None = None) -> bytes:
    """The hello that a node sends to its own subject."""
    header = Header(
        kind=FrameKind.HELLO,
        source=source,
        source_session=session,
        destination=source.node_id,
        destination_session=0,
        sequence=1,
    )
    return b"".join(encode_frame(header, [encode_info(info)], key))


def hellos_until_complete(survey: BootstrapSurvey, session: int = 1) -> int:
    count = 0
    while not survey.is_complete:
        survey.overhear(hello(ME, FRESH, session=session))
        count += 1
    return count


def test_new_nodes_and_other_messages_are_not_members() -> None:
    survey = BootstrapSurvey(ME)
    for payload in (b"", b"SERVERID", b"\xff" * 100, hello(OTHER, FRESH)):
        assert survey.overhear(payload) is None
        survey.confirm(payload)
    assert hellos_until_complete(survey) == OWN_HELLOS
    assert not survey.has_members


@pytest.mark.parametrize("key", [None, b"another secret"])
@pytest.mark.parametrize("source", [OTHER, Member(ME.node_id, "c" * 32)])
def test_member_counts_on_its_exact_subject(source: Member, key: bytes | None) -> None:
    survey = BootstrapSurvey(ME)
    assert survey.overhear(hello(source, MEMBER, key=key)) == source.node_id
    assert not survey.has_members
    survey.confirm(hello(source, MEMBER, key=key))
    assert (survey.is_complete, survey.has_members) == (True, True)


def test_member_of_another_cluster_group_extends_the_survey_once() -> None:
    survey = BootstrapSurvey(ME)
    survey.overhear(hello(ME, FRESH))
    assert survey.overhear(hello(OTHER, MEMBER)) == OTHER.node_id
    survey.overhear(hello(ME, FRESH))
    assert survey.overhear(hello(OTHER, MEMBER)) is None
    assert hellos_until_complete(survey) == OWN_HELLOS - 1
    assert not survey.has_members


def test_reconnect_restarts_the_survey() -> None:
    survey = BootstrapSurvey(ME)
    for _ in range(OWN_HELLOS - 1):
        survey.overhear(hello(ME, FRESH))
    assert hellos_until_complete(survey, session=2) == OWN_HELLOS


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    """Shortens the intervals of join requests and hellos."""
    monkeypatch.setattr(bootstrap, "JOIN_INTERVAL_S", 0.1)
    monkeypatch.setattr(links, "HELLO_S", 0.02)
    caplog.set_level(logging.INFO)


@pytest.fixture(scope="module")
def old_nats() -> Iterator[NatsProcess]:
    """Yield a NATS server that does not report missing responders, like those before version 2.2."""
    with NatsProcess(configuration="no_header_support: true") as process:
        yield process


@pytest.mark.spec("O620")
@pytest.mark.parametrize("subject", [">", "_STAN.raft.>", "_STAN.raft.*.*"])
@pytest.mark.parametrize("reply", [None, b"", b'{"stream":"all","seq":1}'], ids=["silent", "empty", "json"])
@pytest.mark.asyncio
async def test_cluster_forms_despite_a_wildcard_subscriber(
    nats: NatsProcess, tmp_path: Path, cluster_id: str, subject: str, reply: bytes | None
) -> None:
    """A subscriber to all subjects must not be taken for an existing cluster, even if it replies."""
    async with await RawNats.connect(nats.url) as raw:
        raw.subscribe(
            subject, lambda request: raw.publish(request.reply, reply) if request.reply and reply is not None else None
        )
        await raw.flush()
        async with Peer(nats.url, tmp_path, "a", cluster_id, BOOTSTRAP) as peer:
            await until(lambda: peer.members == ("a",))


@pytest.mark.spec("O620")
@pytest.mark.asyncio
async def test_cluster_forms_on_an_old_nats_server_despite_another_cluster_with_the_same_subject_prefix(
    old_nats: NatsProcess, tmp_path: Path, cluster_id: str
) -> None:
    url = old_nats.url
    async with Peer(url, tmp_path, "b", f"{cluster_id}.group.g", BOOTSTRAP) as other:
        await until(lambda: other.members == ("b",))
        async with Peer(url, tmp_path, "a", cluster_id, BOOTSTRAP) as peer:
            await until(lambda: peer.members == ("a",))


@pytest.mark.spec("O620")
@pytest.mark.asyncio
async def test_bootstrap_waits_for_an_existing_cluster_that_has_no_quorum(
    old_nats: NatsProcess, tmp_path: Path, cluster_id: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A new node that finds even one cluster member forms no second cluster, and joins after an election."""
    url, pair = old_nats.url, ClusterOptions(peers=("b.example", "c.example"))
    async with AsyncExitStack() as stack:
        async with (
            Peer(url, tmp_path, "b.example", cluster_id, pair) as b,
            Peer(url, tmp_path, "c.example", cluster_id, pair) as c,
        ):
            await until(lambda: b.members == c.members == pair.peers and (b.leads or c.leads))
        await stack.enter_async_context(Peer(url, tmp_path, "b.example", cluster_id, pair))
        new = await stack.enter_async_context(Peer(url, tmp_path, "a", cluster_id, BOOTSTRAP))
        await until(lambda: caplog.text.count(WAITING) >= 3 or not new.raft.is_new)
        assert new.raft.is_new
        await stack.enter_async_context(Peer(url, tmp_path, "c.example", cluster_id, pair))
        await until(lambda: new.members == ("a", *pair.peers))


@pytest.mark.spec("O620")
@pytest.mark.asyncio
async def test_bootstrap_forms_no_new_cluster_while_a_member_of_an_existing_one_is_stalled(
    nats: NatsProcess, tmp_path: Path, cluster_id: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A stalled member announces nothing, but NATS still has its subscription to the join subject."""
    async with await RawNats.connect(nats.url) as raw:
        raw.subscribe(f"_STAN.raft.{cluster_id}.join", lambda _message: None)
        await raw.flush()
        async with Peer(nats.url, tmp_path, "a", cluster_id, BOOTSTRAP) as peer:
            await until(lambda: caplog.text.count(WAITING) >= 3 or not peer.raft.is_new)
            assert peer.raft.is_new
