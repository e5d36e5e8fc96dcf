"""Reads a JetStream stream in order, without gaps or repetitions, and in bounded memory.

The reader uses an ephemeral pull consumer without acks. Pull requests are the flow control, and unlike a push consumer
they need only the `$JS.API` subjects, so they work across domains and account imports. NATS can drop messages when a
route or a leaf connection breaks, so every message and heartbeat must continue the consumer's own sequence.

JetStream refuses such a consumer on a work-queue stream, and on a replicated interest stream. On another interest
stream, a delivery counts as an ack, so a message that no other consumer needs cannot be read a second time.
"""

import asyncio
import json
from collections.abc import AsyncGenerator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Final, NamedTuple, Self

from server.extensions.jetstream.client.api import JetStream, JetStreamError
from server.nats.link import new_inbox
from server.nats.reader import Received, header_value, status_of
from server.protocol.tokens import new_token

READER_PREFIX: Final = "stan-reader-"
"""Begins the names of these consumers. If a consumer's server is down, JetStream reports nothing but its name."""

PULL_MAX: Final = 1024

FIRST_PULL_BYTES: Final = 64 * 1024
PULL_MAX_BYTES: Final = 2 * 1024 * 1024
"""The largest pull request, in bytes. Pulls start small and double, so that a short read cannot clog a slow link."""

PULL_EXPIRY_NS: Final = 30_000_000_000
HEARTBEAT_S: Final = 1
HEARTBEAT_MAX_S: Final = 15
"""JetStream refuses a pull request whose heartbeat interval is more than half of its expiry."""

QUIET_HEARTBEATS_PER_S: Final = 40
"""How many heartbeats all quiet sources of a server should receive together. Each costs CPU time on both sides."""

SILENCE_MAX_S: Final = 3.0
"""Time without a message or a heartbeat after which a consumer counts as lost, in seconds, at `HEARTBEAT_S`."""

ATTEMPTS_MAX: Final = 4
"""How many consumers in a row may fail without delivering a message before reading a stream is given up."""

REFUSING_POLICIES: Final = {10084: "workqueue", 10098: "workqueue", 10134: "interest"}
"""The retention policy behind each error code with which JetStream refuses a consumer without acks and replicas."""

SHORT_FORM_TOKENS: Final = 9
"""Number of tokens in the short form of an ack subject. The long form adds a domain and an account at the front."""


class ConsumerLostError(JetStreamError):
    """The consumer, or some of its messages, were lost. A new consumer can continue after the last message read."""


class StreamMessage(NamedTuple):
    """A message as a consumer delivered it."""

    sequence: int
    timestamp_ns: int
    """The time at which JetStream stored the message, in Unix nanoseconds."""
    subject: bytes
    headers: bytes
    payload: bytes


def numbers_of(reply: bytes) -> list[bytes]:
    """Return the stream sequence, consumer sequence, timestamp and pending count in a message's ack subject."""
    tokens = reply.split(b".")
    return tokens[5:] if len(tokens) == SHORT_FORM_TOKENS else tokens[7:11]


def sequence_of(reply: bytes) -> int:
    return int(numbers_of(reply)[0])


