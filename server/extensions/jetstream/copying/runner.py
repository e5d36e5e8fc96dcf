"""Runs a mirror or a source according to its table in `stages.py`, and handles its errors, retries and checks.

A *check* compares the position of a mirror or source with the stream's current state, to find where to continue.
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final

from server.config.embedded.nats_jetstream import fsyncs_each_write
from server.errors import Cause, RequestError, ServerError
from server.extensions.jetstream.client import stream_limits, streams
from server.extensions.jetstream.client.api import NOT_CONNECTED, RETRY_DELAYS_S, JetStream, JetStreamError, stream_info
from server.extensions.jetstream.client.reading import ConsumerLostError
from server.extensions.jetstream.copying.guarantees import Guarantees, differences
from server.extensions.jetstream.copying.stages import BridgeEvent, BridgeStage, BridgeState, Table
from server.extensions.jetstream.copying.write_turns import WriteTurns
from server.extensions.jetstream.records.states import Direction, direction_of, has_stream_publishers, open_crossing
from server.extensions.port import BrokerPort
from store.entries.operations import SetExtensionState
from store.errors import CorruptionError
from store.machine.state import Channel, Refusal

logger = logging.getLogger(__name__)

SLOTS: Final = 16
"""The limit on mirrors that run a check."""

REFRESH_TIMEOUT_S: Final = 8.0


@dataclass(slots=True)
class Shared:
    """What all mirrors and sources of one leadership have in common."""

    port: BrokerPort
    jetstream: JetStream
    connection_number: int = 1
    """Increases with each NATS connection. A check is valid only for the connection on which it began."""
    checking: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(SLOTS))
    creating: set[str] = field(default_factory=set)
    turns: WriteTurns = field(init=False)

    def __post_init__(self) -> None:
        self.turns = WriteTurns(is_serial=fsyncs_each_write(self.port.options))

    async def keep_limits(self, channel: Channel, stream: str) -> streams.Info:
        """Give a stream the current limits of its channel, and return its description. Raises JetStreamError.

        If applications publish to it, no limit is lowered that evicts, as it may have a message's only copy.
        """
        info = await stream_info(self.jetstream, stream)
        cluster = streams.metadata_of(info["config"]).get(streams.CLUSTER_KEY)
        is_own = cluster == self.port.options.cluster_id and streams.channel_of(info["config"]) == channel.name
        if not (is_own and self.serves(channel)):  # the channel may have been deleted or moved meanwhile
            return info
        limits = self.port.limits_of(channel.name)
        if has_stream_publishers(channel) or channel.name in self.port.feeds:
            has_mirror_ended = direction_of(channel) in (Direction.CROSSING, Direction.REVERSED)
            owes_nothing = has_mirror_ended and not open_crossing(channel, stream)
            changes = stream_limits.raised_limits(info, limits, takes_publishes=owes_nothing)
        else:
            changes = stream_limits.limit_changes(info, limits)
        return await stream_limits.apply_limits(self.jetstream, info, limits, changes)

    @property
    def has_deleted_channels(self) -> bool:
        state = self.port.state
        return len(state.channels) + (state.origin.skipped_ids if state.origin else 0) < state.next_channel_id - 1

    def differences(self, name: str, stream: dict[str, Any], consumer: dict[str, Any] | None = None) -> list[str]:
        return differences(Guarantees.of(self.port, name), stream, consumer)

    def serves(self, channel: Channel) -> bool:
        """Return whether `channel` exists and is served here. It is not while it moves in, or once it has moved out."""
        state, name = self.port.state, channel.name
        return state.channels.get(name) is channel and name not in state.arriving and self.port.serves(name)

    async def record(self, channel_id: int, key: str, value: bytes, last_seq: int = 0) -> None:
        """Commit a value of a channel's extension state. Raises JetStreamError."""
        if isinstance(result := await self.port.commit(SetExtensionState(channel_id, key, value, last_seq)), Refusal):
            raise JetStreamError(f"cannot record the position: {result.text}")


