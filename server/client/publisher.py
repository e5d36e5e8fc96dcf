"""Publishes to one channel, with a bounded number of unacknowledged messages.

Messages are written and acknowledged in batches, without a task, future or protobuf object per message. A PubMsg (B22)
is encoded once per payload, and only the GUID is replaced for each message.
"""

import asyncio
import math
import secrets
from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from typing import Final

from google.protobuf.message import DecodeError

from server.clock import monotonic_ns
from server.nats.lines import pub_head
from server.nats.link import Link
from server.nats.reader import Received
from server.protocol.stan_pb2 import PubAck, PubMsg

from .errors import NO_RESPONDERS, PUBLISH_TIMEOUT, ClientError

ACK_TIMEOUT_NS: Final = 30_000_000_000
"""Timeout for a PubAck in nanoseconds (B148)."""

RETRY_S: Final = 0.25
"""Seconds before messages that had no responders are resent. A server may be starting or failing over."""

_GUID_BYTES: Final = 22
"""Length of a GUID, as in the client libraries. Here it is 12 random characters and a 10-digit counter."""

Acked = Callable[[int, list[int]], None]
"""A callback for PubAcks. It gets their arrival time and the messages' send times, in monotonic nanoseconds."""

Answered = Callable[[str, str], None]
"""A callback for each PubAck. It gets the GUID and the error, or "". An error then does not fail the publisher."""


