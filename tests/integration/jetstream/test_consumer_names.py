"""Applications are built before the move, so their consumers must get the names that the manual gives."""

import asyncio
from pathlib import Path

from tests.support.clients.jetstream import Application
from tests.support.clients.raw_client import RawClient
from tests.support.manual import Page
from tests.support.servers.server_process import ServerProcess


async def leave_a_queue_group(url: str, durable: str, group: str) -> None:
    async with await RawClient.connect(url, "worker") as client:
        await client.subscribe("orders", durable_name=durable, queue_group=group)


def test_consumer_of_a_queue_group_has_the_documented_name(tmp_path: Path) -> None:
    text = Page("docs/operate/jetstream/applications.md").text
    assert "`DURABLE-GROUP` for a queue group, with hyphens for dots" in text

    (tmp_path / "stan.conf").write_text('streaming { allow_data_requests: true, jetstream { mirror: ["orders"] } }')
    with ServerProcess(directory=tmp_path / "data", options=("-c", str(tmp_path / "stan.conf"))) as server:
        app = Application(server.url)
        asyncio.run(leave_a_queue_group(server.url, "shipping", "workers.eu"))
        assert app.publish("orders", "tea") == ""
        app.settled("orders", 1)

        done = app.admin("jetstream", "move-durable", "orders", "shipping", "--yes")
        assert done.status == 0, done
        assert app.api("CONSUMER.INFO.orders.shipping-workers-eu")["num_pending"] == 1
