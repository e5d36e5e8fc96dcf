"""`stan-admin` modifies the data of a cluster whose leader dies, and the data in an SQL database."""

import asyncio

import pytest

from server.admin.access.connection import connected
from server.admin.access.data_requests import DataLink
from server.nats.dial import Security
from server.protocol import stan_pb2 as pb
from server.protocol.data_requests import ReadChannels
from tests.conformance.cluster_steps import publish_again
from tests.support.clients.builds import python_client
from tests.support.clients.raw_client import RawClient
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.commands.admin_process import in_process
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import NO_QUORUM, ThreeNodes, bad_lines
from tests.support.stores.databases import created

LARGE = b"x" * 1_000_000
COUNT = 80
"""Removing this many large messages takes five log entries."""


@pytest.mark.spec("O583", "O585")
@pytest.mark.asyncio
async def test_channels_purge_completes_on_the_next_leader_if_the_leader_is_killed():
    """A large purge takes several steps, and the leader is killed as soon as the first has taken effect.

    A durable that was reset before the purge must keep its new position.
    """
    with ThreeNodes(options=("-allow_data_requests",)) as nodes:

        def run(*arguments):
            return in_process(*arguments, "--yes", "--server", nodes.url, "--cluster", nodes.cluster_id)

        async with await RawClient.connect(nodes.url, "me", cluster_id=nodes.cluster_id) as client:
            durable = await client.subscribe("orders", durable_name="d")
            await client.close_subscription(durable)
            for _ in range(COUNT):
                assert (await client.publish("orders", LARGE)).error == ""
            reset = await asyncio.to_thread(run, "durables", "reset", "orders", "d", "--to", "last")
            assert reset.out.endswith(f"resumes at message {COUNT}\n"), reset
            purging = asyncio.create_task(asyncio.to_thread(run, "channels", "purge", "orders", "--keep", "3"))
            async with connected((nodes.url,), Security()) as link:
                data = DataLink(link, nodes.cluster_id)
                while (await data.request(ReadChannels(channel="orders"))).channels[0].first == 1:
                    pass
            await asyncio.to_thread(nodes.wait_leader().kill)
            assert await purging == (0, f"purged: 1 channel, {COUNT - 3} messages\n", "")
            await publish_again(client, "orders", b"last")
            for name, first in (("", COUNT - 2), ("d", COUNT)):
                reader = await client.subscribe("orders", start=pb.First, durable_name=name)
                await reader.wait_until(lambda reader=reader: any(one.data == b"last" for one in reader.received))
                assert reader.sequences[:2] == [first, first + 1]
            deleted = await asyncio.to_thread(run, "channels", "delete", "orders", "--close-clients")
            assert deleted.out.startswith("deleted: 1 channel, ")
        assert bad_lines(nodes.running, allowed=(NO_QUORUM,)) == []


@pytest.mark.spec("O582-O585", "O934")
def test_changes_to_an_sql_store_survive_a_kill(names):
    options = ("-allow_data_requests", "--sql_driver", "postgres", "--sql_source", created("postgres"))
    with ServerProcess(store="SQL", options=options) as server:

        def run(*arguments):
            done = in_process(*arguments, "--yes", "--server", server.url)
            assert done.status == 0, done
            server.wait_for_log(f'Removal: channel="{arguments[2]}"')

        with ClientWorker(python_client(), "app") as client:
            client.connect(server.url, "app")
            publish_all(client, "old", "1", "2")
            publish_all(client, "orders", "1", "2", "3", "4", "5")
            for name, group in (("alone", "-"), ("member", "g"), ("useless", "h")):
                client.subscribe(name, "orders", "first", durable="d", group=group)
                client.wait_messages(name, 5)
            client.call("closed", "close")
        run("channels", "purge", "orders", "--to-seq", "2")
        run("durables", "reset", "orders", "d", "--client", "app", "--to", "first")
        run("durables", "reset", "orders", "d:g", "--to", "5")
        run("durables", "rm", "orders", "d:h")
        run("channels", "delete", "old")
        server.restart()
        with ClientWorker(python_client(), "app") as client:
            client.connect(server.url, "app")
            publish_all(client, "old", "new")
            for name, channel, group, wanted in (
                ("alone", "orders", "-", ["3", "4", "5"]),
                ("member", "orders", "g", ["5"]),
                ("useless", "orders", "h", ["3", "4", "5"]),
                ("old", "old", "-", ["new"]),
            ):
                client.subscribe(name, channel, "first", durable="d", group=group)
                assert data_of(client.wait_messages(name, len(wanted))) == wanted
            client.call("closed", "close")
