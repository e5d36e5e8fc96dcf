"""Starts JetStream, configures sources, and uses streams as an application does."""

import asyncio
import json
from base64 import b64decode
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from server.admin.access.connection import ClusterAddress
from server.admin.messages.fetching import fetch
from server.extensions.jetstream.client.api import JetStream, JetStreamError
from server.extensions.jetstream.client.reading import read_batches
from server.nats.dial import Security
from server.nats.link import Link
from server.protocol.stan_pb2 import MsgProto
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import Done, in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.support.servers.processes import WaitError, wait_until

TIMEOUT_S = 60


@dataclass
class Application:
    """Uses JetStream and the channels through one NATS server. Each stream's subject is its name."""

    url: str

    def request(self, subject: str, *payloads: bytes) -> Any:
        """Send one request for each payload, and return the last reply."""

        async def send() -> Any:
            async with await RawNats.connect(self.url) as nats:
                replies = [json.loads((await nats.request(subject, one, timeout_s=TIMEOUT_S)).data) for one in payloads]
            assert not any("error" in one for one in replies), replies
            return replies[-1]

        return asyncio.run(send())

    def api(self, verb: str, **fields: object) -> Any:
        return self.request(f"$JS.API.{verb}", json.dumps(fields).encode() if fields else b"")

    def create(self, stream: str, *texts: str, **config: object) -> None:
        self.api(f"STREAM.CREATE.{stream}", name=stream, subjects=[stream], **config)
        if texts:
            self.write(stream, *texts)

    def write(self, stream: str, *texts: str) -> None:
        self.request(stream, *map(str.encode, texts))

    def publish(self, channel: str, *texts: str, reply: str = "") -> str:
        """Publish to a channel as a STAN client, and return the last error."""

        async def send() -> str:
            async with await RawClient.connect(self.url, "app", timeout_s=TIMEOUT_S) as client:
                acks = [await client.publish(channel, one.encode(), reply=reply, timeout_s=TIMEOUT_S) for one in texts]
            return str(acks[-1].error)

        return asyncio.run(send())

    def admin(self, *words: str) -> Done:
        return in_process(*words, "--server", self.url)

    def statuses(self) -> dict[str, dict[str, Any]]:
        return {one["channel"]: one for one in json.loads(self.admin("jetstream", "status", "--json").out or "[]")}

    def settled(self, channel: str, last: int) -> dict[str, Any]:
        """Wait until the channel's status is clean at the stream sequence `last`, and return it."""
        found: dict[str, Any] = {}

        def is_settled() -> bool:
            found.update(self.statuses().get(channel, {}))
            return [found.get(key) for key in ("last_sequence", "lag", "trouble")] == [last, 0, ""]

        try:
            wait_until(is_settled, f"{channel} at {last}", timeout_s=TIMEOUT_S)
        except WaitError as error:
            error.add_note(f"its status: {found}")
            raise
        return found

    def copied(self, channel: str, last: int) -> tuple[list[str], list[list[int]]]:
        """Return the channel's messages and the lost ranges, once its source has reached the sequence `last`."""
        lost = self.settled(channel, last).get("lost_sequences", [])
        messages = fetch(ClusterAddress(server=self.url), channel, count=None)
        return [one.data.decode() for one in messages if isinstance(one, MsgProto)], lost


def configure(path: Path, sources: Sequence[str], *, jetstream: str = "", streaming: str = "") -> tuple[str, ...]:
    """Write a configuration file, and return the options that use it. A source without `=` has its channel's name."""
    entries = json.dumps([one if "=" in one else f"{one}={one}" for one in sources])
    path.write_text(
        f"streaming {{\n allow_data_requests: true\n {streaming}\n jetstream {{ source: {entries}\n {jetstream} }} }}"
    )
    return ("-c", str(path))


@asynccontextmanager
async def jetstream_at(url: str) -> AsyncIterator[JetStream]:
    """Connect to JetStream as an application does."""
    link = Link(name="test", servers=(url,), security=Security(), follows_announced=False, on_closed=lambda _: None)
    await link.connect()
    try:
        yield JetStream(link)
    finally:
        await link.close()


async def stream_of(url: str, name: str, count: int) -> list[tuple[int, bytes]]:
    """Wait until the stream has `count` messages, and return all of them."""
    async with jetstream_at(url) as jetstream:
        async with asyncio.timeout(60):
            while True:
                try:
                    found = await jetstream.request(f"STREAM.INFO.{name}")
                except JetStreamError:
                    found = {"state": {"last_seq": 0}}
                if found["state"]["last_seq"] >= count:
                    break
                await asyncio.sleep(0.05)
        return [(one.sequence, one.payload) async for batch in read_batches(jetstream, name) for one in batch]


def jetstream_in(directory: Path, more: str = "") -> NatsProcess:
    return NatsProcess(configuration=f'jetstream {{ store_dir: "{directory}/js", max_file: 200MB }}\n{more}')


def payloads(jetstream: Application, stream: str) -> str:
    """Return a stream's payloads with spaces between them. The server may purge its oldest messages meanwhile."""
    state = jetstream.api(f"STREAM.INFO.{stream}")["state"]
    found, seq = [], state["first_seq"] - 1
    while seq < state["last_seq"]:
        message = jetstream.api(f"STREAM.MSG.GET.{stream}", seq=seq + 1, next_by_subj=">")["message"]
        found.append(b64decode(message["data"]))
        seq = message["seq"]
    return b" ".join(found).decode()


def trouble(app: Application, channel: str, text: str) -> None:
    wait_until(lambda: text in app.statuses().get(channel, {}).get("trouble", ""), text, timeout_s=TIMEOUT_S)


def ask(url: str, *requests: tuple[str, object]) -> Any:
    """Send requests with bytes or JSON as the payload, and return the last reply."""

    async def run() -> bytes:
        async with await RawNats.connect(url) as nats:
            for subject, body in requests:
                payload = body if isinstance(body, bytes) else json.dumps(body).encode()
                reply = (await nats.request(subject, payload)).data
                assert b'"error"' not in reply
            return reply

    return json.loads(asyncio.run(run()))
