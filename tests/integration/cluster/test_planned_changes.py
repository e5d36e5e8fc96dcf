"""Tests planned leader changes under load, with real processes and a real NATS server."""

import asyncio

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.cluster.agreement import all_follow
from tests.support.commands.admin_process import in_process
from tests.support.servers.three_nodes import ThreeNodes, bad_lines

WINDOW = 20


@pytest.mark.spec("B467")
@pytest.mark.asyncio
async def test_planned_leader_changes_cause_no_failed_request_or_redelivery():
    """A client publishes, acks, connects and closes during two leadership transfers and a leader's shutdown."""
    with ThreeNodes(options=("-cluster_allow_add_remove_node",), is_patient=True) as nodes:
        address = ("--server", nodes.url, "--cluster", nodes.cluster_id)

        def transfer():
            assert in_process("cluster", "transfer", "--yes", *address).status == 0

        def stop():
            nodes.wait_leader().stop()

        async with await RawClient.connect(nodes.url, "me", cluster_id=nodes.cluster_id) as client:
            subscription = await client.subscribe("orders", durable_name="d", max_in_flight=5)
            sent = []

            async def use():
                batch = [b"%d" % (len(sent) + number) for number in range(WINDOW)]
                sent.extend(batch)
                acks = asyncio.gather(*(client.publish_nowait("orders", data) for data in batch))
                async with await RawClient.connect(nodes.url, "visitor", cluster_id=nodes.cluster_id) as visitor:
                    assert not (await visitor.close()).error
                assert [ack.error for ack in await asyncio.wait_for(acks, 20)] == [""] * WINDOW

            for change in (transfer, transfer, stop):
                await all_follow(nodes, client.nats)
                before = await asyncio.to_thread(nodes.wait_leader)
                changing = asyncio.create_task(asyncio.to_thread(change))
                while not changing.done() or nodes.find_leader() in (None, before):
                    await use()
                await changing
            await subscription.wait_count(len(sent))
            assert [(one.data, one.redelivered) for one in subscription.received] == [(data, False) for data in sent]
        assert bad_lines(nodes.nodes.values()) == []
