"""Tests how the console and `stan-admin` show a paused durable, with a real server and a real browser."""

import asyncio
import shlex

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import Done, in_process
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser
from tests.support.monitoring.console_page import BANNER, FACTS, OVERFLOWING, PATH, ROWS
from tests.support.servers.server_process import ServerProcess

pytestmark = [pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"), pytest.mark.asyncio]

RESUME = "stan-admin durables resume jobs billing --group=workers"
LINK = "[...problems.querySelectorAll('a')].find((one) => one.innerText === 'Show consumer')"


async def admin(line: str) -> Done:
    done = await asyncio.to_thread(in_process, *shlex.split(line))
    assert done.status == 0, done
    return done


@pytest.mark.spec("O988")
async def test_paused_durable_is_shown_with_a_command_that_resumes_it() -> None:
    with ServerProcess(store="MEMORY", monitoring=True, options=["--allow_data_requests"]) as server:
        async with Browser() as chromium, await RawClient.connect(server.url, "shop") as client:
            worker = await client.subscribe(
                "jobs", durable_name="billing", queue_group="workers", auto_ack=False, max_in_flight=1
            )
            await asyncio.gather(*(client.publish("jobs", b"job") for _ in range(3)))
            await worker.wait_count(1)
            await admin(f"durables pause jobs billing --group workers --server {server.url}")

            for listing in ("durables ls", "subs ls", "pending", "channels info jobs"):
                done = await admin(f"{listing} --monitor {server.monitoring_url}")
                assert "paused" in done.out.split()
                assert RESUME in done.err

            page = await chromium.open(server.monitoring_url + PATH)
            await page.until(ROWS.format("consumers"), lambda found: [row[-1] for row in found] == ["paused"])
            ((place, _, advice),) = await page.until(BANNER, lambda found: RESUME in str(found))
            assert place == 'channel "jobs", queue group "billing:workers"'
            await page.run(f"{LINK}.click()")
            await page.until(FACTS, lambda facts: facts.get("State") == "paused")
            await page.resize(360)
            assert await page.run(OVERFLOWING) == []

            command = await page.run("resume.querySelector('code').textContent")
            assert command in advice
            await admin(command.removeprefix("stan-admin"))
            await page.until("resume.hidden")
            assert page.complaints == []
