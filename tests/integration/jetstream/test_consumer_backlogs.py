"""A change of direction does not make a stream remove the messages that its consumers have not acknowledged."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_in, payloads, trouble
from tests.support.clients.publisher_moves import block, mirror, move, refusal, run
from tests.support.network.raw_nats import RawNats
from tests.support.servers.server_process import ServerProcess

WAITING = 'would evict messages that consumer "new" has not acknowledged'


def add_consumer(app: Application, stream: str) -> None:
    config = {"durable_name": "new", "ack_policy": "explicit"}
    app.api(f"CONSUMER.CREATE.{stream}.new", stream_name=stream, config=config)


def consume(app: Application, stream: str, count: int) -> list[str]:
    """Receive and acknowledge the next messages of the consumer "new"."""

    async def pull() -> list[str]:
        received = []
        async with await RawNats.connect(app.url) as nats:
            messages: asyncio.Queue = asyncio.Queue()
            nats.subscribe("pulled", messages.put_nowait)
            for _ in range(count):
                nats.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.new", b"1", reply="pulled")
                message = await asyncio.wait_for(messages.get(), TIMEOUT_S)
                await nats.request(message.reply, b"+ACK", timeout_s=TIMEOUT_S)
                received.append(message.data.decode())
        return received

    return asyncio.run(pull())


@pytest.mark.spec("O1514")
def test_append_of_a_source_entry_waits_for_the_consumers(tmp_path: Path) -> None:
    file = tmp_path / "stan.conf"
    limits = {"counted": {"max_msgs": 4}, "sized": {"max_bytes": 4000}, "abandoned": {"max_msgs": 4}}
    backlog = [letter * 1000 for letter in "abcd"]
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)
        with ServerProcess(nats_url=nats.url, options=configure(file, [], jetstream='mirror: ["*"]')) as server:
            for name, limit in limits.items():
                app.create(name, **limit)
                add_consumer(app, name)
                mirror(app, name)
                block(app, name, *backlog)
            server.stop()
            configure(file, list(limits))
            server.start()

            for name in limits:
                trouble(app, name, WAITING)
            for name in ("counted", "sized"):
                assert consume(app, name, 7) == ["1", "2", "x", *backlog]

            # The stream's publishers evict a message of the consumer, so the append stops waiting for it.
            app.write("abandoned", "y")
            assert app.copied("abandoned", 8) == (["1", "2", *backlog, "x", "y"], [])
            assert payloads(app, "abandoned").split() == ["y", *backlog[1:]]


@pytest.mark.spec("O1514")
def test_switch_waits_for_a_consumer_that_is_behind_the_mirror(tmp_path: Path) -> None:
    limits = "store_limits { max_bytes: 1MB, max_msgs: 4 }"
    file = tmp_path / "stan.conf"
    options = configure(file, [], jetstream='mirror: ["orders"]', streaming=limits)
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options) as server:
        app = Application(nats.url)
        mirror(app, "orders")
        add_consumer(app, "orders")
        block(app, "orders", "3", "4")
        assert run(app, "orders", "--timeout", "5s").status == 1
        trouble(app, "orders", WAITING)
        assert payloads(app, "orders") == "1 2 x 3"

        trouble(app, "orders", "raise the channel's limits and reload")
        configure(file, [], jetstream='mirror: ["orders"]', streaming=limits.replace("max_msgs: 4", "max_msgs: 5"))
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("Reloaded: limits")
        move(app, "orders")
        assert consume(app, "orders", 5) == ["1", "2", "x", "3", "4"]


@pytest.mark.spec("O1322")
def test_way_back_waits_for_the_consumers_if_the_mirror_would_lower_a_limit(tmp_path: Path) -> None:
    def limited(*, max_msgs: int, max_bytes: int) -> tuple[str, ...]:
        channels = f"counted {{ max_msgs: {max_msgs} }}, sized {{ max_bytes: {max_bytes} }}"
        limits = f"store_limits {{ max_bytes: 1MB, channels {{ {channels} }} }}"
        return configure(tmp_path / "stan.conf", [], jetstream='mirror: ["*"]', streaming=limits)

    texts = [letter * 1000 for letter in "abcd"]
    with (
        jetstream_in(tmp_path) as nats,
        ServerProcess(nats_url=nats.url, options=limited(max_msgs=4, max_bytes=4400)) as server,
    ):
        app = Application(nats.url)
        for name in ("counted", "sized"):
            assert app.publish(name, *texts) == ""
            app.settled(name, 4)
            add_consumer(app, name)
            move(app, name)
        limited(max_msgs=1, max_bytes=1100)
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("Reloaded: limits")

        for name, limit in (("counted", "max_msgs"), ("sized", "max_bytes")):
            assert f"would lower {limit} of stream" in refusal(app, name, "--back")
            assert consume(app, name, 4) == texts
            move(app, name, "--back")
