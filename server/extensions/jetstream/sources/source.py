"""Copies the messages of a JetStream stream into a channel, once each and in order, for unmigrated applications.

The position is committed in the same log entry as the messages, so neither a crash nor a leader change loses or
duplicates one. Every consumer starts either at the beginning of the stream or at the *anchor*, the last message
processed, which it must deliver first. A stream that changes while the source attaches therefore cannot make it skip a
message.

A *check* compares the position with the stream's current state. `stages.SOURCE` has the stages. While the
channel owes messages to the stream, the source's `Changeover` decides how many it copies.

A source is *retired* while its stream has the retention policy "interest" from `finish`. It then reads nothing, because
JetStream removes a job as soon as its workers have finished it, and would keep every job for a reader that is stuck.
"""

import asyncio
import hashlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Final, Protocol

from server.broker.loading import read_loaded, until_loaded
from server.config.units import quote
from server.errors import Cause, ServerError
from server.extensions.jetstream.client import streams
from server.extensions.jetstream.client.api import JetStreamError, briefly, stream_info
from server.extensions.jetstream.client.reading import (
    HEARTBEAT_S,
    ConsumerLostError,
    ConsumerReader,
    StreamMessage,
    open_consumer,
    quiet_heartbeat_s,
)
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.copying import stages, stream_view
from server.extensions.jetstream.copying.guarantees import Guarantees, evictions, explained
from server.extensions.jetstream.copying.runner import Runner, Shared
from server.extensions.jetstream.copying.stages import BridgeEvent
from server.extensions.jetstream.records import position as positions
from server.extensions.jetstream.records.binding import RECREATIONS_KEY, Binding, binding_of, recreations_of
from server.extensions.jetstream.records.mirror_pb2 import Recreations
from server.extensions.jetstream.records.position import (
    NO_ANCHOR,
    POSITION_KEY,
    Anchor,
    SourcePosition,
    SourceStep,
    StreamState,
    anchor_of,
    decode,
)
from server.extensions.jetstream.records.states import finished_settings, is_switched, open_crossing, phase_of
from server.extensions.jetstream.records.status import NOT_ATTACHED, SHOWN_RANGES_MAX, count_of
from server.extensions.jetstream.sources import position_channel
from server.extensions.jetstream.sources.selection import SubjectSelection
from server.protocol.bridge_status import BridgeStatus
from stan_common.shell import command_line
from store.entries.operations import SetExtensionState
from store.machine.extension_state import values_of
from store.machine.state import Channel

logger = logging.getLogger(__name__)

CHECK_IDLE_S: Final = 5
"""Seconds without a message after which a source compares its position with the stream, before it copies any more.

A consumer that outlives the stream's end would otherwise skip the messages that reuse those sequences.
"""

SERVED_POLL_S: Final = 0.25
"""Interval at which a source checks whether its channel has moved to this cluster group, in seconds."""


class Changeover(Protocol):
    """Settles what a channel's former mirror has left, for one source. `directions/change.py` implements it."""

    def is_mirrored(self, position: SourcePosition, message: StreamMessage) -> bool: ...

    def is_appended(self, message: StreamMessage) -> bool: ...

    async def end_mirror(self, info: Info, commit_place: Callable[[], Awaitable[None]], *, is_first: bool) -> Info:
        """End the mirror if the source has just replaced one, and return the stream's current description."""

    async def resume(self, info: Info, position: SourcePosition, *, is_recreated: bool) -> None:
        """Begin or continue a crossing if the channel owes messages. The source is about to commit `position`."""

    @property
    def owes_messages(self) -> bool: ...

    async def exchange(self, consumer: ConsumerReader) -> bool:
        """Copy and append one batch while messages are owed, and return whether both directions work."""

    async def use_pause(self, consumer: ConsumerReader, may_continue: Callable[[], bool]) -> None:
        """Do what is possible while the source backs off after an error."""

    async def finish_crossing(self, position: SourcePosition) -> SourcePosition:
        """Finish a crossing once `position` has passed its last copy, and return the committed position."""


def _former_key(stream: str) -> str:
    """Return the extension state key for the position in a former source `stream`. The name is hashed to fit."""
    return f"{POSITION_KEY}.{hashlib.sha256(stream.encode()).hexdigest()}"


