"""Creates a JetStream consumer that continues where a durable subscription stopped.

The subscription's channel must be mirrored to the consumer's stream.

The consumer redelivers the durable's unacknowledged messages and does not repeat the acknowledged ones.
"""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from server.extensions.jetstream.api import REQUEST_TIMEOUT_S, JetStream, JetStreamError
from server.extensions.jetstream.reading import sequence_of
from server.nats.link import new_inbox
from server.nats.reader import Received

FETCH_MAX: Final = 500
"""Maximum number of messages in one pull request to JetStream."""


@dataclass(frozen=True, slots=True)
class Progress:
    """A durable subscription's position in its channel.

    All messages up to `floor` are acknowledged, and none after `last` has been sent.
    """

    floor: int
    last: int
    pending: Collection[int]
    """The sequences that were sent to the durable but not acknowledged."""
    ack_wait_s: int
    max_in_flight: int


async def create_consumer(jetstream: JetStream, stream: str, name: str, progress: Progress) -> None:
    """Create the durable consumer `name` on `stream` with the given progress.

    The stream must contain every message up to `progress.last`. Raises JetStreamError. If a step after the creation
    fails, the consumer is deleted.
    """
    sent = progress.last - progress.floor
    config = {
        "durable_name": name,
        "deliver_policy": "by_start_sequence",
        "opt_start_seq": progress.floor + 1,
        "ack_policy": "explicit",
        "ack_wait": progress.ack_wait_s * 1_000_000_000,
        "max_ack_pending": max(progress.max_in_flight, sent),  # a lower limit would stall `_acknowledge`
    }
    await jetstream.request(f"CONSUMER.CREATE.{stream}.{name}", stream_name=stream, config=config, action="create")
    try:
        if sent > len(progress.pending):
            await _acknowledge(jetstream, f"{stream}.{name}", progress)
        if sent > progress.max_in_flight:
            config["max_ack_pending"] = progress.max_in_flight
            await jetstream.request(
                f"CONSUMER.CREATE.{stream}.{name}", stream_name=stream, config=config, action="update"
            )
    except BaseException:
        await jetstream.request(f"CONSUMER.DELETE.{stream}.{name}")
        raise


async def _acknowledge(jetstream: JetStream, consumer: str, progress: Progress) -> None:
    """Copy the durable's ack state to the new JetStream consumer.

    This pulls every message that the durable was sent, acks those that it acknowledged, and naks the rest.
    """
    link, inbox = jetstream.link, new_inbox()
    arrived: asyncio.Queue[Received] = asyncio.Queue()
    sid = link.listen_to_reads(inbox, arrived.put_nowait)
    to_redeliver: list[bytes] = []
    left = progress.last - progress.floor
    try:
        while left > 0:
            expected = min(left, FETCH_MAX)
            link.publish(
                jetstream.subject(f"CONSUMER.MSG.NEXT.{consumer}"),
                b'{"batch":%d,"expires":5000000000}' % expected,
                inbox,
            )
            while expected > 0:
                try:
                    async with asyncio.timeout(REQUEST_TIMEOUT_S + 1):
                        received = await arrived.get()
                except TimeoutError as error:
                    raise JetStreamError(
                        f"timed out waiting for {left} messages from the new JetStream consumer "
                        "while copying the durable subscription's acks to it"
                    ) from error
                for reply in received.replies:
                    if not reply:
                        continue
                    seq = sequence_of(reply)
                    expected -= 1
                    left -= 1
                    if seq in progress.pending:
                        to_redeliver.append(reply)
                    elif seq <= progress.last:
                        link.publish(reply, b"+ACK")
                    if seq >= progress.last:  # messages removed by limits never arrive
                        expected = left = 0
        for reply in to_redeliver:  # nak last, or the pulls above would receive these messages again
            link.publish(reply, b"-NAK")
        await link.connection.barrier()
    finally:
        link.unsubscribe(sid)
