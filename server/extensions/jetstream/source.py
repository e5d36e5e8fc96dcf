"""Copies the messages of a JetStream stream into a channel, once each and in order, for unmigrated applications.

The server stores each source's position as the only message of an internal channel. That message is replaced in the
same log entry that holds the copied messages, so neither a crash nor a leader change loses or duplicates a message.
"""

import asyncio
import logging
from dataclasses import dataclass, field
from typing import Final

from server.errors import RequestError
from server.extensions.jetstream.api import REQUEST_TIMEOUT_S, JetStream, JetStreamError
from server.extensions.jetstream.mirror import RETRY_DELAYS_S, is_mirrored_message
from server.extensions.jetstream.reading import sequence_of
from server.extensions.jetstream.status import CopyStatus
from server.extensions.port import BrokerPort
from server.nats.link import new_inbox
from server.nats.reader import Received
from server.protocol.stan_pb2 import MsgProto
from store.entries.operations import Expire
from store.errors import CorruptionError
from store.machine.state import Refusal

logger = logging.getLogger(__name__)

POSITION_CHANNEL_PREFIX: Final = "_STAN.source."
"""Name prefix of the internal channels that record how far each JetStream stream has been copied into a channel.

The target channel's name follows the prefix.
"""

BATCH_MAX: Final = 256
"""Maximum number of messages that one pull request fetches from JetStream, and thus stores in one log entry."""

PULL_EXPIRY_NS: Final = 30_000_000_000
"""Time for which JetStream keeps a pull request open before reporting that it has no messages, in nanoseconds."""


