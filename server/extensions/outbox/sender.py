"""Forwards one outbox to the cluster group that owns its target channel, and deletes the outbox once it is idle."""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Final

from server.errors import RequestError
from server.extensions.outbox.outbox_pb2 import Batch, Position, Receipt
from server.extensions.outbox.wire import MARK_KEY, VERSION, subject_prefix
from server.extensions.port import BrokerPort
from server.protocol.subjects import OUTBOX_PREFIX
from store.entries.message import timestamp_ns
from store.entries.operations import Expire
from store.errors import CorruptionError
from store.machine.state import Channel, Refusal

logger = logging.getLogger(__name__)

BATCH_MAX_COUNT: Final = 250
BATCH_MAX_BYTES: Final = 256 * 1024

BACKLOG_MAX_BYTES: Final = 4 * 1024 * 1024
"""The size of an outbox at which further messages must wait, so that they stay where an operator expects them."""

TIMEOUTS_S: Final = (1.0, 2.0, 4.0, 8.0)
"""The timeouts of consecutive attempts, in seconds. The last one repeats."""

QUIET_FAILURES: Final = 2
"""The number of consecutive timeouts that are not reported, because an election or a channel move explains them."""

IDLE_S: Final = 60.0
"""Seconds after which an empty outbox that is not used is deleted."""

LOG_INTERVAL_NS: Final = 60_000_000_000

NO_OWNER: Final = "no cluster group answers for the channel: it is on no list, or its group is down or not upgraded"


class Sender:
    """Forwards the outbox `name` while its `run` task is active. The outbox need not exist."""

    def __init__(self, port: BrokerPort, name: str) -> None:
        route = name.removeprefix(OUTBOX_PREFIX)
        self.name, self.target = name, route.partition(".")[2]
        self.trouble = ""
        """The reason why the target does not accept messages, or ""."""
        self._port, self._subject = port, subject_prefix(port.options.cluster_id) + route
        self._position: Position | None = None
        """The position in the target's latest receipt. None before the first, and after a failure."""
        self._failures = 0
        self._next_log_ns = 0
        self._used_ns = port.shell.monotonic_ns()
        self._wakeup = asyncio.Event()

    @property
    def _outbox(self) -> Channel | None:
        return self._port.store.state.channels.get(self.name)

    @property
    def _mark(self) -> bytes:
        return b"" if (outbox := self._outbox) is None else outbox.extension_state.get(MARK_KEY, b"")

    @property
    def is_ready(self) -> bool:
        """Whether the target accepted the latest request, and the outbox has room."""
        outbox = self._outbox
        has_room = outbox is None or outbox.total_bytes < BACKLOG_MAX_BYTES
        return self._position is not None and has_room and not self._port.is_frozen(self.name)

    @property
    def _is_idle(self) -> bool:
        return self._port.shell.monotonic_ns() >= self._used_ns + IDLE_S * 1e9 and not self._port.backlog(self.name)

    def wake(self) -> None:
        """Note that the outbox is in use, or has new messages."""
        self._used_ns = self._port.shell.monotonic_ns()
        self._wakeup.set()

    async def run(self) -> None:
        """Forward messages until the outbox has been empty and unused for IDLE_S, and then delete it."""
        port = self._port
        while True:
            self._wakeup.clear()
            if self._is_idle and (outbox := self._outbox) is not None and port.admin.is_open(outbox):
                await port.shell.wait(partial(port.admin.delete_channel, outbox, None))
            if self._is_idle and self._outbox is None:
                return
            try:
                await self._step()
            except (CorruptionError, RequestError) as error:
                self._fail(str(error))
                await asyncio.sleep(TIMEOUTS_S[0])

    async def _step(self) -> None:
        """Request the position, send the next batch, or wait for messages. Raises RequestError if that fails."""
        port, batch = self._port, Batch(version=VERSION, after=self._position)
        if self._position is not None:
            batch.messages.extend(await self._next_messages(self._position))
            if not batch.messages:
                self._succeed()
                with suppress(TimeoutError):
                    async with asyncio.timeout(IDLE_S):
                        await self._wakeup.wait()
                return
            batch.mark = self._mark
        if (size := batch.ByteSize()) > port.max_payload:
            text = f"the next message needs {size} bytes, but max_payload is {port.max_payload}"
            raise RequestError(text, field="data", value=size)
        timeout_s = TIMEOUTS_S[min(self._failures, len(TIMEOUTS_S) - 1)]
        retry_ns = port.shell.monotonic_ns() + timeout_s * 1e9
        receipt = Receipt.FromString(await port.request(self._subject, batch.SerializeToString(), timeout_s) or b"")
        if receipt.error:
            raise RequestError(receipt.error, field="channel", value=self.target)
        if receipt.HasField("position"):
            self._position = receipt.position
            if batch.messages:  # the target may report its position, and yet refuse the next message
                self._succeed()
        else:
            self._fail(NO_OWNER if self._failures >= QUIET_FAILURES else "")
            await asyncio.sleep((retry_ns - port.shell.monotonic_ns()) / 1e9)  # "no responders" comes at once

    async def _next_messages(self, position: Position) -> list[bytes]:
        """Remove the messages up to `position` from the outbox, and return the next batch.

        A position that identifies none of the outbox's messages is that of a message which was removed earlier, or that
        of another outbox with this name. Nothing that is in this one has been stored then. The exception is
        a later position under the outbox's own mark: the outbox is from a backup, and all of it has been forwarded.
        """
        port, outbox = self._port, self._outbox
        if outbox is None or not outbox.count:
            return []
        first = outbox.first_seq
        if position.sequence > outbox.last_seq and position.mark and position.mark == self._mark:
            first = outbox.last_seq + 1
        elif first <= position.sequence <= outbox.last_seq:
            found_at, found = port.store.read_messages(outbox, position.sequence, 1, 1)
            if found and found_at == position.sequence and timestamp_ns(found[0]) == position.timestamp_ns:
                first = position.sequence + 1
        # Even if it removes nothing, the commit proves that the position does not come from a later leader's batch.
        if isinstance(result := await port.commit(Expire(outbox.channel_id, first)), Refusal):
            raise RequestError(result.text, field="channel", value=self.name)
        count = min(BATCH_MAX_COUNT, outbox.deliverable_seq + 1 - outbox.first_seq)
        if outbox is not self._outbox or count <= 0:
            return []
        size = min(BATCH_MAX_BYTES, port.max_payload // 2)
        return port.store.read_messages(outbox, outbox.first_seq, count, size)[1]

    def _succeed(self) -> None:
        if self._next_log_ns:
            logger.info('Resumed forwarding messages to channel "%s"', self.target)
        self.trouble, self._failures, self._next_log_ns = "", 0, 0

    def _fail(self, error: str) -> None:
        self._position, self.trouble = None, error or self.trouble
        self._failures += 1
        count, now_ns = self._port.backlog(self.name), self._port.shell.monotonic_ns()
        if error and count and now_ns >= self._next_log_ns:
            self._next_log_ns = now_ns + LOG_INTERVAL_NS
            logger.error(
                'Cannot forward messages to channel "%s", %d are waiting in "%s": %s',
                self.target, count, self.name, error,
            )  # fmt: skip
