"""Tests how the console, `stan-admin` and the metrics show a moved durable, with JetStream and a real browser."""

import asyncio
import json
import shlex

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser
from tests.support.monitoring.console_page import FACTS, PATH, ROWS, banner, rows
from tests.support.monitoring.pages import fetch
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.server_process import ServerProcess

pytestmark = [pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"), pytest.mark.asyncio]

CONFIGURATION = """streaming {
  allow_data_requests: true
  jetstream { mirror: ["orders"] }
}"""


@pytest.fixture
def server(tmp_path):
    (tmp_path / "stan.conf").write_text(CONFIGURATION)
    with (
        NatsProcess(options=("-js", "-sd", str(tmp_path))) as nats,
        ServerProcess(nats_url=nats.url, monitoring=True, options=("-sc", str(tmp_path / "stan.conf"))) as server,
    ):
        yield server


async def admin(*words):
    done = await asyncio.to_thread(in_process, *words)
    assert done.status == 0, done
    return done.out


async def check_consumers(server):
    """Have the server check the consumers now, instead of at its next periodic check."""
    await asyncio.to_thread(in_process, "jetstream", "progress", "--server", server.url)


@pytest.mark.spec("O1297", "O1298", "O1690")
async def test_moved_durable_is_a_problem_only_because_of_its_consumer(server):
    async with Browser() as chromium, await RawClient.connect(server.url, "shop") as client:
        billing = await client.subscribe("orders", durable_name="billing", auto_ack=False, max_in_flight=1)
        for _ in range(3):
            assert (await client.publish("orders", b"order")).error == ""
        await billing.wait_count(1)
        await client.close_subscription(billing)
        move = ("jetstream", "move-durable", "orders", "billing", "--consumer", "invoices")
        await admin(*move, "--yes", "--server", server.url)

        # A purge removes messages that the durable has not acknowledged.
        await admin("channels", "purge", "orders", "--to-seq", "2", "--yes", "--server", server.url)
        job = asyncio.get_running_loop().create_future()
        client.nats.subscribe("worker", job.set_result)
        client.nats.publish("$JS.API.CONSUMER.MSG.NEXT.orders.invoices", b"", reply="worker")
        await client.nats.request((await asyncio.wait_for(job, browser.DEADLINE_S)).reply, b"+ACK")
        await check_consumers(server)
        page = await chromium.open(server.monitoring_url + PATH)
        (row,) = await rows(page, "consumers", 1)
        name, _, _, _, lag, lost, *_, state = row
        assert (name, lag, lost, state) == ("billing", "2", "0", "moved")
        status = json.loads((await asyncio.to_thread(fetch, f"{server.monitoring_url}/streaming/statusz")).text)
        assert {one["kind"] for one in status["problems"] if "billing" in str(one)} <= {"consumer_idle"}
        assert "billing" not in await admin("pending", "--monitor", server.monitoring_url)
        metrics = (await asyncio.to_thread(fetch, f"{server.monitoring_url}/metrics")).text.splitlines()
        assert {line.split()[-1] for line in metrics if line.startswith("stan_subscription_")} == {"0"}

        await page.run("consumers.querySelector('tbody a').click()")
        facts = await page.until(FACTS, lambda found: "State" in found)
        assert (facts["State"], facts["Moved to"], facts["Lag"]) == ("moved", "orders/invoices", "2")
        assert await page.run("backlog.querySelector('.key b').innerText") == "2"
        assert await page.run("[pending, members, messages].filter((one) => one.checkVisibility()).length") == 0
        await page.run("document.querySelector('.skip').click()")

        await client.nats.request("$JS.API.CONSUMER.DELETE.orders.invoices", b"")
        await check_consumers(server)
        await banner(page, ("billing", '"invoices"'))
        await page.until(FACTS, lambda found: found["Lag"] == "\u2013")
        line = await page.run("problems.querySelector('.command button').click(), `${getSelection()}`")
        await admin(*shlex.split(line)[1:], "--yes")
        await check_consumers(server)
        await banner(page, ("billing", "has not advanced"))
        await check_unknown_lag(server, client, page)
        assert page.complaints == []


async def check_unknown_lag(server, client, page):
    """One consumer's lag is known, and the other's is not. So neither the channel's lag nor the total is known."""
    await client.close_subscription(await client.subscribe("orders", durable_name="audit"))
    assert (await client.publish("orders", b"order")).error == ""
    await client.nats.request("$JS.API.CONSUMER.DELETE.orders.invoices", b"")
    await check_consumers(server)
    await page.run("location.hash = ''")
    await page.until(ROWS.format("consumers"), lambda found: {row[4] for row in found} == {"1", "\u2013"})
    assert (await rows(page, "channels", 1))[0][-1] == "\u2013"
    await page.until("totals.innerText", lambda text: "Lag\n\u2013" in text)
