"""Tests that the console shows only current data as current, with real servers and a real browser."""

import asyncio
import re
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest
import pytest_asyncio
from aiohttp import ClientSession, web

from server.monitoring.console.statistics import Overview
from server.monitoring.status.problems.problem import Problem
from server.monitoring.status.view import StatusView
from server.protocol import stan_pb2 as pb
from tests.integration.monitoring.console_harness import STATUS, serving
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser
from tests.support.monitoring.console_page import FACTS, FAINT, OVERFLOWING, PATH, ROWS, banner, rows
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes
from tests.unit.server.monitoring.page_harness import busy

pytestmark = [
    pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"),
    pytest.mark.asyncio(loop_scope="module"),
]

UNKNOWN = "\u2013"
TIME = r"\d\d:\d\d:\d\d UTC"
STAMP = "document.querySelector('#{} .stamp').innerText"
SINCE = "document.getElementById('consumers-note').innerText"
PAYLOAD = "document.getElementById('page').innerText"
UNSTAMPED = """[...document.querySelectorAll('header, figure, section:has(table, dl)')]
  .filter((one) => one.checkVisibility() && !/As of .* UTC/.test(one.querySelector('.stamp')?.innerText))
  .map((one) => one.id)"""
RATES = """[...document.querySelectorAll('#totals dd, #throughput b')]
  .filter((one) => one.checkVisibility() && (one.matches('b') ? /[0-9]/ : /\\/s$/).test(one.innerText)).length"""

HOLD_PAUSES = """{
  const set = setTimeout
  window.heldPauses = 0
  window.setTimeout = (call, ms) => (ms >= 2000 && ms < 5000 ? void (window.heldPauses += 1) : set(call, ms))
}"""
"""Makes the pauses between polls endless, so that only an event can cause another poll."""


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def chromium() -> AsyncIterator[Browser]:
    async with Browser() as running:
        yield running


@asynccontextmanager
async def proxy(origin: str, failing: set[str]) -> AsyncIterator[str]:
    """Run a reverse proxy that answers 502 for the endpoints that are currently in `failing`, and yield its URL."""

    async def forward(request: web.Request) -> web.StreamResponse:
        if request.path.rpartition("/")[2] in failing:
            return web.Response(status=502, text="<h1>Bad Gateway</h1>")
        async with session.get(origin + request.raw_path) as answer:
            headers = {name: value for name, value in answer.headers.items() if name.startswith(("Content-", "Stan-"))}
            response = web.StreamResponse(status=answer.status, headers=headers)
            with suppress(ConnectionError):
                await response.prepare(request)
                async for data in answer.content.iter_any():
                    await response.write(data)
        return response

    app = web.Application()
    app.router.add_get("/{path:.*}", forward)
    runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
    await runner.setup()
    async with ClientSession(auto_decompress=False) as session:
        try:
            await web.TCPSite(runner, HOST, 0).start()
            yield f"http://{HOST}:{runner.addresses[0][1]}"
        finally:
            await runner.cleanup()


