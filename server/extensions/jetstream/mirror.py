"""Mirrors one channel to one JetStream stream with identical sequences: first the backlog, then live messages.

The stream's last sequence is the mirror's position, so this server stores no state for it. Interruptions, leader
changes and even two leaders writing briefly at once are harmless: only committed messages are written, and JetStream
accepts each only at its own sequence.
"""

import asyncio
import json
import logging
import re
from base64 import b64decode
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from server.cluster.partitioning.sublist import Sublist
from server.config.channel_limits import EffectiveLimits
from server.extensions.jetstream import frames
from server.extensions.jetstream.api import (
    INSUFFICIENT_STORAGE,
    STREAM_NOT_FOUND,
    JetStream,
    JetStreamError,
    error_from_reply,
)
from server.extensions.jetstream.status import CopyStatus
from server.nats.link import new_inbox
from server.nats.reader import Received
from server.protocol.stan_pb2 import MsgProto
from store.errors import CorruptionError
from store.machine.state import Channel
from store.store import Store

logger = logging.getLogger(__name__)

READ_MAX_BYTES: Final = 64 * 1024
"""Maximum size of the messages that a mirror reads and sends in one loop iteration, in bytes."""

IN_FLIGHT_MAX: Final = 8192
"""Number of messages awaiting JetStream's ack at which a mirror pauses sending."""

IN_FLIGHT_MAX_BYTES: Final = 1024 * 1024
"""Total size of the messages awaiting JetStream's ack at which a mirror pauses sending, in bytes."""

ACK_TIMEOUT_S: Final = 5.0
"""Time without an ack from JetStream after which the mirror queries the stream's position again, in seconds."""

RETRY_DELAYS_S: Final = (1.0, 2.0, 5.0, 10.0)
"""Backoff delays after consecutive failures, in seconds. The last one repeats."""

CATCH_UP_TIMEOUT_S: Final = 10.0
"""Maximum time that `Mirror.wait_for_sequence` waits for the stream to catch up, in seconds."""

IDLE_S: Final = 300.0
"""Idle time after which a mirror checks that its channel and stream still exist, in seconds."""

MESSAGES_PER_SLOT_MAX: Final = 65536
"""Number of messages after which the task that copies a channel to JetStream lets other channels go first.

Only a limited number of channels are copied at once, so one long backlog would otherwise block the rest.
"""

POLL_INTERVAL_S: Final = 0.02
"""Interval at which `Mirror.wait_for_sequence` checks the mirror's progress, in seconds."""

_SEQ: Final = re.compile(rb'"seq":\s?(\d+)')


@dataclass(frozen=True, slots=True)
class Destination:
    """The stream to which a channel is mirrored, the subject it is published on, and the stream's replica count."""

    stream: str
    subject: str
    replicas: int


