"""Tests how the console, `stan-admin` and the metrics explain a backlog, with a real server and a real browser."""

import asyncio
from itertools import count

import pytest

from server.admin.views.listings import state
from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser
from tests.support.monitoring.console_page import PATH, ROWS
from tests.support.monitoring.pages import fetch
from tests.support.servers.server_process import ServerProcess

pytestmark = [pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"), pytest.mark.asyncio]

HIGHLIGHTED = "[...consumers.querySelectorAll('td.phrase.alert')].map((one) => one.innerText).sort()"
AXIS_START = "Number(backlog.querySelector('svg.chart text')?.textContent.replace(',', '') ?? 0)"


async def work(subscription) -> None:
    for handled in count():
        await subscription.wait_count(handled + 1)
        await asyncio.sleep(0.2)
        subscription.ack(subscription.sequences[handled])


@pytest.mark.full
@pytest.mark.spec("O901", "O985-O987")
async def test_busy_hung_and_late_workers_are_told_apart() -> None:
    expected = {"shipping": "busy", "billing": "stuck", "mail": "late acks", "audit": "unresponsive"}
    with ServerProcess(store="MEMORY", monitoring=True) as server:
        async with Browser() as chromium, await RawClient.connect(server.url, "shop") as client:
            await asyncio.gather(*(client.publish("orders", b"job") for _ in range(1000)))
            shipping, _, mail = [
                await client.subscribe(
                    "orders", durable_name=name, auto_ack=False, max_in_flight=most, ack_wait_s=wait_s, start=pb.First
                )
                for name, most, wait_s in (("shipping", 1, 300), ("billing", 1, 1), ("mail", 50, 2))
            ]
            killed = await RawClient.connect(server.url, "killed")
            audit = await killed.subscribe("orders", durable_name="audit", auto_ack=False, ack_wait_s=1, start=pb.First)
            await audit.wait_count(1)
            await killed.nats.close()
            workers = [asyncio.create_task(work(one)) for one in (shipping, mail)]
            try:
                page = await chromium.open(server.monitoring_url + PATH)
                await page.until(ROWS.format("consumers"), lambda found: any(row[-1] == "late acks" for row in found))
                await page.until(ROWS.format("consumers"), lambda found: {row[0]: row[-1] for row in found} == expected)
                assert await page.run(HIGHLIGHTED) == ["late acks", "stuck", "unresponsive"]
                done = await asyncio.to_thread(in_process, "pending", "--json", "--monitor", server.monitoring_url)
                listed = {one["durable_name"]: one for one in done.document}
                assert {name: state(one) for name, one in listed.items()} == expected
                assert listed["audit"]["unresponsive_client"] == "killed"
                assert listed["shipping"]["drain_s"] > 0 == listed["billing"]["acks_per_s"]
                metrics = await asyncio.to_thread(fetch, f"{server.monitoring_url}/metrics")
                assert 'suggested_max_inflight{channel="orders",client_id="shop",durable_name="mail"' in metrics.text
                await page.run("location.hash = 'channel=orders&name=billing&client=shop&durable=1'")
                assert await page.until(AXIS_START) == 1000
                assert page.complaints == []
            finally:
                for worker in workers:
                    worker.cancel()
                await asyncio.wait(workers)
