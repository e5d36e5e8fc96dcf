"""Tests that a follower's address shows the leader's statistics, with a real cluster and a real browser."""

import asyncio
import json
from collections.abc import Iterator

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser, Page
from tests.support.monitoring.console_page import FAINT, OVERFLOWING, PATH, ROWS
from tests.support.network.ports import free_port
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes

pytestmark = [pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"), pytest.mark.asyncio]

UNKNOWN = "\u2013"
ACKS_COLUMN = 9
UNACKED = """[...document.querySelectorAll('#totals > div')]
  .find((one) => !one.hidden && one.innerText.startsWith('Unacked'))?.lastChild.innerText"""


@pytest.fixture
def cluster() -> Iterator[ThreeNodes]:
    nodes = ThreeNodes(is_patient=True)
    for node in nodes.nodes.values():
        node.monitoring_port = free_port()
    with nodes:
        yield nodes


async def hold_messages(client: RawClient, channel: str) -> None:
    """Add a consumer with three unacknowledged messages and a backlog."""
    for _ in range(10):
        assert (await client.publish(channel, b"job")).error == ""
    await client.subscribe(channel, durable_name="d", auto_ack=False, max_in_flight=3, ack_wait_s=300, start=pb.First)


async def shows_leaders_statistics(page: Page, consumers: int) -> None:
    await page.until(UNACKED, lambda text: text == str(3 * consumers))
    await page.until(ROWS.format("consumers"), lambda rows: [row[ACKS_COLUMN] for row in rows] == ["0"] * consumers)
    # The last column, Since, has no value until the client publishes to this leader.
    await page.until(ROWS.format("clients"), lambda rows: bool(rows) and UNKNOWN not in rows[0][:-1])
    await page.until("fallback.innerText", "".__eq__)


@pytest.mark.spec("O360", "O361", "O1130", "O1693")
@pytest.mark.full
async def test_followers_console_shows_the_statistics_of_each_leader_in_turn(cluster: ThreeNodes) -> None:
    leader = cluster.wait_leader()
    async with Browser() as chromium:
        async with await RawClient.connect(cluster.url, "shop", cluster_id=CLUSTER_ID) as client:
            await hold_messages(client, "orders")
            watched = cluster.followers()[0]
            page = await chromium.open(watched.monitoring_url + PATH)
            await shows_leaders_statistics(page, 1)
            for title in (f"Disk use of node {watched.node_id}", f"write on node {watched.node_id}", "Entries behind"):
                await page.until(f"document.querySelector('main').textContent.includes('{title}')")

            listed = await asyncio.to_thread(in_process, "pending", "--json", "--monitor", watched.monitoring_url)
            assert listed.document[0]["acks_per_s"] == 0
            own = await page.run("fetch('channelsz?subs=1&progress=1').then((response) => response.json())")
            assert "acks_per_s" not in json.dumps(own["channels"])

            await asyncio.to_thread(leader.kill)
            successor = await asyncio.to_thread(cluster.wait_leader)
            await hold_messages(client, "mail")
            await shows_leaders_statistics(page, 2)
            (survivor,) = (node for node in cluster.followers() if node is not leader)
            if successor is watched:
                page = await chromium.open(survivor.monitoring_url + PATH)
                await shows_leaders_statistics(page, 2)

            await page.run("location.hash = 'channel=mail&name=d&client=shop&durable=1'")
            await page.until(ROWS.format("pending"), lambda rows: [row[3] for row in rows] == ["1"] * 3)
            await page.run("history.back()")
            await asyncio.to_thread(successor.kill)
            await client.nats.close()  # the durables stay online, and nobody can answer a close request

        await page.until("fallback.innerText", lambda text: text.endswith("no leader is known."))
        await page.until(ROWS.format("consumers"), lambda rows: [row[-1] for row in rows] == ["unknown"] * 2)
        await page.until(f"{UNACKED} === undefined")
        assert len(await page.run(ROWS.format("channels"))) == 2
        assert (await page.run(FAINT), await page.run(OVERFLOWING), page.complaints) == ([], [], [])

    for command in (("pending",), ("top", "--count", "1", "--interval", "0.1")):
        done = await asyncio.to_thread(in_process, *command, "--monitor", survivor.monitoring_url)
        assert "shows only what it knows itself" in done.out + done.err, done