@dataclass(slots=True)
class Source:
    """Copies the messages of `stream` into the channel `name` while its `run` task is active."""

    name: str
    stream: str
    port: BrokerPort
    jetstream: JetStream
    error_text: str = ""
    """The error that prevents copying while the source retries, or "" if copying works."""
    position: int = 0
    """The stream sequence of the last message that has been copied into the channel."""
    _identity: str = ""
    """The stream's name and creation time, which distinguish it from a recreated stream of the same name."""
    _arrived: asyncio.Queue[Received | None] = field(default_factory=asyncio.Queue)
    """The queue of messages received from JetStream. None marks a reconnect, at which messages may have been lost."""
    _failures: int = 0
    """The number of consecutive failures, which selects the retry delay."""

    def copy_status(self) -> CopyStatus:
        return CopyStatus(self.name, self.stream, "from", self.position, None, self.error_text)

    def connected(self) -> None:
        """Notify the source of a new NATS connection. Messages in flight on the previous one are lost."""
        self._arrived.put_nowait(None)

    async def run(self) -> None:
        """Copy messages until the task is cancelled, retrying with backoff after errors."""
        while True:
            try:
                await self._follow()
            except (JetStreamError, CorruptionError, RequestError) as error:
                if self.error_text != str(error):
                    self.error_text = str(error)
                    logger.error('Cannot copy stream "%s" to channel "%s": %s', self.stream, self.name, error)  # noqa: TRY400
                await asyncio.sleep(RETRY_DELAYS_S[min(self._failures, len(RETRY_DELAYS_S) - 1)])
                self._failures += 1

    async def _follow(self) -> None:
        """Create a consumer and copy its messages until the NATS connection is lost.

        Each attempt uses a new inbox, because JetStream keeps serving earlier pull requests.
        """
        consumer = await self._attach()
        self.error_text, self._failures = "", 0
        self._arrived, inbox = asyncio.Queue(), new_inbox()
        sid = self.jetstream.link.listen_to_reads(inbox, self._arrived.put_nowait)
        try:
            while await self._fetch(consumer, inbox):
                pass
        finally:
            self.jetstream.link.unsubscribe(sid)

    async def _attach(self) -> str:
        """Create an ephemeral consumer that starts after the last copied message, and return its name."""
        found = await self.jetstream.request(f"STREAM.INFO.{self.stream}")
        first, last = found["state"]["first_seq"], found["state"]["last_seq"]
        self._identity = f"{self.stream} {found['created']}"
        self.position, identity = self._stored_position()
        if last < self.position or identity not in ("", self._identity):
            raise JetStreamError(
                f"the channel's position ({self.position}) belongs to a different or deleted stream. "
                f'To copy this stream from its first message, delete channel "{POSITION_CHANNEL_PREFIX}{self.name}"'
            )
        self.position = self.position or await self._last_mirrored(first, last)
        consumer = await self.jetstream.request(
            f"CONSUMER.CREATE.{self.stream}",
            stream_name=self.stream,
            config={
                "deliver_policy": "by_start_sequence",
                "opt_start_seq": self.position + 1,
                "ack_policy": "none",
                "inactive_threshold": 2 * PULL_EXPIRY_NS,
            },
        )
        return str(consumer["name"])

    def _stored_position(self) -> tuple[int, str]:
        """Return the persisted sequence of the last stream message copied to the channel, and that stream's identity.

        The identity is the stream's name and creation time. The result is (0, "") if no position is stored.
        """
        channel = self.port.store.state.channels.get(POSITION_CHANNEL_PREFIX + self.name)
        if channel is None or not channel.count:
            return 0, ""
        _, (message,) = self.port.store.read_messages(channel, channel.last_seq, 1, 1)
        proto = MsgProto.FromString(message)
        return int(proto.data), proto.reply

    async def _last_mirrored(self, first: int, last: int) -> int:
        """Return the sequence of the last stream message that came from this channel, so that it is not copied back.

        If the stream used to be the channel's mirror, the mirrored messages precede all others, which allows a binary
        search.
        """
        channel = self.port.store.state.channels.get(self.name)
        if channel is None:
            return 0
        low, high = first - 1, min(last, channel.last_seq)
        while low < high:  # invariant: messages up to `low` were mirrored, and messages after `high` were not
            middle = (low + high + 1) // 2
            if await is_mirrored_message(self.jetstream, self.stream, self.port.store, channel, middle):
                low = middle
            else:
                high = middle - 1
        return low

    async def _fetch(self, consumer: str, inbox: str) -> bool:
        """Send one pull request and store the messages that it returns. Return False if the connection was lost."""
        request = b'{"batch":%d,"expires":%d}' % (BATCH_MAX, PULL_EXPIRY_NS)
        subject = self.jetstream.subject(f"CONSUMER.MSG.NEXT.{self.stream}.{consumer}")
        self.jetstream.link.publish(subject, request, inbox)
        left = BATCH_MAX
        while left > 0:
            try:
                async with asyncio.timeout(PULL_EXPIRY_NS / 1e9 + REQUEST_TIMEOUT_S):
                    received = await self._arrived.get()
            except TimeoutError as error:
                raise JetStreamError("JetStream did not respond to a pull request") from error
            if received is None:
                return False
            if received.no_responders:
                raise JetStreamError("no responders: JetStream is disabled, or the consumer does not exist")
            messages = [
                (sequence_of(reply), payload)
                for reply, payload in zip(received.replies, received.payloads, strict=False)
                if reply
            ]
            if messages:
                if messages[0][0] <= self.position:
                    raise JetStreamError(
                        f"stream message {messages[0][0]} arrived out of order: copying is already past it"
                    )
                await self._store(messages)
            if len(messages) < len(received.payloads):
                return True  # a status message, which ends the pull request
            left -= len(messages)
        return True

    async def _store(self, messages: list[tuple[int, bytes]]) -> None:
        """Append `messages` from the stream to the channel, and wait until they are applied.

        The same Raft log entry records how far the stream has been copied, so that the two cannot diverge.
        """
        port, payloads, position = self.port, [payload for _, payload in messages], messages[-1][0]
        record = (POSITION_CHANNEL_PREFIX + self.name, self._identity, b"%d" % position)
        port.check_append(self.name, "", max(payloads, key=len))
        port.check_append(*record)
        port.append(self.name, "", *payloads)
        result = await port.commit(Expire(*port.append(*record)))  # keeps only the newest position
        if isinstance(result, Refusal):
            raise JetStreamError(result.text)
        self.position = position
