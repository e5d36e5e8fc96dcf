"""A rolling upgrade and downgrade of a cluster, while a client library publishes, subscribes and acknowledges."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import lmdb
import pytest

from server.protocol.dead_letter import DeadLetter
from server.version import COMMIT, VERSION
from store.entries.operations import FEATURE_LEVEL
from store.lmdb import layout, records
from store.lmdb.environment import read_meta
from tests.conformance.cluster_steps import publish_again, read_all
from tests.releases.streams import DEADLINE_S, RETRIED, numbered, publish_to_stream, pull, read_stream, request
from tests.support.clients.builds import PROGRAMS, python_client
from tests.support.clients.failovers import loaded
from tests.support.clients.raw_client import RawClient
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.cluster.agreement import all_follow, end_alike
from tests.support.commands.admin_process import Done, in_process
from tests.support.monitoring.pages import wait_page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import free_port
from tests.support.network.raw_nats import RawNats
from tests.support.servers.cluster_groups import command, group_of
from tests.support.servers.releases import (
    NEWEST_LEVEL,
    NEWEST_VERSION,
    Release,
    admin_of,
    assert_refuses_store,
    former,
    levels,
)
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.servers.three_nodes import PATIENT, ClusterNode, ThreeNodes, bad_lines

__all__ = ["former"]  # a fixture

ALLOWED = ("no majority confirms this leader", "cannot be reached for", "Options without effect")


OURS = Release(COMMIT)


def start(nodes: ThreeNodes, node: ClusterNode, release: Release) -> None:
    """Start a node and wait until it participates. A node that is running is shut down first."""
    assert node.stop() in (None, SIGTERM_STATUS)
    node.fork_host = release.host
    node.spawn()
    node.wait_for_log(f"Git commit: [{release.commit}]")
    nodes.wait_until(node.is_ready, f"{node.node_id} is ready")


def await_service(client: ClientWorker) -> None:
    """Wait until a new publish is acked. The publish is retried, because there may be no leader yet."""
    while client.publish("beside", "x"):
        pass


def let_lead(nodes: ThreeNodes, chosen: ClusterNode, client: ClientWorker) -> ClusterNode:
    """Make a follower the leader. The previous leader is stopped and returned."""
    leader = nodes.wait_leader()
    (other,) = (node for node in nodes.nodes.values() if node not in (leader, chosen))
    other.kill()
    await_service(client)  # `leader` and `chosen` confirm it; so `other`, which has missed it, cannot be elected
    assert leader.stop() == SIGTERM_STATUS
    other.spawn()
    nodes.wait_until(lambda: nodes.find_leader() is chosen, f"{chosen.node_id} leads")
    await_service(client)
    return leader


def roll(nodes: ThreeNodes, release: Release, client: ClientWorker) -> None:
    """Restart all nodes with `release`, so that the first restarted node becomes the leader of the last one."""
    first, last = nodes.followers()
    start(nodes, first, release)
    start(nodes, let_lead(nodes, first, client), release)
    start(nodes, last, release)


def await_problems(node: ClusterNode, *kinds: str) -> None:
    url = f"{node.monitoring_url}/streaming/statusz"
    wait_page(url, lambda status: tuple(one["kind"] for one in status["problems"]) == kinds, timeout_s=60)


@pytest.mark.spec("O690", "O693")
def test_rolling_upgrade_and_downgrade_lose_no_message(former: Release, tmp_path: Path) -> None:
    """Order is preserved, and duplicates are marked as redelivered.

    A downgrade is possible as long as the Raft log has no operation that only the new release knows, and this load
    creates none.
    """
    nodes = ThreeNodes()
    for node in nodes.nodes.values():
        node.fork_host, node.monitoring_port = former.host, free_port()
    with nodes:
        with loaded(PROGRAMS["python"](), nodes, "orders") as client:
            roll(nodes, OURS, client)
            nodes.wait_until(lambda: levels(nodes.wait_leader())[0] == FEATURE_LEVEL, "the level is in effect")
            roll(nodes, former, client)
        asyncio.run(end_alike(nodes, tmp_path))
        assert bad_lines(nodes.nodes.values(), allowed=ALLOWED) == []


def set_used_level(directory: Path, level: int) -> None:
    """Rewrite the format record of a closed store, as if it had used this feature level."""
    version, _ = records.decode_version(read_meta(directory, layout.FORMAT_KEY))
    record = records.seal(layout.FORMAT_KEY, records.encode_version(version, level))
    with lmdb.open(str(directory), max_dbs=len(layout.DATABASES)) as store, store.begin(write=True) as transaction:
        transaction.put(layout.FORMAT_KEY, record, db=store.open_db(layout.META, transaction))


def test_last_release_refuses_a_store_that_has_used_a_newer_feature_level(former: Release, tmp_path: Path) -> None:
    with ServerProcess(directory=tmp_path) as server:
        server.stop()
        set_used_level(tmp_path / "store", NEWEST_LEVEL + 1)
        assert_refuses_store(former, server)


async def bury(nodes: ThreeNodes, *letters: DeadLetter) -> None:
    """Store dead letters as a leader with `dead_letters` does."""
    async with await RawClient.connect(nodes.url, "grave", cluster_id=nodes.cluster_id) as grave:
        for letter in letters:
            await grave.publish("dead", b"poison", reply=letter.encode())


@pytest.mark.spec("O582-O585", "O591", "O592", "O695")
def test_followers_of_the_last_release_apply_admin_changes_from_an_upgraded_leader(
    former: Release, tmp_path: Path
) -> None:
    """After a purge, a delete and other `stan-admin` commands, all stores are equal."""
    nodes = ThreeNodes()
    for node in nodes.nodes.values():
        node.fork_host, node.monitoring_port = former.host, free_port()
    with nodes, ClientWorker(python_client(), "steady") as steady:
        steady.connect(nodes.url, "steady", nodes.cluster_id)
        with ClientWorker(python_client(), "app") as client:
            client.connect(nodes.url, "app", nodes.cluster_id)
            publish_all(client, "orders", "1", "2", "3", "4", "5")
            for group in ("-", "g", "h"):
                client.subscribe(group, "orders", "first", durable="d", group=group)
                client.wait_messages(group, 5)
            client.call("closed", "close")
        ours = nodes.followers()[0]
        ours.options += ("-allow_data_requests",)
        start(nodes, ours, OURS)
        start(nodes, let_lead(nodes, ours, steady), former)
        is_alike = (NEWEST_VERSION, NEWEST_LEVEL) == (VERSION, FEATURE_LEVEL)
        problems = () if is_alike else ("version", "version")
        await_problems(ours, *problems)
        for node in nodes.nodes.values():
            for admin in (in_process, partial(admin_of, former)):
                shown = admin("status", "--monitor", node.monitoring_url)
                assert shown.status == 0, shown
        assert levels(ours) == (NEWEST_LEVEL, 0)
        asyncio.run(bury(nodes, DeadLetter("orders", 1, "d"), DeadLetter("new", 2, "d")))
        for change in (
            ("messages", "copy", "orders", "copies"),
            ("dead-letters", "replay", "dead"),
            ("channels", "purge", "orders", "--to-seq", "2", "--yes"),
            ("durables", "reset", "orders", "d", "--client", "app", "--to", "4", "--yes"),
            ("durables", "reset", "orders", "d:g", "--to", "first", "--yes"),
            ("durables", "rm", "orders", "d:h", "--yes"),
            ("channels", "purge", "orders", "--to-seq", "2", "--yes"),  # commits an entry that changes nothing
            ("clients", "close", "steady", "--yes"),
            ("channels", "delete", "beside", "--yes"),
        ):
            done = in_process(*change, "--server", nodes.url, "--cluster", nodes.cluster_id)
            assert done.status == 0, done
        asyncio.run(end_alike(nodes, tmp_path))
        assert bad_lines(nodes.nodes.values(), allowed=ALLOWED) == []


def test_channel_moves_both_ways_between_cluster_groups_of_different_releases(former: Release, tmp_path: Path) -> None:
    """Each release is the donor once, and its `stan-admin` moves the channel to the other release."""
    with NatsProcess() as nats:
        eu, us = group_of(nats, tmp_path, "eu", ("orders",)), group_of(nats, tmp_path, "us", ("stock",))
        for node in eu.nodes.values():
            node.monitoring_port = free_port()
        for node in us.nodes.values():
            node.fork_host = former.host
        with eu, us, ClientWorker(python_client(), "app") as client:
            client.connect(nats.url, "app", eu.cluster_id)
            client.subscribe("all", "orders", "first", durable="d")
            publish_all(client, "orders", "before")

            for group, admin in (("us", in_process), ("eu", partial(admin_of, former))):
                moved = command(nats.url, "orders", to=group, run=admin)
                assert moved.status == 0, moved
                publish_all(client, "orders", group)

            client.subscribe("replay", "orders", "first")
            assert data_of(client.wait_messages("replay", 3)) == ["before", "us", "eu"]
            assert data_of(client.wait_messages("all", 3)) == ["before", "us", "eu"]

            # The moves have stored nothing that prevents a rollback.
            start(eu, eu.followers()[0], former)


BRIDGE = 'jetstream { mirror: ["orders.>"], source: ["feed=events"] }'
PAUSE_S = 0.005
"""The pause between the messages of `BridgeLoad`, which leaves the nodes most of the CPU."""


class BridgeLoad:
    """Publishes numbered messages to the mirrored channel `orders.eu`, and to `events`, the source of `feed`."""

    def __init__(self, client: RawClient) -> None:
        self.client = client
        self.counts = {"orders.eu": 0, "events": 0}
        """The number of acked messages on each side."""

    @asynccontextmanager
    async def running(self, leader: ClusterNode) -> AsyncIterator[None]:
        """Publish during the block, and until `leader` has copied further messages in both directions."""
        is_over = asyncio.Event()
        publishers = asyncio.gather(*(self._publish(name, is_over) for name in self.counts))
        try:
            yield
            orders, events = (count + 20 for count in self.counts.values())
            await read_stream(self.client.nats, "orders-eu", numbered(orders))
            url = f"{leader.monitoring_url}/streaming/channelsz?channel=feed"
            await asyncio.to_thread(wait_page, url, lambda feed: feed["last_seq"] >= events, timeout_s=DEADLINE_S)
        finally:
            is_over.set()
            await publishers

    async def _publish(self, name: str, is_over: asyncio.Event) -> None:
        while not is_over.is_set():
            data = numbered(self.counts[name] + 1)
            if name == "events":
                await publish_to_stream(self.client.nats, name, data)
            else:
                await publish_again(self.client, name, data)
            self.counts[name] += 1
            await asyncio.sleep(PAUSE_S)


async def jetstream_command(release: Release, nodes: ThreeNodes, *words: str) -> Any:
    """Run a `stan-admin jetstream` command of an earlier release, and return its JSON output."""
    address = ("--server", nodes.url, "--cluster", nodes.cluster_id)
    done = await asyncio.to_thread(admin_of, release, "jetstream", *words, *address, "--json")
    return done.document


async def check_move_durable(
    release: Release, nodes: ThreeNodes, nats: RawNats, unacked: list[tuple[int, bytes]]
) -> None:
    """Move the durable `billing` to a consumer, which must begin with the `unacked` messages, and move it back."""
    move = ("move-durable", "orders.eu", "billing", "--yes")
    await jetstream_command(release, nodes, *move)
    assert await pull(nats, "orders-eu.billing", unacked[-1][1]) == unacked
    assert (await our_move(nodes, "--back", "--dry-run")).document["moved_consumer"] == "billing"

    assert (await jetstream_command(release, nodes, *move, "--back"))["next"] == unacked[0][0]
    assert "moved_consumer" not in (await our_move(nodes, "--back", "--dry-run")).document


async def our_move(nodes: ThreeNodes, *options: str) -> Done:
    """Run this release's `move-durable` for the durable `billing`."""
    words = ("jetstream", "move-durable", "orders.eu", "billing", *options, "--yes", "--json")
    return await asyncio.to_thread(in_process, *words, "--server", nodes.url, "--cluster", nodes.cluster_id)


