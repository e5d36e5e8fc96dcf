"""Tests `move-publishers` where a side is short of room, and `--back` where messages have yet to be exchanged."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clients.jetstream import Application, configure, payloads, trouble
from tests.support.clients.publisher_moves import MOVED, block, mirror, move, refusal, run, update
from tests.support.clients.raw_client import RawClient
from tests.support.disks.volumes import remount, volume
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess

LIMITS = """store_limits { channels {
    jobs { max_msgs: 4, remove_acked: true, refuse_when_full: true }
    lagging { max_msgs: 2, refuse_when_full: true }
} }"""


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Application]:
    directory = tmp_path_factory.mktemp("switches")
    options = configure(directory / "stan.conf", [], jetstream='mirror: [">"]', streaming=LIMITS)
    with ServerProcess(directory=directory / "data", options=options) as server:
        yield Application(server.url)


def leave_durable(app: Application, channel: str) -> None:
    async def subscribe() -> None:
        async with await RawClient.connect(app.url, "worker") as client:
            await client.close_subscription(await client.subscribe(channel, durable_name="d"))

    asyncio.run(subscribe())


def stall_append(app: Application, channel: str) -> None:
    """Switch a channel that has the messages 1 and 2, so that the source copies `x` but cannot append 3 and 4."""
    block(app, channel, "3", "4")
    update(app, channel, subjects=["elsewhere"])
    assert "unfinished" in refusal(app, channel, "--timeout", "1s")
    trouble(app, channel, "cannot append")


@pytest.mark.spec("O1340")
def test_unusually_large_backlog_evicts_no_unread_message(app: Application) -> None:
    async def publish_small() -> None:
        async with await RawClient.connect(app.url, "small") as client:
            await asyncio.gather(*(client.publish_nowait("uneven", b"small") for _ in range(2000)))

    app.create("uneven", max_bytes=900_000)
    asyncio.run(publish_small())
    app.settled("uneven", 2000)
    early = [str(number).zfill(300) for number in range(2500)]  # more than the source reads at once
    large = "b" * 600_000
    app.write("uneven", *early)
    trouble(app, "uneven", "another publisher")
    assert app.publish("uneven", large) == ""

    assert "--accept-loss" in refusal(app, "uneven", "--dry-run")
    move(app, "uneven", "--accept-loss")
    assert app.copied("uneven", 4501)[0][2000:] == [large, *early]


@pytest.mark.spec("O1340")
def test_sizes_that_grow_after_the_sample_evict_no_message_of_an_early_publisher(app: Application) -> None:
    app.create("growing", max_bytes=13_000_000)
    assert app.publish("growing", *["small"] * 100) == ""
    app.settled("growing", 100)
    block(app, "growing", *["a" * 100_000] * 100, *["b" * 900_000] * 4)
    assert "raise the stream's limits" in refusal(app, "growing")

    update(app, "growing", max_bytes=14_000_000)
    assert "raise the stream's limits" not in refusal(app, "growing")  # it is still smaller than the channel
    move(app, "growing", "--accept-loss")
    assert app.api("STREAM.INFO.growing")["state"]["first_seq"] == 1


@pytest.mark.spec("O1330")
def test_stream_that_refuses_a_large_message_gets_no_later_one_before_it(app: Application) -> None:
    app.create("ordered", max_bytes=30_000, discard="new")
    mirror(app, "ordered")
    backlog = ["3" * 20_000, "4"]
    block(app, "ordered", *backlog)
    update(app, "ordered", subjects=["filler"])
    assert "unfinished" in refusal(app, "ordered", "--timeout", "1s")
    trouble(app, "ordered", "cannot append")

    app.write("filler", "y" * 15_000)
    update(app, "ordered", subjects=["ordered"])
    trouble(app, "ordered", "maximum bytes")
    update(app, "ordered", max_bytes=60_000)
    move(app, "ordered")
    assert payloads(app, "ordered").split()[-2:] == backlog


@pytest.mark.spec("O1324")
def test_moved_durable_does_not_keep_the_source_out_of_a_full_work_queue(app: Application) -> None:
    app.create("jobs")
    leave_durable(app, "jobs")
    assert app.admin("jetstream", "move-durable", "jobs", "d", "--yes").status == 0
    mirror(app, "jobs")
    block(app, "jobs", "3", "4")
    app.write("jobs", *"abcdefgh")

    move(app, "jobs", "--accept-loss", "--timeout", "30s")
    assert payloads(app, "jobs") == "1 2 x a b c d e f g h 3 4"


@pytest.mark.spec("O1322", "O1323")
def test_way_back_names_the_messages_that_are_not_appended_yet(app: Application) -> None:
    mirror(app, "open")
    stall_append(app, "open")
    text = refusal(app, "open", "--back")
    assert all(part in text for part in ("still lacks 2 of the channel's messages", "pass --force")), text
    assert app.publish("open", "refused") == MOVED

    assert "2 messages lost" in refusal(app, "open", "--back", "--force")
    assert app.publish("open", "5") == ""


@pytest.mark.spec("O1322", "O1323")
def test_way_back_past_a_lagging_source_fails_and_the_next_switch_loses_nothing(app: Application) -> None:
    mirror(app, "lagging")
    move(app, "lagging")
    update(app, "lagging", max_msgs=-1)  # so that the stream takes more than the full channel
    app.write("lagging", "x")
    trouble(app, "lagging", "full")
    text = refusal(app, "lagging", "--back")
    assert all(part in text for part in ("the source has not caught up", "pass --force")), text
    assert app.publish("lagging", "refused") == MOVED

    text = refusal(app, "lagging", "--back", "--force")
    assert all(part in text for part in ("the channel lacks 1 message", "without --back")), text
    assert app.admin("channels", "purge", "lagging", "--yes").status == 0
    assert app.publish("lagging", "3") == ""
    move(app, "lagging")
    assert payloads(app, "lagging").endswith("x 3")
    assert app.copied("lagging", 4) == (["3", "x"], [])


@pytest.mark.spec("O1323")
def test_forced_way_back_reports_its_loss_although_no_mirror_follows(tmp_path: Path) -> None:
    with ServerProcess(options=configure(tmp_path / "stan.conf", [], jetstream='mirror: ["orders"]')) as server:
        app = Application(server.url)
        mirror(app, "orders")
        stall_append(app, "orders")
        configure(tmp_path / "stan.conf", [], jetstream='mirror: ["other"]')
        server.restart()
        assert "2 messages lost" in refusal(app, "orders", "--back", "--force")


@pytest.mark.spec("O1340")
def test_switch_is_refused_until_the_disk_has_room_for_the_backlog(tmp_path: Path) -> None:
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["logs"]')
    with volume(tmp_path / "disk", 160) as disk, ServerProcess(directory=disk / "data", options=options) as server:
        app = Application(server.url)
        app.create("logs")
        mirror(app, "logs")
        block(app, "logs", *["x" * 1_000_000] * 30)
        server.stop()
        remount(disk, "size=72m")
        server.start()
        assert "enlarge the volume" in refusal(app, "logs", "--accept-loss")
        assert app.publish("logs", "accepted") == ""

        remount(disk, "size=160m")
        wait_until(lambda: run(app, "logs", "--dry-run").status == 0, "the new measurement", timeout_s=60)
