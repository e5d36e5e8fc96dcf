"""`stan-admin disk` and the console's section on the disk, with real servers and volumes."""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.disks.volumes import LOW_SPACE, MIB, du, volume
from tests.support.monitoring import browser
from tests.support.monitoring.console_page import FAINT, OVERFLOWING, PATH, ROWS
from tests.support.monitoring.pages import wait_page
from tests.support.network.ports import free_port
from tests.support.servers.encryption import keys
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.sql_servers import sql_options
from tests.support.servers.three_nodes import ThreeNodes
from tests.support.stores.databases import created

pytestmark = pytest.mark.asyncio

AWKWARD = "<b[red]\u202e&x"
AWKWARD_SHOWN = "<b[red]\\u202e&x"


async def wait_disk(server: ServerProcess, condition: Callable[[dict], object]) -> dict:
    return await asyncio.to_thread(wait_page, f"{server.monitoring_url}/streaming/diskz", condition, timeout_s=90)


async def grow(server: ServerProcess, channel: str, count: int) -> dict:
    """Publish messages of 64 KiB, and return the first document that has measured growth."""
    await wait_disk(server, lambda found: found["window_s"])
    async with await RawClient.connect(server.url, "app", cluster_id=server.cluster_id) as client:
        for _ in range(count):
            assert (await client.publish(channel, bytes(MIB // 16))).error == ""
    return await wait_disk(server, lambda found: any(row["growth_bytes_per_s"] for row in found["channels"]))


def agrees_with_du(document: dict) -> bool:
    return all(
        sum(one["parts"].values()) == one["used_bytes"] == du(*one["directories"]) for one in document["volumes"]
    )


@pytest.mark.full
@pytest.mark.spec("O992")
async def test_publishes_are_refused_after_the_forecast_amount(tmp_path: Path) -> None:
    """The forecast time, at the measured rate, amounts to the bytes that an encrypted store then accepts."""
    with (
        volume(tmp_path / "disk", 96) as disk,
        ServerProcess(directory=disk, monitoring=True, options=("--encrypt",), environment=keys("k" * 32)) as server,
    ):
        await grow(server, "orders", 64)
        # Until the store has written the messages, the forecast assumes their cost instead of measuring it.
        found = await wait_disk(
            server, lambda one: one["volumes"][0]["parts"]["messages"] > 4 * MIB and agrees_with_du(one)
        )
        expected = found["volumes"][0]["full_in_s"] * found["channels"][0]["growth_bytes_per_s"]
        accepted, deadline = 0, time.monotonic() + 90
        async with await RawClient.connect(server.url, "app") as client:
            while time.monotonic() < deadline:
                error = (await client.publish("orders", bytes(MIB // 16))).error
                assert error in ("", LOW_SPACE)
                accepted += 0 if error else MIB // 16
                # A burst is refused early, while the journal still has it, so only a lasting refusal counts.
                if error and accepted > 0.85 * expected:
                    break
                await asyncio.sleep(0.1 if error else 0)
        assert accepted == pytest.approx(expected, rel=0.15)


@pytest.mark.full
@pytest.mark.spec("O990", "O991")
async def test_every_node_explains_its_volumes(tmp_path: Path) -> None:
    """One node has its journal on another volume, a follower knows the growth, and one node is down."""
    nodes = ThreeNodes(is_patient=True)
    nodes["a"].options += ("-cluster_log_path", str(tmp_path / "log"))
    for node in nodes.nodes.values():
        node.monitoring_port = free_port()
    with volume(tmp_path / "log", 128), nodes:
        await grow(nodes.followers()[0], AWKWARD, 2)
        for node in nodes.running:
            await wait_disk(node, lambda found: found["channels"] and agrees_with_du(found))
        urls = ",".join(node.monitoring_url for node in nodes.running)
        first, second, _ = in_process("disk", "--json", "-m", urls).document
        assert [bool(one["parts"]["journal"]) for one in first["volumes"]] == [False, True]
        assert [len(one["directories"]) for one in second["volumes"]] == [2]
        assert 'has channel "none"' in in_process("disk", "--channel", "none", "-m", urls).err
        nodes["c"].kill()
        done = in_process("disk", "--channel", AWKWARD, "-m", urls)
        assert (done.status, done.out.count("Full: "), done.out.count(AWKWARD_SHOWN)) == (1, 3, 1)
        assert f"{nodes['c'].monitoring_url}: connection refused" in done.err


@pytest.mark.spec("O990", "O992")
@pytest.mark.parametrize(("store", "place"), [("MEMORY", "memory store"), ("SQL", "SQL database")])
async def test_store_without_files_has_no_forecast(store: str, place: str) -> None:
    options = sql_options("postgres", created("postgres")) if store == "SQL" else ()
    with ServerProcess(store=store, monitoring=True, options=options) as server:
        done = in_process("disk", "-m", server.monitoring_url)
        assert f"The messages are in the {place}" in done.out
        assert (done.status, "Full" in done.out) == (0, False)


@pytest.mark.spec("O990", "O991")
@pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed")
async def test_console_shows_disk_use_and_growth() -> None:
    with ServerProcess(monitoring=True, options=("-mb", "1MB")) as server:
        async with browser.Browser() as chromium:
            page = await chromium.open(server.monitoring_url + PATH)
            await grow(server, AWKWARD, 2)  # after the browser's start, because growth is forgotten within a minute
            ((name, *_, stops),) = await page.until(ROWS.format("growth"), lambda found: "max_bytes" in str(found))
            assert name == AWKWARD_SHOWN
            assert stops.endswith("at 1.0 MiB (max_bytes)")
            await page.until("/Journal.*the limits stop growth/s.test(volumes.innerText)")
            await page.until(r"/Message data\s128 KiB\sDisk use\s\d/.test(totals.innerText)")
            await page.resize(375)
            assert (await page.run(OVERFLOWING), await page.run(FAINT), page.complaints) == ([], [], [])
