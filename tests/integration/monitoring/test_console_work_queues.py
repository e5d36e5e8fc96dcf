"""Tests how the console and `stan-admin` show work queues, with a real cluster and a real browser."""

import asyncio
from collections.abc import Iterator
from subprocess import PIPE

import pytest

from server.monitoring.console.page import WEB_DIRECTORY
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser
from tests.support.monitoring.console_page import FACTS, FAINT, OVERFLOWING, PATH, ROWS, banner, rows
from tests.support.network.ports import free_port
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes

pytestmark = [pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"), pytest.mark.asyncio]

LINKS = "[...nodes.querySelectorAll('a[href]')].map((one) => one.href)"
UNFINISHED = "backlog.querySelector('b').innerText"


@pytest.fixture
def cluster() -> Iterator[ThreeNodes]:
    options = ("-remove_acked", "-refuse_when_full", "-single_active", "-max_msgs", "5", "-allow_data_requests")
    nodes = ThreeNodes(options=(*options, "-keep_for", "d:workers"), is_patient=True)
    for node in nodes.nodes.values():
        node.monitoring_port = free_port()
    with nodes:
        yield nodes


@pytest.mark.spec("O895-O897")
async def test_console_names_the_durable_that_keeps_a_channel_full_and_a_command_to_remove_it(
    cluster: ThreeNodes,
) -> None:
    """After the suggested command has run, the work queue is empty and accepts publishes again."""
    leader, follower = cluster.wait_leader(), cluster.followers()[0]
    channel, abandoned = "-it's$x", "-old* `one`"
    async with (
        Browser() as chromium,
        await RawClient.connect(cluster.url, "first", cluster_id=CLUSTER_ID) as first,
        await RawClient.connect(cluster.url, "second", cluster_id=CLUSTER_ID) as second,
    ):
        await first.close_subscription(await first.subscribe(channel, durable_name=abandoned))
        for client in (first, second):
            await client.subscribe(channel, durable_name="d", queue_group="workers", max_in_flight=1)
        errors = [(await first.publish(channel, b"job")).error for _ in range(6)]
        assert errors == [""] * 5 + ["stan: publish refused, the channel is full"]

        page = await chromium.open(follower.monitoring_url + PATH)
        await banner(page, (channel, "the channel is full"), (abandoned, "5 messages are held back"))
        await page.until(ROWS.format("consumers"), lambda found: any("first (active of 2)" in row for row in found))
        line = await page.run("problems.querySelector('.command button').click(), `${getSelection()}`")
        status = await asyncio.to_thread(in_process, "status", "--monitor", leader.monitoring_url)
        assert f"has done its jobs, and then remove it: `{line}`" in status.out
        listed = await asyncio.to_thread(in_process, "subs", "ls", "--monitor", follower.monitoring_url)
        assert [line.split()[-1] for line in listed.out.splitlines()[1:]] == ["offline", "active", "standby"]

        await page.run("consumers.querySelector('tbody tr:last-child a').click()")
        assert {row[0] for row in await rows(page, "members", 2)} == {"first (active)", "second (standby)"}
        facts = await page.run(FACTS)
        assert facts["Held back by"] == f'durable "{abandoned}" of client "first" (offline)'
        assert (facts["Messages"], facts["refuse_when_full"], facts["keep_for"]) == ("5 of 5", "on", "d:workers")
        await page.resize(360)
        assert (await page.run(OVERFLOWING), await page.run(FAINT)) == ([], [])

        shell = await asyncio.create_subprocess_exec("bash", "-c", f"printf '%s\\n' {line}", stdout=PIPE)
        words = (await shell.communicate())[0].decode().splitlines()
        done = await asyncio.to_thread(in_process, *words[1:3], "--yes", *words[3:])
        assert done.out.startswith(f'removed: durable "{abandoned}"'), done
        await page.until(FACTS, lambda found: (found["Messages"], found["Held back by"]) == ("0 of 5", "nothing"))
        assert (await first.publish(channel, b"job")).error == ""
        assert page.complaints == []


@pytest.mark.spec("O356")
@pytest.mark.full
async def test_console_charts_a_draining_backlog_and_links_the_running_nodes(cluster: ThreeNodes) -> None:
    leader = cluster.wait_leader()
    follower, other = cluster.followers()
    async with Browser() as chromium:
        page = await chromium.open(follower.monitoring_url + PATH)
        await page.until(LINKS, lambda found: set(found) == {node.monitoring_url + PATH for node in (leader, other)})
        assert (await page.run("document.querySelector('header nav').innerText")).startswith("Raw JSON:")
        assert not await page.run("backlog.checkVisibility()")

        async with await RawClient.connect(cluster.url, "worker", cluster_id=CLUSTER_ID) as client:
            jobs = await client.subscribe(
                "jobs", durable_name="d", queue_group="workers", max_in_flight=2, auto_ack=False
            )
            for _ in range(5):
                assert (await client.publish("jobs", b"job")).error == ""
            await rows(page, "consumers", 1)
            await page.run("consumers.querySelector('tbody a').click()")
            await page.until(UNFINISHED, "5".__eq__)
            jobs.ack(2)
            await page.until(UNFINISHED, "4".__eq__)
            assert await page.run("backlog.querySelector('.chart .line').getBBox().height") > 0

        await page.run("history.back()")
        await asyncio.to_thread(leader.kill)
        dead = [leader.node_id, "Follower", "unreachable", "\u2013"]
        await page.until(ROWS.format("nodes"), lambda found: dead in [row[:4] for row in found])
        await page.until(LINKS, [other.monitoring_url + PATH].__eq__)
        assert page.complaints == []

        script = (WEB_DIRECTORY / "cluster.js").read_text()
        for origin, urls, expected in (
            ("http://a:1", ["http://b:1", "http://127.0.0.1:2", "http://[::1]:2"], ["http://b:1" + PATH, "", ""]),
            ("http://localhost:1", ["http://127.0.0.1:1"] * 2, ["", ""]),
        ):
            nodes = [{"monitoring_url": url} for url in urls]
            call = f"{nodes}.map((one, _, all) => consoleUrl(one, all))"
            assert await page.run(f"{{ const location = new URL('{origin}'); {script}; {call} }}") == expected
