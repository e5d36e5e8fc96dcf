"""Publishes to, reads and changes the streams and channels of the JetStream fault test, as applications do."""

import asyncio
import json
import re
import time
from base64 import b64decode
from collections.abc import Awaitable, Callable, Collection, Sequence
from datetime import datetime
from itertools import cycle
from typing import Any, Final

from server.protocol.stan_pb2 import MsgProto
from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID, RawClient
from tests.support.jetstream_faults.checker import FOREIGN, PLACEHOLDER, Entry, Reading
from tests.support.network.raw_nats import ConnectionLostError, NoRespondersError, RawNats

PATIENCE_S: Final = 120.0
"""Deadline for every condition that a round waits for, in seconds."""

POLL_S: Final = 0.1

REQUEST_TIMEOUT_S: Final = 3.0
"""Time after which a request to JetStream is repeated, in seconds. A cluster drops requests during an election."""

PUBLISH_TIMEOUT_S: Final = 2.0
"""The time after which the outcome of a publish counts as unknown. No check depends on its value."""

READ_WINDOW: Final = 200
"""Number of stream messages that are requested at once."""

STREAM_NOT_FOUND: Final = 10059
MESSAGE_NOT_FOUND: Final = 10037

UNANSWERED: Final = (TimeoutError, OSError, ConnectionLostError, NoRespondersError)

_PAYLOAD: Final = re.compile(rb"(\S+) (\d+) (\d+) \.*")


class StalledError(Exception):
    """A condition did not hold within PATIENCE_S."""


class JetStreamStalledError(StalledError):
    """A condition that depends only on JetStream did not hold in time, so the server is not at fault."""


def payload(channel: str, number: int, size: int) -> bytes:
    """Return the payload of a message. It describes itself, so that a reader can detect any change."""
    return (b"%b %d %d " % (channel.encode(), number, size)).ljust(size, b".")


def number_of(channel: str, data: bytes) -> int:
    """Return the number in a payload, or FOREIGN if it is not a complete payload of `channel`."""
    match = _PAYLOAD.fullmatch(data)
    return int(match[2]) if match and data == payload(channel, int(match[2]), int(match[3])) else FOREIGN


async def until(obstacle: Callable[[], Awaitable[object]], what: str, error: type[StalledError] = StalledError) -> None:
    """Poll until `obstacle` returns nothing. At the deadline, raise `error` with the last obstacle."""
    deadline = time.monotonic() + PATIENCE_S
    while found := await obstacle():
        if time.monotonic() > deadline:
            raise error(f"not within {PATIENCE_S:.0f} s: {what}: {found}")
        await asyncio.sleep(POLL_S)