class Source(Runner):
    """Copies the messages of `stream` into the channel `name` while its `run` task is active."""

    TABLE, VERB, UNCHECKED = stages.SOURCE, "copy", NOT_ATTACHED

    def __init__(
        self, shared: Shared, name: str, stream: str, subject: str, changeover: Callable[[Source], Changeover]
    ) -> None:
        super().__init__(shared, name)
        self.stream = stream
        self._selection = SubjectSelection(name, subject)
        self.position: SourcePosition | None = None
        """The committed position as this source last read or wrote it. Only a channel move changes it otherwise."""
        self.seen: StreamState | None = None
        """The stream's state at the last check."""
        self._consumer: ConsumerReader | None = None
        self._was_behind = False
        """Whether the consumer's last delivery was a heartbeat, although the stream had further messages."""
        self._recreations: Recreations | None = None
        """The record of a recreation that the current check has found, until it is committed with the position."""
        self._weakness = ""
        """How the stream guarantees less than the channel, as of its last description, or ""."""
        self._is_paused = False
        self.is_retired = False
        """Whether the last check has found the source retired or paused. It then has no consumer."""
        self._limits_error = ""
        """The reason why `look` could not update the stream's limits, or ""."""
        self._changeover = changeover(self)

    @property
    def is_served(self) -> bool:
        return self._port.serves(self.name) and not self._port.is_frozen(self.name)

    @property
    def channel(self) -> Channel | None:
        return self._port.state.channels.get(self.name)

    def require_active(self) -> None:
        """Raise ServerError if the source is retired, so that a way back would lead to a channel without jobs."""
        if self.is_retired:
            raise ServerError(
                f"`finish` has handed stream {quote(self.stream)} over, so the channel no longer receives its jobs:"
                f" first run `{command_line('nats stream edit', [self.stream], ['--retention', 'limits'])}`",
                Cause.SETTING,
            )

    @property
    def subject(self) -> str:
        """The subject, possibly with wildcards, whose messages are copied. Empty if all are."""
        return self._selection.subject

    def selects(self, subject: bytes) -> bool:
        return self._selection.matches is None or self._selection.matches(subject)

    def describe(self) -> str:
        return f'stream "{self.stream}" to channel "{self.name}"'

    def bridge_status(self) -> BridgeStatus:
        passed = (self._stored_position() or SourcePosition(self.stream)).passed
        lag = None
        if self.is_retired:
            lag = 0
        elif self.seen is not None:
            lag = max(self._consumer.pending if self._consumer else 0, self.seen.count_after(passed))
        progress = {"direction": "from", "last_sequence": passed, "lag": lag, "trouble": self.trouble}
        progress["cause"] = self.cause
        progress["subject"] = self._selection.subject
        progress["warning"] = ". ".join(filter(None, (self._limits_error, self._weakness)))

        binding = self.binding() if self.binding().stream == self.stream else Binding()
        if (channel := self.channel) is not None:
            progress["phase"] = phase_of(channel).decode()
            if crossing := open_crossing(channel, self.stream):
                progress["appending"] = count_of(crossing.remaining)
                binding = crossing.without_owed(binding)
        return binding.status(values_of(self._port.state, self.name), self.name, self.stream, **progress)

    def binding(self) -> Binding:
        """Return the binding of the channel's former mirror. It names no stream if there was none."""
        return (self.channel and binding_of(self.channel)) or Binding()

    @property
    def is_switched(self) -> bool:
        """Whether `move-publishers`, and not an entry of the configuration, has given the channel this source."""
        return self.channel is not None and is_switched(self.channel)

    @property
    def _has_slow_heartbeats(self) -> bool:
        return self._consumer is not None and self._consumer.deliveries.heartbeat_s > HEARTBEAT_S

    async def look(self) -> None:
        """Update the stream's limits, unless `confirm` does that to save a quiet source the separate request."""
        if not self._has_slow_heartbeats:
            await self._update_limits()

    async def _update_limits(self) -> Info | None:
        """Update the limits of a switched channel's stream, and return its description. A failure becomes a warning."""
        if not (self.is_switched and self.is_served and self.is_checked):
            return None
        try:
            info = await self.keep_limits()
        except JetStreamError as error:
            if str(error) != self._limits_error:
                logger.warning('Stream "%s" of channel "%s": %s', self.stream, self.name, error)
            self._limits_error = str(error)
            return None
        self._limits_error = ""
        return info

    async def keep_limits(self) -> Info:
        """Return the stream's description, after an update of its limits if the channel is switched."""
        if self.channel is not None and self.is_switched:
            info = await self._shared.keep_limits(self.channel, self.stream)
            info = await streams.forbid_batches(self._jetstream, info)
        else:
            info = await stream_info(self._jetstream, self.stream)
        return info

    def see(self, info: Info) -> StreamState:
        """Remember the stream's description, and return its state."""
        self._weakness = explained(self._shared.differences(self.name, info["config"]))
        self.seen = stream_view.state_of(info)
        return self.seen

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Read nothing during the block, as a cluster may refuse a new retention policy because of the reader."""
        self._is_paused = True
        try:
            if not await self.check_now():
                raise JetStreamError(f"the source cannot be stopped: {self.trouble}")
            yield
        finally:
            self._is_paused = False
            self.check_soon()

    def _must_retire(self, info: Info) -> bool:
        chosen = finished_settings(values_of(self._port.state, self.name)).get("retention")
        return self._is_paused or info["config"]["retention"] == chosen

    def check_soon(self) -> None:
        super().check_soon()
        if self._consumer is not None:
            self._consumer.wakeup.set()

    def detach(self) -> None:
        if self._consumer is not None:
            self._consumer.close()
        self._consumer = None
        self._checked_on = 0
        self._was_behind = False

    async def wait_for_channel(self) -> BridgeEvent:
        self.detach()
        logger.info("Not copying %s while this server does not serve the channel", self.describe())
        while not self.is_served:  # noqa: ASYNC110  a channel arrives in several ways
            await asyncio.sleep(SERVED_POLL_S)
        return BridgeEvent.CHECK_DUE

    # ---- finding the place

    async def check(self) -> BridgeEvent:
        """Find the place at which to continue, commit it, and create a consumer there."""
        self.detach()
        self._recreations = None
        info = await stream_info(self._jetstream, self.stream)
        self.position = before = self._stored_position()
        self._check_stream(info)
        self.see(info)
        self.is_retired = self._must_retire(info)
        if self.is_retired:
            return BridgeEvent.CHECKED

        self._selection.warn_of_other_subjects(info)
        await self._selection.check(self._jetstream, info)
        if before is None:
            search_error = self.state.error if self._error_type is position_channel.UnknownPositionError else ""
            read = partial(position_channel.read, self._shared, self.name, info, search_error)
            before = await until_loaded(self._port.shell, read)
        commit_place = partial(self._commit_place, before, stream_view.state_of(info))
        info = await self._changeover.end_mirror(info, commit_place, is_first=before is None)
        if self.is_switched:
            with suppress(JetStreamError):  # `look` reports it
                info = await self.keep_limits()
        state = self.see(info)
        step = SourceStep(await self._place(self.position or before, state))
        await self._changeover.resume(info, step.position, is_recreated=self._recreations is not None)
        step.pass_missing(step.position.passed + 1, state.removed_to)
        passed, anchor = step.position.passed, step.position.anchor
        may_end_with_hole = state.holes and state.last > passed
        if may_end_with_hole and not await stream_view.has_messages_after(self._jetstream, self.stream, passed):
            step.pass_missing(passed + 1, state.last)
        await self._commit(step)
        if (former := position_channel.find(self._port, self.name)) and self._port.admin.is_open(former):
            await self._port.shell.wait(partial(self._port.admin.delete_channel, former, None))
        self._consumer = await self._attach(anchor)
        return BridgeEvent.CHECKED

    async def _attach(self, anchor: Anchor) -> ConsumerReader:
        """Return a consumer that has passed `anchor`. Before that, its pending messages would overstate the lag."""
        consumer = await open_consumer(self._jetstream, self.stream, anchor[0], attempt=self.state.interruptions)
        with ExitStack() as on_failure:
            on_failure.callback(consumer.close)
            if anchor != NO_ANCHOR or self.state.failures:  # after a failure, the consumer must show that it works
                messages = await consumer.read()
                if anchor != NO_ANCHOR and not (messages and anchor_of(messages.pop(0)) == anchor):
                    raise ConsumerLostError(f"message {anchor[0]} of the stream changed while the source attached")
                consumer.put_back(messages)
            on_failure.pop_all()
        return consumer

    def _check_stream(self, info: Info) -> None:
        """Warn once of a risky choice of stream. Raises JetStreamError if it was mixed up with another channel's."""
        mirrored = streams.channel_of(info["config"]) or self.name
        own = self.binding().stream
        if mirrored != self.name and self.position is None and own not in ("", self.stream):
            raise JetStreamError(
                f'the stream mirrors channel "{mirrored}", and this channel was mirrored to stream "{own}": '
                f'set the source to "{self.name}={own}"'
            )
        if self.seen is None and mirrored != self.name:
            logger.warning(
                'Stream "%s" mirrors channel "%s", so its source copies the messages of that channel to channel "%s"',
                self.stream, mirrored, self.name,
            )  # fmt: skip
        is_new_entry = self.position is None and not self.is_switched
        guarantees = Guarantees.of(self._port, self.name)
        if is_new_entry and guarantees.limits.refuse_when_full and (found := evictions(guarantees, info["config"])):
            raise JetStreamError(
                f"{explained(found)}. Change that, or turn off the channel's refuse_when_full. This server does not"
                " purge the stream of a `source` entry, so one that refuses publishes stays full until you purge it"
            )

    async def _commit_place(self, before: SourcePosition | None, state: StreamState) -> None:
        await self._commit(SourceStep(await self._place(before, state)))

    async def _place(self, before: SourcePosition | None, state: StreamState) -> SourcePosition:
        first, end = positions.beginning(self.stream, state), self.binding().mirrored_to(self.stream)
        if end is None or (before and (before.stream != self.stream or before.passed >= end)):
            return await self._locate(before or first, state)
        # The channel has the mirrored messages, so their removal is no loss, but that of any later one is.
        located = await self._locate(before or replace(first, passed=0), state)
        return replace(located, passed=max(located.passed, min(end, state.removed_to)))

    async def _locate(self, position: SourcePosition, state: StreamState) -> SourcePosition:
        """Return `position` if the stream has its anchor, and otherwise the position before the first new message."""
        stream, anchor = self.stream, await stream_view.anchor_in(self._jetstream, self.stream, state, position.anchor)
        if NO_ANCHOR != anchor == position.anchor and state.last >= position.passed:
            return replace(position, stream=stream)
        if position.stream != stream:
            return await self._locate(await self._change_stream(position, state), state)
        is_mirrored = partial(self._changeover.is_mirrored, position)
        search = partial(stream_view.find_boundary, self._jetstream, stream, state)
        search_old = partial(search, lambda message: position.has_taken(message) or is_mirrored(message))
        last_old, first_new = await until_loaded(self._port.shell, search_old)
        located = positions.relocated(position, state, last_old, first_new)
        record = recreations_of(values_of(self._port.state, self.name), stream)
        if record.created_ns != state.created_ns and positions.is_recreated(position, state, last_old, first_new):
            after = (*record.after, position.passed)[-SHOWN_RANGES_MAX:]
            self._recreations = Recreations(
                stream=stream, count=record.count + 1, after=after, created_ns=state.created_ns
            )
            return replace(located, passed=0, holes=0)  # whatever the new stream has already removed is lost too
        if positions.is_renumbered(position, state, first_new):
            logger.warning(
                'Stream "%s" has lost its last messages or was recreated: channel "%s" was at its sequence %d, and '
                "continues with the new messages after %d", stream, self.name, position.passed, located.passed,
            )  # fmt: skip
        elif position.is_exact:
            logger.info(
                'Stream "%s" no longer has message %d, the last one copied to channel "%s": continuing after it',
                stream, position.anchor[0], self.name,
            )  # fmt: skip
        return located

    async def _change_stream(self, former: SourcePosition, state: StreamState) -> SourcePosition:
        """Save `former`, the position in the previously configured stream, and return the position in the new one."""
        channel, record = self.channel, None
        if channel is not None and self.position is not None:
            self.require_channel()
            record = channel.extension_state.get(_former_key(self.stream))
            await self._shared.record(channel.channel_id, _former_key(former.stream), former.encode())
        logger.warning(
            'The source of channel "%s" has changed from stream "%s" to "%s", which is copied from %s',
            self.name, former.stream, self.stream, "its beginning" if record is None else "its earlier position",
        )  # fmt: skip
        return positions.beginning(self.stream, state) if record is None else decode(record)

    async def confirm(self) -> BridgeEvent:
        if not self.is_checked:
            raise ConsumerLostError("the connection to NATS was interrupted")
        info = await self._update_limits() if self._has_slow_heartbeats else None
        info = info or await stream_info(self._jetstream, self.stream)
        state = self.see(info)
        if self._must_retire(info) != self.is_retired:
            raise ConsumerLostError("the stream's retention policy has changed")
        if self.is_retired:
            return BridgeEvent.CHECKED

        assert self.position is not None
        self._selection.warn_of_other_subjects(info)
        if await stream_view.has_reused_sequences(self._jetstream, self.position, state):
            raise ConsumerLostError("the stream has lost its last messages or was recreated")
        self.require_channel()
        return BridgeEvent.CHECKED

    # ---- copying

    async def copy(self) -> BridgeEvent:
        """Store the consumer's messages until a check is due. Raises ConsumerLostError if it stalls before the end."""
        heartbeat_s = quiet_heartbeat_s(len(self._port.feeds))
        if self.is_retired:
            self._handle(BridgeEvent.PROGRESS)
            self._wakeup.clear()
            if not self._is_check_due:
                await briefly(self._wakeup.wait(), CHECK_IDLE_S * heartbeat_s)
            return BridgeEvent.CHECK_DUE

        consumer = self._consumer
        assert consumer is not None
        consumer.deliveries.quiet_heartbeat_s = heartbeat_s
        now = asyncio.get_running_loop().time
        check_at = now() + CHECK_IDLE_S
        while now() < check_at and self.is_served:
            position = self.position
            if self._changeover.owes_messages:
                if await self._changeover.exchange(consumer):
                    self._handle(BridgeEvent.PROGRESS)
            else:
                assert self.position is not None
                self.position = await self._changeover.finish_crossing(self.position)
                if not consumer.pending:
                    self._handle(BridgeEvent.PROGRESS)
                is_ready = await consumer.wait(may_block=not self._is_check_due)
                if is_ready and now() < check_at and await self.copy_batch(consumer):
                    self._handle(BridgeEvent.PROGRESS)
            if self.position != position:
                check_at = now() + CHECK_IDLE_S
            if self._is_check_due:
                break
        return BridgeEvent.CHECK_DUE

    async def copy_batch(
        self, consumer: ConsumerReader, fitting: Callable[[list[StreamMessage]], int] | None = None
    ) -> bool:
        """Wait for the consumer, store its messages or the first `fitting` ones, and return whether there were any."""
        position, seen = self.position, self.seen
        assert position is not None
        assert seen is not None
        if not await consumer.wait(may_block=not self._is_check_due):
            return False

        messages = await consumer.read(prefetch=fitting is None)  # the messages that are put back would pile up
        is_behind = not messages and seen.last > position.passed
        if is_behind and self._was_behind:  # the first heartbeat may have been sent before they were stored
            raise ConsumerLostError("the consumer does not deliver the stream's last messages")
        self._was_behind = is_behind

        if fitting is not None:
            end = await read_loaded(self._port.shell, partial(fitting, messages))
            consumer.put_back(messages[end:])
            messages = messages[:end]
        if not messages:
            return False

        max_bytes = self._port.data_max_bytes(self.name, len(messages))
        changeover, is_selected = self._changeover, self._selection.matches
        is_mirrored = partial(changeover.is_mirrored, position)
        taking = partial(
            positions.take, position, messages, max_bytes, is_mirrored, is_selected, changeover.is_appended
        )
        await self._commit(await read_loaded(self._port.shell, taking))
        return True

    async def _use_pause(self, end: float) -> None:
        def may_continue() -> bool:
            return asyncio.get_running_loop().time() < end and self.is_served and not self._is_check_due

        if self._consumer is not None:
            await self._changeover.use_pause(self._consumer, may_continue)

    # ---- the stored position

    def _stored_position(self) -> SourcePosition | None:
        record = values_of(self._port.state, self.name).get(POSITION_KEY)
        return None if record is None else decode(record)

    def require_channel(self) -> None:
        if not self.is_served or self._stored_position() != self.position:
            raise ConsumerLostError("the channel has moved")

    def channel_id(self) -> int:
        """Return the channel's ID, and create it if necessary. A record needs no room in a full work queue (O1324)."""
        if (channel := self.channel) is not None and self.is_served:
            return channel.channel_id
        return self._port.check_append(self.name, "", b"", is_source=True)

    async def _commit(self, step: SourceStep) -> None:
        """Store the step's messages and position in one log entry, unless that would change nothing."""
        self.require_channel()
        recreations, self._recreations = self._recreations, None
        if step.payloads or step.position != self.position or recreations:
            channel_id = self.channel_id()
            last = self._port.append(self.name, "", *step.payloads, is_source=True)[1] if step.payloads else 0
            if recreations:
                self._port.propose(SetExtensionState(channel_id, RECREATIONS_KEY, recreations.SerializeToString()))
            position = replace(step.position, copied_to=last or step.position.copied_to)
            await self._shared.record(channel_id, POSITION_KEY, position.encode(), last)
            self.position = position
        if recreations:
            logger.warning(
                'Stream "%s" was recreated: channel "%s" lacks any messages that the deleted stream had after its '
                "sequence %d, and continues with the new stream", self.stream, self.name, recreations.after[-1],
            )  # fmt: skip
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
