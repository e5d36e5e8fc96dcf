"""The leader's registry of channels, which creates and deletes them and enforces the rules for new ones.

The JetStream bridge takes part through a `ChannelBridge`, whose hooks run when a channel is created, moved or deleted,
and through *feeds*, each of which declares that a source fills a channel.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, NamedTuple

from server.broker import removal_notes, removal_steps
from server.broker.ingest.batches import Batches, Creation
from server.broker.ingest.open_batch import LiveChannel
from server.broker.ingest.parser import IngestParser
from server.broker.limits import protection
from server.broker.loading import loads_for
from server.broker.refusal_log import RefusalLog
from server.config.channel_limits import EffectiveLimits, LimitRules
from server.errors import RequestError
from server.protocol import responses
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX, OUTBOX_PREFIX
from server.runtime.logs.output import RepeatedLine
from server.runtime.time_slices import clear_in_steps
from store.entries.operations import (
    CreateChannel,
    DeleteChannel,
    LeaderLimits,
    Limits,
    ReceiveChannel,
    SetExtensionState,
    SetLimits,
)
from store.errors import MessageLoad
from store.machine.state import Channel, Refusal, Result, State
from store.store import Store

logger = logging.getLogger(__name__)

REMOVING_LIMITS: Final = ("max_msgs", "max_bytes", "max_age_ns", "max_inactivity_ns")

RECORD_RETRY_S: Final = 1.0


class Uncopied(NamedTuple):
    """The stream that a channel is mirrored to, and the channel's first sequence not known to have arrived there."""

    destination: str = ""
    first_seq: int = 0


def applicable_limits(rules: LimitRules, name: str) -> EffectiveLimits:
    """Return a channel's configured limits, without those that never apply to it."""
    limits = rules.limits_of(name)
    if name.startswith(INTERNAL_CHANNEL_PREFIX):
        return replace(limits, remove_acked=False, refuse_when_full=False)
    # The configuration is checked for this contradiction, but overlapping wildcards can still produce it (B474).
    return replace(limits, max_age_ns=0, max_inactivity_ns=0) if limits.refuse_when_full else limits


class ChannelBridge:
    """An extension that copies channels elsewhere. This base class copies nothing; the JetStream bridge extends it."""

    def creating(self, _name: str, _channel_id: int, /) -> None:
        """Propose the extension's own operations for a new channel, so that they share its creation's log entry."""

    def uncopied(self, _channel: Channel, /) -> Uncopied:
        return Uncopied()

    def is_behind(self, _channel: Channel, /) -> bool:
        """Return whether the channel's mirror may be lagging, which delays deletion for `max_inactivity` (O727)."""
        return False

    def drain(self, _channel: Channel, _last_seq: int, done: Callable[[], None], /) -> None:
        """Call `done` once the channel is confirmed to be mirrored up to `_last_seq`, or on failure or timeout."""
        done()

    def deleting(self, _channel: Channel, _last_seq: int, /) -> None:
        """Propose the extension's own operations for a channel's deletion, so that they share its log entry."""

    def settings_of(self, _name: str, /) -> Sequence[str]:
        """Describe the channel's mirror or source settings, which the recipient of a channel move must have too.

        Nodes of different releases compare these strings, so their wording must not change.
        """
        return ()

    async def identity_of(self, _name: str, /) -> str:
        """Return a text that identifies the stream that a channel is copied to or from, or "". Raises ServerError."""
        return ""

    async def mismatch(self, name: str, settings: Sequence[str], _identity: str, /) -> str:
        """Return why a moving channel's mirror or source, with the donor's `settings`, cannot run here, or ""."""
        lacking = [setting for setting in settings if setting not in self.settings_of(name)]
        return f"lacks {lacking[0]}: configure its nodes like the donor's first" if lacking else ""


@dataclass(frozen=True, slots=True)
class Feed:
    """Declares that an extension fills a channel from elsewhere, and keeps its position in the extension state.

    Without the position it would deliver everything again. The channel is therefore not deleted, and moves only to a
    cluster group that has the same feed.
    """

    setting: str
    """The configuration setting that declares this source, worded for use in error messages."""
    position_key: str
    refuses_publishes: bool = False