@dataclass(slots=True)
class Mirror:
    """Copies one channel to its JetStream stream while its `run` task is active."""

    channel_id: int
    name: str
    destination: Destination
    store: Store
    jetstream: JetStream
    slots: asyncio.Semaphore
    """The semaphore, shared by all mirrors, that limits how many of them have messages in flight."""
    limits_of: Callable[[str], EffectiveLimits]
    error_text: str = ""
    """The error that prevents mirroring while the mirror retries, or "" if mirroring works."""
    acked: int = 0
    """The last sequence that JetStream has confirmed to be in the stream."""
    _next: int = 1
    _wakeup: asyncio.Event = field(default_factory=asyncio.Event)
    _sizes: dict[int, int] = field(default_factory=dict)
    """The size in bytes of each chunk of messages in flight, keyed by the chunk's last sequence."""
    _gap_logged_to: int = 0
    """The sequence below which a warning has already reported the messages that were lost before being mirrored."""
    _error: JetStreamError | None = None
    _failures: int = 0
    """The number of consecutive failures, which selects the retry delay."""

    @property
    def channel(self) -> Channel | None:
        """The mirrored channel, or None if it has been deleted."""
        return self.store.state.channels_by_id.get(self.channel_id)

    @property
    def lag(self) -> int:
        """The number of the channel's stored messages that are not yet in the stream."""
        channel = self.channel
        return 0 if channel is None else max(channel.last_seq - max(self.acked, channel.first_seq - 1), 0)

    def copy_status(self) -> CopyStatus:
        return CopyStatus(self.name, self.destination.stream, "to", self.acked, self.lag, self.error_text)

    def wake(self) -> None:
        """Wake the mirror's task, because the channel has new messages or NATS has reconnected."""
        self._wakeup.set()

    async def wait_for_sequence(self, seq: int) -> None:
        """Wait until the stream contains every message up to `seq`. Raises JetStreamError on a timeout."""
        try:
            async with asyncio.timeout(CATCH_UP_TIMEOUT_S):
                while self.acked < seq:  # noqa: ASYNC110  rarely used, and `_wakeup` belongs to `run`
                    await asyncio.sleep(POLL_INTERVAL_S)
        except TimeoutError as error:
            raise JetStreamError(
                f"the stream is {seq - self.acked} messages behind: {self.error_text or 'try again later'}"
            ) from error

    async def run(self) -> None:
        """Mirror the channel until it is deleted or the task is cancelled, retrying with backoff after errors."""
        inbox = new_inbox()
        sid = self.jetstream.link.listen_to_reads(inbox, self._on_acks)
        try:
            while (channel := self.channel) is not None:
                try:
                    async with self.slots:  # at startup, all mirrors would query JetStream at once
                        await self._attach(channel)
                    await self._follow(channel, inbox.encode())
                except (JetStreamError, CorruptionError) as error:
                    if self.error_text != str(error):
                        self.error_text = str(error)
                        logger.error(  # noqa: TRY400
                            'Cannot mirror channel "%s" to stream "%s": %s', self.name, self.destination.stream, error
                        )
                    await asyncio.sleep(RETRY_DELAYS_S[min(self._failures, len(RETRY_DELAYS_S) - 1)])
                    self._failures += 1
        finally:
            self.jetstream.link.unsubscribe(sid)

    # ---- finding the resume position

    async def _attach(self, channel: Channel) -> None:
        """Find the sequence at which to resume, creating the stream if it does not exist.

        Raises JetStreamError if the stream is not a mirror of this channel.
        """
        self._error = None
        self._sizes.clear()
        name, subject = self.destination.stream, self.destination.subject
        try:
            found = await self.jetstream.request(f"STREAM.INFO.{name}")
        except JetStreamError as error:
            if error.code != STREAM_NOT_FOUND:
                raise
            found = await self._create(channel)
        last: int = found["state"]["last_seq"]
        if Sublist(found["config"].get("subjects", ())).entry_of(subject) is None:
            raise JetStreamError(
                f'the subjects of the stream do not include "{subject}", on which mirrored messages are published'
            )
        if last > channel.last_seq:
            raise JetStreamError(
                f"the stream ends at sequence {last}, but the channel ends at {channel.last_seq}: the stream mirrors a "
                "different or deleted channel. Delete the stream, and the server will recreate it"
            )
        if found["state"]["messages"] and found["state"]["first_seq"] <= last:
            await self._check_last(channel, last)
        self.acked = last
        self._next = last + 1
        if self._next < channel.first_seq and not found["state"]["messages"]:
            await self.jetstream.request(f"STREAM.PURGE.{name}", seq=channel.first_seq)  # align the first sequences
            self._next = channel.first_seq
            self.acked = self._next - 1

    async def _create(self, channel: Channel) -> dict[str, dict[str, int]]:
        limits = self.limits_of(self.name)
        try:
            found: dict[str, dict[str, int]] = await self.jetstream.request(
                f"STREAM.CREATE.{self.destination.stream}",
                name=self.destination.stream,
                subjects=[self.destination.subject],
                storage="file",
                retention="limits",
                discard="old",
                num_replicas=self.destination.replicas,
                max_msgs=limits.max_msgs or -1,
                max_bytes=limits.max_bytes or -1,
                max_age=limits.max_age_ns,
                first_seq=channel.first_seq,
                allow_direct=True,
            )
        except JetStreamError as error:
            if error.code != INSUFFICIENT_STORAGE or not limits.max_bytes:
                raise
            raise JetStreamError(
                f"{error}. JetStream reserves {limits.max_bytes} bytes for the stream, the channel's size limit: "
                "lower the channel's max_bytes, or raise JetStream's max_file"
            ) from error
        logger.info('Created stream "%s" for channel "%s"', self.destination.stream, self.name)
        return found

    async def _check_last(self, channel: Channel, last: int) -> None:
        """Raise JetStreamError if the stream's last message was not mirrored from this channel."""
        if not await is_mirrored_message(self.jetstream, self.destination.stream, self.store, channel, last):
            raise JetStreamError(
                f"stream message {last} does not match the channel: another publisher wrote it, or the channel was "
                "deleted and recreated. Delete the stream, and the server will recreate it"
            )

    # ---- messages

    async def _follow(self, channel: Channel, inbox: bytes) -> None:
        while self.channel is channel:
            self._wakeup.clear()
            if self._next > channel.deliverable_seq:
                self._clear_error()
                try:
                    async with asyncio.timeout(IDLE_S):
                        await self._wakeup.wait()
                except TimeoutError:
                    return
                continue
            async with self.slots:
                await self._catch_up(channel, inbox)

    def _clear_error(self) -> None:
        """Reset the error state once everything sent has been acknowledged, and log the recovery."""
        if self.error_text:
            logger.info('Resumed mirroring channel "%s" to stream "%s"', self.name, self.destination.stream)
        self.error_text, self._failures = "", 0

    async def _catch_up(self, channel: Channel, inbox: bytes) -> None:
        """Send the channel's unmirrored messages, at most MESSAGES_PER_SLOT_MAX, and wait for JetStream's acks.

        The caller then releases the semaphore that limits how many mirrors send at once.
        """
        until = min(channel.deliverable_seq, self._next + MESSAGES_PER_SLOT_MAX)
        while self._next <= until or self._sizes:
            if self._error is not None:
                raise self._error
            self._wakeup.clear()
            is_full = self._next - 1 - self.acked >= IN_FLIGHT_MAX or sum(self._sizes.values()) >= IN_FLIGHT_MAX_BYTES
            if self._next <= until and not is_full:
                self._send(channel, inbox)
                await asyncio.sleep(0)
            else:
                await self._wait_for_ack()
        self._clear_error()

    async def _wait_for_ack(self) -> None:
        try:
            async with asyncio.timeout(ACK_TIMEOUT_S):
                await self._wakeup.wait()
        except TimeoutError as error:
            raise JetStreamError(f"JetStream did not acknowledge messages within {ACK_TIMEOUT_S:.0f} s") from error

    def _send(self, channel: Channel, inbox: bytes) -> None:
        """Send the next chunk of messages, limited to READ_MAX_BYTES so that the event loop is not blocked."""
        subject, stream = self.destination.subject.encode(), self.destination.stream.encode()
        count = min(channel.deliverable_seq - self._next + 1, IN_FLIGHT_MAX)
        first, messages = self.store.read_messages(channel, self._next, count, READ_MAX_BYTES)
        if first > self._next:
            if first > self._gap_logged_to:
                self._gap_logged_to = first
                logger.warning(
                    'Stream "%s" is missing messages %d to %d of channel "%s": '
                    "they were removed by limits or corrupted before they could be mirrored",
                    self.destination.stream, self._next, first - 1, self.name,
                )  # fmt: skip
            outgoing = frames.lost_frames(subject, inbox, stream, self._next, min(first - self._next, IN_FLIGHT_MAX))
        else:
            outgoing = frames.frames(subject, inbox, stream, first, messages)
        allowed = self.jetstream.link.connection.max_payload
        if max(map(len, outgoing)) > allowed:
            outgoing = list(takewhile(lambda frame: frames.payload_size(frame) <= allowed, outgoing))
            if not outgoing:
                raise JetStreamError(
                    f"message {self._next} exceeds {allowed} bytes including its headers: raise NATS max_payload"
                )
        if not self.jetstream.link.write(outgoing):
            raise JetStreamError("not connected to NATS")
        self._next += len(outgoing)
        self._sizes[self._next - 1] = sum(map(len, outgoing))

    def _on_acks(self, received: Received) -> None:
        """Process JetStream's publish acks and errors, which arrive in the order of the publishes."""
        if received.no_responders:
            self._error = JetStreamError("no responders: JetStream is disabled, or no stream has this subject")
        for payload in received.payloads:
            if b'"error"' in payload:
                if self._error is None:
                    self._error = error_from_reply(json.loads(payload)["error"])
            elif match := _SEQ.search(payload):
                self.acked = int(match[1])
        for last in [one for one in self._sizes if one <= self.acked]:
            del self._sizes[last]
        self._wakeup.set()


async def is_mirrored_message(jetstream: JetStream, stream: str, store: Store, channel: Channel, seq: int) -> bool:
    """Return whether message `seq` of `stream` was written by a mirror of `channel`. Raises JetStreamError."""
    found = await jetstream.request(f"STREAM.MSG.GET.{stream}", seq=seq)
    expected = b"%b%d\r\n" % (frames.SEQUENCE_HEADER, seq)
    if seq >= channel.first_seq:
        first, messages = store.read_messages(channel, seq, 1, 1)
        if first == seq:  # otherwise the channel's copy was lost to corruption
            expected += b"%b%d\r\n" % (frames.TIMESTAMP_HEADER, MsgProto.FromString(messages[0]).timestamp)
    return expected in b64decode(found["message"].get("hdrs", ""))
