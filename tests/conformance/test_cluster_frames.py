"""Frames on the nodes' subjects that do not come from the cluster are logged and dropped without harm (O441).

Clients are served normally meanwhile: the leader does not step down, and every publish is acked.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
import pytest_asyncio

from raft.membership import Member
from raft.peers.frame import Frame, FrameKind, Header, NodeInfo, decode_frame, derive_key, encode_frame, encode_info
from tests.conformance.cluster_steps import Publisher, read_all, wait_said
from tests.conformance.hostile import payloads
from tests.conformance.steps import Clients
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.agreement import all_follow, leader_of
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import NatsMessage
from tests.support.servers.three_nodes import ThreeNodes, bad_lines

pytestmark = pytest.mark.slow

PLAIN, SEALED = "plain", "sealed"
SECRET, OTHER_SECRET = b"a secret of this cluster only", b"another secret"
MAX_PAYLOAD = 4 * 1024 * 1024
LARGE_BYTES = 2 * 1024 * 1024
MAC_BYTES = 32


@pytest.fixture(scope="module")
def nats() -> Iterator[NatsProcess]:
    """A NATS server that accepts large frames."""
    with NatsProcess(configuration=f"max_payload: {MAX_PAYLOAD}") as process:
        yield process


@pytest.fixture(scope="module")
def secret_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The secret of the sealed cluster."""
    file = tmp_path_factory.mktemp("secret") / "secret"
    file.write_bytes(SECRET)
    file.chmod(0o600)
    return file


def run(nats: NatsProcess, cluster_id: str, *options: str) -> Iterator[ThreeNodes]:
    """Run a cluster whose nodes must stay up, with healthy logs at the end."""
    with ThreeNodes(nats=nats, cluster_id=cluster_id, options=("-mc", "0", *options), is_patient=True) as running:
        yield running
        assert len(running.running) == 3
        assert bad_lines(running.nodes.values()) == []


@pytest.fixture(scope="module")
def plain(nats: NatsProcess) -> Iterator[ThreeNodes]:
    """A cluster without a secret."""
    yield from run(nats, PLAIN)


@pytest.fixture(scope="module")
def sealed(nats: NatsProcess, secret_file: Path) -> Iterator[ThreeNodes]:
    """A cluster with a secret."""
    yield from run(nats, SEALED, "-cluster_secret_file", str(secret_file))


@pytest_asyncio.fixture
async def clients(nats: NatsProcess) -> AsyncIterator[Clients]:
    async with Clients(nats.url) as connected:
        yield connected


def subject(cluster_id: str, node_id: str) -> str:
    """Return the subject on which a node receives frames."""
    return f"_STAN.raft.{cluster_id}.{node_id}"


async def attack(nodes: ThreeNodes, clients: Clients, frames: Callable[[str], list[bytes]]) -> None:
    """Send each node its frames under client load, and check that the leader stays and no acked message is lost."""
    client = await clients.connect(cluster_id=nodes.cluster_id)
    enemy = await clients.nats()
    leader = await all_follow(nodes, client.nats) if nodes.cluster_id == PLAIN else await leader_of(nodes)
    term = leader.leads_in
    async with Publisher(client, "attacked") as publisher:
        for node_id in nodes.nodes:
            for frame in frames(node_id):
                enemy.publish(subject(nodes.cluster_id, node_id), frame)
            await enemy.flush()
            await publisher.wait_more(10)
    acked = publisher.acked
    stored = {message.data for message in await read_all(client, "attacked", acked[-1])}
    assert set(acked) <= stored
    assert leader.leads_in == term
    assert len(nodes.running) == 3
    await client.close()


async def recorded(nodes: ThreeNodes, clients: Clients, count: int) -> list[bytes]:
    """Return frames that the nodes sent to one another while a client published."""
    client: RawClient = await clients.connect(cluster_id=nodes.cluster_id)
    frames: list[NatsMessage] = []
    for node_id in nodes.nodes:
        client.nats.subscribe(subject(nodes.cluster_id, node_id), frames.append)
    async with Publisher(client, "recorded") as publisher, asyncio.timeout(30):
        while len(frames) < count:
            await publisher.wait_more(5)
    return [frame.data for frame in frames]


def spoilt(frame: bytes, seed: int) -> list[bytes]:
    """Corrupt frames by truncating them, flipping bits and appending bytes."""
    return [*payloads(frame, seed), frame + b"\x00", frame + frame]


