"""Tests in a real browser that the console never shows an unknown or outdated value as a fact."""

from unittest.mock import Mock

import pytest
import pytest_asyncio

from server.config.models.model import Options
from server.monitoring.status.view import StatusView
from server.protocol.bridge_status import BridgeStatus
from store.entries.operations import CreateChannel
from tests.integration.monitoring.console_harness import STATUS, search, serving
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser
from tests.support.monitoring.console_page import FACTS, PATH, ROWS, rows
from tests.support.monitoring.source import MonitoringSource
from tests.support.servers.server_process import ServerProcess
from tests.unit.server.monitoring.page_harness import OVERHEAD, busy

pytestmark = [
    pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"),
    pytest.mark.asyncio(loop_scope="module"),
]

PAYLOADS = "[...document.querySelectorAll('#page pre')].map((one) => one.textContent)"
NOTE = "document.getElementById('messages-note').innerText"

SHORTEN_PAUSES = """{
  const set = setTimeout
  window.setTimeout = (call, ms) => set(call, ms === 2000 ? 200 : ms)
}"""
"""A script that makes the page poll and reconnect ten times as often."""

HOLD_LISTS = """{
  const send = fetch, released = new Promise((resolve) => window.release = resolve)
  window.fetch = (url, options) => (/channelsz|details/.test(url) ? released : Promise.resolve())
    .then(() => send(url, options))
}"""
"""A script that delays the channels' data until `release()` is called, so that the mirrors arrive first."""


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def shared_browser():
    async with Browser() as running:
        page = await running.open("about:blank")
        await page.call("Page.addScriptToEvaluateOnNewDocument", source=SHORTEN_PAUSES)
        yield running


@pytest_asyncio.fixture(loop_scope="module")
async def chromium(shared_browser):
    """The browser with an empty page. A URL that differs only in its fragment would not load the console again."""
    await shared_browser.open("about:blank")
    return shared_browser


@pytest.fixture(scope="module")
def server():
    with ServerProcess(store="MEMORY", monitoring=True, options=("-console_payloads",)) as running:
        yield running


async def publish(server, channel, *payloads):
    async with await RawClient.connect(server.url, "shop") as client:
        for data in payloads:
            assert (await client.publish(channel, data)).error == ""


def many_mirrors():
    """Return a node with more mirrors than an event lists. The switched channel `orders` comes last."""

    def status(channel, direction, **more):
        fields = {"channel": channel, "stream": channel.upper(), "direction": direction, "trouble": ""}
        return Mock(bridge_status=BridgeStatus(last_sequence=0, **fields, **more).model_copy)

    source = MonitoringSource(busy().state, Options.model_validate({"jetstream": {"mirror": (">",)}}))
    source.links = [status(f"m{number}", "to", lag=1) for number in range(63)]
    source.links.append(status("orders", "from", lag=0, phase="source"))
    return source


@pytest.mark.spec("O1692")
async def test_restart_of_a_memory_server_clears_the_search(chromium, server):
    """The channel has the same ID and sequences after the restart."""
    server.restart()
    await publish(server, "orders", b"old order", b"old bill")
    page = await chromium.open(f"{server.monitoring_url}{PATH}#channel=orders")
    await page.until(PAYLOADS, ["old order", "old bill"].__eq__)
    await page.run("contains.value = 'order', document.getElementById('find').click()")
    await page.until(PAYLOADS, ["old order"].__eq__)

    server.restart()
    await publish(server, "orders", b"new order", b"new bill")
    await page.until(f"[{PAYLOADS}, {NOTE}, contains.value]", [["new order", "new bill"], "", ""].__eq__)


@pytest.mark.spec("O1692")
async def test_consumers_view_does_not_follow_its_id_to_another_consumer_after_a_restart(chromium, server):
    async def restart_with(*durables):
        server.restart()
        async with await RawClient.connect(server.url, "shop") as client:
            for name in durables:
                await client.subscribe("orders", durable_name=name)

    await restart_with("billing")
    page = await chromium.open(f"{server.monitoring_url}{PATH}#channel=orders&name=billing&client=shop&durable=1")
    await page.until(FACTS, lambda found: "State" in found)

    await restart_with("audit", "billing")
    await publish(server, "orders", b"order")
    await page.until(FACTS, lambda found: found.get("Lag") == "1")
    await page.until("document.title", lambda title: "billing" in title)


