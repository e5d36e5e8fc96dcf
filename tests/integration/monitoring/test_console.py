"""Tests the web console in a real browser."""

import asyncio
import shlex
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import pytest_asyncio

from server.monitoring.console.statistics import SERIES, RateHistory
from server.monitoring.source import DeliveryStatistics
from server.protocol import stan_pb2 as pb
from store.entries.operations import CreateChannel
from store.machine.state import State
from tests.integration.monitoring.console_harness import RANGE, STATUS, behind_a_password, search, serving
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.leader.measured_clients import FIRST_PUBLISH_NS, MeasuredClients
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser
from tests.support.monitoring.console_page import BANNER, FAINT, OVERFLOWING, PATH, ROWS, banner, rows
from tests.support.monitoring.source import GROUPED, NO_INTERNALS
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import free_port
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes
from tests.unit.server.monitoring.page_harness import AUDIT, ORDERS, OVERHEAD, busy, odd
from tests.unit.store.builders import messages, subscribe

pytestmark = [
    pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"),
    pytest.mark.asyncio(loop_scope="module"),
]

HOSTILE = "<img/src=x/onerror=document.title='taken'>"


TOTALS = "Object.fromEntries([...totals.children].map((one) => one.innerText.split('\\n')))"
"""A JavaScript expression for the totals at the top of the page, by label."""


TRUNCATED = """[...document.querySelectorAll('.truncated > :first-child')]
  .filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.closest('.name').title)"""
"""The tooltips of the names that do not fit into their cells."""


TROUBLED = """streaming {
  cluster { raft_heartbeat_timeout: "3s", raft_election_timeout: "3s", raft_lease_timeout: "2800ms" }
  jetstream { mirror: ["mirrored"] }
  store_limits { channels {
    "short": { max_msgs: 1 }
    "dropping": { max_deliveries: 1 }
    "failing": { max_deliveries: 1, dead_letters: "dead" }
  } }
}"""


FOCUSED = """(() => {
  const one = document.activeElement
  if (one === document.body) return null
  const isMarked = getComputedStyle(one).outlineStyle !== 'none'
  return [[...document.querySelectorAll('a[href], button, input')].indexOf(one), isMarked]
})()"""
"""A JavaScript expression for the focused element, and whether its focus is visible."""

REACHABLE = """[...document.querySelectorAll('a[href], button, input')]
  .flatMap((one, index) => one.offsetParent || one.className === 'skip' ? [index] : [])"""

COLORS = (
    "[...new Set([...document.querySelectorAll('dt, dd, th, td, td *, th *')]"
    ".map((one) => getComputedStyle(one).color))]"
)
"""A JavaScript expression that lists the distinct text colors of all values and labels."""


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def chromium() -> AsyncIterator[Browser]:
    """Start one browser for all tests, each of which opens its own page."""
    async with Browser() as running:
        yield running


@pytest.mark.spec("O342")
async def test_console_shows_channels_durables_and_clients(chromium: Browser) -> None:
    """The web console shows a durable's lag and lost messages, and displays HTML in its name as text.

    The page shows no payload and contacts no other host.
    """
    with ServerProcess(store="MEMORY", monitoring=True, options=("-mm", "3")) as server:
        async with await RawClient.connect(server.url, "shop") as client:
            await client.subscribe("orders", durable_name=HOSTILE, auto_ack=False, max_in_flight=2, start=pb.First)
            for _ in range(9):
                assert (await client.publish("orders", b"secret")).error == ""
            page = await chromium.open(server.monitoring_url + PATH)
            ((name, messages, *_, lag),) = await rows(page, "channels", 1)
            assert (name, messages, lag) == ("orders", "3", "3")
            (consumer,) = await page.until(
                ROWS.format("consumers"), lambda found: found[0][-1].startswith(("busy", "stuck"))
            )
            assert consumer[:-3] == [HOSTILE, "orders", "durable", "shop", "3", "4", "0", "0", "2 of 2"]
            totals = await page.until(TOTALS, lambda found: found["Lag"] != "\u2013")
            assert (totals["Messages"], totals["Lag"], totals["Lost"]) == ("3", "3", "4")
            assert [row[:2] for row in await rows(page, "clients", 1)] == [["shop", "1"]]
            await page.until(STATUS, lambda text: text == "Live")
            assert await page.run("document.title") == "test-cluster"
            assert "secret" not in await page.run("document.documentElement.outerHTML")
            assert page.complaints == []
            assert {url[: len(server.monitoring_url)] for url in page.requests} == {server.monitoring_url}