async def upgrade_bridge(nodes: ThreeNodes, former: Release, load: BridgeLoad) -> None:
    """Let each release lead in turn, roll a node back, and finish the upgrade."""

    async def lead(node: ClusterNode) -> None:
        await all_follow(nodes, load.client.nats)
        words = ("cluster", "transfer", node.node_id, "--yes", "--server", nodes.url, "--cluster", nodes.cluster_id)
        async with load.running(node):
            done = await asyncio.to_thread(in_process, *words)
            assert done.status == 0, done

    last, (first, second) = nodes.wait_leader(), nodes.followers()
    await asyncio.to_thread(start, nodes, first, OURS)
    await lead(first)
    await publish_again(load.client, "orders.new", b"first")
    await wait_logged(first, 'Created stream "orders-new"')
    await lead(last)
    await publish_again(load.client, "orders.new", b"second")
    await read_stream(load.client.nats, "orders-new", b"second")
    await asyncio.to_thread(start, nodes, second, OURS)
    await lead(second)
    await asyncio.to_thread(start, nodes, first, former)
    await lead(first)
    await asyncio.to_thread(start, nodes, last, OURS)
    await lead(last)
    async with load.running(last):
        await asyncio.to_thread(start, nodes, first, OURS)
    await lead(first)


async def wait_logged(node: ClusterNode, text: str) -> None:
    """Wait for a line in the node's log, without blocking the client."""
    await asyncio.to_thread(node.wait_for_log, text, timeout_s=DEADLINE_S)


