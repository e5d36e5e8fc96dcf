"""Forwards one outbox to the cluster group that owns its target channel, and deletes the outbox once it is idle.

Before a leader appends to an outbox, it records its leadership as the outbox's *author*.
"""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Final

from server.broker.loading import wait_for_load
from server.errors import RequestError
from server.extensions.outbox.outbox_pb2 import Author, Batch, Receipt
from server.extensions.outbox.protocol import AUTHOR_KEY, VERSION, subject_prefix
from server.extensions.port import BrokerPort
from server.protocol.subjects import OUTBOX_PREFIX
from stan_common.rate_limit import RateLimit
from store.entries.operations import Expire, SetExtensionState
from store.errors import CorruptionError, NotLoadedError
from store.machine.state import Channel, Refusal

logger = logging.getLogger(__name__)

BATCH_MAX_COUNT: Final = 250
BATCH_MAX_BYTES: Final = 256 * 1024

BACKLOG_MAX_BYTES: Final = 4 * 1024 * 1024
"""The size at which an outbox accepts no more messages. They then stay in their channel, where operators look."""

TIMEOUTS_S: Final = (1.0, 2.0, 4.0, 8.0)
"""The timeouts of consecutive attempts, in seconds. The last one repeats."""

QUIET_FAILURES: Final = 2
"""The number of consecutive timeouts that are not reported, because an election or a channel move explains them."""

IDLE_S: Final = 60.0
"""Seconds after which an empty outbox that is not used is deleted."""

LOG_INTERVAL_NS: Final = 60_000_000_000

NO_OWNER: Final = "no cluster group answers for the channel: it is on no list, or its group is down or not upgraded"


class OutboxSender:
    """Forwards the outbox `name` while its `run` task is active. The outbox need not exist.

    Invariant: all messages in the outbox were appended by the leadership that is recorded as its author.
    """

    def __init__(self, port: BrokerPort, name: str, leadership: int) -> None:
        route = name.removeprefix(OUTBOX_PREFIX)
        self.name = name
        self.target = route.partition(".")[2]
        self.trouble = ""
        """The reason why the target does not accept messages, or ""."""
        self._port = port
        self._subject = subject_prefix(port.options.cluster_id) + route
        self._leadership = leadership
        self._authored_id = 0
        """The channel ID of the outbox whose author is this leadership, or 0."""
        self._receipt: Receipt | None = None
        """The target owner's reply to the latest batch. None before the first reply, and after a failure."""
        self._is_used = False
        """Whether this leader has had a message for the target. Until then, it does not recreate a deleted target."""
        self._failures = 0
        self._error_limit: RateLimit | None = None
        """Limits the error lines of the current outage. None until the first one is logged."""
        self._used_ns = port.shell.monotonic_ns()
        self._wakeup = asyncio.Event()

    @property
    def _outbox(self) -> Channel | None:
        return self._port.state.channels.get(self.name)

    def admit(self) -> bool:
        """Prepare the outbox for a message, or return False if the message must wait. Raises RequestError."""
        port, outbox = self._port, self._outbox
        is_full = outbox is not None and outbox.total_bytes >= BACKLOG_MAX_BYTES
        is_inherited = not self._authored_id and port.backlog(self.name)
        if self._receipt is None or is_full or is_inherited or port.is_frozen(self.name):
            return False
        if (channel_id := port.check_append(self.name, "", b"")) != self._authored_id:
            self._authored_id = channel_id
            author = Author(leadership=self._leadership, forgotten=self._receipt.forgotten)
            port.propose(SetExtensionState(channel_id, AUTHOR_KEY, author.SerializeToString()))
        return True

    @property
    def _is_idle(self) -> bool:
        return self._port.shell.monotonic_ns() >= self._used_ns + IDLE_S * 1e9 and not self._port.backlog(self.name)

    def wake(self) -> None:
        self._is_used = True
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
            except NotLoadedError as missing:
                await wait_for_load(port.shell, missing.load)
            except (CorruptionError, RequestError) as error:
                self._fail(str(error))
                await asyncio.sleep(TIMEOUTS_S[0])

    async def _step(self) -> None:
        """Forward the next batch, check the target, or wait for messages. Raises RequestError if that fails."""
        outbox = self._outbox
        if outbox is not None and outbox.first_seq <= outbox.deliverable_seq:
            await self._forward(outbox)
        elif self._receipt is None and self._is_used:
            await self._request(Batch(version=VERSION))
        else:
            self._succeed()
            with suppress(TimeoutError):
                async with asyncio.timeout(IDLE_S):
                    await self._wakeup.wait()

    async def _forward(self, outbox: Channel) -> None:
        """Send the oldest messages, and remove those that the target confirms."""
        port, author = self._port, Author.FromString(outbox.extension_state.get(AUTHOR_KEY, b""))
        count = min(BATCH_MAX_COUNT, outbox.deliverable_seq + 1 - outbox.first_seq)
        size = min(BATCH_MAX_BYTES, port.max_payload // 2)
        first, messages = port.store.reads.read_messages(outbox, outbox.first_seq, count, size)
        del messages[max(outbox.deliverable_seq + 1 - first, 0) :]  # after a gap, `count` can reach uncommitted ones
        await self._request(Batch(version=VERSION, author=author, outbox_id=outbox.channel_id, messages=messages))
        if self._receipt is not None:
            if isinstance(result := await port.commit(Expire(outbox.channel_id, first + self._receipt.count)), Refusal):
                raise RequestError(result.text, field="channel", value=self.name)
            self._succeed()

    async def _request(self, batch: Batch) -> None:
        """Send `batch` to the target's owner, and record its reply or a timeout. Raises RequestError if refused."""
        port = self._port
        if (size := batch.ByteSize()) > port.max_payload:
            text = f"the next message needs {size} bytes, but max_payload is {port.max_payload}"
            raise RequestError(text, field="data", value=size)
        timeout_s = TIMEOUTS_S[min(self._failures, len(TIMEOUTS_S) - 1)]
        retry_ns = port.shell.monotonic_ns() + timeout_s * 1e9
        receipt = Receipt.FromString(await port.request(self._subject, batch.SerializeToString(), timeout_s) or b"")
        if receipt.error:
            raise RequestError(receipt.error, field="channel", value=self.target)
        if receipt.HasField("count"):
            self._receipt = receipt
        else:
            self._fail(NO_OWNER if self._failures >= QUIET_FAILURES else "")
            await asyncio.sleep((retry_ns - port.shell.monotonic_ns()) / 1e9)  # "no responders" comes at once

    def _succeed(self) -> None:
        if self._error_limit is not None:
            logger.info('Resumed forwarding messages to channel "%s"', self.target)
        self.trouble = ""
        self._failures = 0
        self._error_limit = None

    def _fail(self, error: str) -> None:
        self._receipt = None
        self.trouble = error or self.trouble
        self._failures += 1
        count = self._port.backlog(self.name)
        if not error or not count:
            return
        self._error_limit = self._error_limit or RateLimit(LOG_INTERVAL_NS)
        if self._error_limit.admit(self.name, self._port.shell.monotonic_ns()) is not None:
            logger.error(
                'Cannot forward messages to channel "%s", %d are waiting in "%s": %s',
                self.target, count, self.name, error,
            )  # fmt: skip
