"""Tests the migration of a work queue with `refuse_when_full`, whose backpressure a stream cannot provide."""

import asyncio
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clients.jetstream import Application, configure, jetstream_in, trouble
from tests.support.clients.raw_client import RawClient
from tests.support.servers.server_process import ServerProcess

QUEUE = "max_msgs: 3, remove_acked: true, refuse_when_full: true"


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Application]:
    directory = tmp_path_factory.mktemp("queues")
    mirrored = 'mirror: ["full", "kept", "stalled"]'
    limits = f"store_limits {{ {QUEUE} }}"
    options = configure(directory / "stan.conf", [], jetstream=mirrored, streaming=limits)
    with ServerProcess(directory=directory / "data", options=options) as server:
        yield Application(server.url)


def create_durables(app: Application, channel: str, *names: str) -> None:
    async def subscribe() -> None:
        async with await RawClient.connect(app.url, "worker") as client:
            for name in names:
                await client.close_subscription(await client.subscribe(channel, durable_name=name))
            await client.close()

    asyncio.run(subscribe())


def run(app: Application, command: str, *, status: int = 0) -> str:
    done = app.admin("jetstream", *command.split(), "--yes")
    assert done.status == status, done
    return done.out + done.err


def progress(app: Application) -> str:
    return app.admin("jetstream", "progress").out


@pytest.mark.spec("O1400")
def test_publishers_of_a_full_queue_move_only_if_drops_are_accepted(app: Application) -> None:
    create_durables(app, "full", "d")
    assert app.publish("full", "1", "2", "3") == ""
    assert "--accept-drops" in run(app, "move-publishers full --dry-run", status=1)
    assert "--accept-drops" in run(app, "move-publishers full", status=1)
    assert "the channel is full" in app.publish("full", "4")

    assert "move-publishers full" not in progress(app)
    run(app, "move-publishers full --accept-drops --timeout 20s")
    assert app.copied("full", 3) == (["1", "2", "3"], [])


@pytest.mark.spec("O1401")
def test_keep_and_moved_publishers_exclude_each_other(app: Application) -> None:
    create_durables(app, "kept", "d", "e")
    assert "move-durable kept d --client worker --accept-drops" in progress(app)
    run(app, "move-durable kept d --keep")
    assert "move-publishers kept" not in progress(app)
    assert 'durable "d" was moved with --keep' in run(app, "move-publishers kept --accept-drops", status=1)

    run(app, "move-durable kept d --accept-drops")
    run(app, "move-publishers kept --accept-drops")
    for durable in "de":
        assert "--keep would fill" in run(app, f"move-durable kept {durable} --keep", status=1)
    assert "--keep" not in run(app, "move-durable kept e", status=1)


@pytest.mark.spec("O1402", "O749")
def test_durables_move_both_ways_while_a_full_queue_stalls_the_source(app: Application) -> None:
    create_durables(app, "stalled", "d", "offline")
    run(app, "move-durable stalled --all --accept-drops")
    assert "move-publishers stalled --accept-drops" in progress(app)
    run(app, "move-durable stalled offline --back")
    run(app, "move-publishers stalled --accept-drops")
    app.api("STREAM.UPDATE.stalled", **app.api("STREAM.INFO.stalled")["config"] | {"max_msgs": 5})
    app.write("stalled", "1", "2", "3")
    app.settled("stalled", 3)
    app.write("stalled", "4")
    trouble(app, "stalled", "the channel is full")

    assert "this repeats 0 messages" in run(app, "move-durable stalled d --back")
    assert "gives up" not in run(app, "move-durable stalled d --accept-drops --adopt")

    app.write("stalled", "5", "6")  # the stream drops job 1
    adopt = "move-durable stalled offline --accept-drops --adopt"
    assert "--accept-loss" in run(app, adopt, status=1)
    assert "gives up at most 1 message, which is an upper bound" in run(app, f"{adopt} --accept-loss")
    assert not app.settled("stalled", 6).get("lost")


@pytest.mark.spec("O1510", "O1511")
def test_configuration_cannot_put_a_source_before_a_full_queue_unnoticed(tmp_path: Path) -> None:
    def with_queues(*names: str) -> tuple[str, ...]:
        entries = ", ".join(f"{name} {{ {QUEUE} }}" for name in names)
        limits = f"store_limits {{ channels {{ {entries} }} }}"
        return configure(tmp_path / "stan.conf", ["fed"], jetstream='mirror: ["switched"]', streaming=limits)

    def reload(expected: str) -> None:
        mark = server.mark()
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log(expected, since=mark)

    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)
        app.create("fed", "1", max_msgs=3)
        with ServerProcess(nats_url=nats.url, options=with_queues("fed")) as server:
            assert "drops its oldest jobs" in app.settled("fed", 1).get("warning", "")
            assert 'stream "fed": its channel has refuse_when_full' in progress(app)
            app.api("STREAM.UPDATE.fed", **app.api("STREAM.INFO.fed")["config"] | {"discard": "new"})
            assert "warning" not in app.settled("fed", 1)

            assert app.publish("switched", "1") == ""
            run(app, "move-publishers switched")
            with_queues("fed", "switched")
            reload('Reload: refuse_when_full cannot be turned on for channel "switched"')

            run(app, "move-publishers switched --back --force")
            reload("Reloaded: limits")
            run(app, "move-publishers switched --accept-drops")
            with_queues("fed", "switched", "other")
            reload("Reloaded: limits")
            assert "warning" not in app.settled("switched", 1)
