"""Drives a channel's durables and their JetStream consumers, for the tests of `move-durable`."""

import asyncio
import json
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from server.extensions.jetstream.client.api import JetStream, JetStreamError
from server.extensions.jetstream.client.reading import sequence_of
from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import Done, in_process
from tests.support.network.raw_nats import NatsMessage, RawNats

ACK_WAIT_S = 600
"""The durables' ack wait, which is too long for any message to arrive because it expired."""

DEADLINE_S = 60
S = 1_000_000_000


@dataclass
class Scene:
    """A mirrored channel, with the operator and the applications that use it."""

    url: str
    channel: str
    nats: RawNats
    jetstream: JetStream

    @property
    def stream(self) -> str:
        return self.channel.replace(".", "-")

    async def publish(self, count: int) -> None:
        """Publish messages, and wait until the stream has them."""
        async with await RawClient.connect(self.url, "publisher") as client:
            await asyncio.gather(*(client.publish_nowait(self.channel, b"payload") for _ in range(count)))
            await client.close()
        await self.wait_for_stream(count)

    async def wait_for_stream(self, last: int) -> None:
        async with asyncio.timeout(DEADLINE_S):
            while True:
                with suppress(JetStreamError):
                    if (await self.api("STREAM.INFO"))["state"]["last_seq"] >= last:
                        return
                await asyncio.sleep(0.02)

    async def use(self, durable: str, count: int, acked: Collection[int], client_id: str = "app", **more: Any) -> None:
        """Let a durable receive `count` messages, acknowledge some of them, and go offline."""
        options = {"start": pb.First, "ack_wait_s": ACK_WAIT_S, "auto_ack": False, "durable_name": durable} | more
        async with await RawClient.connect(self.url, client_id) as client:
            subscription = await client.subscribe(self.channel, **options)
            await subscription.wait_count(count, timeout_s=DEADLINE_S)
            for seq in acked:
                subscription.ack(seq)
            await client.close()

    async def move(self, *words: str) -> Done:
        return await asyncio.to_thread(
            in_process, "jetstream", "move-durable", self.channel, *words, "--server", self.url
        )

    async def purge(self, last: int) -> None:
        words = ("channels", "purge", self.channel, "--to-seq", str(last), "--yes", "--server", self.url)
        assert (await asyncio.to_thread(in_process, *words)).status == 0

    async def moved(self, *words: str) -> Any:
        return (await self.move(*words, "--yes", "--json")).document

    async def refusal(self, *words: str) -> str:
        done = await self.move(*words, "--yes")
        assert done.status == 1, done
        return done.err

    async def request(self, **fields: object) -> Any:
        """Send the move request as `stan-admin` of release 0.3.0 does."""
        payload = json.dumps({"channel": self.channel} | fields).encode()
        subject = "_STAN.data.test-cluster.change.jetstream.move"
        return json.loads((await self.nats.request(subject, payload, timeout_s=DEADLINE_S)).data)

    async def api(self, verb: str, consumer: str = "", **fields: object) -> Any:
        return await self.jetstream.request(f"{verb}.{self.stream}.{consumer}".rstrip("."), **fields)

    async def consumers(self) -> list[str]:
        return [
            one["name"] for one in (await self.api("CONSUMER.LIST"))["consumers"] if "durable_name" in one["config"]
        ]

    async def wait_pending(self, consumer: str, count: int) -> None:
        """Wait until a consumer counts `count` undelivered messages. JetStream updates that after the PubAck."""
        async with asyncio.timeout(DEADLINE_S):
            while (await self.api("CONSUMER.INFO", consumer))["num_pending"] < count:
                await asyncio.sleep(0.01)

    async def drain(self, consumer: str) -> list[int]:
        """Receive and acknowledge everything that a consumer has, as its application does."""
        found = await self.api("CONSUMER.INFO", consumer)
        config, count = found["config"], found["num_pending"] + found["num_ack_pending"]
        inbox, arrived = config.get("deliver_subject") or self.nats.new_inbox(), asyncio.Queue[NatsMessage]()
        sid = self.nats.subscribe(inbox, arrived.put_nowait, queue=config.get("deliver_group", ""))
        if count and "deliver_subject" not in config:
            pull = json.dumps({"batch": count, "expires": DEADLINE_S * S}).encode()
            self.nats.publish(f"$JS.API.CONSUMER.MSG.NEXT.{self.stream}.{consumer}", pull, reply=inbox)
        sequences = []
        async with asyncio.timeout(DEADLINE_S):
            for _ in range(count):
                message = await arrived.get()
                assert message.data == b"payload", message
                sequences.append(sequence_of(message.reply.encode()))
                await self.nats.request(message.reply, b"+ACK", timeout_s=DEADLINE_S)
        self.nats.unsubscribe(sid)
        return sequences