async def check_status(url: str, shown: list[list[str]]) -> None:
    """Check that `stan-admin status` prints the place and advice of these problems. Their texts change over time."""
    done = await asyncio.to_thread(in_process, "status", "--monitor", url)
    lines = done.out.replace("`", "").splitlines()
    for place, _, advice in shown:
        assert any(f": {place}: " in line and line.endswith(advice) for line in lines), (place, done)


@pytest.fixture
def troubled(tmp_path: Path) -> Iterator[ThreeNodes]:
    """Run a cluster with a mirror, and with channels whose limits make consumers lose messages."""
    (tmp_path / "stan.conf").write_text(TROUBLED)
    with NatsProcess(options=("-js", "-sd", str(tmp_path))) as nats:
        nodes = ThreeNodes(nats=nats, options=("-sc", str(tmp_path / "stan.conf")))
        for node in nodes.nodes.values():
            node.monitoring_port = free_port()
        with nodes:
            yield nodes


@pytest.mark.spec("O350", "O1192")
async def test_console_and_status_command_list_the_same_cluster_problems(
    chromium: Browser, troubled: ThreeNodes
) -> None:
    """The test provokes lost messages, dead letters, a stopped mirror, an unreachable node and quorum loss."""
    leader, (first, second) = troubled.wait_leader(), troubled.followers()
    page = await chromium.open(leader.monitoring_url + PATH)
    await page.until(ROWS.format("nodes"), lambda found: len(found) == 3 and all("\u2013" not in row for row in found))
    await page.until("problems.hidden || problems.innerText.includes('event loop was busy')")
    await banner(page)
    await page.until(STATUS, "Live".__eq__)

    async with await RawClient.connect(troubled.url, "shop", cluster_id=CLUSTER_ID) as client:
        slow = await client.subscribe("short", durable_name="slow")
        await client.close_subscription(slow)
        await client.subscribe("dropping", durable_name="graphs", auto_ack=False, ack_wait_s=1)
        await client.subscribe("failing", durable_name="bill\u202egnp\n", auto_ack=False, ack_wait_s=1)
        for channel in ("short", "short", "dropping", "failing", "mirrored"):
            assert (await client.publish(channel, b"x")).error == ""
        await page.until(ROWS.format("copies"), [["mirrored", "mirror", "mirrored", "0", "0", "running"]].__eq__)
        await client.nats.request("mirrored", b"a write by another client stops the mirror")
        assert (await client.publish("mirrored", b"x")).error == ""
        await asyncio.to_thread(first.kill)
        shown = await banner(
            page,
            ('"slow"', "lost"),
            ('"graphs"', "dropped"),
            ('"bill\\u202egnp\\n"', "dead-lettered"),
            ('channel "dead"', "1 dead letter is waiting"),
            ('stream "mirrored"', "stopped"),
            (f'node "{first.node_id}"', "cannot reach"),
        )
        await check_status(leader.monitoring_url, shown)
        await page.until(STATUS, "Live".__eq__)
        consumers = {
            ("slow", "1", "0", "0", "offline, behind, see problems"),
            ("graphs", "0", "0", "1", "caught up, gave up 1"),
            ("bill\\u202egnp\\n", "0", "1", "0", "caught up, gave up 1"),
        }
        await page.until(ROWS.format("consumers"), lambda found: consumers == {(r[0], *r[5:8], r[-1]) for r in found})
        assert await page.run(FAINT) == []
        await page.resize(390)
        assert await page.run(OVERFLOWING) == []
        assert page.complaints == []

    await asyncio.to_thread(leader.kill)
    await page.until(BANNER, lambda found: "not connected" in found[0][1])
    page = await chromium.open(second.monitoring_url + PATH, features={"prefers-color-scheme": "dark"})
    shown = await page.until(BANNER, lambda found: any("no leader" in text for _, text, _ in found))
    await page.until(STATUS, "No leader".__eq__)
    assert await page.run(FAINT) == []
    await check_status(second.monitoring_url, [row for row in shown if "no leader" in row[1]])
    await page.until(ROWS.format("nodes"), lambda found: [row[2] for row in found].count("unreachable") == 2)