class Streams:
    """A client of JetStream that connects directly to its nodes, and so is not affected by faults of the links."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._ports, self._replicas = cycle(ports), len(ports)
        self._nats: RawNats | None = None
        self._connecting = asyncio.Lock()

    async def _connection(self) -> RawNats:
        async with self._connecting:
            if self._nats is None or self._nats.is_lost:
                await self.close()
                self._nats = await RawNats.connect(next(self._ports))
            return self._nats

    async def close(self) -> None:
        """Close the connection. The next request opens another."""
        if self._nats is not None:
            nats, self._nats = self._nats, None
            await nats.close()

    async def publish(self, subject: str, data: bytes) -> int | None:
        """Publish a message, and return its sequence, or None if it was not acknowledged."""
        try:
            reply = await (await self._connection()).request(subject, data, timeout_s=PUBLISH_TIMEOUT_S)
        except UNANSWERED:
            return None
        ack = json.loads(reply.data)
        return None if "error" in ack else int(ack["seq"])

    async def request(self, verb: str, fields: object = None, *, accepted: Collection[int] = ()) -> dict[str, Any]:
        """Repeat an API request until it succeeds or fails with one of the `accepted` error codes."""
        data, reply = b"" if fields is None else json.dumps(fields).encode(), {}

        async def attempt() -> object:
            nonlocal reply
            try:
                nats = await self._connection()
                reply = json.loads((await nats.request(f"$JS.API.{verb}", data, timeout_s=REQUEST_TIMEOUT_S)).data)
            except UNANSWERED as error:
                return repr(error)
            if self._replicas > 1 and "state" in reply and not reply.get("cluster", {}).get("leader"):
                return "the stream has no leader"
            return "error" in reply and reply["error"].get("err_code") not in accepted and reply["error"]

        await until(attempt, verb, JetStreamStalledError)
        return reply

    async def create(self, stream: str, subject: str) -> None:
        """Create a stream without limits."""
        config = {"name": stream, "subjects": [subject], "storage": "file", "num_replicas": self._replicas}
        await self.request(f"STREAM.CREATE.{stream}", config)

    async def edit(self, stream: str, **changes: object) -> None:
        config = (await self.request(f"STREAM.INFO.{stream}"))["config"]
        await self.request(f"STREAM.UPDATE.{stream}", config | changes)

    async def read(self, stream: str, channel: str, *, newest: int | None = None) -> Reading:
        """Read a stream that holds the messages of `channel`, or its `newest` ones. A missing stream is empty."""
        info = await self.request(f"STREAM.INFO.{stream}", accepted=[STREAM_NOT_FOUND])
        if "error" in info:
            return Reading(1, 0, ())
        first, last = max(info["state"]["first_seq"], 1), info["state"]["last_seq"]
        sequences = range(first, last + 1)[-(newest or 0) :]
        entries: list[Entry] = []
        for start in range(0, len(sequences), READ_WINDOW):
            replies = await asyncio.gather(*(
                self.request(f"STREAM.MSG.GET.{stream}", {"seq": one}, accepted=[MESSAGE_NOT_FOUND])
                for one in sequences[start : start + READ_WINDOW]
            ))  # fmt: skip
            entries += (_stream_entry(channel, reply["message"]) for reply in replies if "message" in reply)
        return Reading(first, last, tuple(entries))


def _stream_entry(channel: str, message: dict[str, Any]) -> Entry:
    is_placeholder = b"\r\nStan-Lost:" in b64decode(message.get("hdrs", ""))
    number = PLACEHOLDER if is_placeholder else number_of(channel, b64decode(message.get("data", "")))
    return Entry(message["seq"], number, int(datetime.fromisoformat(message["time"]).timestamp() * 1e9))


class Channels:
    """A STAN client that also uses the data API. Its session survives restarts of the streaming server."""

    def __init__(self, client: RawClient) -> None:
        self._client = client

    async def publish(self, channel: str, data: bytes) -> bool:
        """Publish a message, and return whether it was acknowledged."""
        try:
            return not (await self._client.publish(channel, data, timeout_s=PUBLISH_TIMEOUT_S)).error
        except TimeoutError:
            return False

    async def request(self, verb: str, **fields: object) -> dict[str, Any]:
        """Send a request of the data API once, and return the reply, which has a `result` or an `error`."""
        subject, data = f"_STAN.data.{DEFAULT_CLUSTER_ID}.{verb}", json.dumps(fields).encode()
        try:
            return dict(json.loads((await self._client.nats.request(subject, data, timeout_s=PATIENCE_S)).data))
        except UNANSWERED as error:
            return {"error": repr(error)}

    async def result(self, verb: str, **fields: object) -> Any:
        """Return the result of a request that must succeed."""
        reply = await self.request(verb, **fields)
        if "error" in reply:
            raise StalledError(f"{verb} {fields}: {reply['error']}")
        return reply["result"]

    async def info(self, channel: str) -> dict[str, Any] | None:
        """Return the ID and the sequences of a channel, or None if it does not exist."""
        found = (await self.result("read.channels", channel=">"))["channels"]
        return next((one for one in found if one["name"] == channel), None)

    async def read(self, channel: str, *, newest: int | None = None) -> Reading:
        """Read a channel, or its `newest` messages. A missing channel is empty."""
        info = await self.info(channel)
        if info is None:
            return Reading(1, 0, ())
        last = info["last"]
        first = last + 1 - info["messages"]
        sequence = first if newest is None else max(first, last + 1 - newest)
        entries: list[Entry] = []
        while sequence <= last:
            page = await self.result("read.messages", channel=channel, first=sequence, to=last)
            for data in map(b64decode, page["messages"]):
                message = MsgProto.FromString(await self._completed(channel, page, data))
                entries.append(Entry(message.sequence, number_of(channel, message.data), message.timestamp))
            sequence = page["next"]
        return Reading(first, last, tuple(entries))

    async def _completed(self, channel: str, page: dict[str, Any], data: bytes) -> bytes:
        """Fetch the remaining fragments of a message that is too large for one reply."""
        while len(data) < page.get("size", 0):
            more = await self.result("read.messages", channel=channel, first=page["first"], count=1, offset=len(data))
            data += b64decode(more["messages"][0])
        return data
