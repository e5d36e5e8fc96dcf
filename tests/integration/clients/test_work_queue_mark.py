"""A work queue's mark, positions and unsubscribed durables survive restarts, backups and channel moves (B476, B477)."""

import asyncio
import shutil

import pytest

from tests.conformance.steps import Clients, publish_numbered, restart
from tests.support.commands.admin_process import in_process
from tests.support.servers.cluster_groups import CLUSTER_ID, move
from tests.support.servers.work_queues import served, two_groups

pytestmark = pytest.mark.asyncio

QUEUE = "refuse_when_full: true"


async def leave(client):
    """Leave history and a job in both channels. `idle` has no durable then, and `busy` has an unsubscribed one."""
    for channel, acked in (("idle", (1, 2, 3)), ("busy", (1, 3))):
        jobs = await client.subscribe(channel, durable_name="d", auto_ack=False)
        await publish_numbered(client, channel, 3)
        await jobs.take(3)
        for seq in acked:
            jobs.ack(seq)
        assert (await client.unsubscribe(jobs)).error == ""
        await publish_numbered(client, channel, 1)


async def leave_position(clients, **options):
    """Leave a job in `shared` that only the position of the client "billing" leads back to."""
    billing = await clients.connect("billing", **options)
    mail = await clients.connect(**options)
    unfinished = await billing.subscribe("shared", durable_name="d", auto_ack=False)
    finished = await mail.subscribe("shared", durable_name="d")
    await publish_numbered(mail, "shared", 1)
    await unfinished.take(1)
    await finished.take(1)
    assert (await billing.unsubscribe(unfinished)).error == ""
    await billing.close()
    await mail.close()


async def check_position(clients, **options):
    billing = await clients.connect("billing", **options)
    (job,) = await (await billing.subscribe("shared", durable_name="d")).take(1)
    assert (job.sequence, job.redelivered) == (1, True)


async def check_return(client):
    for channel, expected in (("idle", [(4, False)]), ("busy", [(2, True), (4, False)])):
        jobs = await client.subscribe(channel, durable_name="d")
        assert [(job.sequence, job.redelivered) for job in await jobs.take(len(expected))] == expected


@pytest.mark.spec("B476", "B477")
@pytest.mark.parametrize("store", ["encrypted", "postgres", "mysql"])
async def test_a_service_returns_under_a_new_client_id_after_a_kill(store, tmp_path):
    with served(tmp_path, f'"*" {{ {QUEUE} }}', store) as server:
        async with Clients(server.url) as clients:
            old = await clients.connect()
            await leave(old)
            await leave_position(clients)
            await restart(server, "kill", old)
            await check_return(await clients.connect())
            await check_position(clients)


@pytest.mark.spec("B476", "B477")
async def test_a_service_returns_under_a_new_client_id_after_a_restore(tmp_path):
    backup = str(tmp_path / "backup")
    with served(tmp_path, f'"*" {{ {QUEUE} }}') as server:
        async with Clients(server.url) as clients:
            await leave(await clients.connect())
            await leave_position(clients)
            server.stop()
            assert in_process("backup", "--dir", str(server.directory), backup).status == 0
            shutil.rmtree(server.directory)
            assert in_process("restore", backup, "--dir", str(server.directory)).status == 0
            server.start()
            await check_return(await clients.connect())
            await check_position(clients)


@pytest.mark.spec("B476", "B477")
async def test_a_service_returns_under_a_new_client_id_after_a_channel_move(tmp_path):
    with two_groups(tmp_path, QUEUE) as (one, _):
        async with Clients(one.url) as clients:
            await leave(await clients.connect(cluster_id=CLUSTER_ID))
            await leave_position(clients, cluster_id=CLUSTER_ID)
            await asyncio.to_thread(move, one.url, "idle", "busy", "shared", to="two")
            await check_return(await clients.connect(cluster_id=CLUSTER_ID))
            await check_position(clients, cluster_id=CLUSTER_ID)
