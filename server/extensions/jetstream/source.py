"""Copies the messages of a JetStream stream into a channel, once each and in order, for unmigrated applications.

The position is committed in the same log entry as the messages, so neither a crash nor a leader change loses or
duplicates one. Every consumer starts either at the beginning of the stream or at the position's anchor, which it must
deliver first. A stream that changes while the source attaches therefore cannot make it skip a message.
"""

import asyncio
import hashlib
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from server.broker.loading import read_loaded, until_loaded
from server.broker.requests.channels import Feed
from server.errors import RequestError
from server.extensions.jetstream import position_channel, stream_search
from server.extensions.jetstream.after_mirror import Reversal
from server.extensions.jetstream.api import (
    NOT_CONNECTED,
    REQUEST_TIMEOUT_S,
    RETRY_DELAYS_S,
    JetStream,
    JetStreamError,
    stream_info,
)
from server.extensions.jetstream.binding import Binding, binding_of
from server.extensions.jetstream.mirror import Mirror
from server.extensions.jetstream.mirrored import is_mirrored_from
from server.extensions.jetstream.position import (
    NO_ANCHOR,
    POSITION_KEY,
    Position,
    Step,
    StreamState,
    anchor_of,
    beginning,
    decode,
    is_renumbered,
    relocated,
    take,
)
from server.extensions.jetstream.reading import Consumer, ConsumerLostError, StreamMessage, open_consumer
from server.extensions.jetstream.status import NOT_ATTACHED, CopyStatus
from server.extensions.jetstream.streams import Info, owner_of
from server.extensions.port import BrokerPort
from store.entries.operations import Operation, SetExtensionState
from store.errors import CorruptionError
from store.machine.state import Channel, Refusal

logger = logging.getLogger(__name__)

CHECK_HEARTBEATS: Final = 5
"""Number of idle heartbeats after which a source compares its position with the stream again."""

SERVED_POLL_S: Final = 0.25
"""Interval at which a source checks whether its channel has moved to this cluster group, in seconds."""

DURABLE_POLL_S: Final = 0.01


def _former_key(stream: str) -> str:
    """Return the key of a channel's position in a stream that used to be its source. A name could be too long."""
    return f"{POSITION_KEY}.{hashlib.sha256(stream.encode()).hexdigest()}"


