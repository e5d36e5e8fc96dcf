"""Runs a server with the embedded JetStream, fills a stream, and checks that the stream is intact."""

import asyncio
import os
from base64 import b64decode
from pathlib import Path
from typing import Any

from tests.support.clients.jetstream import ask
from tests.support.network.raw_nats import NatsMessage, RawNats
from tests.support.servers.server_process import ServerProcess

SECRET = b"a very private order"
COUNT = 40
MIRROR = 'streaming { jetstream { mirror: ["orders"] } }\n'


def fill(url: str) -> None:
    """Create a stream of several blocks, and a consumer that has acknowledged two of its messages."""
    consumer = {"stream_name": "s", "config": {"durable_name": "c", "ack_policy": "explicit"}}
    ask(
        url,
        ("$JS.API.STREAM.CREATE.s", {"name": "s", "subjects": ["s"], "max_bytes": 120_000}),
        *(("s", b'"%b"' % (SECRET * 100)) for _ in range(COUNT)),
        ("$JS.API.CONSUMER.CREATE.s.c", consumer),
    )

    async def receive() -> None:
        async with await RawNats.connect(url) as nats, asyncio.timeout(60):
            arrived: asyncio.Queue[NatsMessage] = asyncio.Queue()
            nats.subscribe("pulled", arrived.put_nowait)
            nats.publish("$JS.API.CONSUMER.MSG.NEXT.s.c", b"2", reply="pulled")
            for _ in range(2):
                await nats.request((await arrived.get()).reply, b"+ACK")

    asyncio.run(receive())


def assert_complete(url: str) -> None:
    assert ask(url, ("$JS.API.STREAM.INFO.s", b""))["state"]["messages"] == COUNT
    for seq in (1, COUNT // 2, COUNT):
        assert SECRET in b64decode(ask(url, ("$JS.API.STREAM.MSG.GET.s", {"seq": seq}))["message"]["data"])
    assert ask(url, ("$JS.API.CONSUMER.INFO.s.c", b""))["ack_floor"]["stream_seq"] == 2


def contents(directory: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in directory.rglob("*") if file.is_file() and file.suffix != ".lock"}


def configured(directory: Path, text: str, *options: str, store: Any = "FILE", **variables: str) -> ServerProcess:
    """Return a server whose files, including the temporary ones, are all in `directory`."""
    (directory / "stan.conf").write_text(text)
    (directory / "tmp").mkdir(exist_ok=True)
    return ServerProcess(
        store=store,
        directory=directory / "data",
        monitoring=True,
        options=("-c", str(directory / "stan.conf"), *options),
        environment={**os.environ, "TMPDIR": str(directory / "tmp"), **variables},
    )
