"""The server is behind a leaf node whose hub denies it queue groups, and its clients are connected to the hub."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.raw_nats import NoRespondersError, RawNats
from tests.support.servers.server_process import ServerProcess

USERS = '{ user: app, password: p }, { user: leaf, password: p, permissions { subscribe { deny: ["> >"] } } }'
PARTITIONED = "partitioning: true, store_limits { channels { orders {} } }"
WARNING = "NATS does not deliver the requests of some clients to queue groups"


@pytest.fixture(scope="module")
def urls() -> Iterator[tuple[str, str]]:
    """The URLs of the hub and of its leaf node."""
    port = free_port()
    of_hub = f'leafnodes {{ listen: "{HOST}:{port}" }}\naccounts {{ A {{ users: [{USERS}] }} }}\nno_auth_user: app'
    of_leaf = f'server_name: edge\nleafnodes {{ remotes: [{{ url: "nats://leaf:p@{HOST}:{port}" }}] }}'
    with NatsProcess(configuration=of_hub) as hub, NatsProcess(configuration=of_leaf) as leaf:
        yield hub.url, leaf.url


def server_with(settings: str, leaf: str, directory: Path) -> ServerProcess:
    (directory / "c").write_text(f"streaming {{ {settings} }}")
    return ServerProcess(store="MEMORY", monitoring=True, nats_url=leaf, options=("-c", str(directory / "c")))


async def client_on_hub(hub: str, leaf: str) -> RawClient:
    """Connect a client to the hub, once the server's subscriptions have propagated there."""
    async with await RawNats.connect(leaf) as near, await RawNats.connect(hub) as far, asyncio.timeout(20):
        near.subscribe(subject := f"later.{free_port()}", lambda message: near.publish(message.reply))
        while True:
            try:
                await far.request(subject, b"")
            except NoRespondersError:
                await asyncio.sleep(0.02)
            else:
                return await RawClient.connect(hub, "app")


@pytest.mark.spec("O766")
@pytest.mark.asyncio
@pytest.mark.parametrize("settings", ["", f'{PARTITIONED}, nats_queue_groups: "never"'], ids=["standalone", "never"])
async def test_server_without_queue_subscriptions_works_over_a_leaf_link_that_blocks_queue_groups(
    urls: tuple[str, str], tmp_path: Path, settings: str
) -> None:
    with server_with(settings, urls[1], tmp_path):
        async with await client_on_hub(*urls) as client, asyncio.timeout(20):
            subscription = await client.subscribe("orders")
            assert (await client.publish("orders", b"x")).error == ""
            while not subscription.sequences:
                await client.nats.flush()
                await asyncio.sleep(0.01)
            assert subscription.sequences == [1]


@pytest.mark.spec("O766", "O767")
@pytest.mark.asyncio
async def test_partitioned_server_reports_a_leaf_link_that_blocks_queue_groups(
    urls: tuple[str, str], tmp_path: Path
) -> None:
    """A partitioned server needs NATS queue subscriptions, which the hub forbids for this leaf node.

    The server logs one warning and shows the problem in `statusz`, even while clients on its own side of the link can
    reach it.
    """
    with server_with(PARTITIONED, urls[1], tmp_path) as server:
        async with await client_on_hub(*urls) as far, await RawClient.connect(urls[1], "near") as near:
            assert (await near.publish("orders", b"x")).error == ""
            async with asyncio.timeout(30):
                kinds: list[str] = []
                while "requests_blocked" not in kinds:
                    await asyncio.gather(far.ping(), near.ping(), asyncio.sleep(0.25))
                    status = await asyncio.to_thread(page, f"{server.monitoring_url}/streaming/statusz")
                    kinds = [one["kind"] for one in status["problems"]]
        server.wait_for_log(WARNING)
        assert server.log.count(WARNING) == 1