@pytest.mark.asyncio
@pytest.mark.timeout(400)
async def test_jetstream_mirror_and_source_copy_each_message_once_during_a_rolling_upgrade(
    former: Release, tmp_path: Path
) -> None:
    """Nodes of both releases lead in turn, and one node is temporarily downgraded.

    At the end, the last release's `stan-admin` is used to inspect the copies.
    """
    conf = tmp_path / "bridge.conf"
    conf.write_text(f"streaming {{ allow_data_requests: true, {BRIDGE}, {PATIENT} }}")
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}" }}') as nats:
        async with await RawNats.connect(nats.url) as application:
            await request(application, "STREAM.CREATE.events", name="events", subjects=["events"])
        nodes = ThreeNodes(nats=nats, options=("-sc", str(conf), "-cluster_allow_add_remove_node"))
        for node in nodes.nodes.values():
            node.fork_host, node.monitoring_port = former.host, free_port()
        with nodes:
            async with await RawClient.connect(nats.url, "app", cluster_id=nodes.cluster_id) as client:
                billing = await client.subscribe("orders.eu", durable_name="billing", max_in_flight=2, auto_ack=False)
                load = BridgeLoad(client)
                async with load.running(nodes.wait_leader()):
                    await billing.wait_count(2)
                    billing.ack(1)
                    await billing.wait_until(lambda: 3 in billing.sequences)
                    assert (await client.close_subscription(billing)).error == ""
                await upgrade_bridge(nodes, former, load)

                await publish_to_stream(client.nats, "events", b"last")
                feed = [one.data for one in await read_all(client, "feed", b"last")]
                assert feed == [*map(numbered, range(1, load.counts["events"] + 1)), b"last"]
                assert (await client.publish("orders.eu", b"last")).error == ""
                orders = [(one.sequence, one.data) for one in await read_all(client, "orders.eu", b"last")]
                assert await read_stream(client.nats, "orders-eu", b"last") == orders
                assert await read_stream(client.nats, "orders-new", b"second") == [
                    (one.sequence, one.data) for one in await read_all(client, "orders.new", b"second")
                ]

                status = await jetstream_command(former, nodes, "status")
                assert {one["channel"] for one in status} == {"feed", "orders.eu", "orders.new"}
                verified = await jetstream_command(former, nodes, "verify", "orders.eu")
                assert (verified["equal"], verified["differences"]) == (len(orders), [])
                await check_move_durable(former, nodes, client.nats, unacked=orders[1:3])
            assert bad_lines(nodes.nodes.values(), allowed=(*ALLOWED, *RETRIED)) == []