@pytest.mark.spec("O1450", "O1451", "O1453")
@pytest.mark.full
async def test_data_is_marked_as_old_while_a_proxy_fails_its_requests(chromium: Browser) -> None:
    failing: set[str] = set()
    with ServerProcess(store="MEMORY", monitoring=True) as server:
        async with await RawClient.connect(server.url, "shop") as client, proxy(server.monitoring_url, failing) as url:
            await client.subscribe("orders", durable_name="d")
            assert (await client.publish("orders", b"x")).error == ""
            page = await chromium.open(url + PATH)
            await page.until(ROWS.format("channels"), lambda found: [row[3] for row in found] == ["0"])
            await page.until(STATUS, "Live".__eq__)
            await page.until(UNSTAMPED, [].__eq__)
            assert re.search(f"dropped messages count since {TIME}", await page.run(SINCE))

            failing.update(("channelsz", "diskz"))
            await page.until(STATUS, "Not up to date: channels, disk use".__eq__)
            for section in ("channels", "consumers", "disk", "growth"):
                assert re.fullmatch(rf"Old: as of {TIME} \(HTTP status 502\)", await page.run(STAMP.format(section)))
            assert (await page.run(STAMP.format("clients"))).startswith("As of")
            assert (await page.run("totals.innerText")).count("Old: ") == 3
            assert (await rows(page, "channels", 1))[0][1::2] == ["1", UNKNOWN, "0"]
            assert (await rows(page, "consumers", 1))[0][-3] == UNKNOWN
            assert await page.run(FAINT) == []
            await page.resize(360)
            assert await page.run(OVERFLOWING) == []

            failing.clear()
            await page.run("location.hash = 'channel=orders&name=d&client=shop&durable=1'")
            await page.until(FACTS, lambda found: found.get("Acks/s", UNKNOWN) != UNKNOWN)
            await page.until(UNSTAMPED, [].__eq__)
            failing.add("details")
            await page.until(STATUS, "Not up to date: this view".__eq__)
            facts = await page.run(FACTS)
            assert (facts["Acks/s"], facts["Sequences"]) == (UNKNOWN, "1 to 1")
            assert (await page.run("backlog.querySelector('.chart').textContent")).endswith(" UTC")
            failing.clear()
            await page.until(STATUS, "Live".__eq__)

            await asyncio.to_thread(server.kill)
            await page.run("history.back()")
            await page.until(STATUS, lambda text: re.match(f"Connection lost at {TIME}", text) is not None)
            await page.until(RATES, (0).__eq__)
            assert "UTC" not in await page.run(SINCE)


@pytest.mark.full
@pytest.mark.spec("O1454")
async def test_consumers_view_follows_a_skip_and_a_recreated_durable(chromium: Browser) -> None:
    """Another client has a durable of the same name, which has no problem."""
    options = ("-console_payloads", "-allow_data_requests")
    with ServerProcess(store="MEMORY", monitoring=True, options=options) as server:
        async with (
            await RawClient.connect(server.url, "shop") as client,
            await RawClient.connect(server.url, "other") as other,
        ):
            await other.subscribe("orders", durable_name="d")
            stuck = await client.subscribe("orders", durable_name="d", auto_ack=False, max_in_flight=1, ack_wait_s=1)
            for data in (b"first job", b"second job"):
                assert (await client.publish("orders", data)).error == ""
            page = await chromium.open(server.monitoring_url + PATH)
            await banner(page, ('"shop"', "stuck on message 1"))
            states = {"shop": "stuck", "other": "caught up"}
            await page.until(ROWS.format("consumers"), lambda found: {row[3]: row[-1] for row in found} == states)

            await page.run("problems.querySelector('a:not([hidden])').click()")  # this link has only the ID
            await page.until(PAYLOAD, lambda text: "first job" in text and "messages skip" in text)
            words = shlex.split(await page.run("messages.querySelector('.command code').textContent"))
            done = await asyncio.to_thread(in_process, *words[1:3], "--yes", *words[3:])
            assert done.out.startswith("skipped message 1 "), done
            await page.until(PAYLOAD, lambda text: "second job" in text and "first job" not in text)

            await client.unsubscribe(stuck)
            await page.until("document.getElementById('details-note').innerText", lambda text: "no longer" in text)
            await client.subscribe("orders", durable_name="d", auto_ack=False, start=pb.First)
            await rows(page, "pending", 2)
            await page.until(PAYLOAD, lambda text: "first job" in text)
            assert page.complaints == []


