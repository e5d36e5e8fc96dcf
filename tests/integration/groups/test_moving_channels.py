"""Channels move to another cluster group while clients use them (O476)."""

import asyncio
import json
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.support.checkers.history import History, Outcome, check
from tests.support.clients.builds import c_client
from tests.support.clients.load import Worker, id_of, read_channel
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.clients.worker import ClientWorker, data_of, every_library, publish_all
from tests.support.commands.admin_process import stan_admin
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.cluster_groups import CLUSTER_ID, command, group_of, more_publishes, move
from tests.support.servers.three_nodes import NO_QUORUM, PATIENT, ThreeNodes, bad_lines

GROUPS = {"eu": ("orders.>",), "us": ("stock",)}


@pytest.fixture(scope="module")
def groups(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, ThreeNodes]]:
    """Run two cluster groups on one NATS server."""
    folder = tmp_path_factory.mktemp("groups")
    with ExitStack() as running:
        nats = running.enter_context(NatsProcess())
        found = {
            name: running.enter_context(group_of(nats, folder, name, channels, PATIENT))
            for name, channels in GROUPS.items()
        }
        yield found
        for group in found.values():
            assert bad_lines(group.nodes.values()) == []


@pytest.mark.spec("O476")
def test_moving_a_channel_there_and_back_is_invisible_to_clients(groups: dict[str, ThreeNodes], names: str) -> None:
    url = groups["eu"].url
    with every_library(url, CLUSTER_ID, names) as clients:
        channels = {f"orders.{client.label}": client for client in clients}
        for channel, client in channels.items():
            client.subscribe("all", channel, "new", durable="d")
        for count, (data, to) in enumerate((("one", "us"), ("two", "eu"), ("three", "")), 1):
            for channel, client in channels.items():
                publish_all(client, channel, data)
                client.wait_messages("all", count)
            if to:
                move(url, *channels, to=to)
        for client in clients:
            assert data_of(client.messages("all")) == ["one", "two", "three"], client.label


@pytest.mark.spec("O660")
@pytest.mark.asyncio
async def test_dry_run_moves_nothing_and_refuses_an_invalid_cluster_group(groups: dict[str, ThreeNodes]) -> None:
    url, channel = groups["eu"].url, "orders.dry"
    async with await RawClient.connect(url, "dry", cluster_id=CLUSTER_ID) as client:
        await client.publish(channel, b"x")
    for to, effect in (
        ("us", f'Moving channel "{channel}" to group "us" transfers 1 message, 0 subscriptions, and'),
        ("eu", f'Group "eu" keeps channel "{channel}"'),
    ):
        done = await asyncio.to_thread(command, url, channel, "--dry-run", to=to)
        assert done.out.startswith(effect), done
    refused = await asyncio.to_thread(command, url, channel, "--dry-run", to="e u")
    assert (refused.status, refused.out) == (1, "")


def seen_once(subscriptions: Sequence[RawSubscription]) -> list[str]:
    """Return the combined messages of the subscriptions. An unflagged duplicate fails the test."""
    unflagged = [
        (one.sequence, id_of(one.data)) for each in subscriptions for one in each.received if not one.redelivered
    ]
    assert len(set(unflagged)) == len(unflagged)
    return [unique_id for _, unique_id in sorted(unflagged)]


@pytest.mark.spec("O476", "R1-R5")
@pytest.mark.asyncio
async def test_publishers_and_subscribers_continue_during_a_move(groups: dict[str, ThreeNodes]) -> None:
    """While a channel moves between cluster groups, all publishes succeed and are delivered once."""
    url, channel, history = groups["eu"].url, "orders.load", History()
    async with (
        await RawClient.connect(url, "publisher", cluster_id=CLUSTER_ID) as publisher,
        await RawClient.connect(url, "reader", cluster_id=CLUSTER_ID) as reader,
    ):
        plain = await reader.subscribe(channel)
        durable = await reader.subscribe(channel, durable_name="d")
        narrow = await reader.subscribe(channel, max_in_flight=16)  # smaller than the publishers' windows
        members = [await reader.subscribe(channel, queue_group="g", durable_name="q") for _ in range(2)]
        workers = [Worker("steady", [channel], 1, history), Worker("many", [channel], 32, history)]
        tasks = [asyncio.create_task(worker.run(publisher)) for worker in workers]
        for group in ("us", "eu", "us"):
            await more_publishes(history)
            moved = await asyncio.to_thread(command, url, channel, to=group, run=stan_admin)
            assert moved.status == 0, moved
        await more_publishes(history)
        for worker in workers:
            worker.stop()
        await asyncio.gather(*tasks)
        async with asyncio.timeout(30):
            while any(worker.outstanding for worker in workers):
                await asyncio.sleep(0.1)
        read = await read_channel(reader, channel, history, "end", 1)
        assert check(history, {channel: read}) == []
        assert history.count(Outcome.OK) == len(history.publishes)
        everything = [unique_id for _, unique_id in read]
        for subscriptions in ([plain], [durable], [narrow], members):
            async with asyncio.timeout(30):
                while sum(len(one.received) for one in subscriptions) < len(everything):
                    await asyncio.sleep(0.1)
            assert seen_once(subscriptions) == everything
            assert not any(message.redelivered for one in subscriptions for message in one.received)


