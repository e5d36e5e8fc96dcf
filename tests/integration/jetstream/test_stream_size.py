"""Tests that purges keep a stream near its channel's `max_bytes`, and remove nothing that is still needed."""

import asyncio
import os
import signal
from pathlib import Path
from typing import Any

import pytest

from server.protocol.data_api import subject
from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_in, payloads
from tests.support.clients.moved_queues import create_durables, run, wait_for_problem, work
from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID, RawClient
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess

LIMIT = 100 * 1024


def mirroring(path: Path, max_bytes: int = LIMIT, more: str = "") -> tuple[str, ...]:
    limits = f"store_limits {{ max_bytes: {max_bytes}\n {more} }}"
    return configure(path, [], jetstream='mirror: ["orders"]', streaming=limits)


def publish(app: Application, first: int, last: int, channel: str = "orders") -> Any:
    """Publish the messages `first` to `last` in hundreds, which the mirror follows, and return the stream."""

    async def send() -> None:
        async with await RawClient.connect(app.url, "app", timeout_s=TIMEOUT_S) as client:
            acks = await asyncio.gather(*(client.publish_nowait(channel, bytes(100)) for _ in range(100)))
        assert not any(ack.error for ack in acks)

    for end in range(first + 99, last + 1, 100):
        asyncio.run(send())
        assert not app.settled(channel, end).get("lost")
    return app.api(f"STREAM.INFO.{channel}")


def channel_count(app: Application) -> int:
    request = b'{"channel": "orders"}'
    (channel,) = app.request(subject(DEFAULT_CLUSTER_ID, "read.channels"), request)["result"]["channels"]
    return int(channel["last"] + 1 - channel["first"])


def stored(app: Application) -> int:
    return int(app.api("STREAM.INFO.orders")["state"]["messages"])


@pytest.mark.spec("O1300")
def test_stream_is_purged_but_keeps_all_that_the_channel_has(tmp_path: Path) -> None:
    conf = tmp_path / "stan.conf"
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=mirroring(conf)) as server:
        app = Application(nats.url)
        create_durables(app, "orders", "stopped")  # it has no claim to more than the channel's limit
        run(app, "move-durable orders stopped")
        assert publish(app, 1, 500)["state"]["messages"] == channel_count(app) == 500

        stream = publish(app, 501, 1500)
        assert stream["config"]["max_bytes"] == -1
        wait_until(lambda: stored(app) < 1200, "a purge", timeout_s=TIMEOUT_S)
        assert stored(app) >= channel_count(app)

        mirroring(conf, LIMIT // 4)
        os.kill(server.pid, signal.SIGHUP)
        wait_until(lambda: stored(app) < 300, "the channel's lower limit", timeout_s=TIMEOUT_S)
        assert stored(app) >= channel_count(app)


@pytest.mark.spec("O1300")
def test_stream_is_purged_although_its_channel_is_always_recreated_before_it_is_full(tmp_path: Path) -> None:
    options = mirroring(tmp_path / "stan.conf", LIMIT)
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options):
        app = Application(nats.url)
        for last in range(1, 15):
            assert app.publish("orders", "x" * (LIMIT // 10)) == ""
            app.settled("orders", last)
            if last < 14:
                assert app.admin("channels", "delete", "orders", "--yes").status == 0
        wait_until(lambda: stored(app) <= 10, "a purge", timeout_s=TIMEOUT_S)


@pytest.mark.spec("O1300")
def test_purge_spares_a_moved_durables_jobs_and_stops_while_its_consumer_is_missing(tmp_path: Path) -> None:
    options = mirroring(tmp_path / "stan.conf", LIMIT // 4, "remove_acked: true")
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options, monitoring=True) as server:
        app = Application(nats.url)
        create_durables(app, "orders", "d")
        run(app, "move-durable orders d")
        publish(app, 1, 400)
        wait_for_problem(server, 'the stream is not purged, because consumer "d"')
        assert stored(app) == 400

        work(app, "orders", "d", 100)
        wait_until(lambda: stored(app) <= 350, "a purge", timeout_s=TIMEOUT_S)
        app.api("CONSUMER.DELETE.orders.d")
        before = stored(app)
        assert before >= 300
        publish(app, 401, 600)
        wait_for_problem(server, 'the stream is not purged, because consumer "d"')
        assert stored(app) == before + 200

        assert "gives up" not in run(app, "move-durable orders d")  # it had finished what is purged


@pytest.mark.spec("O1300")
def test_purge_spares_the_backlog_that_publishers_have_written_to_the_stream(tmp_path: Path) -> None:
    options = mirroring(tmp_path / "stan.conf")
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options, monitoring=True) as server:
        app = Application(nats.url)
        create_durables(app, "orders", "d")
        run(app, "move-durable orders d")
        run(app, "move-publishers orders")
        app.write("orders", *["x" * (LIMIT // 10)] * 30)
        wait_for_problem(server, 'the stream is not purged, because consumer "d"')
        assert stored(app) == 30

        work(app, "orders", "d", 10)
        wait_until(lambda: stored(app) <= 22, "a purge up to the consumer", timeout_s=TIMEOUT_S)
        work(app, "orders", "d", 20)
        wait_until(lambda: stored(app) <= 10, "a purge", timeout_s=TIMEOUT_S)


@pytest.mark.spec("O723")
def test_size_that_jetstream_cannot_reserve_holds_up_neither_other_limits_nor_an_append(tmp_path: Path) -> None:
    """The account requires `max_bytes`, and the stream is as release 0.16.0 left it."""

    def mirroring(limits: str) -> tuple[str, ...]:
        streaming = f"store_limits {{ max_bytes: 50MB, {limits} }}"
        return configure(tmp_path / "stan.conf", [], jetstream='mirror: ["jobs"]', streaming=streaming)

    accounts = "accounts { A { jetstream { max_bytes_required: true }, users: [{ user: a, password: a }] } }"
    with (
        jetstream_in(tmp_path, f"{accounts}\nno_auth_user: a") as nats,
        ServerProcess(nats_url=nats.url, options=mirroring('max_msgs: 10, max_age: "1h"')) as server,
    ):
        app = Application(nats.url)
        assert app.publish("jobs", "mirrored") == ""
        app.settled("jobs", 1)
        server.stop()
        config = app.api("STREAM.INFO.jobs")["config"]
        del config["metadata"]["stan.max_bytes_required"]
        app.api("STREAM.UPDATE.jobs", **config)

        mirroring('max_msgs: 0, max_age: "2h"')
        server.start()
        server.wait_for_log("cannot set max_bytes of the stream")
        assert app.api("STREAM.INFO.jobs")["config"]["max_age"] == 2 * config["max_age"]

        app.write("jobs", "early")
        assert app.publish("jobs", "late") == ""
        run(app, "move-publishers jobs")
        wait_until(lambda: payloads(app, "jobs") == "mirrored early late", "the append", timeout_s=TIMEOUT_S)
