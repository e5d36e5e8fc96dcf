"""Proposes the deletion of channels that have been idle for max_inactivity (B336)."""

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from typing import Final

from server.broker.channels import Channels
from server.broker.deadlines import Deadlines
from server.broker.ingest.open_batch import LiveChannel
from server.broker.loading import after_load
from server.broker.pauses import paused_services
from server.broker.retention.acked import RETRY_NS
from server.broker.shell import Shell
from server.broker.unapplied import UnappliedChanges
from server.protocol.dead_letter import PREFIX, DeadLetter
from server.protocol.stan_pb2 import MsgProto
from store.errors import CorruptionError, NotLoadedError
from store.machine.state import Channel, State
from store.store import Store

logger = logging.getLogger(__name__)

SEARCH_MAX_COUNT: Final = 500
SEARCH_MAX_BYTES: Final = 256 * 1024
"""The most bytes read per step when checking an inactive channel for dead letters, which prevent its deletion."""

_PREFIX: Final = PREFIX.encode()


class SearchResult(Enum):
    """The result of one search step: a dead letter was found, there is none, or more messages must be read."""

    FOUND = auto()
    NONE = auto()
    UNFINISHED = auto()


@dataclass(slots=True)
class DeadLetterSearch:
    """Checks whether an inactive channel holds dead letters, in which case it must not be deleted (O680).

    It reads the stored messages instead of the configuration, because the `dead_letters` setting that named the channel
    may have changed since, or may differ on this node. A new leader starts the search again.
    """

    store: Store
    _next_seqs: dict[int, int] = field(default_factory=dict)
    """The next sequence to search, by channel ID. No message below it is a dead letter."""

    def step(self, channel: Channel) -> SearchResult:
        """Search the next messages of `channel` for a dead letter. Raises CorruptionError if they cannot be read."""
        seq = max(self._next_seqs.get(channel.channel_id, 0), channel.first_seq)
        if seq > channel.last_seq:
            return SearchResult.NONE

        first, messages = self.store.reads.read_messages(channel, seq, SEARCH_MAX_COUNT, SEARCH_MAX_BYTES)
        for seq, message in enumerate(messages, first):
            if _PREFIX in message and DeadLetter.decode(MsgProto.FromString(message).reply) is not None:
                # The next search starts at this dead letter, and finds it at once if it is still stored.
                self._next_seqs[channel.channel_id] = seq
                return SearchResult.FOUND

        next_seq = first + len(messages)
        self._next_seqs[channel.channel_id] = next_seq
        return SearchResult.UNFINISHED if messages and next_seq <= channel.last_seq else SearchResult.NONE

    def forget(self, channel_id: int) -> None:
        self._next_seqs.pop(channel_id, None)