async def test_number_that_is_no_stored_sequence_opens_no_message(chromium, server):
    await publish(server, "bills", b"first")
    huge = "1" * 23
    page = await chromium.open(f"{server.monitoring_url}{PATH}#channel=bills")
    await page.until(PAYLOADS, ["first"].__eq__)
    await page.run(f"start.value = '{huge}', go.click()")
    await page.until(NOTE, lambda note: f"{huge} was read as a sequence" in note)
    assert await page.run(PAYLOADS) == []

    for name in ("time_ms", "seq"):
        await page.run(f"location.hash = 'channel=bills&{name}={'0' * 22}1'")
        await page.until(PAYLOADS, ["first"].__eq__)
        await page.run(f"location.hash = 'channel=bills&{name}={huge}'")
        await page.until(PAYLOADS, [].__eq__)
    for text in (",", "0,1"):
        assert "is not a valid" in await page.run(f"start.value = '{text}', go.click(), {NOTE}")


@pytest.mark.spec("O1693")
async def test_without_a_leader_it_is_unknown_whether_a_channel_is_switched(chromium, monkeypatch):
    document = StatusView.document

    def without_findings(view, *, is_fresh=True):
        return (yield from document(view, is_fresh=is_fresh)) | {"copies": None, "copies_omitted": 0, "moves": None}

    async def shows(name):
        await page.until(ROWS.format("channels"), lambda found: name in (row[0] for row in found))

    source = many_mirrors()
    async with serving(source.known, source=source) as url:
        page = await chromium.open(url)
        await shows("orders\nswitched to stream ORDERS")
        await shows("audit")

        monkeypatch.setattr(StatusView, "document", without_findings)
        source.links = []
        await shows("orders\nunknown whether switched")
        page = await chromium.open(f"{url}?new#channel=orders")
        await page.until(FACTS, lambda found: found.get("Publishers") == "unknown whether switched")

        # Only a mirrored channel can be switched.
        source.current = Options()
        await page.until(FACTS, lambda found: "Publishers" not in found)


@pytest.mark.spec("O1691")
async def test_summary_of_the_filter_counts_the_rows_below_it(chromium):
    machine = busy()
    source = many_mirrors()
    source.known = machine.state
    async with serving(source.known, source=source) as url:
        page = await chromium.open(f"{url}#filter=late.orders")
        await page.until("found.innerText", "0 channels, 0 consumers, 0 clients".__eq__)
        machine.apply(CreateChannel(5, "late.orders", OVERHEAD))
        await rows(page, "channels", 1)
        assert await page.run("found.innerText") == "1 channel, 0 consumers, 0 clients"

        await search(page, "switched")
        await page.until("announcement.textContent", "1 mirror or source, 0 channels, 0 consumers, 0 clients".__eq__)
        assert await page.run("found.innerText === announcement.textContent")


@pytest.mark.spec("O1694")
async def test_reload_of_a_channels_view_keeps_the_scroll_position_among_many_mirrors(chromium):
    source = many_mirrors()
    async with serving(source.known, source=source) as url:
        page = await chromium.open(f"{url}#channel=orders", height=300)
        await page.until(FACTS, lambda found: found.get("Publishers") == "switched to stream ORDERS")
        await page.until(STATUS, "Live".__eq__)
        await page.run("scrollTo(0, 300), window.isPrevious = true")

        hold = await page.call("Page.addScriptToEvaluateOnNewDocument", source=HOLD_LISTS)
        await page.call("Page.reload")
        await page.until("!window.isPrevious && document.querySelector('#copies tbody tr') !== null")
        await page.call("Page.removeScriptToEvaluateOnNewDocument", identifier=hold["identifier"])
        await page.run("new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)))")
        await page.run("release()")
        await page.until(STATUS, "Live".__eq__)
        await page.until("scrollY", (300).__eq__)