class Runner(ABC):
    """The base class of `Mirror` and `Source`, which have a method for each stage of their `TABLE`."""

    TABLE: ClassVar[Table]
    VERB: ClassVar[str]
    UNCHECKED: ClassVar[str]

    def __init__(self, shared: Shared, name: str, check_slots: asyncio.Semaphore | None = None) -> None:
        self.name = name
        self.state = BridgeState()
        self._error_type: type[Exception] | None = None
        """The type of the exception that `state.error` describes, unless that is empty."""
        self._error_cause: Cause | None = None
        self._shared = shared
        self._port = shared.port
        self._jetstream = shared.jetstream
        self._check_slots = check_slots
        self._checked_on = 0
        """The number of the NATS connection (counting reconnects) on which the last check succeeded, or 0."""
        self._is_check_due = False
        self._waiters: list[asyncio.Future[bool]] = []
        """A future for each caller that awaits a check, oldest first. Only a check that begins later resolves it."""
        self._wakeup = asyncio.Event()

    @property
    @abstractmethod
    def is_served(self) -> bool: ...

    @abstractmethod
    def describe(self) -> str:
        """Return what is copied where, for the log."""

    @abstractmethod
    def detach(self) -> None:
        """Stop receiving from JetStream."""

    @property
    def is_checked(self) -> bool:
        return self._checked_on == self._shared.connection_number

    @property
    def trouble(self) -> str:
        """The reason why copying is not known to work, or ""."""
        if not self._jetstream.link.connection.is_connected:
            return NOT_CONNECTED
        return self.state.error or ("" if self.is_checked else self.UNCHECKED)

    @property
    def cause(self) -> str:
        """The cause of `trouble`, or "" if it has none."""
        is_last_error = self.state.error and self.trouble == self.state.error
        return self._error_cause.value if self._error_cause and is_last_error else ""

    @property
    def is_in_doubt(self) -> bool:
        return bool(self.trouble or self._waiters)

    def check_soon(self) -> None:
        """Check the stream as soon as the messages in flight are confirmed, without any backoff."""
        self._is_check_due = True
        self._wakeup.set()

    async def refresh(self) -> None:
        """Check the stream, and return once the status reflects the result."""
        await self.check_now()

    async def check_now(self) -> bool:
        """Check the stream, and return whether the position is confirmed. Copying from there may still fail."""
        if not (self.is_served and self._jetstream.link.connection.is_connected):
            return False

        waiter: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        self.check_soon()
        await asyncio.wait([waiter], timeout=REFRESH_TIMEOUT_S)
        if not waiter.done():
            self._checked_on = 0  # until the check, which is still due or running, has finished
            return False
        return waiter.result()

    async def run(self) -> None:
        self.state = BridgeState()
        try:
            while (stage := self.state.stage) is not BridgeStage.ENDED:
                if stage is not BridgeStage.STANDBY and not self.is_served:
                    self._handle(BridgeEvent.GONE)
                    self._conclude(0, len(self._waiters))
                elif stage in (BridgeStage.CHECKING, BridgeStage.CONFIRMING):
                    await self._act_for_waiters()
                else:
                    await self._act()
        finally:
            self._checked_on = 0
            self.detach()

    async def _act(self) -> None:
        try:
            self._handle(await getattr(self, self.state.stage.value)())
        except (ServerError, CorruptionError) as error:
            self._note_error(error)
            event = BridgeEvent.INTERRUPTED if isinstance(error, ConsumerLostError) else BridgeEvent.ERROR
            self._handle(event, error.wire_text if isinstance(error, RequestError) else str(error))

    def _note_error(self, error: ServerError | CorruptionError) -> None:
        """Learn from the error that has ended a stage. `state` does not count it yet."""
        self._error_type = type(error)
        self._error_cause = error.cause if isinstance(error, ServerError) else None

    async def _act_for_waiters(self) -> None:
        async with self._check_slots or nullcontext():  # at startup, all mirrors would query JetStream at once
            number = self._shared.connection_number
            count = len(self._waiters)
            self._is_check_due = False
            await self._act()
        stage = self.state.stage
        self._conclude(number if stage is BridgeStage.COPYING else 0, 0 if stage is BridgeStage.CHECKING else count)

    def _conclude(self, checked_on: int, waiter_count: int) -> None:
        self._checked_on = checked_on
        for _ in range(waiter_count):
            self._waiters.pop(0).set_result(self.is_checked)

    def _handle(self, event: BridgeEvent, reason: str = "") -> None:
        error = self.state.error
        self.state = self.state.after(self.TABLE, event, reason)
        if error != self.state.error and self.is_served:
            if self.state.error:
                logger.error("Cannot %s %s: %s", self.VERB, self.describe(), self.state.error)
            else:
                logger.info("Resumed %sing %s", self.VERB, self.describe())

    async def _use_pause(self, end: float) -> None:  # noqa: B027  a mirror has nothing to do
        """Do what is possible despite the last failure, until the loop time `end` or until a check is due."""

    async def back_off(self) -> BridgeEvent:
        end = asyncio.get_running_loop().time() + RETRY_DELAYS_S[min(self.state.failures, len(RETRY_DELAYS_S)) - 1]
        await self._use_pause(end)
        with suppress(TimeoutError):
            async with asyncio.timeout_at(end):
                while not self._is_check_due:
                    self._wakeup.clear()
                    await self._wakeup.wait()
        return BridgeEvent.CHECK_DUE