class Publisher:
    """Publishes to one channel, with at most `max_in_flight` unacknowledged. Created by `StanClient.publisher`."""

    def __init__(  # noqa: PLR0913
        self,
        link: Link,
        *,
        client_id: str,
        connection_id: bytes,
        channel: str,
        publish_prefix: str,
        max_in_flight: int,
        on_acked: Acked | None,
        on_answer: Answered | None,
        ack_timeout_ns: int,
    ) -> None:
        assert max_in_flight >= 1
        self._ack_timeout_ns = ack_timeout_ns
        self._link = link
        self._new_message = partial(PubMsg, clientID=client_id, subject=channel, connID=connection_id)
        self._max_in_flight = max_in_flight
        self._on_acked = on_acked
        self._on_answer = on_answer
        self._on_withdrawn: Callable[[str], None] | None = None
        """The callback of `stop_sending`, once that was called."""
        acks = f"_STAN.acks.{secrets.token_hex(11)}"
        self._line = pub_head(f"{publish_prefix}.{channel}", acks)
        self._sid = link.listen_to_reads(acks, self._received)
        self._guid_prefix = secrets.token_hex(6).encode()
        self._count = 0
        self._encoded: tuple[bytes, bytes, bytes] | None = None
        """A cache: the last payload published, and its encoded NATS frame before and after the message GUID."""
        self._unacked: dict[bytes, tuple[int, bytes]] = {}
        """The send time and frame of each unacknowledged message, keyed by GUID, oldest first."""
        self._refusals = 0
        """Number of unacknowledged publishes that got "no responders". NATS does not say which ones they were."""
        self._is_refused = False
        """Whether NATS rejected the most recent publishes with "no responders", because no server was listening."""
        self._unsent: list[bytes] = []
        """The encoded publishes that are queued, or wait for a reconnect or a retry: the newest unacknowledged ones."""
        self._error: ClientError | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._retry: asyncio.TimerHandle | None = None

    @property
    def capacity(self) -> int:
        """The number of messages that may be sent now without exceeding `max_in_flight`."""
        return self._max_in_flight - len(self._unacked)

    @property
    def has_no_responders(self) -> bool:
        """Whether NATS has reported that no server received the most recent publishes."""
        return self._is_refused

    def payload_max_bytes(self, reply: str = "") -> int:
        """Return the size of the largest payload that fits into NATS's `max_payload` with the other fields."""
        others = self._new_message(guid="0" * _GUID_BYTES, reply=reply).ByteSize()
        room = self._link.connection.max_payload - others - 1  # the payload's tag has one byte
        size = room
        while size + math.ceil(size.bit_length() / 7) > room:  # its length is a varint
            size -= 1
        return max(size, 0)

    def send(self, payloads: Sequence[bytes]) -> list[str]:
        """Publish `payloads` in one write, and return their GUIDs. The caller must stay within `max_in_flight`.

        Raises ClientError, and sends nothing, if a message exceeds the NATS server's maximum payload.
        """
        assert len(payloads) <= self.capacity
        now_ns = monotonic_ns()
        frames, guids = [], []
        for payload in payloads:
            if self._encoded is None or payload is not self._encoded[0]:
                self._encoded = (payload, *self._around_guid(payload))
            _, head, tail = self._encoded
            self._count += 1
            guid = b"%b%010d" % (self._guid_prefix, self._count)
            guids.append(guid)
            frames.append(head + guid + tail)
        self._unacked.update(zip(guids, zip(repeat(now_ns), frames, strict=False), strict=True))
        if self._unsent or not self._link.write(frames):
            self._unsent += frames
        if self._timer is None:
            self._schedule_timeout_check(self._ack_timeout_ns)
        return [guid.decode() for guid in guids]

    def queue(self, payload: bytes, reply: str) -> str:
        """Prepare a message with this `reply` field for the next `send_unsent`, and return its GUID.

        Raises ClientError, and queues nothing, if the publisher has failed or the message is too large.
        """
        assert len(self._unacked) < self._max_in_flight
        if self._error is not None:
            raise self._error
        self._count += 1
        guid = b"%b%010d" % (self._guid_prefix, self._count)
        encoded = self._encode(guid, payload, reply)
        frame = b"%b%d\r\n%b\r\n" % (self._line, len(encoded), encoded)
        self._unacked[guid] = (monotonic_ns(), frame)
        self._unsent.append(frame)
        if self._timer is None:
            self._schedule_timeout_check(self._ack_timeout_ns)
        return guid.decode()

    def stop_sending(self, on_withdrawn: Callable[[str], None]) -> None:
        """Drop the publishes that no server has received, now and from now on, instead of sending them later.

        `on_withdrawn` gets the GUID of each. The others are still awaited.
        """
        self._on_withdrawn = on_withdrawn
        while self._unsent:
            self._unsent.pop()
            guid, _ = self._unacked.popitem()
            on_withdrawn(guid.decode())
        self._wake()

    async def wait_capacity(self) -> None:
        """Wait until at least one message may be sent. Raises ClientError if an earlier publish failed."""
        await self.wait_in_flight(self._max_in_flight - 1)

    async def wait_acked(self) -> None:
        """Wait until every message is acknowledged. Raises ClientError if a publish failed."""
        await self.wait_in_flight(0)

    def fail(self, error: ClientError) -> None:
        """Make all current and future waits for PubAcks or capacity raise `error`. Only the first error is kept."""
        self._error = self._error or error
        self._wake()

    def send_unsent(self) -> None:
        """Send the publishes that are queued, or kept for a reconnect or a retry, if the connection to NATS is up."""
        if self._unsent and self._link.write(self._unsent):
            self._unsent = []

    def close(self) -> None:
        """Stop receiving PubAcks, and cancel the timeout and retry timers. This method is idempotent."""
        if self._sid:
            self._link.unsubscribe(self._sid)
            self._sid = 0
        for timer in (self._timer, self._retry):
            if timer is not None:
                timer.cancel()

    async def wait_in_flight(self, limit: int) -> None:
        """Wait until at most `limit` messages are unacknowledged. Raises ClientError if a publish failed."""
        while self._error is None and len(self._unacked) > limit:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        if self._error is not None:
            raise self._error

    def _around_guid(self, payload: bytes) -> tuple[bytes, bytes]:
        """Encode the NATS frame that publishes `payload`, and return the bytes before and after the message's GUID.

        The caller can then send the same payload repeatedly by inserting a new GUID.
        """
        placeholder = b"\x00" * _GUID_BYTES
        encoded = self._encode(placeholder, payload, "")
        head, _, tail = encoded.partition(placeholder)  # only the client ID and lengths precede the GUID
        return b"%b%d\r\n%b" % (self._line, len(encoded), head), tail + b"\r\n"

    def _encode(self, guid: bytes, payload: bytes, reply: str) -> bytes:
        # A reused protobuf object would keep every payload that was ever assigned to it in its arena.
        encoded = self._new_message(guid=guid.decode(), reply=reply, data=payload).SerializeToString()
        if len(encoded) > self._link.connection.max_payload:
            raise ClientError(
                f"nats: maximum payload exceeded: {len(payload)} bytes,"
                f" allowed: {self.payload_max_bytes(reply)} (max_payload minus the protocol overhead)"
            )
        return encoded

    def _received(self, received: Received) -> None:
        unacked = self._unacked
        sent = []
        for payload in received.payloads:
            # An acknowledgement without an error is a tag, a length and the GUID.
            message = unacked.pop(payload[2:], None)
            if message is None:
                self._refused(payload)
            else:
                sent.append(message[0])
                if self._on_answer is not None:
                    self._on_answer(payload[2:].decode(), "")
        if sent:
            self._is_refused = False
            if self._on_acked is not None:
                self._on_acked(monotonic_ns(), sent)
        self._refusals += received.no_responders
        if self._refusals and self._refusals >= len(unacked) - len(self._unsent):
            # Every message in flight had no responders, so none is stored and all can be resent in order.
            self._refusals = 0
            self._is_refused = True
            self._unsent = [frame for _, frame in unacked.values()]
            if self._on_withdrawn is None:
                self._retry = asyncio.get_running_loop().call_later(RETRY_S, self.send_unsent)
            else:
                self.stop_sending(self._on_withdrawn)
        self._wake()

    def _refused(self, payload: bytes) -> None:
        """Report the error in the PubAck `payload`, unless its message was already acknowledged."""
        try:
            answer = PubAck.FromString(payload)
        except DecodeError:
            return
        if self._unacked.pop(answer.guid.encode(), None) is None:
            return
        if self._on_answer is None:
            self.fail(ClientError(answer.error))
        else:
            self._on_answer(answer.guid, answer.error)

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def _schedule_timeout_check(self, after_ns: int) -> None:
        self._timer = asyncio.get_running_loop().call_later(after_ns / 1e9, self._check_timeout)

    def _check_timeout(self) -> None:
        self._timer = None
        if not self._unacked:
            return
        oldest_ns, _ = next(iter(self._unacked.values()))
        left_ns = oldest_ns + self._ack_timeout_ns - monotonic_ns()
        if left_ns > 0:
            self._schedule_timeout_check(left_ns)
        else:
            self.fail(ClientError(NO_RESPONDERS if self._is_refused else PUBLISH_TIMEOUT))
