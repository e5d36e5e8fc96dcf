"""Searches payloads in the web console, with a real server and a real browser."""

import asyncio

import aiohttp
import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser
from tests.support.monitoring.console_page import FAINT, OVERFLOWING, PATH
from tests.support.servers.server_process import ServerProcess

pytestmark = pytest.mark.asyncio

TEXT = "<img src=x> größe\u202e"
NOTE = "document.getElementById('messages-note').innerText"
SHOWN = "[...document.querySelectorAll('#page b')].map((one) => Number(one.innerText.split(' ')[1]))"
CONTINUE = "document.getElementById('find-more').click()"
HOLD = """{
  const send = fetch, released = new Promise((resolve) => window.release = resolve)
  window.fetch = (...values) => released.then(() => send(...values))
}"""


async def step(server: ServerProcess, headers: dict[str, str]) -> dict:
    url = f"{server.monitoring_url}{PATH}/search?channel=orders&callback=f"
    async with aiohttp.request("GET", url, headers=headers) as response:
        assert "Access-Control-Allow-Origin" not in response.headers
        return await response.json()


@pytest.mark.spec("O994")
async def test_console_does_not_search_hidden_payloads() -> None:
    with ServerProcess(monitoring=True) as server:
        assert "console_payloads" in (await step(server, {"Stan-Search": "78"}))["error"]


@pytest.mark.spec("O994")
@pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed")
async def test_console_search_can_be_cancelled_and_continued() -> None:
    options = ("-console_payloads", "-encrypt", "-encryption_key", "secret")
    with ServerProcess(monitoring=True, options=options) as server:
        async with await RawClient.connect(server.url, "me") as client:
            payloads = [b"other" if seq % 10 else TEXT.encode() for seq in range(1, 126)]
            await asyncio.gather(*(client.publish_nowait("orders", data) for data in payloads))
        server.stop()
        server.start()
        assert "has 0 bytes" in (await step(server, {}))["error"]
        found = await step(server, {"Stan-Search": "78"})  # on a slow machine, a step ends before its page is full
        assert [one["seq"] for one in found["messages"]] == list(range(10, found["next"], 10))
        assert 1 < found["next"] <= 101
        async with Browser() as chromium:
            page = await chromium.open(f"{server.monitoring_url}{PATH}#channel=orders", width=360)
            await page.until("contains.checkVisibility()")
            await page.run("contains.focus()")
            await page.type(TEXT)
            await page.press("Enter")
            await page.until(NOTE, lambda note: "Stopped before message 101" in note)
            assert await page.run(SHOWN) == list(range(10, 101, 10))

            await page.run(HOLD)
            assert await page.run(f"{CONTINUE}, searched.checkVisibility() && searched.value") == 0.8
            assert (await page.run(OVERFLOWING), await page.run(FAINT)) == ([], [])
            assert "Stopped before message 101" in await page.run(f"cancel.click(), release(), {NOTE}")

            await page.run(CONTINUE)
            expected = 'Searched 125 messages for "<img src=x> größe\\u202e", and found 12.'
            await page.until(NOTE, lambda note: note.startswith(expected))
            assert (await page.run(SHOWN), await page.run("document.images.length")) == ([110, 120], 0)
