"""Tests work queues with the nodes and the data of earlier releases."""

import asyncio
from pathlib import Path

import pytest

from tests.conformance.steps import Clients, join, publish_numbered, restart
from tests.support.cluster.agreement import all_follow, end_alike
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import free_port
from tests.support.servers.releases import Release, former, levels
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import PATIENT, ThreeNodes
from tests.support.servers.work_queues import BOUNDED, FULL, admin, configure, wait_stored

__all__ = ["former"]


async def lead(nodes, nats, name):
    if await all_follow(nodes, nats) is not nodes[name]:
        await admin(nodes.url, "cluster", "transfer", name, "--yes")
    assert await all_follow(nodes, nats) is nodes[name]


@pytest.mark.spec("B470", "B474", "B480")
@pytest.mark.asyncio
@pytest.mark.parametrize("former", ["b5e0044"], indirect=True)
async def test_work_queue_settings_take_effect_with_followers_of_an_older_release(
    former: Release, tmp_path: Path
) -> None:
    """If an older node becomes the leader, it ignores the settings but loses no unacked message."""
    options = configure(tmp_path / "stan.conf", f"jobs {{ max_msgs: 3, {BOUNDED}, single_active: true }}", PATIENT)
    nodes = ThreeNodes(cluster_id="test-cluster", options=(*options, "-cluster_allow_add_remove_node"))
    ours, old = nodes["a"], nodes["b"]
    for node in nodes.nodes.values():
        node.fork_host, node.monitoring_port = None if node is ours else former.host, free_port()
    with nodes:
        async with Clients(nodes.url) as clients:
            nats = await clients.nats()
            await lead(nodes, nats, "a")
            client = await clients.connect()
            active, standby = [await join(client, "jobs", durable_name="d") for _ in range(2)]
            await publish_numbered(client, "jobs", 3)
            assert (await client.publish("jobs", b"4")).error == FULL
            await active.wait_count(3)
            active.ack(1)
            await wait_stored(old, "jobs", 2, last=3)
            assert standby.received == []
            assert (await client.close_subscription(active)).error == ""
            assert [(one.sequence, one.redelivered) for one in await standby.take(2)] == [(2, True), (3, True)]

            await lead(nodes, nats, "b")  # it ignores the settings, but has the unfinished jobs
            standby.auto_ack = True
            standby.ack(2)
            standby.ack(3)
            await publish_numbered(client, "jobs", 1, first=4)
            await standby.wait_until(lambda: 4 in standby.sequences)
            assert (await client.close_subscription(standby)).error == ""
            await wait_stored(ours, "jobs", 3, last=4)

            await lead(nodes, nats, "a")
            for node in nodes.nodes.values():
                await wait_stored(node, "jobs", 0, last=4)
            assert await asyncio.to_thread(levels, ours) == (5, 4)  # recording the settings uses level 4 (B478)
        await end_alike(nodes, tmp_path / "copies")


@pytest.mark.spec("B473", "B475")
@pytest.mark.asyncio
@pytest.mark.parametrize("former", ["8c19e3f"], indirect=True)
async def test_jobs_of_a_durable_that_an_older_release_deleted_go_to_the_next(former: Release, tmp_path: Path) -> None:
    """0.7.0 stored only the position of a durable that unsubscribed. It also opens the data again."""
    options = configure(tmp_path / "stan.conf", "jobs { max_msgs: 6, refuse_when_full: true }")
    with NatsProcess() as nats:
        server = ServerProcess(nats_url=nats.url, monitoring=True, options=options)
        server.fork_host = former.host
        with server:
            async with Clients(nats.url) as clients:
                assert f"Git commit: [{former.commit}]" in server.log
                client = await clients.connect()
                worker = await join(client, "jobs", durable_name="d")
                await publish_numbered(client, "jobs", 3)
                await worker.wait_count(3)
                worker.ack(1)
                assert (await client.unsubscribe(worker)).error == ""

                server.fork_host = None
                await restart(server, "kill", client)
                assert [(await client.publish("jobs", b"job")).error for _ in range(5)] == [""] * 4 + [FULL]
                worker = await join(client, "jobs", durable_name="d")
                taken = [(one.sequence, one.redelivered) for one in await worker.take(6)]
                assert taken == [(seq, seq <= 3) for seq in range(2, 8)]
                worker.ack(3)
                assert (await client.unsubscribe(worker)).error == ""

                server.fork_host = former.host
                await restart(server, "kill", client)
                worker = await join(client, "jobs", durable_name="d")
                assert [one.sequence for one in await worker.take(5)] == [2, 4, 5, 6, 7]