@pytest.mark.full
@pytest.mark.spec("O850", "O853-O856")
async def test_console_shows_a_stuck_consumers_message_and_a_command_that_skips_it(chromium: Browser) -> None:
    """The test follows the link in the warning banner, and runs the suggested command."""
    channel, shown = "-it's&#$x", "document.getElementById('page').innerText"
    options = ("-console_payloads", "-allow_data_requests", "-encrypt", "-encryption_key", "k" * 32)
    with ServerProcess(monitoring=True, options=options) as server:
        async with await RawClient.connect(server.url, "shop") as client:
            stuck = await client.subscribe(channel, durable_name=HOSTILE, auto_ack=False, max_in_flight=1, ack_wait_s=1)
            for data in (f'{{"id":9007199254740993,"note":"{HOSTILE}"}}'.encode(), b"\xff\x00" * 50_000):
                assert (await client.publish(channel, data)).error == ""
            page = await chromium.open(server.monitoring_url + PATH, width=360)
            await stuck.wait_count(10, timeout_s=60)
            await check_status(server.monitoring_url, await banner(page, (HOSTILE, "stuck on message 1")))
            await page.run("problems.querySelector('a:not([hidden])').click()")
            await page.until(shown, lambda text: f'"id": 9007199254740993,\n  "note": "{HOSTILE}"' in text)
            assert (await rows(page, "pending", 1))[0][:2] == ["1", "shop"]
            assert await rows(page, "members", 1) == [["shop", "1 of 1", "1 s"]]
            assert (await page.run(OVERFLOWING), await page.run(FAINT)) == ([], [])

            words = shlex.split(
                await page.run("messages.querySelector('.command button').click(), `${getSelection()}`")
            )
            done = await asyncio.to_thread(in_process, *words[1:3], "--yes", *words[3:])
            assert done.out.startswith("skipped message 1 "), done

            await page.run("history.back()")
            await page.until("document.body.dataset.view", "overview".__eq__)
            await rows(page, "consumers", 1)
            await stuck.wait_until(lambda: stuck.sequences.count(2) > 1)
            await page.run("consumers.querySelector('tbody a').click()")
            await page.until(shown, lambda text: "0000  ff 00 ff" in text and "first 16 KiB" in text)
            await page.run("start.value = '2001-01-01 08:30', go.click()")
            await page.until(shown, lambda text: text.startswith("Message 1") and "skip" not in text)
            note = "document.getElementById('messages-note').innerText"
            await page.run("start.value = '1700000000', go.click()")
            await page.until(note, lambda text: "1700000000 was read as a sequence" in text)
            await page.run("start.value = '-1h30m', go.click()")
            await page.until(shown, lambda text: text.startswith("Message 1"))
            assert page.complaints == []