@dataclass(slots=True)
class Source:
    """Copies the messages of `stream` into the channel `name` while its `run` task is active."""

    name: str
    stream: str
    port: BrokerPort
    jetstream: JetStream
    new_mirror: Callable[[Channel, str], Mirror]
    """Returns a mirror of a channel to a stream, which is not running."""
    _trouble: str = NOT_ATTACHED
    _logged: str = ""
    """The error that was logged last, until copying resumes."""
    _position: Position | None = None
    """The committed position, once it has been read."""
    _record: bytes | None = None
    """The record in the channel's extension state that `_position` was read from or written to."""
    _state: StreamState | None = None
    """The stream's state when it was last queried."""
    _created: str = ""
    _consumer: Consumer | None = None
    """The consumer, once it has confirmed the anchor."""
    _storing: int = 0
    """The number of messages that were read from the consumer and are not committed yet."""
    _failures: int = 0
    """The number of failures since the source last made progress or saw a heartbeat."""
    _consumers_lost: int = 0
    """How many of the latest failures in a row were lost consumers."""
    _retry_now: asyncio.Event = field(default_factory=asyncio.Event)
    _attempted: asyncio.Event = field(default_factory=asyncio.Event)
    """Set whenever an attempt to attach has succeeded or failed."""

    @property
    def feed(self) -> Feed:
        setting = f'jetstream source "{self.name}={self.stream}"'
        return Feed(setting, POSITION_KEY, refuses_publishes=self.port.options.jetstream.refuse_publishes)

    @property
    def is_served(self) -> bool:
        """Whether the channel belongs to this cluster group, and is not frozen by a move."""
        transfer = self.port.transfer
        return self.port.serves(self.name) and not (transfer is not None and transfer.is_frozen(self.name))

    def copy_status(self) -> CopyStatus:
        position, lag = self._position or self._read_record() or Position(self.stream), None
        if self._state is not None:
            pending = 0 if self._consumer is None else self._consumer.pending + self._storing
            lag = max(pending, self._state.count_after(position.passed))
        trouble = self._trouble or ("" if self.jetstream.link.connection.is_connected else NOT_CONNECTED)
        lost = position.losses
        status = CopyStatus(self.name, self.stream, "from", position.passed, lag, trouble, 0, lost.count, lost.ranges)
        return status.with_unmirrored(binding.unmirrored if (binding := self._binding()).stream == self.stream else ())

    def _binding(self) -> Binding:
        """Return the binding of the channel's former mirror. It names no stream if there was none."""
        channel = self.port.store.state.channels.get(self.name)
        return (channel and binding_of(channel)) or Binding()

    def connected(self) -> None:
        """Notify the source of a new NATS connection. Messages in flight on the previous one are lost."""
        self._detach("the connection to NATS was interrupted")

    async def refresh(self) -> None:
        """Compare the position with the stream's current state, and return once `copy_status` reflects the result."""
        if not self.is_served:
            return
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S + 1):
                if self._consumer is not None and await self._check():
                    return
                self._attempted.clear()
                self._retry_now.set()
                await self._attempted.wait()
                if self._consumer is not None:  # the attempt may have begun before this call
                    await self._check()
        except TimeoutError:
            self._detach(self._trouble or "JetStream did not respond in time")

    async def run(self) -> None:
        """Copy messages until the task is cancelled, retrying with backoff after errors."""
        while True:
            while not self.is_served:
                self._position, self._state, self._trouble, self._failures = None, None, NOT_ATTACHED, 0
                await asyncio.sleep(SERVED_POLL_S)
            self._retry_now.clear()
            try:
                await self._follow(await self._attach())
            except (JetStreamError, CorruptionError, RequestError) as error:
                self._trouble = error.wire_text if isinstance(error, RequestError) else str(error)
                self._failures += 1
                self._consumers_lost = self._consumers_lost + 1 if isinstance(error, ConsumerLostError) else 0
                if self.is_served and not self._failures == self._consumers_lost == 1:
                    await self._back_off()

    async def _back_off(self) -> None:
        self._attempted.set()
        if self._logged != self._trouble:
            self._logged = self._trouble
            logger.error('Cannot copy stream "%s" to channel "%s": %s', self.stream, self.name, self._trouble)
        with suppress(TimeoutError):
            async with asyncio.timeout(RETRY_DELAYS_S[min(self._failures, len(RETRY_DELAYS_S)) - 1]):
                await self._retry_now.wait()

    def _detach(self, reason: str) -> None:
        """Make the source attach again at once."""
        self._retry_now.set()
        if self._consumer is not None:
            self._consumer.abandon(reason)
            self._consumer, self._trouble = None, reason

    # ---- finding the place

    async def _attach(self) -> Position:
        """Find the place at which to continue, commit it, and return it."""
        info = await stream_info(self.jetstream, self.stream)
        if self._state is None and info["config"]["retention"] == "interest":
            logger.warning(
                'Stream "%s" has the retention policy "interest", so it keeps no messages for channel "%s" while the '
                'source is detached: use "limits"', self.stream, self.name,
            )  # fmt: skip
        is_first_attempt, self._state = self._state is None, stream_search.state_of(info)
        self._created, self._record = info["created"], self._stored_record()
        self._position = (
            self._read_record()
            or self._position
            or await until_loaded(
                self.port.shell, partial(position_channel.read, self.port, self.jetstream, self.name, self.stream)
            )
        )
        self._check_owner(owner_of(info["config"]), must_warn=is_first_attempt)
        info = await self._end_mirror(info)
        self._state = state = stream_search.state_of(info)
        step = Step(await self._place(state))
        step.pass_missing(step.position.passed + 1, state.removed_to)
        passed = step.position.passed
        may_end_with_hole = state.holes and state.last > passed
        if may_end_with_hole and not await stream_search.has_messages_after(self.jetstream, self.stream, passed):
            step.pass_missing(passed + 1, state.last)
        await self._commit(step)
        return step.position

    def _check_owner(self, owner: str, *, must_warn: bool) -> None:
        """Warn if the stream mirrors another channel, `owner`. Raises JetStreamError if that must be a mistake."""
        if owner in ("", self.name):
            return
        if self._position is None and (own := self._binding().stream) not in ("", self.stream):
            raise JetStreamError(
                f'the stream mirrors channel "{owner}", and this channel was mirrored to stream "{own}": '
                f'set the source to "{self.name}={own}"'
            )
        if must_warn:
            logger.warning(
                'Stream "%s" mirrors channel "%s", so its source copies the messages of that channel to channel "%s"',
                self.stream, owner, self.name,
            )  # fmt: skip

    async def _end_mirror(self, info: Info) -> Info:
        """End the channel's mirror if the direction has just changed, and return the stream's new description."""
        if (channel := self.port.store.state.channels.get(self.name)) is None:
            return info

        async def keep_place() -> None:
            await self._commit(Step(await self._place(stream_search.state_of(info))))

        reversal = Reversal(self.port, self.jetstream, channel, self.stream, self.new_mirror)
        has_ended = await reversal.complete(info, keep_place, is_first=self._position is None)
        return await stream_info(self.jetstream, self.stream) if has_ended else info

    async def _place(self, state: StreamState) -> Position:
        """Return the position at which to continue."""
        before, binding = self._position or beginning(self.stream, state), self._binding()
        found = await self._locate(before, state)
        mirrored_to = binding.reversed_at - 1 + binding.offset
        if binding.reversed_at and binding.stream == before.stream == self.stream and before.passed < mirrored_to:
            # The channel has the messages that were mirrored since the source last ran, so their removal is no loss.
            return replace(found, passed=max(found.passed, min(mirrored_to, state.removed_to)))
        return found

    async def _locate(self, position: Position, state: StreamState) -> Position:
        """Return `position` if the stream has its anchor, and otherwise the position before the first new message."""
        stream, anchor = self.stream, await stream_search.anchor_in(self.jetstream, self.stream, state, position.anchor)
        if NO_ANCHOR != anchor == position.anchor and state.last >= position.passed:
            return replace(position, stream=stream)
        if position.stream != stream:
            return await self._locate(await self._change_stream(position, state), state)
        last_old, first_new = await until_loaded(
            self.port.shell,
            lambda: stream_search.find_boundary(
                self.jetstream, stream, state, lambda one: position.has_taken(one) or self._is_mirrored(position, one)
            ),
        )
        found = relocated(position, state, last_old, first_new)
        if is_renumbered(position, state, first_new):
            logger.warning(
                'Stream "%s" has lost its last messages or was recreated: channel "%s" was at its sequence %d, and '
                "continues with the new messages after %d", stream, self.name, position.passed, found.passed,
            )  # fmt: skip
        elif position.is_exact:
            logger.info(
                'Stream "%s" no longer has message %d, the last one copied to channel "%s": continuing after it',
                stream, position.anchor[0], self.name,
            )  # fmt: skip
        return found

    async def _change_stream(self, former: Position, state: StreamState) -> Position:
        """Set aside the position in a stream that is no longer the source, and return the one in the new stream."""
        channel, record = self.port.store.state.channels.get(self.name), None
        if channel is not None and self._record is not None:
            self._require_channel()
            record = channel.extension_state.get(_former_key(self.stream))
            await self._apply(SetExtensionState(channel.channel_id, _former_key(former.stream), former.encode()))
        logger.warning(
            'The source of channel "%s" has changed from stream "%s" to "%s", which is copied from %s',
            self.name, former.stream, self.stream, "its beginning" if record is None else "its earlier position",
        )  # fmt: skip
        return beginning(self.stream, state) if record is None else decode(record)

    def _is_mirrored(self, position: Position, message: StreamMessage) -> bool:
        store, has_copied = self.port.store, position.highest > 0
        channel = store.state.channels.get(self.name)
        return channel is not None and is_mirrored_from(store, channel, self.stream, message, has_copied=has_copied)

    async def _check(self) -> bool:
        """Return whether the stream still agrees with the position. If not, or if that is unknown, attach again."""
        consumer, position = self._consumer, self._position
        assert position is not None
        try:
            state = stream_search.state_of(await stream_info(self.jetstream, self.stream))
            found = (state.last, state.last_ns)
            if found != position.anchor:  # an idle stream needs no probe
                found = await stream_search.anchor_in(self.jetstream, self.stream, state, position.anchor)
        except JetStreamError as error:
            reason = str(error)
        else:
            is_changed = is_renumbered(position, state, NO_ANCHOR if found == position.anchor else found)
            reason = "the stream has lost its last messages or was recreated" if is_changed else ""
            if self._consumer is consumer:
                self._state = state
        if reason and self._consumer is consumer:
            self._detach(reason)
        return not reason and self._consumer is not None

    # ---- copying

    async def _follow(self, position: Position) -> None:
        """Copy the messages of one consumer, until it fails."""
        anchor = position.anchor
        async with open_consumer(self.jetstream, self.stream, anchor[0], attempt=self._consumers_lost) as consumer:
            messages: list[StreamMessage] = []
            if anchor != NO_ANCHOR:
                messages = await consumer.read()
                if not messages or anchor_of(messages.pop(0)) != anchor:
                    raise ConsumerLostError(f"message {anchor[0]} of the stream changed while the source attached")
            self._consumer = consumer
            if not (self._logged and (messages or consumer.pending)):  # otherwise the error may lie in storing them
                self._note_working()
            try:
                if messages:
                    await self._store(messages)
                while True:
                    await self._store(await self._wait_for_messages(consumer))
            finally:
                self._consumer, self._storing = None, 0
                self._trouble = self._trouble or NOT_ATTACHED

    async def _wait_for_messages(self, consumer: Consumer) -> list[StreamMessage]:
        """Return the consumer's next messages. Meanwhile, make sure that it is idle because the stream is."""
        heartbeats, was_behind = 0, False
        while not (messages := await consumer.read()):
            assert self._position is not None
            assert self._state is not None
            await self._commit(Step(self._position))
            self._note_progress()
            is_behind = self._state.last > self._position.passed
            if is_behind and was_behind:  # the first heartbeat may have been sent before the messages were stored
                raise ConsumerLostError("the consumer does not deliver the stream's last messages")
            heartbeats, was_behind = heartbeats + 1, is_behind
            if heartbeats % CHECK_HEARTBEATS == 0:
                await self._check()
        return messages

    async def _store(self, messages: list[StreamMessage]) -> None:
        position, self._storing = self._position, len(messages)
        assert position is not None
        max_bytes = self.port.data_max_bytes(self.name, len(messages))
        taking = partial(take, position, messages, max_bytes, partial(self._is_mirrored, position))
        await self._commit(await read_loaded(self.port.shell, taking))
        self._storing = 0
        self._note_progress()

    def _note_progress(self) -> None:
        self._failures = self._consumers_lost = 0
        if self._consumer is not None:
            self._note_working()
        if self._logged:
            self._logged = ""
            logger.info('Resumed copying stream "%s" to channel "%s"', self.stream, self.name)

    def _note_working(self) -> None:
        self._trouble = ""
        self._attempted.set()

    # ---- the stored position

    def _stored_record(self) -> bytes | None:
        channel = self.port.store.state.channels.get(self.name)
        return None if channel is None else channel.extension_state.get(POSITION_KEY)

    def _read_record(self) -> Position | None:
        record = self._stored_record()
        return None if record is None else decode(record)

    async def _commit(self, step: Step) -> None:
        """Store the step's messages and position in one log entry, unless that would change nothing."""
        port, position = self.port, step.position
        has_level = not port.claim_level(SetExtensionState.level)
        if has_level and port.store.state.used_level < SetExtensionState.level:
            await self._record_level()
        self._require_channel()
        former = position_channel.find(port, self.name)
        is_stored = (
            position.encode() == self._record if has_level else position == self._position and former and former.count
        )
        if step.payloads or not is_stored:
            channel_id = port.check_append(self.name, "", b"")
            if not has_level:
                position_channel.check(port, self.name)
            last = port.append(self.name, "", *step.payloads)[1] if step.payloads else 0
            position = replace(position, copied_to=last or position.copied_to)
            if has_level:
                record = position.encode()
                await self._apply(SetExtensionState(channel_id, POSITION_KEY, record, last))
                self._record = record
            else:
                await self._apply(position_channel.append(port, self.name, position, self._created))
        self._position = position
        self._log_losses(step)
        if has_level and former is not None and port.admin.is_open(former):  # the record now takes precedence
            await port.shell.wait(partial(port.admin.delete_channel, former, None))

    def _require_channel(self) -> None:
        if not self.is_served or self._stored_record() != self._record:
            raise ConsumerLostError("the channel has moved")

    async def _record_level(self) -> None:
        """Record the use of the feature level, and wait until the store has it on disk.

        An earlier release refuses the store from then on. It would replay a journal without noticing the position.
        """
        self._require_channel()
        store = self.port.store
        await self._apply(SetExtensionState(self.port.check_append(self.name, "", b""), POSITION_KEY, b""))
        index, _ = store.last_applied()
        store.write_soon()
        while store.durable_index() < index:  # noqa: ASYNC110  it happens once in the life of a cluster
            await asyncio.sleep(DURABLE_POLL_S)

    async def _apply(self, operation: Operation) -> None:
        if isinstance(result := await self.port.commit(operation), Refusal):
            raise JetStreamError(result.text)

    def _log_losses(self, step: Step) -> None:
        if step.removed:
            logger.warning(
                'Channel "%s" is missing messages of stream "%s" that were removed before they could be copied: %s',
                self.name, self.stream, ", ".join(f"{first} to {last}" for first, last in step.removed),
            )  # fmt: skip
        if step.too_large:
            logger.warning(
                'Channel "%s" is missing messages of stream "%s" that exceed max_payload as STAN messages: %s',
                self.name, self.stream, ", ".join(map(str, step.too_large)),
            )  # fmt: skip
