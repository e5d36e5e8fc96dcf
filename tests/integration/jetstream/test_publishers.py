"""Tests `stan-admin jetstream move-publishers`, which makes a mirror's stream the source of its channel."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clients.jetstream import Application, configure, jetstream_in, payloads, trouble
from tests.support.clients.moved_queues import create_durables, work
from tests.support.clients.publisher_moves import MOVED, block, mirror, move, refusal, run, update
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import wait_page
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes
from tests.support.servers.work_queues import wait_stored


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Application]:
    """A server with an embedded JetStream. Each test uses its own channels."""
    directory = tmp_path_factory.mktemp("publishers")
    mirrored = ["orders", "busy", "gone", "interest", "crowded", "full", "small", "dead", "written"]
    limits = 'store_limits { channels { small { max_msgs: 3 }, failing { max_deliveries: 2, dead_letters: "dead" } } }'
    options = configure(directory / "stan.conf", ["fed"], jetstream=f"mirror: {json.dumps(mirrored)}", streaming=limits)
    with ServerProcess(directory=directory / "data", options=options) as server:
        yield Application(server.url)


@pytest.mark.spec("O1320", "O1322")
def test_publishers_move_to_the_stream_and_back(app: Application) -> None:
    mirror(app, "orders")
    preview = run(app, "orders", "--dry-run")
    assert (preview.status, "manual jetstream/storage fsync" in preview.err) == (0, True)
    assert app.publish("orders", "3") == ""

    move(app, "orders")
    assert payloads(app, "orders") == "1 2 3"
    assert app.publish("orders", "refused") == MOVED
    app.write("orders", "4")
    assert app.copied("orders", 4) == (["1", "2", "3", "4"], [])
    assert "already moved" in run(app, "orders").out
    assert "has a source" in app.admin("jetstream", "verify", "orders").err

    move(app, "orders", "--back")
    assert app.publish("orders", "5") == ""
    assert app.settled("orders", 5)["direction"] == "to"
    assert payloads(app, "orders") == "1 2 3 4 5"
    assert "stan.max_msgs" in app.api("STREAM.INFO.orders")["config"]["metadata"]

    block(app, "orders", "6", "7")
    move(app, "orders")
    assert payloads(app, "orders") == "1 2 3 4 5 x 6 7"
    assert app.copied("orders", 8) == (["1", "2", "3", "4", "5", "6", "7", "x"], [])
    assert not app.statuses()["orders"].get("lost")


@pytest.mark.spec("O1320")
@pytest.mark.asyncio
async def test_stream_has_exactly_the_acknowledged_messages_of_a_publisher_that_does_not_stop(app: Application) -> None:
    acknowledged: list[str] = []
    async with await RawClient.connect(app.url, "old") as client:
        assert not (await client.publish("busy", b"first")).error
        moving = asyncio.create_task(asyncio.to_thread(move, app, "busy"))
        while not (error := (await client.publish("busy", b"%d" % len(acknowledged))).error) and not moving.done():
            acknowledged.append(str(len(acknowledged)))
            await asyncio.sleep(0.002)
        await moving

    assert error == MOVED
    assert (await asyncio.to_thread(payloads, app, "busy")).split() == ["first", *acknowledged]


@pytest.mark.spec("O1321")
def test_refused_switch_leaves_the_channel_open(app: Application) -> None:
    app.create("fed", "1")
    app.settled("fed", 1)
    assert "has a `source` entry" in refusal(app, "fed")
    assert "has a `source` entry" in refusal(app, "fed", "--back", "--force")

    app.create("interest", retention="interest")
    app.create("crowded", max_consumers=1)
    app.create("full", discard="new", max_msgs=2)
    assert app.publish("plain", "1") == ""
    for channel in ("dead", "interest", "crowded", "full", "small"):
        mirror(app, channel)
    block(app, "small", "3", "4")
    app.write("small", "y")
    reasons = {
        "plain": "add it to jetstream.mirror",
        "dead": "receives dead letters",
        "interest": 'retention is "interest"',
        "crowded": "--max-consumers",
        "full": 'discard policy "new"',
        "small": "--accept-loss",
    }
    for channel, reason in reasons.items():
        assert reason in refusal(app, channel, "--dry-run")
        assert reason in refusal(app, channel)
        assert app.publish(channel, "accepted") == ""

    move(app, "small", "--accept-loss")
    assert app.publish("small", "refused") == MOVED


@pytest.mark.spec("O1322")
@pytest.mark.asyncio
async def test_way_back_is_refused_while_the_stream_receives_messages(app: Application) -> None:
    await asyncio.to_thread(mirror, app, "written")
    await asyncio.to_thread(move, app, "written")

    returning = asyncio.create_task(asyncio.to_thread(refusal, app, "written", "--back"))
    while not returning.done():
        await asyncio.to_thread(app.write, "written", "new")
        await asyncio.sleep(0.02)
    assert "stop its publishers first. To accept publishes regardless, pass --force" in returning.result()
    assert await asyncio.to_thread(app.publish, "written", "refused") == MOVED


@pytest.mark.spec("O1323")
def test_forced_way_back_recreates_a_deleted_stream(app: Application) -> None:
    mirror(app, "gone")
    move(app, "gone")
    app.write("gone", "3")
    app.settled("gone", 3)
    app.api("STREAM.DELETE.gone")
    assert "pass --force" in refusal(app, "gone", "--back")
    assert app.publish("gone", "refused") == MOVED

    move(app, "gone", "--back", "--force")
    assert app.publish("gone", "4") == ""
    app.settled("gone", 4)
    assert payloads(app, "gone") == "1 2 3 4"


@pytest.mark.spec("O1320", "O1321", "O1322", "O1323", "O729")
def test_switch_needs_jetstream_but_neither_its_result_nor_a_forced_way_back_does(tmp_path: Path) -> None:
    hub = NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}/jetstream" }}')

    def settings(*mirrored: str, max_msgs: int = 10) -> tuple[str, ...]:
        jetstream = f'mirror: {json.dumps(mirrored)}, url: "{hub.url}"'
        limits = f"store_limits {{ max_msgs: {max_msgs} }}"
        return configure(tmp_path / "stan.conf", [], jetstream=jetstream, streaming=limits)

    with hub, ServerProcess(options=settings("orders", "bills", "unlisted")) as server:
        old, new = Application(server.url), Application(hub.url)
        for channel in ("orders", "bills", "unlisted"):
            old.publish(channel, "1", "2")
        move(old, "orders", "unlisted")

        # The source runs although no entry matches its channel any more.
        settings("orders", "bills", max_msgs=20)
        server.restart()
        new.write("unlisted", "3")
        assert old.copied("unlisted", 3) == (["1", "2", "3"], [])
        assert "no entry of jetstream.mirror matches" in refusal(old, "unlisted", "--back")

        new.write("orders", "3")
        old.settled("orders", 3)
        wait_until(lambda: new.api("STREAM.INFO.orders")["config"]["max_msgs"] == 20, "the raised limit", timeout_s=60)
        hub.pause()
        assert "has not caught up within 3 s" in refusal(old, "bills")
        hub.resume()
        hub.stop()
        trouble(old, "bills", "not connected")
        assert "not connected" in refusal(old, "bills")
        assert old.publish("bills", "3") == ""
        assert "pass --force" in refusal(old, "orders", "--back")
        move(old, "orders", "unlisted", "--back", "--force")
        assert old.publish("orders", "4") == old.publish("unlisted", "4") == ""

        hub.start()
        old.settled("orders", 4)
        assert payloads(new, "orders") == "1 2 3 4"


@pytest.mark.spec("O1320")
def test_next_leader_runs_the_source(tmp_path: Path) -> None:
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["orders"]')
    with jetstream_in(tmp_path) as nats, ThreeNodes(cluster_id="test-cluster", options=options, nats=nats) as nodes:
        app = Application(nats.url)
        mirror(app, "orders")
        move(app, "orders")
        (leader := nodes.wait_leader()).kill()
        app.write("orders", "3")
        nodes.wait_leader(other_than=leader)
        assert app.copied("orders", 3) == (["1", "2", "3"], [])
        assert app.publish("orders", "refused") == MOVED


@pytest.mark.spec("O1320", "O1322", "O1324")
def test_work_queue_keeps_its_jobs_while_new_leaders_continue_an_exchange(tmp_path: Path) -> None:
    limits = "store_limits { channels { jobs { remove_acked: true } } }"
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["jobs"]', streaming=limits)
    with ServerProcess(directory=tmp_path / "data", monitoring=True, options=options) as server:
        app = Application(server.url)
        create_durables(app, "jobs", "d")
        assert app.admin("jetstream", "move-durable", "jobs", "d", "--yes").status == 0
        mirror(app, "jobs")
        assert work(app, "jobs", "d", 2) == ["1", "2"]
        block(app, "jobs", "3", "4")
        update(app, "jobs", subjects=["elsewhere"])
        assert "unfinished" in refusal(app, "jobs", "--timeout", "1s")
        trouble(app, "jobs", "cannot append")

        server.kill()
        server.start()
        trouble(app, "jobs", "cannot append")
        status = app.statuses()["jobs"]
        assert (status["phase"], status["appending"]) == ("source", 2)
        url = f"{server.monitoring_url}/streaming/channelsz?channel=jobs"
        assert wait_page(url, lambda page: page["last_seq"] == 5)["first_seq"] <= 3

        update(app, "jobs", subjects=["jobs"])
        assert not app.settled("jobs", 5).get("lost")
        assert work(app, "jobs", "d", 3) == ["x", "3", "4"]
        asyncio.run(wait_stored(server, "jobs", 0, 5))