@pytest.mark.spec("O441")
@pytest.mark.asyncio
@pytest.mark.may_log("reason=", "two processes appear to use node ID")
async def test_malformed_and_oversized_frames_are_dropped(plain: ThreeNodes, clients: Clients) -> None:
    frames = await recorded(plain, clients, 60)
    chance = random.Random(1)
    by_kind = {decode_frame(frame).header.kind: frame for frame in frames}
    garbage = [b"", b"\x00", chance.randbytes(LARGE_BYTES), b"\xff\xff" + bytes(LARGE_BYTES)]
    garbage += [b'{"ID":"x","Addr":"x","Inbox":"_INBOX.x"}']  # what nodes of the original send
    for frame in by_kind.values():
        garbage += spoilt(frame, seed=2)
        garbage.append(frame + bytes(LARGE_BYTES))
    await attack(plain, clients, lambda _: garbage)
    await wait_said(plain, "reason=malformed")


@pytest.mark.spec("O441")
@pytest.mark.asyncio
@pytest.mark.may_log("reason=", "two processes appear to use node ID")
async def test_replayed_and_reordered_frames_do_no_harm(plain: ThreeNodes, clients: Clients) -> None:
    frames = await recorded(plain, clients, 200)
    mixed = random.Random(3).sample(frames, len(frames))
    await attack(plain, clients, lambda _: [*frames, *mixed])


@pytest.mark.spec("O412", "O441")
@pytest.mark.asyncio
@pytest.mark.may_log("reason=", "two processes appear to use node ID")
async def test_frames_of_another_cluster_with_the_same_node_ids_are_rejected(
    plain: ThreeNodes, sealed: ThreeNodes, clients: Clients
) -> None:
    theirs = await recorded(sealed, clients, 60)
    ours = await recorded(plain, clients, 60)
    await attack(plain, clients, lambda _: [*theirs, *(frame[:-MAC_BYTES] for frame in theirs)])
    await attack(sealed, clients, lambda _: ours)
    await wait_said(plain, "reason=malformed")
    await wait_said(sealed, "reason=unauthenticated")


@pytest.mark.spec("O441")
@pytest.mark.asyncio
@pytest.mark.may_log("reason=")
async def test_frames_signed_with_another_secret_are_rejected(sealed: ThreeNodes, clients: Clients) -> None:

    def frames(node_id: str) -> list[bytes]:
        hello = as_frame(Member("a", "0" * 32), node_id, sequence=1)
        keys = (derive_key(OTHER_SECRET, SEALED), derive_key(SECRET, "other"), None)
        return [b"".join(encode_frame(hello.header, [hello.body], key)) for key in keys]

    await attack(sealed, clients, frames)
    await wait_said(sealed, "reason=unauthenticated")


@pytest.mark.spec("O441")
@pytest.mark.asyncio
@pytest.mark.may_log("reason=")
async def test_announcements_from_hundreds_of_fake_nodes_cause_no_election_or_message_loss(
    plain: ThreeNodes, clients: Clients
) -> None:
    """The cluster has no shared secret, so it cannot reject the announcements as unauthenticated."""

    def frames(node_id: str) -> list[bytes]:
        members = [Member(f"invented{number}", f"{number:032x}") for number in range(500)]
        hellos = [as_frame(member, node_id, sequence=1) for member in members]
        return [b"".join(encode_frame(hello.header, [hello.body], None)) for hello in hellos]

    await attack(plain, clients, frames)


@pytest.mark.spec("O441")
@pytest.mark.asyncio
@pytest.mark.may_log("reason=", "two processes appear to use node ID")
async def test_hello_with_a_members_id_but_another_incarnation_does_no_harm(
    plain: ThreeNodes, clients: Clients
) -> None:

    def frames(node_id: str) -> list[bytes]:
        names = [name for name in plain.nodes if name != node_id]
        hellos = [as_frame(Member(name, "f" * 32), node_id, sequence=1) for name in names]
        return [b"".join(encode_frame(hello.header, [hello.body], None)) for hello in hellos]

    await attack(plain, clients, frames)


def as_frame(source: Member, destination: str, *, sequence: int) -> Frame:
    """Build a hello frame, with a late session, from a node that claims never to have been in a cluster."""
    header = Header(
        kind=FrameKind.HELLO,
        source=source,
        source_session=(1 << 63) - 1,
        destination=destination,
        destination_session=0,
        sequence=sequence,
    )
    return Frame(header, encode_info(NodeInfo(is_fresh=True, release="1", feature_level=7)))