def test_refused_move_names_the_reason_and_leaves_the_channel_in_place(
    groups: dict[str, ThreeNodes], names: str
) -> None:
    url, channel = groups["eu"].url, f"orders.{names}"
    with ClientWorker(c_client(), names) as client:
        client.connect(url, names, CLUSTER_ID)
        publish_all(client, channel, "one")
        for name, to, error in (
            (channel, "nobody", 'group "nobody" does not answer'),
            (channel, "e.u", 'to cannot be "e.u", allowed: the name of a cluster group'),
            ("orders.none", "us", 'there is no channel "orders.none" that can be moved'),
        ):
            assert command(url, name, "--accept-settings", to=to).err == f"stan-admin: {error}\n"
        assert command(url, channel, to="eu").status == 0  # it is there
        publish_all(client, channel, "two")


@pytest.mark.asyncio
async def test_channel_move_is_not_blocked_by_a_pending_move_to_a_nonexistent_cluster_group(
    groups: dict[str, ThreeNodes], names: str
) -> None:
    """A single request starts that move. A command would repeat it, and could start it again at the new owner."""
    url, channel = groups["eu"].url, f"orders.{names}"
    async with await RawClient.connect(url, names, cluster_id=CLUSTER_ID) as client:
        await client.publish(channel, b"one")
        request = json.dumps({"channel": channel, "to": "nobody"}).encode()
        reply = await client.nats.request(f"_STAN.data.{CLUSTER_ID}.change.channels.move", request)
        assert json.loads(reply.data).get("result", {}).get("state") == "moving", reply
        await asyncio.to_thread(move, url, channel, to="us")


@pytest.mark.spec("O476")
def test_move_to_a_wrong_cluster_group_can_be_cancelled(groups: dict[str, ThreeNodes], names: str) -> None:
    eu, channel = groups["eu"], f"orders.{names}"
    with ClientWorker(c_client(), names) as client, ThreadPoolExecutor(1) as pool:
        client.connect(eu.url, names, CLUSTER_ID)
        publish_all(client, channel, "one")
        first = pool.submit(command, eu.url, channel, "--accept-settings", to="nobody", run=stan_admin)
        eu.wait_leader().wait_for_log(f'"{channel}", "to": "nobody"')
        move(eu.url, channel, to="eu")
        assert first.result().err == "stan-admin: the move was cancelled\n"
        move(eu.url, channel, to="us")


@pytest.mark.spec("O476")
@pytest.mark.may_log(NO_QUORUM)
def test_node_that_missed_a_move_can_start(groups: dict[str, ThreeNodes], names: str) -> None:
    """A node that was down while a channel moved to another cluster group restarts, and no message is lost."""
    eu, channel = groups["eu"], f"orders.{names}"
    with ClientWorker(c_client(), names) as client:
        client.connect(eu.url, names, CLUSTER_ID)
        publish_all(client, channel, "one")
        leader = eu.wait_leader()
        away = next(node for node in eu.nodes.values() if node is not leader)
        away.stop()
        move(eu.url, channel, to="us")
        away.spawn()
        leader = eu.wait_leader()
        since = leader.mark()
        for node in eu.nodes.values():
            if node is not leader:
                node.stop()
        leader.wait_for_log("no majority confirms this leader", since=since)
        leader.stop()
        for node in eu.nodes.values():
            node.spawn()
        eu.wait_leader()
        publish_all(client, channel, "two")
        client.subscribe("all", channel, "first")
        assert data_of(client.wait_messages("all", 2)) == ["one", "two"]
        assert all(node.is_running for node in eu.nodes.values())
