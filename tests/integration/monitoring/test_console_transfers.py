"""Tests the console's tables of JetStream mirrors and sources, and of channel moves, in a real browser."""

import asyncio
from unittest.mock import Mock

import pytest
import pytest_asyncio

from server.cluster.subjects import moves_subject
from server.extensions.jetstream.records.status import NOT_ATTACHED, NOT_CHECKED
from server.extensions.moves.moves_pb2 import Envelope
from server.extensions.moves.protocol import MoveEvent
from server.extensions.moves.service import RunningMove
from server.protocol.bridge_status import BridgeStatus
from store.entries.operations import CreateChannel
from store.machine.state import State
from tests.integration.monitoring.console_harness import search, serving
from tests.support.clients import publisher_moves
from tests.support.clients.jetstream import Application, configure
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser
from tests.support.monitoring.console_page import FACTS, OVERFLOWING, PATH, ROWS, banner, rows
from tests.support.monitoring.source import MonitoringSource
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.support.servers import cluster_groups
from tests.support.servers.cluster_groups import CLUSTER_ID
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes
from tests.unit.server.monitoring.page_harness import OVERHEAD, busy
from tests.unit.store.builders import subscribe

pytestmark = [
    pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"),
    pytest.mark.asyncio(loop_scope="module"),
]


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def chromium():
    async with Browser() as running:
        yield running


async def shows(page, table, *expected):
    """Wait until the table is visible and has these rows, in any order."""
    await page.until(f"{table}.hidden ? [] : {ROWS.format(table)}", lambda found: sorted(found) == sorted(expected))


@pytest.mark.full
@pytest.mark.spec("O1320", "O1322")
async def test_mirror_becomes_a_source_when_its_publishers_move(chromium, tmp_path):
    options = configure(tmp_path / "stan.conf", ["fed=events"], jetstream='mirror: ["orders"]')
    with ServerProcess(directory=tmp_path / "data", monitoring=True, options=options) as server:
        app = Application(server.url)
        await asyncio.to_thread(app.create, "events", "1")
        await asyncio.to_thread(publisher_moves.mirror, app, "orders")
        page = await chromium.open(server.monitoring_url + PATH)
        fed = ["fed", "source", "events", "0", "0", "running"]
        await shows(page, "copies", fed, ["orders", "mirror", "orders", "0", "0", "running"])

        await asyncio.to_thread(publisher_moves.block, app, "orders", "3", "4")
        await shows(page, "copies", fed, ["orders", "mirror", "orders", "2", "0", "stopped"])

        await asyncio.to_thread(publisher_moves.move, app, "orders")
        await shows(page, "copies", fed, ["orders", "source (switched)", "orders", "0", "0", "running"])
        await banner(page)

        # A phone has no columns for the type and the stream.
        await page.resize(360)
        names = [row[0] for row in await page.run(ROWS.format("copies"))]
        assert sorted(names) == ["fed\nfrom events", "orders\nfrom orders (switched)"]
        assert await page.run(OVERFLOWING) == []
        await page.resize(1280)

        await asyncio.to_thread(publisher_moves.move, app, "orders", "--back")
        await shows(page, "copies", fed, ["orders", "mirror", "orders", "0", "0", "running"])
        await page.run("copies.querySelector('tbody a, tbody button').click()")
        await page.until("document.body.dataset.view", "overview".__ne__)
        assert page.complaints == []


async def test_tables_show_the_states_that_a_server_passes_through_quickly(chromium):
    def status(channel, direction, lag, trouble="", **more):
        fields = {"channel": channel, "stream": "S", "direction": direction, "lag": lag, "trouble": trouble}
        return Mock(bridge_status=BridgeStatus(last_sequence=0, **fields, **more).model_copy)

    source = MonitoringSource(State())
    source.links = [
        status("a", "to", 3, NOT_CHECKED),
        status("b", "from", None, NOT_ATTACHED),
        status("c", "to", 2, phase="closed"),
        status("d", "from", 0, phase="source", appending=2),
    ]
    source.running_moves = [
        RunningMove("e", "eu", "us", "handing over", ""),
        RunningMove("e", "us", "ap", "copying", ""),
    ]
    async with serving(source.known, source=source) as url:
        page = await chromium.open(url)
        await shows(
            page,
            "copies",
            ["a", "mirror", "S", "3", "0", "starting"],
            ["b", "source", "S", "\u2013", "0", "starting"],
            ["c", "mirror", "S", "2", "0", "closed"],
            ["d", "source (switched)", "S", "0", "0", "appending"],
        )
        assert await page.run("copies.querySelectorAll('.alert').length") == 0
        await shows(page, "moves", ["e", "eu", "us", "handing over"], ["e", "us", "ap", "copying"])


