"""Tests that a stream keeps the messages that its channel's limits keep, as far as JetStream's own limits allow."""

import asyncio
import os
import signal
from pathlib import Path
from typing import Any

import pytest

from server.protocol.data_api import subject
from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_in
from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID, RawClient
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess

LIMIT = 100 * 1024
REQUIRED = (
    "accounts { A { jetstream { max_bytes_required: true }, users: [{ user: a, password: a }] } }\nno_auth_user: a"
)


def mirroring(path: Path, max_bytes: int = LIMIT) -> tuple[str, ...]:
    return configure(path, [], jetstream='mirror: ["orders"]', streaming=f"store_limits {{ max_bytes: {max_bytes} }}")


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


@pytest.mark.spec("O1300")
@pytest.mark.parametrize("accounts", ["", REQUIRED], ids=["default", "max_bytes_required"])
def test_stream_keeps_a_backlog_that_fits_into_the_channel(tmp_path: Path, accounts: str) -> None:
    conf = tmp_path / "stan.conf"
    with jetstream_in(tmp_path, accounts) as nats, ServerProcess(nats_url=nats.url, options=mirroring(conf)) as server:
        app = Application(nats.url)
        assert publish(app, 1, 500)["state"]["messages"] == channel_count(app) == 500

        stream = publish(app, 501, 1500)
        assert 1500 > stream["state"]["messages"] >= channel_count(app)
        assert stream["config"]["max_bytes"] < 4 * LIMIT

        mirroring(conf, LIMIT // 4)
        os.kill(server.pid, signal.SIGHUP)
        wait_until(lambda: channel_count(app) < 300, "the channel's lower limit", timeout_s=TIMEOUT_S)
        assert not app.settled("orders", 1500).get("warning")
        stream = app.api("STREAM.INFO.orders")
        assert stream["state"]["messages"] >= channel_count(app)
        assert stream["config"]["max_bytes"] < LIMIT


@pytest.mark.spec("O1300")
def test_mirror_continues_and_warns_while_jetstream_refuses_a_step(tmp_path: Path) -> None:
    nats = jetstream_in(tmp_path)
    nats.configuration = nats.configuration.replace("200MB", "110KB")
    with nats, ServerProcess(nats_url=nats.url, options=mirroring(tmp_path / "stan.conf")) as server:
        app = Application(nats.url)
        assert publish(app, 1, 600)["config"]["max_bytes"] == LIMIT
        assert "max_file_store" in app.settled("orders", 600)["warning"]
        assert server.log.count("JetStream refuses to raise max_bytes") == 1

        nats.stop()
        nats.configuration = nats.configuration.replace("110KB", "200MB")
        nats.start()
        wait_until(lambda: not app.settled("orders", 600).get("warning"), "the end of the warning", timeout_s=TIMEOUT_S)
        assert app.api("STREAM.INFO.orders")["config"]["max_bytes"] > LIMIT


@pytest.mark.spec("O1300")
def test_steps_leave_room_for_the_streams_own_writes_and_for_another_mirror(tmp_path: Path) -> None:
    """An account refuses all writes once its streams fill it, even those that would replace older messages."""
    accounts = REQUIRED.replace("max_bytes_required: true", "max_file: 250KB")
    limits = f"store_limits {{ max_bytes: {LIMIT} }}"
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["orders", "bills"]', streaming=limits)
    with jetstream_in(tmp_path, accounts) as nats, ServerProcess(nats_url=nats.url, options=options):
        app = Application(nats.url)
        assert LIMIT <= publish(app, 1, 700)["config"]["max_bytes"] < 1.5 * LIMIT
        assert publish(app, 1, 600, "bills")["config"]["max_bytes"] == LIMIT


@pytest.mark.spec("O1300")
def test_steps_leave_room_for_every_mirror_if_the_channels_limits_fit(tmp_path: Path) -> None:
    nats = jetstream_in(tmp_path)
    nats.configuration = nats.configuration.replace("200MB", "350KB")
    limits = f"store_limits {{ max_bytes: {LIMIT} }}"
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["a", "b", "c"]', streaming=limits)
    with nats, ServerProcess(nats_url=nats.url, options=options):
        app = Application(nats.url)
        for channel in "abc":
            assert publish(app, 1, 900, channel)["state"]["last_seq"] == 900


@pytest.mark.spec("O1300")
def test_trial_limit_that_a_crash_has_left_is_undone(tmp_path: Path) -> None:
    nats = jetstream_in(tmp_path)
    nats.configuration = nats.configuration.replace("200MB", "210KB")
    with nats, ServerProcess(nats_url=nats.url, options=mirroring(tmp_path / "stan.conf")) as server:
        app = Application(nats.url)
        config = publish(app, 1, 600)["config"]
        server.kill()
        trial = {"stan.max_bytes": str(2 * LIMIT), "stan.max_bytes_trial": f"{2 * LIMIT} {LIMIT}"}
        app.api("STREAM.UPDATE.orders", **config | {"max_bytes": 2 * LIMIT, "metadata": config["metadata"] | trial})
        server.start()
        assert publish(app, 601, 700)["config"] == config


def mirroring_all(path: Path) -> tuple[str, ...]:
    return configure(path, [], jetstream='mirror: ["*"]', streaming=f"store_limits {{ max_bytes: {LIMIT} }}")


@pytest.mark.spec("O1500")
@pytest.mark.parametrize("limits", ["max_file: 350KB", "max_file: 350KB, max_bytes_required: true"])
def test_streams_give_their_steps_back_to_a_channel_that_is_created_later(tmp_path: Path, limits: str) -> None:
    accounts = REQUIRED.replace("max_bytes_required: true", limits)
    options = mirroring_all(tmp_path / "stan.conf")
    with jetstream_in(tmp_path, accounts) as nats, ServerProcess(nats_url=nats.url, options=options):
        app = Application(nats.url)
        assert publish(app, 1, 900, "a")["config"]["max_bytes"] > 1.5 * LIMIT
        app.api("CONSUMER.CREATE.a.idle", stream_name="a", config={"durable_name": "idle", "deliver_policy": "new"})
        publish(app, 1, 500, "b")

        assert publish(app, 1, 500, "c")["config"]["max_bytes"] == LIMIT
        assert app.api("STREAM.INFO.a")["config"]["max_bytes"] == LIMIT
        assert 'channel "c"' in app.settled("a", 900)["warning"]


@pytest.mark.spec("O1500")
def test_stream_keeps_its_steps_while_a_consumer_needs_them(tmp_path: Path) -> None:
    nats = jetstream_in(tmp_path)
    nats.configuration = nats.configuration.replace("200MB", "350KB")
    with nats, ServerProcess(nats_url=nats.url, options=mirroring_all(tmp_path / "stan.conf")):
        app = Application(nats.url)
        before = publish(app, 1, 900, "a")["state"]["messages"]
        app.api("CONSUMER.CREATE.a.slow", stream_name="a", config={"durable_name": "slow", "ack_policy": "explicit"})
        publish(app, 1, 500, "b")
        app.publish("c", *["x" * 1000] * 95)  # which the channel keeps, and for which the stream needs a limit

        wait_until(lambda: 'channel "c"' in app.statuses()["b"].get("warning", ""), "the shortage", timeout_s=TIMEOUT_S)
        app.settled("a", 900)  # which checks the stream again
        assert app.api("STREAM.INFO.a")["state"]["messages"] == before
        assert app.statuses()["c"]["trouble"]

        app.api("CONSUMER.DELETE.a.slow")
        assert not app.settled("c", 95).get("lost")