@dataclass(slots=True, kw_only=True)
class Inactivity:
    """Enforces each channel's max_inactivity on the leader, by the monotonic clock. `Sweeper` runs its checks."""

    state: State
    shell: Shell
    channels: Channels
    unapplied: UnappliedChanges
    search: DeadLetterSearch
    start_timer: Callable[[], None]
    on_deletion_decided: Callable[[int], None]
    """Called with a channel's ID once the log has applied or refused its deletion."""
    checks: Deadlines[int] = field(default_factory=Deadlines)
    """The time of the next check, by channel ID."""
    _active_ns: dict[int, int] = field(default_factory=dict)
    """The time of the last use, by the ID of each channel that has a max_inactivity."""

    def note_activity(self, channel_id: int) -> None:
        """Reset the channel's inactivity timer (B338, O509).

        This is also called when the channel is created, loses a subscription, or could not be deleted.
        """
        channel = self.state.channels_by_id.get(channel_id)
        if channel is None or self.shell.is_stopping:
            return
        inactivity_ns = self.channels.expiry_limits_of(channel.name).max_inactivity_ns
        if inactivity_ns:
            now_ns = self.shell.monotonic_ns()
            self._active_ns[channel_id] = now_ns
            if channel_id not in self.checks:
                self.checks.schedule(channel_id, now_ns + inactivity_ns)
                self.start_timer()

    def reschedule(self, channel: Channel, now_ns: int) -> None:
        """Follow a change of the channel's max_inactivity. The caller must start the sweep timer afterwards.

        Earlier inactivity still counts (O509), unless the channel had no limit, so that its activity was not tracked.
        """
        channel_id = channel.channel_id
        self.checks.forget(channel_id)
        active_ns = self._active_ns.pop(channel_id, now_ns)
        inactivity_ns = self.channels.expiry_limits_of(channel.name).max_inactivity_ns
        if inactivity_ns:
            self._active_ns[channel_id] = active_ns
            self.checks.schedule(channel_id, active_ns + inactivity_ns)

    def forget(self, channel_id: int) -> None:
        self.checks.forget(channel_id)
        self._active_ns.pop(channel_id, None)
        self.search.forget(channel_id)

    def sweep(self) -> Iterator[None]:
        """Check the channels that are due, yielding after each."""
        now_ns = self.shell.monotonic_ns()
        for channel_id in self.checks.take_due(now_ns):
            channel = self.state.channels_by_id.get(channel_id)
            live = None if channel is None else self.channels.get(channel.name)
            if channel is not None and live is not None:  # otherwise it is deleted or being deleted
                self._delete_inactive(channel, live, now_ns)
            yield

    def _delete_inactive(self, channel: Channel, live: LiveChannel, now_ns: int) -> None:
        """Start deleting the channel if it is inactive and has no dead letters. Otherwise schedule the next check."""
        inactivity_ns = self.channels.expiry_limits_of(channel.name).max_inactivity_ns
        if not inactivity_ns:
            return  # the limit was removed after this check was scheduled

        # A channel with consumers, or with publishes that are not applied yet, is in use right now.
        due_ns = self._active_ns[channel.channel_id] + inactivity_ns
        if self.has_consumers(channel) or live.seq > channel.last_seq:
            due_ns = now_ns + inactivity_ns
        if due_ns > now_ns:
            self.checks.schedule(channel.channel_id, due_ns)
            return

        try:
            result = self.search.step(channel)
        except NotLoadedError as missing:
            after_load(self.shell, missing.load, partial(self._continue_search, channel))
            return
        except CorruptionError as error:
            logger.error(  # noqa: TRY400  the error identifies the corrupt data, so no traceback is needed
                'Inactive channel "%s" is not deleted: it cannot be searched for dead letters (%s)', channel.name, error
            )
            self.checks.schedule(channel.channel_id, now_ns + max(inactivity_ns, RETRY_NS))
            return

        if result is SearchResult.NONE:
            # A mirror must first confirm that it has every message, and a client may use the channel in the meantime.
            delete = partial(self._delete_if_unchanged, channel, self._activity_of(channel))
            self.channels.bridge.drain(channel, channel.last_seq, delete)
        elif result is SearchResult.FOUND:
            self.checks.schedule(channel.channel_id, now_ns + inactivity_ns)
        else:
            # An unfinished search is due again at once, so that every step repeats the checks above.
            self.checks.schedule(channel.channel_id, now_ns)

    def _continue_search(self, channel: Channel) -> None:
        """Continue the search as fast as its messages are loaded. A sweep then decides, and reports any error."""
        resume = partial(self._continue_search, channel)
        try:
            with suppress(CorruptionError):
                exists = channel.channel_id in self.state.channels_by_id
                if exists and self.search.step(channel) is SearchResult.UNFINISHED:
                    self.shell.call_soon(resume)
                    return
        except NotLoadedError as missing:
            after_load(self.shell, missing.load, resume)
            return

        if channel.channel_id in self._active_ns:
            self.checks.schedule(channel.channel_id, self.shell.monotonic_ns())
            self.start_timer()

    def has_consumers(self, channel: Channel) -> bool:
        """Return whether the channel has an online or new subscription, a lagging mirror, a moved durable or a pause.

        A moved durable's record is needed to recreate its JetStream consumer, and to roll the move back (O1283). A
        paused service needs its backlog, even if its workers have left (B503).
        """
        if paused_services(channel) or channel.channel_id in self.unapplied.pauses:
            return True
        if self.unapplied.has_online(channel) or self.channels.bridge.is_behind(channel):
            return True
        return any(one.moved or self.unapplied.may_change_mark(one) for one in self.state.consumers_of(channel))

    def _activity_of(self, channel: Channel) -> tuple[int | None, ...]:
        """Return the channel's last sequence, time of last use and `max_inactivity`. A change cancels its deletion."""
        live = self.channels.get(channel.name)
        if live is None or live.channel_id != channel.channel_id:
            return ()
        limits = self.channels.expiry_limits_of(channel.name)
        return live.seq, self._active_ns.get(channel.channel_id), limits.max_inactivity_ns

    def _delete_if_unchanged(self, channel: Channel, activity: tuple[int | None, ...]) -> None:
        """Delete the channel if it is unused since `_activity_of` returned `activity`. Otherwise check it again."""
        if activity == self._activity_of(channel) and not self.has_consumers(channel):
            self.channels.delete(
                channel.name, lambda _result: self.on_deletion_decided(channel.channel_id), "max_inactivity"
            )
        else:
            self.checks.schedule(channel.channel_id, self.shell.monotonic_ns())
            self.start_timer()