@pytest.mark.spec("B476", "B477")
@pytest.mark.asyncio
@pytest.mark.parametrize("former", ["8c19e3f", "fd849eb"], indirect=True)
async def test_jobs_survive_leaders_of_both_releases_in_turn(former: Release, tmp_path: Path) -> None:
    """Older nodes apply a durable's change of client, and an older leader continues from the mark."""
    options = configure(tmp_path / "stan.conf", "jobs { max_msgs: 20, refuse_when_full: true }", PATIENT)
    nodes = ThreeNodes(cluster_id="test-cluster", options=(*options, "-cluster_allow_add_remove_node"))
    nodes["b"].fork_host = nodes["c"].fork_host = former.host
    with nodes:
        async with Clients(nodes.url) as clients:
            nats = await clients.nats()
            first, second, third = [await clients.connect() for _ in range(3)]

            async def work(client, expected, acked):
                jobs = await client.subscribe("jobs", durable_name="d", auto_ack=False)
                assert [job.sequence for job in await jobs.take(len(expected))] == expected
                for seq in acked:
                    jobs.ack(seq)
                return jobs

            await lead(nodes, nats, "b")
            await publish_numbered(first, "jobs", 5)
            await first.close_subscription(await work(first, [1, 2, 3, 4, 5], [1]))
            await lead(nodes, nats, "a")
            await first.unsubscribe(await work(first, [2, 3, 4, 5], [3]))
            await second.unsubscribe(await work(second, [2, 4, 5], [2]))
            await lead(nodes, nats, "b")
            await second.close_subscription(await work(second, [4, 5], [4]))
            await lead(nodes, nats, "a")
            await second.unsubscribe(await work(second, [5], [5]))
            await publish_numbered(first, "jobs", 1)
            await lead(nodes, nats, "b")
            await third.unsubscribe(await work(third, [6], [6]))
            await publish_numbered(first, "jobs", 1)
            await lead(nodes, nats, "a")
            await work(await clients.connect(), [7], [7])
        await end_alike(nodes, tmp_path / "copies")


@pytest.mark.spec("B476")
@pytest.mark.asyncio
@pytest.mark.parametrize("former", ["fd849eb"], indirect=True)
async def test_an_awaited_service_keeps_its_jobs_through_an_upgrade_and_a_rollback(
    former: Release, tmp_path: Path
) -> None:
    """0.8.0 records the position of a deleted service even while another one is awaited."""
    options = configure(tmp_path / "stan.conf", f'jobs {{ {BOUNDED}, keep_for: ["early", "late", "last"] }}')
    with NatsProcess() as nats:
        server = ServerProcess(nats_url=nats.url, monitoring=True, options=options)
        server.fork_host = former.host
        with server:
            async with Clients(nats.url) as clients:
                client = await clients.connect()
                await publish_numbered(client, "jobs", 3)
                for name, next_host in (("early", None), ("late", former.host), ("last", None)):
                    jobs = await client.subscribe("jobs", durable_name=name)
                    assert [job.sequence for job in await jobs.take(3)] == [1, 2, 3]
                    await client.unsubscribe(jobs)
                    await admin(nats.url, "durables", "rm", "jobs", name, "--yes")
                    server.fork_host = next_host
                    await restart(server, "kill", client)


@pytest.mark.spec("B477")
@pytest.mark.asyncio
@pytest.mark.parametrize("former", ["92c9f53"], indirect=True)
async def test_a_position_survives_a_leader_that_does_not_know_it(former: Release, tmp_path: Path) -> None:
    """0.9.0 replicates the positions, and leaves them alone when it updates the mark."""
    options = configure(tmp_path / "stan.conf", "jobs { refuse_when_full: true }", PATIENT)
    nodes = ThreeNodes(cluster_id="test-cluster", options=(*options, "-cluster_allow_add_remove_node"))
    nodes["b"].fork_host = nodes["c"].fork_host = former.host
    with nodes:
        async with Clients(nodes.url) as clients:
            nats = await clients.nats()
            await lead(nodes, nats, "a")
            billing, mail = [await clients.connect() for _ in range(2)]
            unfinished = await billing.subscribe("jobs", durable_name="d", auto_ack=False)
            finished = await mail.subscribe("jobs", durable_name="d")
            await publish_numbered(mail, "jobs", 2)
            await finished.take(2)
            assert (await billing.unsubscribe(unfinished)).error == ""
            await lead(nodes, nats, "b")
            assert (await mail.unsubscribe(finished)).error == ""
            await lead(nodes, nats, "a")
            jobs = await billing.subscribe("jobs", durable_name="d")
            assert [job.sequence for job in await jobs.take(2)] == [1, 2]
        await end_alike(nodes, tmp_path / "copies")