@pytest.mark.spec("O1450", "O1451")
async def test_tables_from_an_overdue_report_of_the_leader_are_marked(
    chromium: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A follower still sends events, and names the leader, for a while after that has begun to hang."""
    monkeypatch.setattr(Overview, "_leader_report_age_s", lambda *_: 8)
    async with serving(busy().state) as url:
        page = await chromium.open(url)
        await page.until(STATUS, "Leader not responding".__eq__)
        assert re.fullmatch(f"Old: as of {TIME}", await page.run(STAMP.format("nodes")))
        monkeypatch.undo()
        await page.until(STATUS, "Live".__eq__)

        node = {"id": "n1", "role": "Follower", "is_up": True, "load": 0.02, "disk_free_bytes": 2**30}
        mirror = {"channel": "bills", "direction": "to", "stream": "BILLS", "lag": 0, "lost": 0}
        warning = Problem("dead_letters", "warning", 'channel "jobs"', "2 dead letters", "Replay", channel="jobs")
        changes = {"nodes": [node], "copies": [mirror], "moves": [], "problems": [vars(warning)]}
        changes |= {"report_ages_s": {"n1": 8}, "pending": 0, "stalled": 0, "is_pending_counted": False}
        document = StatusView.document

        def changed_document(view: StatusView, *, is_fresh: bool = True):
            return (yield from document(view, is_fresh=is_fresh)) | changes

        monkeypatch.setattr(StatusView, "document", changed_document)
        await rows(page, "copies", 1)
        assert (await rows(page, "nodes", 1))[0][2:6] == ["no report for 8 s", UNKNOWN, UNKNOWN, UNKNOWN]
        assert re.search(rf"Unacked\s+{UNKNOWN}\s+At MaxInflight\s+{UNKNOWN}", await page.run("totals.innerText"))

        changes |= {"copies": None, "moves": None, "problems": []}
        await page.until(STAMP.format("copies"), lambda text: text.startswith("Old: as of"))
        assert await page.run("copies.checkVisibility()")
        assert re.search(f"as of {TIME}, 2 dead letters", await page.run("problems.innerText"))

        changes |= {"copies": [], "moves": []}
        await page.until("copies.hidden && problems.hidden")

        changes["problems"] = [vars(Problem("no_quorum", "error", "cluster", "no leader", "Start the nodes"))]
        await page.until(STATUS, "No leader".__eq__)
        assert "Unacked" not in await page.run("totals.innerText")


@pytest.mark.full
@pytest.mark.spec("O1451-O1453")
async def test_followers_console_polls_a_new_leader_at_once_and_drops_a_dead_leaders_rates(chromium: Browser) -> None:
    cluster = ThreeNodes(is_patient=True)
    for node in cluster.nodes.values():
        node.monitoring_port = free_port()
    with cluster:
        leader = cluster.wait_leader()
        watched, third = cluster.followers()
        async with await RawClient.connect(cluster.url, "shop", cluster_id=CLUSTER_ID) as client:
            await client.subscribe("orders", durable_name="d")
            page = await chromium.open(watched.monitoring_url + PATH)
            await page.until(STATUS, "Live".__eq__)
            first_since = await page.until(SINCE, lambda text: "UTC" in text)
            await page.until(ROWS.format("channels"), lambda found: [row[3] for row in found] == ["0"])

        await page.run(HOLD_PAUSES)
        await page.until("heldPauses >= 2")
        page.requests.clear()
        leader.pause()
        try:
            await page.until(SINCE, lambda text: "UTC" in text and text != first_since)
            await page.until("0", lambda _: any("channelsz" in url for url in page.requests))
        finally:
            await asyncio.to_thread(leader.kill)

        client = await RawClient.connect(cluster.url, "shop", cluster_id=CLUSTER_ID)
        await client.subscribe("orders", durable_name="d", auto_ack=False, ack_wait_s=300)
        assert (await client.publish("orders", b"x")).error == ""
        await client.nats.close()  # the durable stays online, and nobody has to answer a close request later
        page = await chromium.open(watched.monitoring_url + PATH)
        await page.until(ROWS.format("consumers"), lambda found: [row[-3] for row in found] == ["0"])
        await asyncio.to_thread(third.kill)
        await page.until(STATUS, "No leader".__eq__)
        assert (await rows(page, "consumers", 1))[0][-3] == UNKNOWN
        assert "Redelivered" not in await page.run("totals.innerText")
        assert page.complaints == []
