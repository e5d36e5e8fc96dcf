"""Searches payloads in the web console, with a real server and a real browser."""

import asyncio
import json
from collections.abc import Iterable

import aiohttp
import pytest

from server.monitoring.console.matching import displayed
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser, Page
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
            expected = 'Searched 125 messages (1 to 125) for "<img src=x> größe\\u202e", and found 12.'
            await page.until(NOTE, lambda note: note.startswith(expected))
            assert (await page.run(SHOWN), await page.run("document.images.length")) == ([110, 120], 0)


async def find(page: Page, text: str) -> list[int]:
    """Paste `text` into the search field, and return the sequences on the first page of matches."""
    await page.run("contains.focus(), contains.select()")
    await page.type(text)
    await page.run("document.getElementById('find').click()")
    await page.until(NOTE, lambda note: note.startswith("Searched"))
    await page.until("cancel.hidden")
    return await page.run(SHOWN)


async def click(page: Page, button: str, seqs: Iterable[int], note: str = "") -> None:
    """Click a button, and wait for these messages and for a note that starts with `note`, or for no note."""
    expected = list(seqs)
    await page.run(f"{button}.click()")
    await page.until(
        f"[{SHOWN}, {NOTE}]", lambda now: now[0] == expected and (now[1].startswith(note) if note else not now[1])
    )


async def check_copied_text(page: Page, client: RawClient) -> None:
    await page.until(NOTE, "No messages from here on.".__eq__)
    readable = "a\u3000b\xa0c \u0645\u06cc\u200c\u0631\u0648\u0645 \U0001f469\u200d\U0001f4bb"
    order = f'{{"id":9007199254740993,"id":"M\\u00FCller\\/1","a":["{readable}","\u202e\x7f x\U000e0041"]}}'
    every_character = "".join(map(chr, [*range(0x700), 0x180E, *range(0x2000, 0x2070), *range(0xFEFF, 0x10000, 2)]))
    payloads = [order.encode(), every_character.encode(), bytes(range(230, 256))]
    for data in payloads:
        assert (await client.publish("orders", data)).error == ""
    await page.until(SHOWN, [1, 2, 3].__eq__)

    shown = await page.run("[...document.querySelectorAll('pre')].map((one) => one.textContent)")
    assert json.loads(shown[0], object_pairs_hook=list) == json.loads(order, object_pairs_hook=list)
    assert readable in shown[0]
    assert "\\u202e\\u007f x\\udb40\\udc41" in shown[0]
    assert shown[1] == displayed(payloads[1])
    for seq, text in enumerate(shown, 1):
        assert await find(page, text) == [seq]
    assert await find(page, "Müller/1") == [1]


async def check_times(page: Page) -> None:
    await click(page, "start.value = '', go", [1, 2, 3])
    shown = (await page.run("document.querySelector('article p').innerText")).split(" · ")[1]
    assert shown.endswith(" UTC")
    for text in (shown, shown.removesuffix(" UTC")):
        await click(page, "start.value = '2999-01-01', go", [], "No messages")
        await click(page, f"start.value = '{text}', go", [1, 2, 3])
    for text in ("2026-02-31", "2026-01-31 24:30"):
        await click(page, f"start.value = '{text}', go", [1, 2, 3], f'"{text}" is not a valid time')


async def check_paging(page: Page, client: RawClient) -> None:
    """The channel's limit of 30 messages removes those on the page."""
    await asyncio.gather(*(client.publish_nowait("orders", b"odd" if seq % 2 else b"even") for seq in range(4, 46)))
    await page.until(SHOWN, list(range(16, 26)).__eq__)
    await click(page, "start.value = '19', go", range(19, 29))
    await click(page, "older", range(16, 26))
    await click(page, "older", range(16, 26), "There are no older messages.")
    await click(page, "start.value = '', go", range(36, 46))
    await click(page, "newer", range(36, 46), "There are no newer messages.")

    assert await find(page, "even") == list(range(16, 36, 2))
    await click(page, "newer", range(36, 46, 2), "Searched 30 messages")
    await click(page, "newer", range(36, 46, 2), "There are no newer matches.")
    await click(page, "older", range(16, 36, 2), "Searched 30 messages")
    assert (await client.publish("orders", b"even")).error == ""
    await page.until(NOTE, lambda note: "The channel no longer has 1 of the matches" in note)
    assert "Messages after 45 have arrived since, and have not been searched." in await page.run(NOTE)
    await click(page, "newer", range(36, 48, 2), "Searched 31 messages")


async def check_json_escapes(page: Page, client: RawClient) -> None:
    readable = {"name": "Zoë 東京 太郎 😀", "note": 'a\xa0"b"\nC:\\users'}
    payloads = [json.dumps(value) for value in (readable, "東\u202e京", "東\ud800", "東\x00", "東\\u4eac")]
    for text in payloads:
        assert (await client.publish("orders", text.encode())).error == ""
    await click(page, "start.value = '47', go", range(47, 52))
    displayed_payloads = "[...document.querySelectorAll('pre')].map((one) => one.textContent)"
    shown = await page.run(displayed_payloads)
    assert shown == [json.dumps(readable, ensure_ascii=False, indent=2), *payloads[1:]]
    await page.run("format.value = 'text', format.onchange()")
    assert await page.run(displayed_payloads) == payloads

    for text in (shown[0], "京 太郎 😀"):
        assert await find(page, text) == [47]
    assert await find(page, "zoë") == []
    note = await page.run(NOTE)
    assert note == 'Searched 30 messages (22 to 51) for "zoë", and found none. The search is case-sensitive.'


async def check_recreation(page: Page, client: RawClient, server: ServerProcess) -> None:
    assert await find(page, "Zoë") == [47]
    done = await asyncio.to_thread(in_process, "channels", "delete", "orders", "--yes", "--server", server.url)
    assert done.status == 0, done
    assert (await client.publish("orders", b"new")).error == ""
    await page.until(f"[{SHOWN}, {NOTE}, contains.value]", [[1], "", ""].__eq__)


@pytest.mark.full
@pytest.mark.spec("O1465", "O1466", "O1692")
@pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed")
async def test_message_list_stays_current_and_finds_what_it_displays() -> None:
    options = ("-console_payloads", "-mm", "30", "-allow_data_requests")
    with ServerProcess(store="MEMORY", monitoring=True, options=options) as server:
        async with await RawClient.connect(server.url, "me") as client, Browser() as chromium:
            subscription = await client.subscribe("orders")
            page = await chromium.open(f"{server.monitoring_url}{PATH}#channel=orders")
            await page.call("Emulation.setTimezoneOverride", timezoneId="America/Los_Angeles")
            await check_copied_text(page, client)
            await check_times(page)
            await check_paging(page, client)
            await check_json_escapes(page, client)
            await client.unsubscribe(subscription)
            await check_recreation(page, client, server)
            assert page.complaints == []
