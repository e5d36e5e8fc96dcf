"""Reads a whole JetStream stream from its first message, so that it can be compared with a channel."""

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from server.extensions.jetstream.api import REQUEST_TIMEOUT_S, JetStream, JetStreamError
from server.nats.link import new_inbox
from server.nats.reader import Received

SEQUENCE_TOKEN_INDEX: Final = 5
"""Index of the stream sequence among the tokens of a JetStream ack subject in its short form.

The long form has two more tokens before it, the domain and the account.
"""

SHORT_FORM_TOKENS: Final = 9
"""Number of tokens in the short form of a JetStream ack subject."""


def sequence_of(reply: bytes) -> int:
    """Return the stream sequence encoded in the reply subject of a message that a consumer delivered."""
    tokens = reply.split(b".")
    return int(tokens[SEQUENCE_TOKEN_INDEX if len(tokens) == SHORT_FORM_TOKENS else SEQUENCE_TOKEN_INDEX + 2])


async def read_stream(jetstream: JetStream, stream: str) -> AsyncIterator[tuple[int, bytes]]:
    """Yield the sequence and payload of every message currently in `stream`. Raises JetStreamError."""
    state = (await jetstream.request(f"STREAM.INFO.{stream}"))["state"]
    left: int = state["messages"]
    if not left:
        return
    arrived: asyncio.Queue[Received] = asyncio.Queue()
    inbox = new_inbox()
    sid = jetstream.link.listen_to_reads(inbox, arrived.put_nowait)
    config = {"deliver_subject": inbox, "deliver_policy": "all", "ack_policy": "none", "flow_control": False}
    consumer = await jetstream.request(f"CONSUMER.CREATE.{stream}", stream_name=stream, config=config)
    try:
        while left > 0:
            try:
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    received = await arrived.get()
            except TimeoutError as error:
                raise JetStreamError(f"timed out waiting for {left} messages from the stream") from error
            for payload, reply in zip(received.payloads, received.replies, strict=True):
                yield sequence_of(reply), payload
                left -= 1
    finally:
        jetstream.link.unsubscribe(sid)
        await jetstream.request(f"CONSUMER.DELETE.{stream}.{consumer['name']}")
