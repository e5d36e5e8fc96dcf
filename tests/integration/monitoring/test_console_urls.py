"""Tests in a real browser that the console's URL holds the user's place, and that the keyboard can move around."""

import asyncio
from collections.abc import AsyncIterator
from urllib.parse import urlencode

import pytest
import pytest_asyncio

from store.entries.operations import CreateChannel
from tests.integration.monitoring.console_harness import RANGE, STATUS, behind_a_password, search, serving
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser, Page
from tests.support.monitoring.console_page import PATH, ROWS, rows
from tests.support.servers.server_process import ServerProcess
from tests.unit.server.monitoring.page_harness import OVERHEAD, busy
from tests.unit.store.builders import subscribe

pytestmark = [
    pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"),
    pytest.mark.asyncio(loop_scope="module"),
]

ODD = "a+b&name=%41#?/\"'<ü😀:~:text=x"

FOCUS = "document.activeElement.innerText || document.activeElement.id"
TITLE = "document.title"
SHOWN = "[...document.querySelectorAll('#page a')].map((one) => Number(one.innerText.split(' ')[1]))"
NOTE = "document.getElementById('messages-note').innerText"
SORTED = "document.querySelector('#channels [aria-sort]').innerText"

HOLD_LATER_PAGES = """{
  const send = fetch, released = new Promise((resolve) => window.release = resolve)
  window.fetch = (url, options) => (/offset=[1-9]/.test(url) ? released : Promise.resolve())
    .then(() => send(url, options))
}"""
"""A script that delays every page of a list but the first, until `release()` is called."""


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def chromium() -> AsyncIterator[Browser]:
    async with Browser() as running:
        yield running


async def reload(page: Page) -> None:
    await page.run("window.isPrevious = true")
    await page.call("Page.reload")
    await page.until("document.readyState === 'complete' && !window.isPrevious")


@pytest.mark.spec("O1460", "O1463")
@pytest.mark.full
async def test_filter_order_page_and_focus_survive_back_forward_and_a_reload(chromium: Browser) -> None:
    machine = busy()
    machine.apply(*(CreateChannel(number, f"c.{number:04}", OVERHEAD) for number in range(5, 3000)))
    fourth_page = "76\u2013100 of 1,000"
    async with serving(machine.state) as url:
        page = await chromium.open(url)
        await page.until(RANGE, lambda text: text.endswith("of 2,999"))
        entries = await page.run("history.length")
        for letter in "c.2":
            await page.run("search.focus()")
            await page.type(letter)
        await page.run("for (const _ of [1, 2]) channels.querySelector('thead button').click()")
        await page.run("for (const _ of [1, 2, 3]) channels.querySelectorAll('nav button')[1].click()")
        link = "#filter=c.2&channels.sort=-channel&channels.page=4"
        assert await page.run("[location.hash, history.length]") == [link, entries]

        # Four keys lead from the search field to the second channel.
        for key in ("Tab", "Enter", "Tab", "Enter"):
            await page.press(key)
        await page.until(TITLE, "c.2923 · orders".__eq__)
        assert await page.run("document.getElementById('to-overview').hash") == link
        await page.run("document.querySelector('.skip').focus()")
        await page.press("Enter")
        assert await page.run(f"[location.hash, {FOCUS}]") == ["#channel=c.2923", "start"]

        await page.run("history.back()")
        await page.until(FOCUS, "c.2923".__eq__)
        assert await page.run(f"[search.value, {RANGE}, {TITLE}]") == ["c.2", fourth_page, "orders"]
        await page.run("history.forward()")
        await page.until(FOCUS, 'Channel "c.2923"'.__eq__)

        # The place outlasts a list that is still too short to have it.
        hold = await page.call("Page.addScriptToEvaluateOnNewDocument", source=HOLD_LATER_PAGES)
        await reload(page)
        await page.call("Page.removeScriptToEvaluateOnNewDocument", identifier=hold["identifier"])
        await page.run("history.back()")
        await page.until("found.innerText", "Loading…".__eq__)
        await page.until(STATUS, "Live".__eq__)
        assert await page.run(f"[location.hash, {FOCUS}]") == [link, "Channels"]
        await page.run("release()")
        await page.until("found.innerText", lambda text: text.startswith("1,000 channels"))
        assert await page.run(f"[{RANGE}, {SORTED}, {FOCUS}]") == [fourth_page, "Channel ▼", "c.2923"]

        await search(page, "c.1")
        assert await page.run(f"[location.hash, {RANGE}]") == [
            "#filter=c.1&channels.sort=-channel",
            "1\u201325 of 1,000",
        ]
        assert page.complaints == []


