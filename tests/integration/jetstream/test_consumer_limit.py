"""Everything that needs a JetStream consumer says what to do when the stream has no room for another."""

import asyncio
import json

import pytest

from server.extensions.jetstream.client.streams import nats_version
from server.protocol import stan_pb2 as pb
from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_in, trouble
from tests.support.clients.raw_client import RawClient
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess

DEFAULT_LIMIT = 1000


def advice(stream):
    return f"`nats stream edit {stream} --max-consumers N`"


def config_of(app, stream):
    config = app.api(f"STREAM.INFO.{stream}")["config"]
    if nats_version(config) < (2, 15):
        pytest.skip("this nats-server has no default limit, and may refuse to change max_consumers")
    return config


def set_limit(app, stream, limit):
    app.api(f"STREAM.UPDATE.{stream}", **config_of(app, stream) | {"max_consumers": limit})


def add_consumers(app, stream, count):
    config = {"ack_policy": "explicit", "mem_storage": True, "inactive_threshold": 3600 * 10**9}
    request = json.dumps({"stream_name": stream, "config": config}).encode()
    app.request(f"$JS.API.CONSUMER.CREATE.{stream}", *[request] * count)


async def leave_durable(url):
    async with await RawClient.connect(url, "worker") as client:
        await client.subscribe("orders.eu", durable_name="d", start=pb.NewOnly)
        await client.close()


@pytest.mark.spec("O751")
def test_commands_at_the_default_consumer_limit_give_advice_that_works(tmp_path):
    conf, mirror = tmp_path / "stan.conf", 'mirror: [">"]'
    with (
        jetstream_in(tmp_path) as nats,
        ServerProcess(nats_url=nats.url, options=configure(conf, [], jetstream=mirror)) as server,
    ):
        app = Application(nats.url)
        app.publish("orders.eu", "1")
        app.settled("orders.eu", 1)
        assert config_of(app, "orders-eu")["max_consumers"] == -1
        asyncio.run(leave_durable(nats.url))
        add_consumers(app, "orders-eu", DEFAULT_LIMIT)
        commands = (("verify", "orders.eu"), ("move-durable", "orders.eu", "d", "--yes"))
        for words in commands:
            done = app.admin("jetstream", *words)
            assert (done.status, done.err.count(advice("orders-eu"))) == (1, 1), done

        set_limit(app, "orders-eu", 2 * DEFAULT_LIMIT)
        configure(conf, [], jetstream=mirror, streaming="store_limits { max_msgs: 7 }")
        server.restart()
        server.wait_for_log("max_msgs 7")  # the server's own update must keep the raised limit
        app.settled("orders.eu", 1)
        for words in commands:
            done = app.admin("jetstream", *words)
            assert done.status == 0, done


@pytest.mark.spec("O751")
def test_source_and_mirror_resume_once_the_consumer_limit_is_raised(tmp_path):
    """A mirror needs a consumer to find its place after a large message."""
    options = configure(tmp_path / "stan.conf", ["in"], jetstream='mirror: ["out"]')
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)
        app.create("in", "1")
        app.create("out")
        for stream in ("in", "out"):
            set_limit(app, stream, 1)
            add_consumers(app, stream, 1)
        with ServerProcess(nats_url=nats.url, options=options) as server:
            app.publish("out", "x" * 600_000)
            wait_until(lambda: app.api("STREAM.INFO.out")["state"]["messages"], "the copy", timeout_s=TIMEOUT_S)
            server.restart()
            for stream in ("in", "out"):
                trouble(app, stream, advice(stream))
                set_limit(app, stream, 10)
            app.publish("out", "2")
            assert app.copied("in", 1) == (["1"], [])
            assert not app.settled("out", 2).get("lost")