@pytest.mark.spec("O1691", "O1694")
async def test_switched_channel_is_found_among_many_mirrors_and_a_reload_keeps_the_place(chromium):
    def status(channel, direction, **more):
        fields = {"channel": channel, "stream": channel.upper(), "direction": direction, "trouble": ""}
        return Mock(bridge_status=BridgeStatus(last_sequence=0, **fields, **more).model_copy)

    machine = busy()
    machine.apply(CreateChannel(5, "mail", OVERHEAD))
    for key, client in ((8, "shop"), (9, "billing")):
        machine.apply(subscribe(key, channel_id=5, client_id=client, durable="sender", inbox=f"in.{key}"))
    source = MonitoringSource(machine.state)
    source.links = [status(f"m{number}", "to", lag=1) for number in range(63)]
    source.links.append(status("mail", "from", lag=0, phase="source"))
    async with serving(source.known, source=source) as url:
        page = await chromium.open(url)
        await page.until("copies.querySelector('nav span').innerText", lambda text: text.endswith(" of 64"))
        await page.until(
            ROWS.format("channels"), lambda found: ["mail\nswitched to stream MAIL"] in (r[:1] for r in found)
        )

        # The lower tables may still be loading. Nothing above this position changes its height.
        await page.run("scrollTo(0, 450), window.isPrevious = true")
        await page.call("Page.reload")
        await page.until("!window.isPrevious && scrollY === 450")

        await search(page, "switched")
        await shows(page, "copies", ["mail", "source (switched)", "MAIL", "0", "0", "running"])
        await page.run("copies.querySelector('tbody a').click()")
        await page.until(FACTS, lambda found: found.get("Publishers") == "switched to stream MAIL")

        await page.resize(360)
        names = {row[0] for row in await rows(page, "consumers", 2)}
        assert names == {"sender\nmail, client shop", "sender\nmail, client billing"}
        assert (await page.run(OVERFLOWING), page.complaints) == ([], [])


def single_node(nats, folder, group):
    options = (*cluster_groups.configuration(folder, f"{group}.>"), "-cluster_group", group, "-allow_data_requests")
    return ThreeNodes(["a"], nats=nats, cluster_id=CLUSTER_ID, options=options, monitoring=True)


@pytest.mark.full
@pytest.mark.spec("O476")
async def test_both_cluster_groups_show_a_move_until_it_is_complete(chromium, tmp_path):
    """The recipient's messages pass through the test, which holds the move by dropping its requests for data."""
    to_donor = moves_subject(CLUSTER_ID, "eu")
    with (
        NatsProcess(configuration=f'mappings {{ "{to_donor}": "held", "passed": "{to_donor}" }}') as nats,
        single_node(nats, tmp_path, "eu") as donor,
        single_node(nats, tmp_path, "us") as recipient,
    ):
        async with await RawNats.connect(nats.url) as relay:
            dropped = {MoveEvent.FETCH, MoveEvent.RELEASE}

            def forward(message):
                if Envelope.FromString(message.data).event not in dropped:
                    relay.publish("passed", message.data)

            relay.subscribe("held", forward)
            await relay.flush()
            async with await RawClient.connect(nats.url, "shop", cluster_id=CLUSTER_ID) as client:
                assert (await client.publish("eu.orders", b"order")).error == ""
            moving = asyncio.create_task(asyncio.to_thread(cluster_groups.move, nats.url, "eu.orders", to="us"))
            try:
                for group in (donor, recipient):
                    page = await chromium.open(group.nodes["a"].monitoring_url + PATH, width=360)
                    await shows(page, "moves", ["eu.orders", "eu", "us", "copying"])
                    assert await page.run(OVERFLOWING) == []
            finally:
                dropped.clear()
                await moving

            await shows(page, "moves")
            await page.until(ROWS.format("channels"), lambda found: [row[0] for row in found] == ["eu.orders"])
            assert page.complaints == []
