"""Reads and writes JetStream streams as an application does, without the server's own JetStream client."""

import asyncio
import json
from typing import Any

from tests.support.network.raw_nats import NatsMessage, RawNats

DEADLINE_S = 60.0

RETRIED = ("JetStream did not", "wrong last sequence", "not the leader")
"""Errors that a stall or a leader change can cause, and after which a mirror or source tries again."""


def numbered(number: int) -> bytes:
    """Return the payload of the message with this number."""
    return b"m%05d" % number


async def request(nats: RawNats, verb: str, **fields: object) -> Any:
    """Send a JetStream API request that must succeed, and return the reply."""
    payload = json.dumps(fields).encode() if fields else b""
    reply = json.loads((await nats.request(f"$JS.API.{verb}", payload, timeout_s=DEADLINE_S)).data)
    assert "error" not in reply, reply
    return reply


async def publish_to_stream(nats: RawNats, subject: str, data: bytes) -> None:
    """Publish a message, and wait until a stream has stored it."""
    reply = json.loads((await nats.request(subject, data, timeout_s=DEADLINE_S)).data)
    assert "error" not in reply, reply


async def pull(nats: RawNats, consumer: str, last: bytes) -> list[tuple[int, bytes]]:
    """Return the stream sequences and payloads that `STREAM.CONSUMER` delivers, up to the payload `last`."""
    inbox, arrived = nats.new_inbox(), asyncio.Queue[NatsMessage]()
    sid = nats.subscribe(inbox, arrived.put_nowait)
    nats.publish(f"$JS.API.CONSUMER.MSG.NEXT.{consumer}", b'{"batch":1000000}', reply=inbox)
    found: list[tuple[int, bytes]] = []
    async with asyncio.timeout(DEADLINE_S):
        while not found or found[-1][1] != last:
            message = await arrived.get()
            assert message.reply, message
            found.append((int(message.reply.split(".")[-4]), message.data))
    nats.unsubscribe(sid)
    return found


async def read_stream(nats: RawNats, stream: str, last: bytes) -> list[tuple[int, bytes]]:
    """Wait until the stream has the payload `last`, and return the sequences and payloads up to it."""
    config = {"ack_policy": "none", "inactive_threshold": int(DEADLINE_S * 1e9)}
    consumer = await request(nats, f"CONSUMER.CREATE.{stream}", stream_name=stream, config=config)
    return await pull(nats, f"{stream}.{consumer['name']}", last)
