"""Tests how a `source` entry exchanges the messages of a channel and a stream after an early publisher."""

import asyncio
from base64 import b64decode
from functools import partial
from pathlib import Path

import pytest

from server.admin.access.connection import ClusterAddress
from server.admin.messages.fetching import fetch
from tests.support.clients.jetstream import Application, configure, jetstream_in, payloads, stream_of, trouble
from tests.support.clients.raw_client import RawClient
from tests.support.network.raw_nats import RawNats
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess


def texts(first: int, last: int, width: int = 0) -> list[str]:
    return [str(number).zfill(width) for number in range(first, last + 1)]


def block(app: Application, name: str, backlog: list[str], *, early: list[str], reply: str = "") -> None:
    """Mirror one message, block the mirror with `early`, and publish the `backlog`."""
    app.publish(name, "first")
    app.settled(name, 1)
    app.write(name, *early)
    trouble(app, name, "another publisher")
    assert app.publish(name, *backlog, reply=reply) == ""


def has_messages(app: Application, count: int) -> bool:
    return len(list(fetch(ClusterAddress(server=app.url), "orders", count=None))) >= count


@pytest.mark.spec("O1330", "O1340", "O1333", "O1334")
def test_source_exchanges_the_messages_within_the_limits_of_both_sides(tmp_path: Path) -> None:
    file = tmp_path / "stan.conf"
    limits = """store_limits { channels {
        counted { max_msgs: 50 }, sized { max_bytes: 56000 }, jobs { max_msgs: 11, remove_acked: true }
    } }"""
    large = texts(1, 50, width=1000)
    with ServerProcess(options=configure(file, [], jetstream='mirror: [">"]', streaming=limits)) as server:
        app = Application(server.url)
        app.create("sized", max_bytes=40000)
        app.create("narrow", max_msg_size=300)
        app.create("full", max_msgs=3, discard="new")
        block(app, "counted", texts(1, 50), early=["x"], reply="answers")
        block(app, "sized", large, early=["x" * 1000] * 10)
        block(app, "narrow", ["1", "2" * 400, "3" * 220], early=["x"])
        block(app, "full", texts(1, 3), early=["x"])
        block(app, "jobs", texts(1, 5), early=["x"])
        server.stop()
        configure(file, ["counted", "sized", "narrow", "full", "jobs"], streaming=limits)
        server.start()

        assert app.copied("counted", 52) == ([*texts(2, 50), "x"], [])
        assert payloads(app, "counted").split() == texts(1, 50)
        headers = b64decode(app.api("STREAM.MSG.GET.counted", seq=3)["message"]["hdrs"])
        assert b"\r\nStan-Appended: 2\r\n" in headers
        assert b"\r\nStan-Reply: answers\r\n" in headers

        assert app.copied("sized", 61)[0][-11:] == [large[-1], *["x" * 1000] * 10]
        assert payloads(app, "sized").split()[-30:] == large[-30:]

        assert app.copied("jobs", 7)[0][-6:] == [*texts(1, 5), "x"]
        assert payloads(app, "jobs") == "first x 1 2 3 4 5"

        # A message that is too large stays a loss.
        assert app.settled("narrow", 4)["unmirrored"] == [[3, 3]]
        assert payloads(app, "narrow").split() == ["first", "x", "1", "3" * 220]
        server.wait_for_log('Stream "narrow" is missing messages of channel "narrow"')

        # A refusal loses nothing, and the append continues once the stream has room.
        trouble(app, "full", "cannot append the messages that the stream lacks")
        app.api("STREAM.UPDATE.full", **app.api("STREAM.INFO.full")["config"] | {"max_msgs": -1})
        assert app.copied("full", 5) == (["first", "1", "2", "3", "x"], [])
        assert payloads(app, "full") == "first x 1 2 3"

        assert {name: row["lost"] for name, row in app.statuses().items() if row.get("lost")} == {"narrow": 1}


@pytest.mark.spec("O1331")
def test_kill_during_an_append_loses_and_repeats_nothing(tmp_path: Path) -> None:
    file, backlog = tmp_path / "stan.conf", [one.encode() for one in texts(1, 300, width=20_000)]

    async def publish(url: str) -> None:
        async with await RawClient.connect(url, "old", timeout_s=60) as client:
            for data in backlog:
                assert not (await client.publish("orders", data, timeout_s=60)).error

    async def kill_while_appending(server: ServerProcess, url: str) -> None:
        async with await RawNats.connect(url) as nats:
            copies: asyncio.Queue[object] = asyncio.Queue()
            nats.subscribe("orders", copies.put_nowait)
            await nats.request("$JS.API.INFO", b"")  # the reply confirms the subscription
            server.spawn()
            for _ in range(10):
                await asyncio.wait_for(copies.get(), 60)
            server.kill()

    with jetstream_in(tmp_path) as hub:
        url = f'url: "{hub.url}"'
        with ServerProcess(options=configure(file, [], jetstream=f'mirror: ["orders"], {url}')) as server:
            old, new = Application(server.url), Application(hub.url)
            new.create("orders", duplicate_window=10**8)  # which is too short to hide a repetition
            old.publish("orders", "first")
            old.settled("orders", 1)
            new.write("orders", "x")
            asyncio.run(publish(server.url))
            server.stop()
            configure(file, ["orders"], jetstream=url)
            asyncio.run(kill_while_appending(server, hub.url))
            server.start()

            assert old.copied("orders", 302) == (["first", *map(bytes.decode, backlog), "x"], [])
            assert [data for _, data in asyncio.run(stream_of(hub.url, "orders", 302))] == [b"first", b"x", *backlog]
            assert not old.statuses()["orders"].get("lost")


@pytest.mark.spec("O1334")
def test_source_that_may_not_publish_copies_between_its_attempts_to_append(tmp_path: Path) -> None:
    file = tmp_path / "stan.conf"
    users = """no_auth_user: app
    authorization { users: [
        { user: app, password: secret }
        { user: reader, password: secret, permissions: { publish: ["$JS.API.>", "$JS.ACK.>"] } }
    ] }"""
    with jetstream_in(tmp_path, users) as hub:
        writer = f'url: "{hub.url}"'
        reader = writer.replace("//", "//reader:secret@")
        with ServerProcess(options=configure(file, [], jetstream=f'mirror: ["orders"], {writer}')) as server:
            old, new = Application(server.url), Application(hub.url)
            old.publish("orders", "first")
            old.settled("orders", 1)
            new.write("orders", "x")
            trouble(old, "orders", "another publisher")
            old.publish("orders", "owed")
            server.stop()
            configure(file, ["orders"], jetstream=reader)
            server.start()
            trouble(old, "orders", 'NATS does not permit this server to publish to "orders"')

            # Each message waits for the previous one, so a source that copied only at its attempts would need 30.
            for count, text in enumerate(texts(1, 30), 4):
                new.write("orders", text)
                wait_until(partial(has_messages, old, count), f"message {text} in the channel", timeout_s=60)
            assert 0 < hub.log.count("Publish Violation") < 30

            server.stop()
            configure(file, ["orders"], jetstream=writer)
            server.start()
            assert old.copied("orders", 33) == (["first", "owed", "x", *texts(1, 30)], [])
            assert payloads(new, "orders").split() == ["first", "x", *texts(1, 30), "owed"]
