"""A change of direction does not make a stream remove the messages that its consumers have not acknowledged."""

import os
import signal
from pathlib import Path

import pytest

from tests.support.clients.jetstream import Application, configure, jetstream_in, payloads, trouble
from tests.support.clients.moved_queues import work
from tests.support.clients.publisher_moves import block, mirror, move, refusal, run
from tests.support.servers.server_process import ServerProcess

WAITING = 'would evict messages that consumer "new" has not acknowledged'


def add_consumer(app: Application, stream: str) -> None:
    config = {"durable_name": "new", "ack_policy": "explicit"}
    app.api(f"CONSUMER.CREATE.{stream}.new", stream_name=stream, config=config)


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
                assert work(app, name, "new", 7) == ["1", "2", "x", *backlog]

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
        assert work(app, "orders", "new", 5) == ["1", "2", "x", "3", "4"]


@pytest.mark.spec("O1322")
def test_way_back_waits_for_the_consumers_if_the_mirror_would_lower_a_limit(tmp_path: Path) -> None:
    def limited(max_msgs: int) -> tuple[str, ...]:
        limits = f"store_limits {{ max_msgs: {max_msgs} }}"
        return configure(tmp_path / "stan.conf", [], jetstream='mirror: ["*"]', streaming=limits)

    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=limited(4)) as server:
        app = Application(nats.url)
        assert app.publish("orders", *"abcd") == ""
        app.settled("orders", 4)
        add_consumer(app, "orders")
        move(app, "orders")
        limited(1)
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("Reloaded: limits")

        assert "would lower max_msgs of stream" in refusal(app, "orders", "--back")
        assert work(app, "orders", "new", 4) == list("abcd")
        move(app, "orders", "--back")
