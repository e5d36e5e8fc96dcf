"""Proposes the removal of messages older than max_age (B328) and of channels idle for max_inactivity (B336).

Its timer also runs the removal of acknowledged messages.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from itertools import chain
from math import inf
from typing import Final

from server.broker import removal_steps
from server.broker.channels import Channels
from server.broker.deadlines import Deadlines
from server.broker.ingest.batches import Batches
from server.broker.ingest.open_batch import LiveChannel
from server.broker.loading import after_load, loads_for
from server.broker.retention.acked import RETRY_NS, AckedRemoval
from server.broker.retention.arrivals import AHEAD_MAX_NS, Arrivals
from server.broker.retention.limit_replication import LimitReplication
from server.broker.retention.limit_warnings import LimitWarnings
from server.broker.retention.room import Room
from server.broker.shell import Cancellable, Shell
from server.broker.unapplied import Unapplied
from server.protocol.dead_letter import PREFIX, DeadLetter
from server.protocol.stan_pb2 import MsgProto
from server.runtime.time_slices import run_slice
from store.entries.operations import Expire
from store.errors import CorruptionError, MessageLoad, NotLoadedError
from store.machine.state import Channel, Result, State
from store.store import Store

logger = logging.getLogger(__name__)

ROUND_S: Final = 0.1
"""The interval between checks for expiry. Removal may be late (B328), so messages that expire in it share an entry."""

ROUND_NS: Final = round(ROUND_S * 1e9)

REMOVALS_MAX: Final = 250
"""The most channels whose expired messages are being removed at once. More would queue entries ahead of publishes."""

RECOVERY_POLL_S: Final = 0.01
DATABASE_WAIT_NS: Final = 5_000_000_000
"""Maximum time for which a new leader delays serving until an SQL store has found the expired messages."""

REMOVAL_WAIT_NS: Final = 500_000_000
"""Maximum time for which a new leader delays serving while it removes the expired messages."""

SEARCH_MAX_COUNT: Final = 500
SEARCH_MAX_BYTES: Final = 256 * 1024
"""The most bytes read per step when checking an inactive channel for dead letters, which prevent its deletion."""

_PREFIX: Final = PREFIX.encode()


class Finding(Enum):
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

    def step(self, channel: Channel) -> Finding:
        """Search the next messages of `channel` for a dead letter. Raises CorruptionError if they cannot be read."""
        seq = max(self._next_seqs.get(channel.channel_id, 0), channel.first_seq)
        if seq > channel.last_seq:
            return Finding.NONE
        first, messages = self.store.reads.read_messages(channel, seq, SEARCH_MAX_COUNT, SEARCH_MAX_BYTES)
        for seq, message in enumerate(messages, first):
            if _PREFIX in message and DeadLetter.decode(MsgProto.FromString(message).reply) is not None:
                self._next_seqs[channel.channel_id] = seq
                return Finding.FOUND
        seq = self._next_seqs[channel.channel_id] = first + len(messages)
        return Finding.UNFINISHED if messages and seq <= channel.last_seq else Finding.NONE

    def forget(self, channel_id: int) -> None:
        self._next_seqs.pop(channel_id, None)


@dataclass(slots=True, kw_only=True)
class Sweeper:
    """Enforces each channel's max_age and max_inactivity on the leader.

    Age is measured with the wall clock, like message timestamps, unless these lie in the future (`Arrivals`).
    Inactivity is measured with the monotonic clock.
    """

    store: Store
    state: State
    limit_warnings: LimitWarnings
    batches: Batches
    shell: Shell
    channels: Channels
    limit_replication: LimitReplication
    unapplied: Unapplied
    room: Room
    arrivals: Arrivals = field(init=False)
    acked_removal: AckedRemoval = field(init=False)
    _ages: Deadlines[int] = field(default_factory=Deadlines)
    _expiring: set[int] = field(default_factory=set)
    _unremoved: deque[int] = field(default_factory=deque)
    """The IDs of the channels that wait for the next step of their removal, because `REMOVALS_MAX` are running."""
    _removals: int = 0
    _loading: set[int] = field(default_factory=set)
    """The IDs of the channels whose expiry waits for the store to read messages."""
    _unsearched: set[int] = field(default_factory=set)
    """The IDs of the channels in which a new leader has yet to find the expired messages."""
    _found: list[tuple[int, int]] = field(default_factory=list)
    """The ID and the first unexpired sequence of each channel in which it has found some."""
    _is_recovering: bool = True
    _inactive: Deadlines[int] = field(default_factory=Deadlines)
    _active_ns: dict[int, int] = field(default_factory=dict)
    _search: DeadLetterSearch = field(init=False)
    _timer: Cancellable | None = None
    """Timer for the next sweep. It is set while any check is scheduled."""

    def __post_init__(self) -> None:
        self.arrivals = Arrivals(self.store, self.shell)
        self.acked_removal = AckedRemoval(
            store=self.store,
            state=self.state,
            shell=self.shell,
            batches=self.batches,
            channels=self.channels,
            limit_replication=self.limit_replication,
            work_queues=self.room.work_queues,
            arrivals=self.arrivals,
            room=self.room,
            start_timer=self._start_timer,
        )
        self._search = DeadLetterSearch(self.store)

    def recover(self) -> Iterator[None]:
        """On a new leader, look for expired messages (B328) and restart the inactivity timers (B338), in steps."""
        for channel in tuple(self.state.channels.values()):
            self.limit_replication.record_settings(self.channels.by_name[channel.name])
            self.channels.note_removed(channel.channel_id)
            self.note_messages(channel.channel_id)
            yield
        yield from self._sweep_ages()

    async def wait_for_reads(self, *, is_database: bool) -> None:
        """On a new leader, wait until the expired messages are found, and start their removal.

        An earlier removal would slow the searches down with its own reads.
        """
        self._unsearched = set(self._loading)
        await self._wait_while(
            lambda: not self._unsearched.isdisjoint(self._loading), DATABASE_WAIT_NS if is_database else inf
        )
        self._is_recovering, self._found = False, list(self.channels.expired.items())
        await self.shell.run_in_slices(map(self._queue_removal, list(self.channels.expired)))

    async def wait_for_removal(self) -> None:
        """On a new leader, wait briefly until the messages that `wait_for_reads` found are removed, but no others."""
        channels, expired = self.state.channels_by_id, self._found

        def is_unfinished() -> bool:
            while expired and (
                (channel := channels.get(expired[-1][0])) is None or channel.first_seq >= expired[-1][1]
            ):
                expired.pop()
            return bool(expired)

        await self._wait_while(is_unfinished, REMOVAL_WAIT_NS)

    async def _wait_while(self, is_unfinished: Callable[[], bool], timeout_ns: float) -> None:
        def pause(done: Callable[[None], None]) -> None:
            self.shell.call_later(RECOVERY_POLL_S, partial(done, None))

        end_ns = self.shell.monotonic_ns() + timeout_ns
        while is_unfinished() and self.shell.monotonic_ns() < end_ns:
            await self.shell.wait(pause)

    # ---- notifications from other components

    def note_messages(self, channel_id: int) -> None:
        """Record that the channel received messages: schedule their expiry and reset its inactivity timer (B338)."""
        channel = self.state.channels_by_id.get(channel_id)
        if channel is None:
            return
        read_ns = self.batches.open.clock_ns  # the time of the last socket read, which costs no call
        if channel.last_timestamp_ns - read_ns > AHEAD_MAX_NS and self.arrivals.note(channel):
            self._ages.forget(channel_id)  # the check may have been scheduled before the clock stepped back
        limits = self.channels.expiry_limits_of(channel.name)
        if limits.max_age_ns:
            self._schedule_age(channel_id)
        if limits.max_inactivity_ns:
            self.note_activity(channel_id)
        if limits.remove_acked or limits.refuse_when_full:  # `is_work_queue` would cost every entry a call
            self.acked_removal.check(channel_id)

    def note_activity(self, channel_id: int) -> None:
        """Reset the channel's inactivity timer (B338, O509).

        This is also called when the channel is created, loses a subscription, or could not be deleted.
        """
        channel = self.state.channels_by_id.get(channel_id)
        if channel is None or self.shell.is_stopping:
            return
        inactivity_ns = self.channels.expiry_limits_of(channel.name).max_inactivity_ns
        if inactivity_ns:
            now_ns = self._active_ns[channel_id] = self.shell.monotonic_ns()
            if channel_id not in self._inactive:
                self._inactive.schedule(channel_id, now_ns + inactivity_ns)
                self._start_timer()

    def adopt_limits(self) -> Iterator[None]:
        """Reschedule every channel's checks after a reload, in steps. Earlier inactivity still counts (O509)."""
        now_ns = self.shell.monotonic_ns()
        for channel in tuple(self.state.channels.values()):
            if self.shell.is_stopping:
                return
            if channel.channel_id not in self.state.channels_by_id:
                continue
            channel_id = channel.channel_id
            self._ages.forget(channel_id)
            self._inactive.forget(channel_id)
            self._schedule_age(channel_id)
            if self.channels.limits.of(channel.name).is_work_queue:
                self.acked_removal.check(channel_id)
            active_ns = self._active_ns.pop(channel_id, now_ns)
            inactivity_ns = self.channels.expiry_limits_of(channel.name).max_inactivity_ns
            if inactivity_ns:
                self._active_ns[channel_id] = active_ns
                self._inactive.schedule(channel_id, active_ns + inactivity_ns)
            yield
        self._start_timer()

    # ---- sweeps

    def _start_timer(self) -> None:
        if self._timer is None and not (
            self._ages.is_empty and self._inactive.is_empty and self.acked_removal.checks.is_empty
        ):
            # After a suspension, a channel could seem inactive only because its publishes have not been read yet.
            self._timer = self.shell.set_timeout(ROUND_S, self._sweep)

    def _sweep(self) -> None:
        if run_slice(
            chain(self._sweep_ages(), self._sweep_inactive(), self.acked_removal.sweep()), self.shell.monotonic_ns
        ):
            self._timer = None
            self._start_timer()
        else:
            self._timer = self.shell.call_later(0, partial(self._continue_sweep, self.shell.resumed_ns))

    def _continue_sweep(self, resumed_ns: int) -> None:
        if resumed_ns == self.shell.resumed_ns:
            self._sweep()
        else:
            self._timer = None
            self._start_timer()

    # ---- age

    def _schedule_age(self, channel_id: int) -> None:
        """Schedule a check for the time at which the channel's oldest message expires, unless one is pending."""
        channel = self.state.channels_by_id.get(channel_id)
        if channel is None or self.shell.is_stopping or channel_id in self._ages or channel_id in self._expiring:
            return
        age_ns = self.channels.expiry_limits_of(channel.name).max_age_ns
        if age_ns and channel.first_seq <= channel.last_seq and channel_id not in self._loading:
            try:
                oldest_ns = self.arrivals.oldest_ns(channel)
            except NotLoadedError as missing:
                self._repeat_after(missing.load, channel_id, partial(self._expire, channel, self.shell.wall_ns()))
            except CorruptionError as error:
                self._unreadable(channel, error)
            else:
                self._ages.schedule(channel_id, oldest_ns + age_ns)
            self._start_timer()

    def _sweep_ages(self) -> Iterator[None]:
        """Propose the removal of expired messages from the channels that are due, yielding after each channel."""
        now_ns = self.shell.wall_ns()
        for channel_id in self._ages.take_due(now_ns):
            channel = self.state.channels_by_id.get(channel_id)
            if channel is not None and channel_id not in self._loading:
                self._expire(channel, now_ns)
            yield

    def _expire(self, channel: Channel, now_ns: int) -> None:
        age_ns = self.channels.expiry_limits_of(channel.name).max_age_ns
        if not age_ns:
            return  # the limit was removed after this check was scheduled
        channel_id, expired = channel.channel_id, self.channels.expired
        try:
            first_seq = self.store.reads.first_message_at_or_after(
                channel, now_ns - age_ns + 1, expired.get(channel_id, 0)
            )
        except NotLoadedError as missing:
            self._repeat_after(missing.load, channel_id, partial(self._expire, channel, now_ns))
            return
        except CorruptionError as error:
            self._unreadable(channel, error)
            return
        self._unsearched.discard(channel_id)
        first_seq = max(first_seq, self.arrivals.first_younger(channel, age_ns))
        if first_seq <= channel.first_seq:
            self._schedule_age(channel_id)
            return
        is_removing = channel_id in expired
        expired[channel_id] = first_seq
        self._ages.schedule(channel_id, self.shell.wall_ns() + ROUND_NS)  # more can expire during a long removal
        self._start_timer()
        if not (is_removing or self._is_recovering):
            self._queue_removal(channel_id)

    def _queue_removal(self, channel_id: int) -> None:
        """Remove the messages that `Channels.expired` withholds from subscribers. Channels take turns at each step."""
        self._unremoved.append(channel_id)
        self._start_removals()

    def _start_removals(self) -> None:
        while self._unremoved and self._removals < REMOVALS_MAX and not self.shell.is_stopping:
            channel_id = self._unremoved.popleft()
            if (channel := self._unless_removed(channel_id)) is not None:
                self._removals += 1
                first_seq = self.channels.expired[channel_id]
                end = next(removal_steps.first_seq_steps(channel, first_seq))
                note = self.channels.changed_settings.take(channel, first_seq, is_expiry=True)
                self.remove(channel, iter([end]), partial(self._step_applied, channel_id), note)

    def _step_applied(self, channel_id: int, _result: Result) -> None:
        self._removals -= 1
        if self._unless_removed(channel_id) is not None:
            self._unremoved.append(channel_id)
        self._start_removals()

    def _unless_removed(self, channel_id: int) -> Channel | None:
        """Return the channel if it still has expired messages. Otherwise end its removal."""
        channel = self.state.channels_by_id.get(channel_id)
        if channel is not None and channel.first_seq < self.channels.expired[channel_id]:
            return channel
        del self.channels.expired[channel_id]
        self._ages.forget(channel_id)
        self._schedule_age(channel_id)
        return None

    def _repeat_after(self, load: MessageLoad, channel_id: int, step: Callable[[], None]) -> None:
        def repeat() -> None:
            self._loading.remove(channel_id)
            if channel_id in self.state.channels_by_id and not self.shell.is_stopping:
                step()

        self._loading.add(channel_id)
        after_load(self.shell, load, repeat)

    def remove(self, channel: Channel, ends: Iterator[int], done: Callable[[Result], None], note: str = "") -> None:
        """Remove the channel's oldest messages in steps, so that no log entry stalls the event loop.

        `ends` yields the channel's new first sequence for each step, and each step is one entry. The remaining steps
        are skipped if this node stops being the leader.
        """
        channel_id = channel.channel_id

        def steps() -> Iterator[Expire | MessageLoad]:
            for seq in ends:
                yield from loads_for(self.store, Expire(channel_id, seq))
                if self.shell.is_stopping:
                    return
                yield Expire(channel_id, seq)

        def applied(result: Result) -> None:
            self._expiring.discard(channel_id)
            self.channels.note_removed(channel_id)
            self._schedule_age(channel_id)
            done(result)

        self._expiring.add(channel_id)
        self.batches.add_sequentially(steps(), applied, note)

    def _unreadable(self, channel: Channel, error: CorruptionError) -> None:
        """Log a corrupt message and schedule a retry for its channel. Other channels are not affected."""
        logger.error('Error looking up expired messages of "%s" (%s)', channel.name, error)
        self._unsearched.discard(channel.channel_id)  # a new leader must not wait for the retries
        self._ages.schedule(channel.channel_id, self.shell.wall_ns() + RETRY_NS)
        self._start_timer()

    # ---- inactivity

    def _sweep_inactive(self) -> Iterator[None]:
        now_ns = self.shell.monotonic_ns()
        for channel_id in self._inactive.take_due(now_ns):
            channel = self.state.channels_by_id.get(channel_id)
            view = None if channel is None else self.channels.get(channel.name)
            if channel is not None and view is not None:  # otherwise it is deleted or being deleted
                self._delete_inactive(channel, view, now_ns)
            yield

    def _delete_inactive(self, channel: Channel, view: LiveChannel, now_ns: int) -> None:
        inactivity_ns = self.channels.expiry_limits_of(channel.name).max_inactivity_ns
        if not inactivity_ns:
            return  # the limit was removed after this check was scheduled
        due_ns = self._active_ns[channel.channel_id] + inactivity_ns
        if self.has_consumers(channel) or view.seq > channel.last_seq:
            due_ns = now_ns + inactivity_ns
        if due_ns > now_ns:
            self._inactive.schedule(channel.channel_id, due_ns)
            return
        try:
            finding = self._search.step(channel)
        except NotLoadedError as missing:
            after_load(self.shell, missing.load, partial(self._continue_search, channel))
            return
        except CorruptionError as error:
            logger.error(  # noqa: TRY400  the error identifies the corrupt data, so no traceback is needed
                'Inactive channel "%s" is not deleted: it cannot be searched for dead letters (%s)', channel.name, error
            )
            self._inactive.schedule(channel.channel_id, now_ns + max(inactivity_ns, RETRY_NS))
            return
        if finding is Finding.NONE:
            delete = partial(self._delete_if_unchanged, channel, self._activity_of(channel))
            self.channels.bridge.drain(channel, channel.last_seq, delete)
        else:  # an unfinished search is due again at once, so that every step repeats the checks above
            self._inactive.schedule(channel.channel_id, now_ns + (inactivity_ns if finding is Finding.FOUND else 0))

    def _continue_search(self, channel: Channel) -> None:
        """Continue the search as fast as its messages are loaded. A sweep then decides, and reports any error."""
        resume = partial(self._continue_search, channel)
        try:
            with suppress(CorruptionError):
                if channel.channel_id in self.state.channels_by_id and self._search.step(channel) is Finding.UNFINISHED:
                    self.shell.call_soon(resume)
                    return
        except NotLoadedError as missing:
            after_load(self.shell, missing.load, resume)
            return
        if channel.channel_id in self._active_ns:
            self._inactive.schedule(channel.channel_id, self.shell.monotonic_ns())
            self._start_timer()

    def has_consumers(self, channel: Channel) -> bool:
        """Return whether the channel has a subscription that is online or being created, or a lagging mirror."""
        return self.unapplied.has_online(channel) or self.channels.bridge.is_behind(channel)

    def _activity_of(self, channel: Channel) -> tuple[int | None, ...]:
        """Return the channel's last sequence, time of last use and `max_inactivity`. A change cancels its deletion."""
        view = self.channels.get(channel.name)
        if view is None or view.channel_id != channel.channel_id:
            return ()
        limits = self.channels.expiry_limits_of(channel.name)
        return view.seq, self._active_ns.get(channel.channel_id), limits.max_inactivity_ns

    def _delete_if_unchanged(self, channel: Channel, activity: tuple[int | None, ...]) -> None:
        if activity == self._activity_of(channel) and not self.has_consumers(channel):
            self.channels.delete(
                channel.name, lambda _result: self.deletion_decided(channel.channel_id), "max_inactivity"
            )
        else:
            self._inactive.schedule(channel.channel_id, self.shell.monotonic_ns())
            self._start_timer()

    def deletion_decided(self, channel_id: int) -> None:
        """Discard the state of a deleted channel, or reset its inactivity timer if the deletion was refused."""
        if channel_id in self.state.channels_by_id:
            self.note_activity(channel_id)
        else:
            self._ages.forget(channel_id)
            self._inactive.forget(channel_id)
            self._active_ns.pop(channel_id, None)
            self._search.forget(channel_id)
            self.arrivals.forget(channel_id)
            self.limit_warnings.forget(channel_id)