@dataclass(slots=True, kw_only=True)
class Channels:
    """The leader's channels by name, including those whose creation is not applied yet.

    Invariant: `by_name` and `by_folded_name` hold the same channels, and no two names differ only in case (B63).
    """

    store: Store
    state: State
    parser: IngestParser
    batches: Batches
    rules: LimitRules
    max_channels: int
    message_overhead: int
    """Bytes that count towards max_bytes for each message, in addition to its encoded size (O511)."""
    refusal_log: RefusalLog
    group: str = ""
    """The name of this node's cluster group, or "" if it belongs to none."""
    by_name: dict[str, LiveChannel] = field(default_factory=dict)
    by_folded_name: dict[str, str] = field(default_factory=dict)
    frozen: set[str] = field(default_factory=set)
    feeds: dict[str, Feed] = field(default_factory=dict)
    """The feeds by the names of their channels, which need not exist."""
    expired: dict[int, int] = field(default_factory=dict)
    """The first unexpired sequence, by the ID of each channel whose expired messages are still being removed (B328)."""
    unexpiring: set[str] = field(default_factory=set)
    """The names of the channels in which an extension keeps its own data, which must not expire."""
    bridge: ChannelBridge = field(default_factory=ChannelBridge)
    observers: list[Callable[[int], None]] = field(default_factory=list)
    """The extensions' callbacks that receive the ID of each channel that has new messages to read."""
    offline_counts: dict[int, dict[int, int]] = field(default_factory=dict)
    """The redelivery counts of offline durables, and of the subscriptions of moving channels (B271).

    The keys are the subscription or queue group ID, and then the sequence. The counts are deleted with their channel.
    """
    inherited: dict[str, EffectiveLimits] = field(default_factory=dict)
    """The recorded settings of the work queues for which they keep more than this node's configuration (B478)."""
    disputed: set[str] = field(default_factory=set)
    """The names of the channels that stay unlimited, because they may be unrecorded work queues of another member."""
    is_disputed: Callable[[], bool] = lambda: False
    looser: dict[str, Limits] = field(default_factory=dict)
    """The recorded limits of the plain channels for which this node's are tighter, and wait for a quorum (O984)."""
    may_tighten: Callable[[], bool] = lambda: True
    is_ft: bool = False
    """An FT server has no quorum to show that its settings are current, so it keeps finished jobs until a reload."""
    awaits_quorum: bool = False
    awaits_confirmation: bool = False
    awaits_reload: bool = False
    """Whether a reload has superseded `rules`, so that `is_confirmed` does not refer to them."""
    is_confirmed: Callable[[], bool] = lambda: True
    """Returns whether this node's configuration is known to be what the operator wants."""
    before_recording: Callable[[LiveChannel], None] = lambda _live: None
    """`WorkQueues.adopt_settings`, which needs a channel's recorded settings before the current ones replace them."""
    changed_settings: removal_notes.ChangedSettings = field(default_factory=removal_notes.ChangedSettings)
    _limits: dict[str, EffectiveLimits] = field(default_factory=dict)
    _unrecorded: set[str] = field(default_factory=set)
    """The names of the channels whose record waits for its feature level. A timer is set while there are any."""
    _next_id: int = 0

    def recover(self) -> Iterator[None]:
        """Load the channels from the store when this node becomes the leader, yielding after each channel."""
        self._next_id = self.state.next_channel_id
        for channel in tuple(self.state.channels.values()):
            self.looser[channel.name] = channel.limits
            self._inherit(channel)
            if protection.is_unrecorded_and_unlimited(channel):
                self.disputed.add(channel.name)
            live = LiveChannel(channel.name, channel.channel_id, channel.last_seq, channel.last_timestamp_ns)
            live.keep_from(channel.first_seq)
            self._remember(live)
            self.changed_settings.compare_with_record(channel, self._limits[channel.name])
            is_elsewhere = self.state.homes.get(channel.name, self.group) != self.group
            is_salvaged = not self.group and channel.name in self.state.stale  # a backup, restored in order to read it
            if channel.name in self.state.arriving or (is_elsewhere and not is_salvaged):
                self.frozen.add(channel.name)  # another cluster group serves this channel
            yield

    def _inherit(self, channel: Channel) -> None:
        earlier = protection.earlier_settings(channel)
        if earlier is not None:
            self.inherited[channel.name] = earlier
            self.disputed.discard(channel.name)  # a channel move can bring the record after an election
            self.looser.pop(channel.name, None)

    def clear_in_steps(self) -> Iterator[None]:
        """Empty the registry in steps after the leadership has ended. Results of proposals may still arrive."""
        self.disputed.clear()
        for known in (self.inherited, self.looser, self.by_name, self.by_folded_name, self._limits):
            yield from clear_in_steps(known)

    def corrections(self, outdated: list[tuple[Channel, Limits]]) -> Iterator[None]:
        """Append `(channel, configured limits)` to `outdated` for each channel whose stored limits differ, in steps."""
        for channel in tuple(self.state.channels.values()):
            limits = self.stored_limits(channel.name)
            if channel.limits != limits:
                outdated.append((channel, limits))
            yield

    def get(self, name: str) -> LiveChannel | None:
        """Return the channel, or None if it does not exist or is frozen."""
        return None if name in self.frozen else self.by_name.get(name)

    def is_outbox(self, name: str) -> bool:
        """Return whether the name is that of a channel in which a cluster group keeps messages for another (O796)."""
        return bool(self.group) and name.startswith(OUTBOX_PREFIX)

    def configured_limits(self, name: str) -> EffectiveLimits:
        """Return the limits that a channel with this name has, or would be created with."""
        return self._limits[name] if self.is_overridden(name) else self._own_limits(name)

    def is_overridden(self, name: str) -> bool:
        """Return whether a channel keeps more messages than this node's configuration asks for (B478)."""
        return name in self.inherited or name in self.disputed or name in self.looser

    def waiting_limit(self, name: str) -> str:
        """Return the name of a setting of this node that waits for a quorum before it applies to a channel, or ""."""
        if name not in self.looser or name in self.disputed:
            return ""
        own, limits = self._own_limits(name), self._limits[name]
        tighter = (key for key in REMOVING_LIMITS if getattr(own, key) != getattr(limits, key))
        return next(tighter, "remove_acked").removesuffix("_ns")

    def _own_limits(self, name: str) -> EffectiveLimits:
        return EffectiveLimits(0, 0, 0, 0, 0) if self.is_outbox(name) else applicable_limits(self.rules, name)

    def limits_of(self, name: str) -> EffectiveLimits:
        """Return the effective limits of a known channel, even while it is being created or deleted (B333)."""
        return self._limits[name]

    def expiry_limits_of(self, name: str) -> EffectiveLimits:
        """Return a channel's limits, with `max_age` or `max_inactivity` disabled if an extension needs its data."""
        limits = self._limits[name]
        if name in self.unexpiring:
            return replace(limits, max_age_ns=0, max_inactivity_ns=0)
        return replace(limits, max_inactivity_ns=0) if name in self.feeds else limits

    def stored_limits(self, name: str) -> Limits:
        """Return a channel's configured limits in the form that is replicated through the Raft log.

        The state machine enforces them, and the next leader compares them with its own configuration. It must remove
        nothing from a channel that refuses publishes instead, even if a reload has lowered the limits.
        """
        limits = self._limits[name]
        return Limits(
            max_msgs=0 if limits.refuse_when_full else limits.max_msgs,
            max_bytes=0 if limits.refuse_when_full else limits.max_bytes,
            message_overhead=self.message_overhead,
            by_leader=LeaderLimits(limits.max_subs, limits.max_age_ns, limits.max_inactivity_ns),
        )

    def configure(self, rules: LimitRules, max_channels: int) -> None:
        """Use reloaded limits from now on. `adopt_limits` applies them to the existing channels."""
        self.rules = rules
        self.max_channels = max_channels
        self.awaits_reload = False

    def adopt_limits(self) -> Iterator[None]:
        """Replicate the new limits of the channels that a reload has affected, one channel per step (O507, O508)."""
        for name, channel in tuple(self.by_name.items()):
            if self.by_name.get(name) is channel:
                self._adopt(channel)
            yield

    def _adopt(self, channel: LiveChannel) -> None:
        before = self.stored_limits(channel.name)  # the limits after all proposed entries are applied
        settings, record = self._limits[channel.name], self.state.channels_by_id.get(channel.channel_id)
        self._configure(channel)
        limits = self.stored_limits(channel.name)
        if record is not None:
            self.changed_settings.compare(record, settings, self._limits[channel.name])
        if limits != before:
            note = "" if record is None else removal_notes.of_limits(record, limits)
            self.batches.add_sequentially(self._limit_operations(channel, limits), lambda _: None, note)
        self.record_settings(channel)

    def _limit_operations(self, channel: LiveChannel, limits: Limits) -> Iterator[SetLimits | MessageLoad]:
        """Yield operations that change `channel` to `limits` gradually, so that none removes too many messages at once.

        Nothing more is yielded if the configured limits change again meanwhile.
        """
        record = self.state.channels_by_id.get(channel.channel_id)
        for step in [limits] if record is None else removal_steps.steps(record, limits):
            operation = SetLimits(channel.channel_id, step)
            yield from loads_for(self.store, operation)
            if self.by_name.get(channel.name) is not channel or self.stored_limits(channel.name) != limits:
                return
            yield operation
            self.note_removed(channel.channel_id)

    def record_settings(self, live: LiveChannel, earlier: Result = None) -> None:
        """Propose the channel's work queue settings for the next leader, until the log has the current ones."""
        if self.get(live.name) is not live or isinstance(earlier, Refusal):
            return
        self.before_recording(live)
        channel = self.state.channels_by_id.get(live.channel_id)
        value = protection.encode(self._limits[live.name], self.inherited.get(live.name))
        if value == (b"" if channel is None else channel.extension_state.get(protection.SETTINGS_KEY, b"")):
            return
        if self.batches.feature_level.claim(SetExtensionState.level):
            operation = SetExtensionState(live.channel_id, protection.SETTINGS_KEY, value)
            self.batches.add(operation, partial(self.record_settings, live))
            return
        if not self._unrecorded:
            self.batches.shell.call_later(RECORD_RETRY_S, self._retry_recording)
        self._unrecorded.add(live.name)

    def _retry_recording(self) -> None:
        names = sorted(self._unrecorded)
        self._unrecorded.clear()
        self.batches.shell.schedule_in_slices(self._record_each(names))

    def _record_each(self, names: Sequence[str]) -> Iterator[None]:
        for name in names:
            if name in self.by_name:
                self.record_settings(self.by_name[name])
            yield

    def note_removed(self, channel_id: int) -> None:
        """Report the messages that limits have removed as lost if they are dead letters. A durable reports its own."""
        channel = self.state.channels_by_id.get(channel_id)
        if channel is None:
            return
        live = self.get(channel.name)
        if live is not None and live.kept_from < channel.first_seq:
            count = live.keep_from(channel.first_seq)
            if self.rules.receives_dead_letters(live.name) and not any(
                one.durable_name for one in self.state.consumers_of(channel)
            ):
                self.refusal_log.dead_letters_lost(live.name, count)

    def find_or_create(self, name: str) -> LiveChannel:
        """Return the channel for a publish or subscribe, and create it if it does not exist (B64, B93).

        Raises:
            RequestError: the channel is being deleted (B339), its name differs from another only in case (B63), or
                there are too many channels (B331).

        """
        channel = self.by_name.get(name)
        if channel is not None:
            if name in self.frozen:
                raise RequestError(responses.CHANNEL_IS_BEING_DELETED, field="channel", value=name)
            return channel
        channel = self._create(name, 0)
        self.batches.create_channel(CreateChannel(channel.channel_id, name, self.stored_limits(name)))
        self.bridge.creating(name, channel.channel_id)
        self.record_settings(channel)
        return channel

    def creation_refusal(self, name: str) -> str:
        """Return the error with which the creation of a channel would be refused, or ""."""
        existing = self.by_folded_name.get(name.lower())
        if existing is not None:
            return responses.case_conflict(name, existing)
        return responses.TOO_MANY_CHANNELS if 0 < self.max_channels <= len(self.by_name) else ""

    def _create(self, name: str, last_seq: int) -> LiveChannel:
        refusal = self.creation_refusal(name)
        if refusal:
            raise self._refused(name, refusal)
        channel = LiveChannel(name, self._next_id, last_seq)
        self._next_id += 1
        if not self.may_tighten() and not self._own_limits(name).refuse_when_full:
            self.looser[name] = protection.DEFAULT_LIMITS
        self._remember(channel)
        return channel

    def receive(self, name: str, first_seq: int, origin: str, epoch: int) -> int:
        """Create an empty channel to receive a channel move from the cluster group `origin`, and return its ID.

        The channel is frozen until `open` is called. Raises RequestError if it cannot be created.
        """
        channel = self._create(name, first_seq - 1)
        self.frozen.add(name)
        limits = self.stored_limits(name)
        self.batches.create_channel(ReceiveChannel(channel.channel_id, name, limits, first_seq, origin, epoch))
        return channel.channel_id

    def open(self, name: str) -> LiveChannel:
        """Allow clients to use a frozen channel, and return it."""
        self.frozen.discard(name)
        live = self.by_name[name]
        channel = self.state.channels[name]
        live.keep_from(channel.first_seq)
        self._inherit(channel)
        self._adopt(live)
        return live

    def close(self, name: str) -> None:
        """Freeze the channel: refuse its requests until its deletion is applied or refused (B339)."""
        self.frozen.add(name)
        self.parser.channel_changed(name)

    def delete(
        self, name: str, done: Callable[[Result], None], cause: removal_notes.Cause = "", *, cost: int = 1
    ) -> None:
        """Propose deleting a channel whose subscriptions are all offline (B336), and call `done` with the result.

        Every node logs the deletion with its `cause`. The server's own channels are deleted without one.
        """
        channel = self.by_name[name]
        logger.debug('Channel "%s" is being deleted', name)
        self.close(name)
        record = self.state.channels_by_id[channel.channel_id]
        keys = [*record.subscription_ids, *record.group_ids]

        def applied(result: Result) -> None:
            self._deleted(channel, keys, result)
            done(result)

        self.bridge.deleting(record, channel.seq)
        note = removal_notes.of_deletion(record, channel.seq, cause) if cause else ""
        self.batches.add(DeleteChannel(channel.channel_id), applied, cost=cost, note=note)

    def _remember(self, channel: LiveChannel) -> None:
        self.by_name[channel.name] = channel
        self.by_folded_name[channel.name.lower()] = channel.name
        self._configure(channel)

    def _configure(self, channel: LiveChannel) -> None:
        limits = self._choose_limits(channel.name)
        self._limits[channel.name] = limits
        channel.room = 0 if limits.refuse_when_full else -1
        channel.has_refused &= limits.refuse_when_full

    def _choose_limits(self, name: str) -> EffectiveLimits:
        """Return this node's limits, combined with the inherited ones unless those can be dropped now (B478)."""
        own = self._own_limits(name)
        if name in self.disputed:
            unlimited = protection.without_removing_limits(own)
            if unlimited != own and (self.awaits_reload or self.is_disputed()):
                return unlimited
            self.disputed.remove(name)
        if name in self.looser:
            loosened = protection.no_tighter_than(own, self.looser[name])
            if loosened != own and self._lacks_quorum():
                return loosened
            del self.looser[name]
        return self._choose_settings(name, own) if name in self.inherited else own

    def _lacks_quorum(self) -> bool:
        must_wait = self.awaits_reload or not self.may_tighten()
        self.awaits_quorum |= must_wait
        return must_wait

    def _choose_settings(self, name: str, own: EffectiveLimits) -> EffectiveLimits:
        combined = protection.combine(own, self.inherited[name])
        # A cluster group cannot list a channel before it has moved there, so its agreement says nothing about it.
        if self.group and not self.rules.has_entry_for(name) and not protection.keeps_every_job(own, combined):
            return combined
        if combined != own and not (self.is_ft or self._lacks_quorum()):
            combined = protection.without_history(own, combined)
        if combined != own and (self.awaits_reload or not self.is_confirmed()):
            self.awaits_confirmation = True
            return combined
        del self.inherited[name]
        return own

    def _forget(self, name: str) -> None:
        for known, key in ((self.by_name, name), (self.by_folded_name, name.lower()), (self._limits, name)):
            known.pop(key, None)
        self.inherited.pop(name, None)
        self.looser.pop(name, None)
        self.disputed.discard(name)
        self.parser.channel_changed(name)

    def created(self, creations: list[Creation], results: list[Result]) -> None:
        names: list[str] = []
        for operation, result in zip(creations, results, strict=True):
            if isinstance(result, Refusal):
                self.refusal_log.channel(operation.name, result.text)
                self.frozen.discard(operation.name)
                self._forget(operation.name)
            elif not isinstance(operation, ReceiveChannel):
                names.append(operation.name)
        if names:
            logger.info(RepeatedLine('Channel "%s" has been created', names))

    def _refused(self, name: str, text: str) -> RequestError:
        self.refusal_log.channel(name, text)
        return RequestError(text, field="channel", value=name)

    def _deleted(self, channel: LiveChannel, keys: list[int], result: Result) -> None:
        """Forget a channel and its subscriptions' redelivery counts (by `keys`), unless its deletion was refused."""
        name = channel.name
        self.frozen.discard(name)
        if isinstance(result, Refusal):
            if result.text not in responses.LOST:
                logger.error('Error deleting channel "%s": %s', name, result.text)
            return
        self._forget(name)
        self.changed_settings.forget(channel.channel_id)
        for key in keys:
            self.offline_counts.pop(key, None)
        logger.info('Channel "%s" has been deleted', name)