@pytest.mark.spec("O1461", "O1462")
@pytest.mark.full
async def test_odd_old_and_mistyped_urls_work_behind_a_proxy(chromium: Browser) -> None:
    machine = busy()
    machine.apply(CreateChannel(5, ODD, OVERHEAD))
    machine.apply(subscribe(8, channel_id=5, client_id="shop", durable=f" {ODD} ", inbox="in.8"))
    async with serving(machine.state) as url, behind_a_password(url) as proxied:
        page = await chromium.open(f"{proxied}/#channels.page=99&channels.sort=nothing&clients.page=-1&%zz")
        await rows(page, "channels", 5)
        assert await page.run(f"[location.pathname, {SORTED}]") == ["/stan/streaming/console", "In/s ▼"]
        await search(page, ODD)
        await reload(page)
        assert (await rows(page, "channels", 1))[0][0] == await page.run("search.value") == ODD

        # A new tab has nothing but the link's address.
        links = await page.run("[...consumers.querySelectorAll('tbody a')].map((one) => one.href)")
        for link, start in zip(links, ("durable", ODD), strict=True):
            await chromium.open("about:blank")
            await chromium.open(link)
            await page.until(TITLE, lambda text, start=start: text.startswith(start) and f"{ODD} · orders" in text)

        note = "document.getElementById('details-note').innerText"
        views_of_0_15 = ({"consumer": 8}, {"name": f" {ODD} ", "client": "shop", "durable": 1})
        for view in views_of_0_15:
            await page.run("location.hash = 'channel=missing'")
            await page.until(note, "This node has no such channel.".__eq__)
            await page.run(f"location.hash = '{urlencode({'channel': ODD, **view})}'")
            await page.until(ROWS.format("members"), lambda found: [row[0] for row in found] == ["shop"])
        await page.run("location.hash = 'search'")
        await rows(page, "channels", 5)
        assert page.complaints == []
        await chromium.open("about:blank")  # ends the stream of events, for which the proxy would wait


async def check_history_entries(page: Page) -> None:
    """Each search and each jump adds an entry. Repeating one, or entering an invalid time, does not."""
    steps = [
        ("contains.value = 'a+b', document.getElementById('find').click()", range(5, 55, 5)),
        ("contains.value = 'missing', document.getElementById('find').click()", []),
        ("start.value = '21', go.click()", range(21, 31)),
        ("start.value = '2001-01-01', go.click()", range(1, 11)),
    ]
    first = await page.run(SHOWN)
    entries = await page.run("history.length")
    for script, seqs in steps:
        for _ in range(2):
            await page.run(script)
            await page.until(f"cancel.hidden && {SHOWN}", lambda found, seqs=seqs: found == list(seqs))
    await page.run("start.value = '18:28', go.click()")
    assert await page.run("history.length") == entries + len(steps)

    for seqs in reversed([first, *(seqs for _, seqs in steps[:-1])]):
        await page.run("history.back()")
        await page.until(f"cancel.hidden && {SHOWN}", lambda found, seqs=seqs: found == list(seqs))
    assert await page.run("contains.value") == "other"


@pytest.mark.spec("O1464", "O1472")
async def test_search_and_found_message_survive_back_forward_and_a_reload(chromium: Browser) -> None:
    with ServerProcess(store="MEMORY", monitoring=True, options=("-console_payloads",)) as server:
        async with await RawClient.connect(server.url, "shop") as client:
            payloads = [b"other" if seq % 5 else ODD.encode() for seq in range(1, 61)]
            await asyncio.gather(*(client.publish_nowait("orders", data) for data in payloads))
        page = await chromium.open(f"{server.monitoring_url}{PATH}#channel=orders&seq=x&time_ms=-1")
        await page.until(SHOWN, list(range(51, 61)).__eq__)
        await page.run("document.querySelector('.skip').focus()")
        await page.press("Enter")
        await page.type(ODD)
        await page.press("Enter")
        await page.until(SHOWN, list(range(5, 55, 5)).__eq__)
        assert await page.run("location.hash.endsWith('&seq=5')")
        await page.run("newer.click()")
        await page.until(SHOWN, [55, 60].__eq__)
        await reload(page)
        await page.until(SHOWN, [55, 60].__eq__)
        assert await page.run("contains.value") == ODD
        assert "This result leaves out the messages before 55: press Find" in await page.run(NOTE)

        await page.run("document.querySelector('#page a').click()")
        await page.until(SHOWN, list(range(55, 61)).__eq__)
        assert await page.run("[location.hash, contains.value]") == ["#channel=orders&seq=55", ""]
        await page.run("history.back()")
        await page.until(SHOWN, [55, 60].__eq__)
        await page.run("history.forward()")
        await page.until(SHOWN, list(range(55, 61)).__eq__)

        await page.run("start.value = '2001-01-01', go.click()")
        await page.until(SHOWN, list(range(1, 11)).__eq__)
        await page.run("document.getElementById('to-overview').click()")
        await rows(page, "channels", 1)
        await page.run("history.back()")
        await page.until(f"messages.checkVisibility() && {SHOWN}", lambda found: found == list(range(1, 11)))
        assert page.complaints == []

        # A link shows the message that was found, and leaves the search to the user. Firefox 115 lacks this function.
        await page.call("Page.addScriptToEvaluateOnNewDocument", source="delete AbortSignal.any")
        await chromium.open("about:blank")
        link = urlencode({"channel": "orders", "contains": ODD, "seq": 55})
        page = await chromium.open(f"{server.monitoring_url}{PATH}#{link}")
        await page.until(SHOWN, list(range(55, 61)).__eq__)
        assert await page.run("contains.value") == ODD
        await page.run("location.hash = 'channel=orders&contains=other&seq=41'")
        await page.until(SHOWN, list(range(41, 51)).__eq__)
        assert [url for url in page.requests[1:] if "search" in url or "contains" in url] == []
        await page.run("document.getElementById('find').click()")
        await page.until(SHOWN, [1, 2, 3, 4, 6, 7, 8, 9, 11, 12].__eq__)
        await check_history_entries(page)
        assert page.complaints == []
