"""Runs the checks that remove expired messages, inactive channels and acknowledged messages, on one timer."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import chain

from server.broker.channels import Channels
from server.broker.ingest.batches import Batches
from server.broker.retention.acked import AckedRemoval
from server.broker.retention.arrivals import AHEAD_MAX_NS, ArrivalTimes
from server.broker.retention.expiry import ROUND_S, Expiry
from server.broker.retention.inactivity import DeadLetterSearch, Inactivity
from server.broker.retention.limit_replication import LimitReplication
from server.broker.retention.limit_warnings import LimitWarnings
from server.broker.retention.room import QueueCapacity
from server.broker.shell import Cancellable, Shell
from server.broker.unapplied import UnappliedChanges
from server.runtime.time_slices import run_slice
from store.machine.state import State
from store.store import Store


@dataclass(slots=True, kw_only=True)
class Sweeper:
    """Schedules a channel's checks when it receives messages or new limits, and runs those that are due."""

    store: Store
    state: State
    limit_warnings: LimitWarnings
    batches: Batches
    shell: Shell
    channels: Channels
    limit_replication: LimitReplication
    unapplied: UnappliedChanges
    capacity: QueueCapacity
    arrivals: ArrivalTimes = field(init=False)
    acked_removal: AckedRemoval = field(init=False)
    expiry: Expiry = field(init=False)
    inactivity: Inactivity = field(init=False)
    _timer: Cancellable | None = None
    """Timer for the next sweep. It is set while any check is scheduled."""

    def __post_init__(self) -> None:
        self.arrivals = ArrivalTimes(self.store, self.shell)
        self.acked_removal = AckedRemoval(
            store=self.store,
            state=self.state,
            shell=self.shell,
            batches=self.batches,
            channels=self.channels,
            limit_replication=self.limit_replication,
            work_queues=self.capacity.work_queues,
            arrivals=self.arrivals,
            capacity=self.capacity,
            start_timer=self._start_timer,
        )
        self.expiry = Expiry(
            store=self.store,
            state=self.state,
            shell=self.shell,
            channels=self.channels,
            batches=self.batches,
            arrivals=self.arrivals,
            start_timer=self._start_timer,
        )
        self.inactivity = Inactivity(
            state=self.state,
            shell=self.shell,
            channels=self.channels,
            unapplied=self.unapplied,
            search=DeadLetterSearch(self.store),
            start_timer=self._start_timer,
            on_deletion_decided=self.deletion_decided,
        )

    def recover(self) -> Iterator[None]:
        """On a new leader, look for expired messages (B328) and restart the inactivity timers (B338), in steps."""
        for channel in tuple(self.state.channels.values()):
            self.limit_replication.record_settings(self.channels.by_name[channel.name])
            self.channels.note_removed(channel.channel_id)
            self.note_messages(channel.channel_id)
            yield
        yield from self.expiry.sweep()

    # ---- notifications from other components

    def note_messages(self, channel_id: int) -> None:
        """Record that the channel received messages: schedule their expiry and reset its inactivity timer (B338)."""
        channel = self.state.channels_by_id.get(channel_id)
        if channel is None:
            return

        read_ns = self.batches.open.clock_ns  # the time of the last socket read, which costs no call
        may_be_in_future = channel.last_timestamp_ns - read_ns > AHEAD_MAX_NS
        if may_be_in_future and self.arrivals.note(channel):
            self.expiry.checks.forget(channel_id)  # the check may have been scheduled before the clock stepped back

        limits = self.channels.expiry_limits_of(channel.name)
        if limits.max_age_ns:
            self.expiry.schedule(channel_id)
        if limits.max_inactivity_ns:
            self.inactivity.note_activity(channel_id)
        if limits.remove_acked or limits.refuse_when_full:  # `is_work_queue` would cost every entry a call
            self.acked_removal.check(channel_id)

    def deletion_decided(self, channel_id: int) -> None:
        """Discard the state of a deleted channel, or reset its inactivity timer if the deletion was refused."""
        if channel_id in self.state.channels_by_id:
            self.inactivity.note_activity(channel_id)
        else:
            self.expiry.checks.forget(channel_id)
            self.inactivity.forget(channel_id)
            self.arrivals.forget(channel_id)
            self.limit_warnings.forget(channel_id)

    def adopt_limits(self) -> Iterator[None]:
        """Reschedule every channel's checks after a reload, in steps. Earlier inactivity still counts (O509)."""
        now_ns = self.shell.monotonic_ns()
        for channel in tuple(self.state.channels.values()):
            if self.shell.is_stopping:
                return
            if channel.channel_id not in self.state.channels_by_id:
                continue

            channel_id = channel.channel_id
            self.expiry.checks.forget(channel_id)
            self.expiry.schedule(channel_id)
            if self.channels.limits.of(channel.name).is_work_queue:
                self.acked_removal.check(channel_id)
            self.inactivity.reschedule(channel, now_ns)
            yield
        self._start_timer()

    # ---- sweeps

    def _start_timer(self) -> None:
        if self._timer is not None:
            return
        if self.expiry.checks.is_empty and self.inactivity.checks.is_empty and self.acked_removal.checks.is_empty:
            return
        # While the lease has lapsed, nothing is read from NATS, so a channel could seem inactive only because its
        # publishes are unread. `set_timeout` restarts the delay when the lease is renewed.
        self._timer = self.shell.set_timeout(ROUND_S, self._sweep)

    def _sweep(self) -> None:
        """Run the due checks for one time slice. If some remain, continue after the event loop has served others."""
        due_checks = chain(self.expiry.sweep(), self.inactivity.sweep(), self.acked_removal.sweep())
        is_finished = run_slice(due_checks, self.shell.monotonic_ns)
        if is_finished:
            self._timer = None
            self._start_timer()
        else:
            self._timer = self.shell.call_later(0, partial(self._continue_sweep, self.shell.resumed_ns))

    def _continue_sweep(self, resumed_ns: int) -> None:
        """Continue an unfinished sweep, unless the lease has lapsed and been renewed since its last time slice.

        In that case publishes may still be unread, so the sweep waits for a full timer interval.
        """
        if resumed_ns == self.shell.resumed_ns:
            self._sweep()
        else:
            self._timer = None
            self._start_timer()