def quiet_heartbeat_s(source_count: int) -> int:
    """Return the heartbeat interval of a quiet source on a server that has `source_count` sources."""
    return min(max(source_count // QUIET_HEARTBEATS_PER_S, HEARTBEAT_S), HEARTBEAT_MAX_S)


@dataclass(slots=True)
class Deliveries:
    """Checks what one consumer delivers, and decides when to send it the next pull request. Pure.

    The consumer is *quiet* if its previous pull request has expired without a message.
    """

    pending: int
    """The number of messages in the stream after those received, as last reported by JetStream."""
    batch_max: int = PULL_MAX
    messages: list[StreamMessage] = field(default_factory=list)
    """The messages that were received and checked. The caller removes them."""
    is_idle: bool = False
    """Whether a heartbeat has confirmed that the consumer has nothing more to deliver. The caller resets it."""
    error: JetStreamError | None = None
    """The reason why the consumer is unusable, or None. Messages received before the error are still valid."""
    quiet_heartbeat_s: int = HEARTBEAT_S
    """The heartbeat interval to request while the consumer is quiet."""
    heartbeat_s: int = HEARTBEAT_S
    """The heartbeat interval of the latest pull request."""
    _is_quiet: bool = False
    _delivered: int = 0
    _left: int = 0
    """The number of messages that the open pull request may still deliver, or 0 if no request is open."""
    _left_bytes: int = 0
    _pull_bytes: int = FIRST_PULL_BYTES // 2
    _is_next_large: bool = False

    @property
    def is_ready(self) -> bool:
        return bool(self.messages or self.is_idle or self.error)

    def next_request(self) -> bytes | None:
        """Return the pull request to send now, or None if one is still open."""
        if self._left or self.error is not None:
            return None
        self._pull_bytes = min(2 * self._pull_bytes, PULL_MAX_BYTES)
        self._left, self._left_bytes = (1, 0) if self._is_next_large else (self.batch_max, self._pull_bytes)
        self.heartbeat_s = self.quiet_heartbeat_s if self._is_quiet else HEARTBEAT_S
        self._is_next_large = self._is_quiet = False
        limits = {"batch": self._left, "max_bytes": self._left_bytes}
        return json.dumps(limits | {"expires": PULL_EXPIRY_NS, "idle_heartbeat": self.heartbeat_s * 10**9}).encode()

    def add(self, received: Received) -> None:
        subjects = iter(received.subjects)
        for index, (payload, reply) in enumerate(zip_longest(received.payloads, received.replies, fillvalue=b"")):
            if self.error is not None:
                return
            headers = received.headers.get(index, b"")
            if reply:
                self._add_message(next(subjects), reply, headers, payload)
            else:
                self._add_status(headers)
        if received.no_responders:
            self.lose("the consumer no longer exists, or JetStream is unreachable")

    def lose(self, reason: str) -> None:
        self.error = self.error or ConsumerLostError(reason)

    def _add_message(self, subject: bytes, reply: bytes, headers: bytes, payload: bytes) -> None:
        try:
            sequence, delivered, timestamp_ns, pending = map(int, numbers_of(reply))
        except ValueError:
            self.error = JetStreamError(f"a message has the reply subject {reply!r}, which is not an ack subject")
            return
        if delivered != self._delivered + 1:
            self.lose("messages were lost in transit from JetStream")
            return
        self._delivered = delivered
        self.pending = pending
        self.messages.append(StreamMessage(sequence, timestamp_ns, subject, headers, payload))
        # JetStream ends a request without a status if the messages use up its bytes exactly.
        self._left_bytes -= len(subject) + len(reply) + len(headers) + len(payload)
        self._left = self._left - 1 if self._left_bytes > 0 else 0

    def _add_status(self, headers: bytes) -> None:
        status = status_of(headers)
        if status.startswith("100"):
            if header_value(headers, b"Nats-Last-Consumer") == b"%d" % self._delivered:
                self.is_idle = True
                self.pending = 0
            else:
                self.lose("messages were lost in transit from JetStream")
        elif status.startswith("408 Request Timeout"):
            self._left = 0
            self._is_quiet = self._left_bytes == self._pull_bytes
        elif status.startswith("409 Message Size Exceeds MaxBytes"):
            self._left = 0
            self._is_next_large = self._left_bytes == self._pull_bytes
        elif status.startswith(("408", "409 Consumer Deleted", "409 Leadership Change", "409 Server Shutdown")):
            self.lose(f"JetStream ended a pull request: {status}")
        elif not status.startswith("409 Batch Completed"):  # which follows a request that is already counted as ended
            self.error = JetStreamError(f"JetStream refused a pull request: {status}")


class ConsumerReader:
    """Reads from one ephemeral JetStream consumer. `name` has the form `stream.consumer`."""

    def __init__(self, jetstream: JetStream, name: str, deliveries: Deliveries, silence_max_s: float) -> None:
        self.name = name
        self.deliveries = deliveries
        self._jetstream = jetstream
        self._silence_max_s = silence_max_s
        self.wakeup = asyncio.Event()
        self._inbox = new_inbox()
        self._sid = jetstream.link.listen_to_reads(self._inbox, self._on_read)
        self._deadline = 0.0
        """The loop time at which the consumer counts as lost unless something arrives. 0 until a reader waits."""

    @property
    def pending(self) -> int:
        """The number of messages in the stream that `read` has not returned yet, as last reported by JetStream."""
        return self.deliveries.pending + len(self.deliveries.messages)

    def _on_read(self, received: Received) -> None:
        self.deliveries.add(received)
        self._deadline = 0
        self.wakeup.set()

    async def wait(self, *, may_block: bool = True) -> bool:
        """Wait for messages, a heartbeat or an error, and return whether one has arrived.

        Setting the event `wakeup` ends the wait early. Without `may_block`, it lasts one loop iteration.
        """
        deliveries = self.deliveries
        if not deliveries.is_ready:
            self._pull()
            silence_max_s = self._silence_max_s + deliveries.heartbeat_s - HEARTBEAT_S
            self._deadline = self._deadline or asyncio.get_running_loop().time() + silence_max_s
            try:
                async with asyncio.timeout_at(self._deadline):
                    self.wakeup.clear()
                    await (self.wakeup.wait() if may_block else asyncio.sleep(0))
            except TimeoutError:
                if self._deadline:  # after a stall of this process, the data and the timeout come together
                    deliveries.lose(f"JetStream sent no heartbeat for {silence_max_s:.0f} s")
        return deliveries.is_ready

    def put_back(self, messages: list[StreamMessage]) -> None:
        """Have the next `read` begin with `messages`, which are the end of what the last one has returned."""
        self.deliveries.messages[:0] = messages

    async def read(self, *, prefetch: bool = True) -> list[StreamMessage]:
        """Return the next messages, or an empty list at each heartbeat while there are none.

        With `prefetch`, one more pull request is served while the caller processes them. Raises ConsumerLostError, or
        JetStreamError if a new consumer is unlikely to help.
        """
        deliveries = self.deliveries
        while not deliveries.is_ready:
            await self.wait()
        if not deliveries.messages:
            if deliveries.error is not None:
                raise deliveries.error
            self._silence_max_s = SILENCE_MAX_S
        messages, deliveries.messages = deliveries.messages, []
        deliveries.is_idle = False
        if prefetch:
            self._pull()
        return messages

    def _pull(self) -> None:
        if (request := self.deliveries.next_request()) is not None:
            self._send("MSG.NEXT", request)

    def _send(self, verb: str, payload: bytes) -> None:
        self._jetstream.link.publish(self._jetstream.subject(f"CONSUMER.{verb}.{self.name}"), payload, self._inbox)

    def close(self, *, must_delete: bool = True) -> None:
        """Stop receiving and, if `must_delete`, request the consumer's deletion. An unused one expires anyway."""
        self._jetstream.link.unsubscribe(self._sid)
        if must_delete:
            self._send("DELETE", b"")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        can_wait = not isinstance(error, (JetStreamError, asyncio.CancelledError))
        self.close(must_delete=not can_wait)
        if can_wait:  # the next consumer could otherwise exceed the stream's max_consumers
            with suppress(JetStreamError):
                await self._jetstream.request(f"CONSUMER.DELETE.{self.name}")


async def open_consumer(
    jetstream: JetStream, stream: str, first: int, *, attempt: int = 0, is_probe: bool = False
) -> ConsumerReader:
    """Create a consumer that starts at sequence `first`. Raises JetStreamError.

    `attempt` counts the consumers that were just lost. Each doubles the time that this one may be silent until its
    first heartbeat, so that a large message can cross a slow link. With `is_probe`, the consumer delivers one message
    at a time, without its payload.
    """
    config = {
        "name": READER_PREFIX + new_token(),
        "deliver_policy": "by_start_sequence",
        "opt_start_seq": max(first, 1),
        "ack_policy": "none",
        "mem_storage": True,
        "num_replicas": 1,
        "headers_only": is_probe,
    }
    try:
        created = await jetstream.request(f"CONSUMER.CREATE.{stream}", stream_name=stream, config=config)
    except JetStreamError as error:
        if (policy := REFUSING_POLICIES.get(error.code)) is None:
            raise
        text = f'the stream has the retention policy "{policy}", so reading would remove its messages: use "limits"'
        raise JetStreamError(text, error.code) from error
    batch_max = 1 if is_probe else min(created["config"].get("max_batch") or PULL_MAX, PULL_MAX)
    deliveries = Deliveries(created["num_pending"], batch_max)
    silence_max_s = SILENCE_MAX_S * 2 ** min(attempt, ATTEMPTS_MAX)
    return ConsumerReader(jetstream, f"{stream}.{created['name']}", deliveries, silence_max_s)


async def probe(jetstream: JetStream, stream: str, first: int) -> StreamMessage | None:
    """Return the first message at or after sequence `first`, without its payload, or None. Raises JetStreamError.

    The API's request for one message would return the payload in base64, which can exceed `max_payload`. A lost
    consumer is replaced: in a NATS cluster, the first pull request may precede the route to a new consumer.
    """
    for _ in range(ATTEMPTS_MAX - 1):
        with suppress(ConsumerLostError):
            return await _probe_once(jetstream, stream, first)
    return await _probe_once(jetstream, stream, first)


async def _probe_once(jetstream: JetStream, stream: str, first: int) -> StreamMessage | None:
    async with await open_consumer(jetstream, stream, first, is_probe=True) as consumer:
        while consumer.pending:
            for message in await consumer.read(prefetch=False):
                if message.sequence >= first:  # NATS 2.10 starts earlier on a replica that has not reached `first`
                    return message
    return None


async def read_batches(jetstream: JetStream, stream: str, first: int = 1) -> AsyncGenerator[list[StreamMessage]]:
    """Yield the messages from sequence `first` on, in batches, until none is pending. Raises JetStreamError.

    A lost consumer is replaced. A caller that may stop early uses `contextlib.aclosing`, which deletes the consumer.
    """
    attempt = 0
    while True:
        try:
            async with await open_consumer(jetstream, stream, first, attempt=attempt) as consumer:
                while consumer.pending:
                    if messages := [message for message in await consumer.read() if message.sequence >= first]:
                        first, attempt = messages[-1].sequence + 1, 0
                        yield messages
                return
        except ConsumerLostError:
            attempt += 1
            if attempt == ATTEMPTS_MAX:
                raise