@pytest.mark.spec("O353")
async def test_console_charts_the_last_hour_of_throughput_as_soon_as_it_is_opened(
    chromium: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server supplies the history.

    The chart's time axis ends at "now", even if the server's clock differs from the browser's.
    """
    history = {"now": 3600, "at": list(range(10, 3601, 10)), **{name: [2500] * 360 for name in SERIES}}
    monkeypatch.setattr(RateHistory, "document", lambda _: history)
    async with serving(State()) as url:
        page = await chromium.open(url)
        labels = "[...throughput.querySelectorAll('text')].map((one) => one.textContent)"
        await page.until(labels, lambda found: found == ["0", "1.5k", "3k", "60 min ago", "now"])


@pytest.mark.parametrize("width", [1280, 360])
async def test_console_truncates_only_long_names_and_escapes_invisible_characters(
    chromium: Browser, width: int
) -> None:
    machine = busy()
    channel, durable = "long." + "x" * 200, "\u202e\x1b" + "y" * 200
    machine.apply(CreateChannel(5, channel, OVERHEAD))
    machine.apply(subscribe(8, channel_id=5, client_id="shop", durable=durable, inbox="in.8"))
    async with serving(machine.state) as url:
        page = await chromium.open(url, width=width)
        await rows(page, "consumers", 7)
        truncated = {channel, "\\u202e\\x1b" + "y" * 200} if width > 360 else set()  # a phone wraps them
        assert set(await page.run(TRUNCATED)) == truncated
        assert await page.run(OVERFLOWING) == []
        assert "\u202e" not in await page.run("document.documentElement.outerHTML")
        await search(page, "\\u202e")
        await rows(page, "consumers", 1)


@pytest.mark.spec("O944")
async def test_console_sorts_all_clients_by_their_publish_rates(chromium: Browser) -> None:
    """The busiest clients are on the last page of the list, or have closed. A former leader shows no rates."""
    node, table = MeasuredClients(), ROWS.format("clients")
    for number in range(2500):
        node.add(f"c{number:04}", 1, 100)
    node.add("many", 5000, 50_000)
    node.add(HOSTILE, 20, 900_000, is_closed=True)
    node.source.rest = replace(NO_INTERNALS, delivery=DeliveryStatistics(0, 0, 0, 0, 0, 0))
    since = time.strftime("%b %d", time.gmtime(FIRST_PUBLISH_NS / 1e9))
    many = ["many", "0", "500", "4.9 KiB", "5,000", "49 KiB", since]
    large = [HOSTILE, "closed", "2", "88 KiB", "20", "879 KiB", since]
    async with serving(node.state, source=node.source) as url:
        page = await chromium.open(url)
        await page.until(table, lambda found: found[:2] == [many, large])
        assert "All closed clients: 2 messages/s, 88 KiB/s." in await page.run("clients.innerText")
        await page.run("clients.querySelectorAll('thead button')[3].click()")
        assert (await page.run(table))[:2] == [large, many]
        node.let_rates_expire()
        await page.run("clients.querySelectorAll('thead button')[4].click()")
        await page.until(table, lambda found: found[0] == ["many", "0", "0", "0 B", "5,000", "49 KiB", since])
        node.source.rest, node.source.rates = NO_INTERNALS, None
        await page.until(table, lambda found: {cell for row in found for cell in row[2:]} == {"\u2013"})
        assert "Publish rates are unavailable." in await page.run("clients.innerText")
        assert page.complaints == []


@pytest.mark.spec("O474")
async def test_cluster_groups_with_one_cluster_id_are_distinguished(chromium: Browser) -> None:
    async with serving(State(), shown=GROUPED) as url:
        page = await chromium.open(url)
        await page.until("cluster.innerText", lambda text: text == "orders, group eu")
        assert await page.run("document.title") == "orders eu"


@pytest.mark.full
async def test_console_can_search_sort_and_page_ten_thousand_channels(chromium: Browser) -> None:
    """The channel table has 25 rows per page.

    A search also finds a name that contains HTML, and displays it as text.
    """
    machine = odd()
    machine.apply(*(CreateChannel(number, f"c.{number:05}", OVERHEAD) for number in range(5, 10_001)))
    async with serving(machine.state) as url:
        page = await chromium.open(url)
        await page.until(RANGE, lambda text: text == "1\u201325 of 10,000")
        assert await rows(page, "clients", 1) == [["<'me'>&", "4", *["\u2013"] * 5]]
        await page.run("for (const _ of [1, 2]) document.querySelector('#channels thead button').click()")
        assert (await rows(page, "channels", 25))[-1][0] == "c.09978"  # behind two with other letters
        await page.run("document.querySelectorAll('#channels nav button')[1].click()")
        assert await page.run(RANGE) == "26\u201350 of 10,000"
        await search(page, "C.0777")
        assert [name for name, *_ in await rows(page, "channels", 10)][::9] == ["c.07779", "c.07770"]
        await page.until("found.innerText", lambda text: text == "10 channels, 0 consumers, 0 clients")
        await search(page, '"c.07777"')
        assert (await rows(page, "channels", 1))[0][:2] == ["c.07777", "0"]
        machine.publish(7777, messages(1, 3))
        await page.until(ROWS.format("channels"), lambda found: found[0][1] == "3")
        await search(page, "<b>")
        assert (await rows(page, "channels", 1))[0][0] == '<b>&"\\'
        assert await page.run("document.querySelectorAll('tbody b').length") == 0
        assert page.complaints == []


async def test_console_lists_the_busiest_channel_first_and_labels_lagging_or_offline_durables(
    chromium: Browser,
) -> None:
    machine = busy()
    machine.apply(subscribe(8, channel_id=AUDIT, client_id="shop", durable="idle", inbox="in.8"))
    async with serving(machine.state) as url:
        page = await chromium.open(url, width=390)
        assert await page.run("consumers.offsetTop < channels.offsetTop")

        def is_on_top(found: list[list[str]]) -> bool:
            machine.publish(ORDERS, messages(machine.state.channels["orders"].last_seq + 1, 1))
            return bool(found) and found[0][0] == "orders"

        await page.until(ROWS.format("channels"), is_on_top)
        await page.until(ROWS.format("consumers"), lambda found: "busy" in [row[-1] for row in found])
        shown = {(row[0], row[-1]) for row in await page.run(ROWS.format("consumers"))}
        assert {("d\norders, client gone", "offline, behind"), ("idle\naudit", "caught up")} <= shown
        assert ("d:late\n2 lost in invoices", "offline") in shown


@pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 360)])
async def test_console_is_accessible(chromium: Browser, scheme: str, width: int) -> None:
    """Every control is reachable by keyboard with a visible focus, and text has enough contrast.

    A phone needs no horizontal scrolling.
    """
    machine = busy()
    machine.apply(CreateChannel(5, "x" * 200, OVERHEAD))
    async with serving(machine.state) as url:
        page = await chromium.open(url, width=width, features={"prefers-color-scheme": scheme})
        await rows(page, "channels", 5)
        await rows(page, "consumers", 6)
        await rows(page, "growth", 5)
        assert await page.run(FAINT) == []
        assert await page.run("document.documentElement.scrollWidth") <= width
        reached = []
        await page.press("Tab")
        while (found := await page.run(FOCUSED)) is not None and found[0] not in reached:
            index, is_marked = found
            assert is_marked, index
            reached.append(index)
            await page.press("Tab")
        assert reached == await page.run(REACHABLE)
        await page.run("document.querySelector('#channels tbody a').focus()")
        await page.press("Enter")
        await page.until("document.activeElement.innerText", 'Channel "audit"'.__eq__)


async def test_console_shows_a_lost_connection_and_recovers(chromium: Browser) -> None:
    """While disconnected, the console keeps the last data in grey.

    After reconnecting, it shows the new server's data.
    """
    port = free_port()
    async with serving(busy().state, port) as url:
        page = await chromium.open(url)
        await rows(page, "channels", 4)
        assert len(await page.run(COLORS)) > 2
    await page.until(STATUS, lambda text: text.startswith("Connection lost at "))
    assert len(await page.run(ROWS.format("channels"))) == 4
    assert len(await page.run(COLORS)) == 1
    assert await page.run(FAINT) == []
    assert (await page.run(BANNER))[0][1].startswith("not connected to the node")
    async with serving(State(), port):
        await page.until(STATUS, lambda text: text == "Live")
        await rows(page, "channels", 0)
        assert "not connected to the node" not in await page.run("problems.innerText")


async def test_console_works_with_credentials_in_its_url(chromium: Browser) -> None:
    async with serving(busy().state) as url, behind_a_password(url) as proxied:
        page = await chromium.open(proxied)
        await page.until("document.getElementById('channels').innerText.includes('orders')")
        await page.until(STATUS, lambda text: text.startswith("Live"))
        await page.run("location.hash = 'channel=orders'")
        for endpoint in ("events", "historyz", "diskz", "console/"):
            await page.until("0", lambda _, endpoint=endpoint: any(f"/{endpoint}" in one for one in page.requests))
        assert page.complaints == []
        await chromium.open("about:blank")  # ends the stream of events, for which the proxy would wait
