"""Sends the messages of `messages publish` with a window of publishes in flight, and stops at the first error (O1425).

A server decides each publish on its own (B205), so it can refuse or lose one and store the next. Only a window of one
rules that out. It does not deduplicate either (B95), so a publish is repeated only if it certainly failed, and only if
no later message was stored.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

from server.admin.messages.lines import ListedMessage, Place, UnpublishableError
from server.admin.messages.outcomes import Attempt, Outcomes, PublishOutcome
from server.admin.terminal.output import warn
from server.client.client import StanClient
from server.client.errors import NO_RESPONDERS, ClientError
from server.client.publisher import ACK_TIMEOUT_NS
from server.config.units import quote
from server.errors import ServerError
from server.protocol import responses

WINDOW_MAX_BYTES: Final = 4 * 1024 * 1024
"""No further message is sent while the payloads in flight have this size. The client keeps them in memory."""

FIRST_PAUSE_S: Final = 0.01
PAUSE_MAX_S: Final = 0.5
"""The pause before a publish to a full channel is repeated doubles up to this value."""

LONG_WAIT_S: Final = 3.0
"""The interval at which the oldest unanswered publish is checked. One that is found twice is reported."""

Read = Callable[[], Awaitable[bytes]]
"""Returns the next chunk of the input, which is empty at its end."""

Parse = Callable[[bytes], Iterable[ListedMessage]]
"""Returns the messages that a chunk completes."""


class Sender:
    """Publishes to one channel, and records each answer in `outcomes`."""

    def __init__(self, client: StanClient, channel: str, window: int, outcomes: Outcomes) -> None:
        self._publisher = client.publisher(channel, max_in_flight=window, on_answer=self._answered)
        self._channel = channel
        self._window = window
        self._outcomes = outcomes
        self._in_flight: dict[str, tuple[Attempt, int]] = {}
        """The attempt and the payload size of each unanswered publish, by GUID."""
        self._in_flight_bytes = 0
        self._problem = ""
        """The first reason to stop. Once it is set, nothing more is sent."""
        self._was_full = False

    @property
    def unanswered(self) -> int:
        return len(self._in_flight)

    @property
    def payload_max_bytes(self) -> int:
        return self._publisher.payload_max_bytes()

    async def send_all(self, read: Read, parse: Parse) -> None:
        """Publish the input. Raises ServerError, after the answers in flight have arrived or timed out."""
        watching = asyncio.create_task(self._report_long_waits())
        try:
            while True:
                chunk = await self._read_unless_stopped(read)
                for message in parse(chunk):
                    await self._add(message)
                if not chunk:
                    break
            await self._wait(0)
        except ServerError as error:
            # The messages before a bad line are published, whichever chunk they were in.
            with suppress(ServerError):
                await self._wait(0)
            with suppress(ClientError):
                await self._publisher.wait_acked()
            if self._problem:
                raise ServerError(self._first_error() or self._problem) from error
            raise
        finally:
            watching.cancel()
            self._withdraw()

    def stop(self, problem: str) -> None:
        """Send nothing more. `send_all` raises an error once no answer is outstanding."""
        self._problem = self._problem or problem
        self._withdraw()

    async def _report_long_waits(self) -> None:
        previous = reported = None
        while True:
            await asyncio.sleep(LONG_WAIT_S)
            oldest = next((attempt for attempt, _ in self._in_flight.values()), None)
            if oldest is not None and oldest is previous and oldest is not reported:
                reported = oldest
                waiting = f"still waiting for the acknowledgement of {oldest.place}"
                causes = self._possible_causes() if self._publisher.has_no_responders else ""
                warn(f"{waiting}, for at most {ACK_TIMEOUT_NS / 1e9:.0f} s{causes}")
            previous = oldest

    def _possible_causes(self) -> str:
        """Return a sentence to append to a report that NATS has found no responders."""
        return (
            f". No server listens to channel {quote(self._channel)}: its server is down or has no leader,"
            " or, with partitioning or cluster groups, it is in no channel list"
        )

    def _withdraw(self) -> None:
        self._publisher.stop_sending(self._withdrawn)

    def _withdrawn(self, guid: str) -> None:
        self._remove(guid).outcome = PublishOutcome.NOT_STORED

    async def _read_unless_stopped(self, read: Read) -> bytes:
        """Return the next chunk. An idle pipe delays neither the messages that were read nor the report of an error."""
        self._publisher.send_unsent()
        reading = asyncio.ensure_future(read())
        settling = asyncio.create_task(self._wait(0))
        try:
            await asyncio.wait((reading, settling), return_when=asyncio.FIRST_COMPLETED)
            if settling.done():
                settling.result()
            return await reading
        finally:
            reading.cancel()
            settling.cancel()

    async def _add(self, message: ListedMessage) -> None:
        skipped = self._outcomes.skipped
        if skipped.ranges and skipped.ranges[0].start <= message.place.line:
            await self._wait(0)
            if skipped.passes(message.place):
                self._outcomes.confirmed = message.place
                return

        if self._window == 1:
            await self._send_alone(message)
            return
        while len(self._in_flight) >= self._window or self._in_flight_bytes >= WINDOW_MAX_BYTES:
            # Waiting for half of the window keeps the writes large.
            await self._wait(len(self._in_flight) // 2)
        self._queue(message)

    async def _send_alone(self, message: ListedMessage) -> None:
        """Publish one message, wait for its answer, and repeat it while the channel is full."""
        pause_s = FIRST_PAUSE_S
        while True:
            attempt = self._queue(message)
            await self._wait(0)
            if attempt.error != responses.FULL_CHANNEL:
                return
            self._outcomes.attempts.pop()
            if not self._was_full:
                self._was_full = True
                warn(f"channel {quote(self._channel)} is full at {message.place}: waiting for its consumers")
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, PAUSE_MAX_S)

    def _queue(self, message: ListedMessage) -> Attempt:
        if self._problem:
            raise ServerError(self._problem)
        try:
            guid = self._publisher.queue(message.data, message.reply)
        except ClientError as error:
            if str(error).startswith(responses.MAX_PAYLOAD):
                raise UnpublishableError(message.place, f"{message.place}: {error}") from error
            raise ServerError(f"{message.place}: {error}") from error
        attempt = self._outcomes.begin(message.place)
        self._in_flight[guid] = (attempt, len(message.data))
        self._in_flight_bytes += len(message.data)
        return attempt

    async def _wait(self, limit: int) -> None:
        """Send the queued messages, and wait until at most `limit` are unanswered. Raises ServerError."""
        self._publisher.send_unsent()
        if len(self._in_flight) > limit:
            try:
                await self._publisher.wait_in_flight(limit)
            except ClientError as error:
                if self._outcomes.attempts:
                    causes = self._possible_causes() if str(error) == NO_RESPONDERS else ""
                    self.stop(f"{self._oldest()}: {error}{causes}")
        if self._problem:
            raise ServerError(self._problem)

    def _answered(self, guid: str, error: str) -> None:
        attempt = self._remove(guid)
        is_overtaking = attempt is not self._outcomes.attempts[0]
        self._outcomes.answer(attempt, error)
        if error == responses.FULL_CHANNEL and self._window == 1:
            return
        if error:
            self.stop(f"{attempt.place}: {error}")
        elif is_overtaking and not self._problem:
            # The earlier message is probably lost, and each further one would be stored ahead of it.
            self.stop(f"{attempt.place} was acknowledged before {self._oldest()}, as can happen after a leader change")

    def _remove(self, guid: str) -> Attempt:
        attempt, size = self._in_flight.pop(guid)
        self._in_flight_bytes -= size
        return attempt

    def _oldest(self) -> Place:
        return self._outcomes.attempts[0].place

    def _first_error(self) -> str:
        """Return the server's error for the earliest line that has one. It need not have been the first to arrive."""
        return next((f"{one.place}: {one.error}" for one in self._outcomes.attempts if one.error), "")
