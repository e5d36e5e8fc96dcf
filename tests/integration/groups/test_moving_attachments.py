"""Dead letters, mirrors and sources continue when their channel moves to another cluster group."""

import asyncio
import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from server.admin.access.connection import ClusterAddress
from server.admin.messages.fetching import fetch
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.clients.jetstream import TIMEOUT_S, Application, configure
from tests.support.clients.raw_client import RawClient
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Application]:
    """Start the cluster groups `eu`, which has all channels, and `us`, which lacks some of its settings."""
    directory: Path = tmp_path_factory.mktemp("groups")

    def group(name: str, limits: str, sources: list[str], jetstream: str) -> ServerProcess:
        streaming = f'partitioning: true, store_limits {{ dead_letters: "dead.{{channel}}", {limits} }}'
        options = configure(directory / f"{name}.conf", sources, streaming=streaming, jetstream=jetstream)
        cluster = ("-clustered", "-cluster_bootstrap", "-cluster_node_id", name, "-cluster_group", name)
        return ServerProcess(
            nats_url=nats.url, options=(*options, *cluster, "-cluster_log_path", f"{directory}/{name}")
        )

    with NatsProcess(configuration=f'jetstream {{ store_dir: "{directory}/jetstream" }}') as nats:
        application = Application(nats.url)
        for stream in ("moves", "stays"):
            application.create(stream, "first")
        mirrors = 'mirror: ["out", "only", "named"], streams: ["named=NAMED"]'
        with (
            group("eu", 'max_deliveries: 2, channels { ">" {} }', ["moves", "stays"], mirrors),
            group("us", "max_deliveries: 1, channels {}", ["moves"], 'mirror: ["out", "named"]'),
        ):
            yield application


def stored(app: Application, channel: str) -> list[str]:
    messages = fetch(ClusterAddress(server=app.url), channel, count=None)
    return [one.data.decode() for one in messages if isinstance(one, pb.MsgProto)]


@contextmanager
def load(send: Callable[[list[str]], object]) -> Iterator[list[str]]:
    """Call `send` repeatedly in a thread, each time with a new text, and yield the list of the texts sent so far."""
    sent: list[str] = []
    is_over, numbers = threading.Event(), count()

    def run() -> None:
        while not is_over.is_set():
            send(texts := [str(next(numbers)) for _ in range(20)])
            sent.extend(texts)
            is_over.wait(0.02)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            yield sent
        finally:
            is_over.set()
        running.result()


def move_there_and_back(app: Application, channel: str, sent: list[str]) -> None:
    def has_more(before: int) -> bool:
        return len(sent) > before

    for to in ("us", "eu"):
        wait_until(partial(has_more, len(sent)), "more messages", timeout_s=TIMEOUT_S)
        moved = app.admin("channels", "move", channel, "--to", to)
        assert moved.status == 0, moved.err


@pytest.mark.spec("O796", "O799")
def test_dead_letters_replay_and_copy_work_across_cluster_groups(app: Application) -> None:
    """A channel moves to another cluster group, and its dead-letter channel stays in the first one.

    Dead letters still arrive there, and `stan-admin` can replay them and copy messages between the cluster groups.
    """

    async def ignore_until_dead() -> list[pb.MsgProto]:
        async with await RawClient.connect(app.url, "worker", timeout_s=TIMEOUT_S) as client:
            letters = await client.subscribe("dead.orders", start=pb.First)
            await client.subscribe("orders", start=pb.First, ack_wait_s=1, auto_ack=False)
            return await letters.take(2, timeout_s=TIMEOUT_S)

    assert app.publish("orders", "1", "2") == ""
    warning = 'group "us" has max_deliveries 1 for channel "orders", instead of 2'
    for words in (("--dry-run",), ()):
        moved = app.admin("channels", "move", "orders", "--to", "us", *words)
        assert (moved.status, warning in moved.err) == (0, True), moved.err
    letters = [one.data.decode() for one in asyncio.run(ignore_until_dead())]
    assert sorted(letters) == ["1", "2"]
    for word in ("--dry-run", "--yes"):
        assert app.admin("messages", "copy", "orders", "_STAN.outbox.us.copied", word).status == 1
        assert app.admin("messages", "copy", "orders", "copied", word).status == 0
    assert json.loads(app.admin("dead-letters", "replay", "dead.orders", "--dry-run", "--json").out)["sent_back"] == 2
    assert json.loads(app.admin("dead-letters", "replay", "dead.orders", "--json").out) == {"sent_back": 2}
    wait_until(lambda: not stored(app, "_STAN.outbox.eu.orders"), "an empty outbox", timeout_s=TIMEOUT_S)
    assert (stored(app, "orders"), stored(app, "dead.orders")) == (["1", "2", *letters], [])
    wait_until(lambda: not stored(app, "_STAN.outbox.us.copied"), "an empty outbox", timeout_s=TIMEOUT_S)
    assert stored(app, "copied") == ["1", "2"]
    assert app.publish("_STAN.outbox.eu.orders", "forged") == responses.OUTBOX_IS_READ_ONLY


@pytest.mark.spec("O736")
def test_source_copies_each_message_once_while_its_channel_moves_between_cluster_groups(app: Application) -> None:
    """A source copies a JetStream stream to a channel.

    The receiving cluster group continues the copy, so it must have the same source configured, or the move is refused.
    """
    app.settled("stays", 1)
    refused = app.admin("channels", "move", "stays", "--to", "us")
    assert 'group "us" lacks jetstream source "stays=stays"' in refused.err
    app.settled("moves", 1)
    with load(lambda texts: app.write("moves", *texts)) as sent:
        move_there_and_back(app, "moves", sent)
    assert app.copied("moves", 1 + len(sent)) == (["first", *sent], [])


@pytest.mark.spec("O798")
def test_mirror_loses_no_message_while_its_channel_moves_between_cluster_groups(app: Application) -> None:
    """The receiving cluster group continues to mirror the channel.

    It must therefore be configured with the same JetStream stream, or the move is refused.
    """
    for channel, setting in (("only", 'jetstream mirror "only"'), ("named", 'jetstream streams "named=NAMED"')):
        app.publish(channel, "1")
        for words in (("--dry-run",), ()):
            refused = app.admin("channels", "move", channel, "--to", "us", *words)
            assert (refused.status, f'group "us" lacks {setting}' in refused.err) == (1, True), refused
    app.publish("out", "old 1", "old 2")
    app.settled("out", 2)
    assert app.admin("channels", "delete", "out", "--yes").status == 0
    with load(lambda texts: app.publish("out", *texts)) as sent:
        move_there_and_back(app, "out", sent)
    status = app.settled("out", 2 + len(stored(app, "out")))
    assert (status["offset"], status.get("lost", 0)) == (2, 0)
    assert app.admin("jetstream", "verify", "out").status == 0
