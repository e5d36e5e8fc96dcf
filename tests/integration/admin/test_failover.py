"""Runs `stan-admin` while the leader of a real cluster hangs.

The leader's NATS subscriptions remain, so requests get no response.
"""

import asyncio
from collections.abc import Iterator

import pytest

from server.admin.access.connection import connected
from server.admin.access.data_requests import DataLink
from server.admin.access.retries import UnknownOutcomeError
from server.nats.dial import Security
from server.protocol.data_requests import CloseClientRequest, DeleteChannelRequest, ReadChannels
from tests.conformance.cluster_steps import publish_again
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process, stan_admin
from tests.support.servers.three_nodes import ThreeNodes

pytestmark = pytest.mark.asyncio


@pytest.fixture(scope="module")
def nodes() -> Iterator[ThreeNodes]:
    """Three nodes that accept all operator requests."""
    with ThreeNodes(options=("-cluster_allow_add_remove_node", "-allow_data_requests")) as running:
        yield running


@pytest.mark.spec("O643")
async def test_next_leader_serves_commands_that_start_while_the_leader_hangs(nodes):
    """One of the `stan-admin` commands is `messages copy`, whose retry must not create duplicates."""
    place = ("--server", nodes.url, "--cluster", nodes.cluster_id)
    async with await RawClient.connect(nodes.url, "me", cluster_id=nodes.cluster_id) as client:
        await publish_again(client, "orders", b"one")
    before = (await asyncio.to_thread(in_process, "messages", "ls", "orders", "--json", *place)).document
    leader = await asyncio.to_thread(nodes.wait_leader)
    leader.pause()
    try:
        commands = (("cluster", "peers"), ("messages", "ls", "orders"), ("messages", "copy", "orders", "copy"))
        peers, listed, copied = await asyncio.gather(
            *(asyncio.to_thread(stan_admin, *command, "--json", *place) for command in commands)
        )
    finally:
        leader.resume()
    assert peers.document["leader"] != leader.node_id
    assert (listed.document, copied.document) == (before, {"copied": len(before)})
    copy = await asyncio.to_thread(in_process, "messages", "ls", "copy", "--json", *place)
    assert len(copy.document) == len(before)


@pytest.mark.spec("O643", "O644")
async def test_only_idempotent_requests_are_retried_when_the_leader_hangs(nodes):
    """Deleting a channel is retried. Closing a client is not, because it may have reconnected."""
    async with (
        await RawClient.connect(nodes.url, "stays", cluster_id=nodes.cluster_id) as client,
        connected((nodes.url,), Security()) as link,
    ):
        await publish_again(client, "doomed", b"one")
        data = DataLink(link, nodes.cluster_id)
        (channel,) = (await data.request(ReadChannels(channel="doomed"))).channels
        leader = await asyncio.to_thread(nodes.wait_leader)
        ask, arrived, changes = link.request_or_raise, asyncio.Barrier(2), []

        async def pause_before_the_changes(subject, payload, timeout_s):
            if ".change." in subject:
                changes.append(subject.rpartition(".")[2])
                if len(changes) <= 2:
                    await arrived.wait()
                    leader.pause()
            return await ask(subject, payload, timeout_s)

        link.request_or_raise = pause_before_the_changes
        try:
            deleted, closed = await asyncio.gather(
                data.request(DeleteChannelRequest(channel="doomed", id=channel.id)),
                data.request(CloseClientRequest(client="stays")),
                return_exceptions=True,
            )
        finally:
            leader.resume()
        assert deleted.document() == {"messages": channel.messages, "subscriptions": 0}
        assert isinstance(closed, UnknownOutcomeError)
        assert str(closed).endswith("the leader changed before it replied")
        assert changes.count("close") == 1
        await publish_again(client, "orders", b"still connected")
