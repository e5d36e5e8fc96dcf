"""Decides which limits apply to each channel, and thereby when a configuration may delete messages. Pure.

Only the leader's configuration takes effect, but a node with an outdated one can win an election. A leader therefore
applies higher limits at once, and keeps a channel's earlier limits in place of lower ones until it has evidence that
the operator wants them (O984, B478). `Agreement` supplies the evidence, and `TRANSITIONS` lists what it changes.

For example, a lowered `max_msgs` takes effect at once if the leader is reloaded with it while the channel has the
leader's own limits. If a node becomes the leader with it, or the channel still keeps earlier limits, it takes effect:

- on a standalone server, at once;
- for a plain channel in a cluster, when the leader either was reloaded in its term or finds that a quorum has all of
  its limits. An FT server does not wait. A channel that had no limits at all first waits for any dispute to end;
- for a recorded work queue, when the leader's configuration is confirmed. If that configuration has
  `refuse_when_full`, the evidence for a plain channel is enough in a cluster, because no unfinished job is deleted.

There are two exceptions for work queues. In a cluster group whose limits have no entry for the queue, no evidence is
enough for settings that could lose or reorder an unfinished job. And if the higher limits of two limited configurations
would leave a queue unlimited, it keeps a size limit and refuses publishes while it waits (`protection.combine`).

No evidence counts while the configuration has a mistyped limit, which may be meant to override the lower one (O681).

Nor does any evidence let a limit remove a work queue's unfinished jobs. The queue keeps its earlier settings until the
jobs fit into the new ones, however these have arrived: by a start, an election, a reload or a channel move (O1550).

Once the limit is in effect, `LimitReplication` proposes it, and every node deletes the oldest messages above it when it
applies that entry. A channel with `refuse_when_full` loses only finished jobs, and otherwise refuses publishes.
"""

from collections.abc import Callable, Iterator, KeysView, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum, auto
from itertools import islice
from typing import Final, NamedTuple, Protocol

from server.broker.limits import protection
from server.config.models.channel_limits import EffectiveLimits, LimitRules
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX, OUTBOX_PREFIX
from server.runtime.time_slices import clear_in_steps
from store.entries.operations import LeaderLimits, Limits
from store.machine.state import Channel

RECOUNTED_MAX: Final = 100
"""The most endangered work queues whose jobs one `take_review_request` counts again."""


class JobLoss(NamedTuple):
    """A work queue has `jobs` unfinished jobs, of which a new value of `setting` would remove some or all."""

    channel: str
    setting: str
    jobs: int


def way_out_of_loss(setting: str) -> str:
    """Return how to apply a `setting` that a `JobLoss` names without discarding the other services' jobs."""
    if setting == "keep_for":
        return "start the missing service, give up its jobs by listing only the others before you remove keep_for"
    if setting == "max_bytes":
        return "let the workers finish (the history of min_age must fit too, so lower that first)"
    return "let the workers finish"


class LimitState(StrEnum):
    """Says whose limits apply to a channel."""

    OWN = auto()
    """This node's configuration applies unchanged. Every channel begins in this state."""
    DISPUTED = auto()
    """The channel may be a work queue whose leader could not record that, so `REMOVING_LIMITS` do not apply.

    This node's `remove_acked` waits for a quorum, as in `AWAITING_QUORUM`, but not for the end of the dispute.
    """
    AWAITING_QUORUM = auto()
    """Each limit of a plain channel is the higher of this node's and the earlier one, and `remove_acked` waits."""
    AWAITING_CONFIRMATION = auto()
    """A work queue keeps every job that either this node's settings or the recorded ones keep."""


class LimitEvent(StrEnum):
    """What begins or ends the protection of a channel's earlier limits."""

    FOUND_PLAIN = auto()
    """A new leader has found a channel with limits, and without the record of a work queue."""
    FOUND_UNLIMITED = auto()
    """A new leader has found a channel with neither limits nor such a record."""
    FOUND_QUEUE = auto()
    """A new leader has found the record of a work queue, a channel move has brought one, or a queue's
    unfinished jobs do not fit into reloaded limits."""
    CREATED_WITHOUT_QUORUM = auto()
    """A leader that may not tighten limits has created the channel. The defaults count as its earlier limits."""
    NOTHING_TO_PROTECT = auto()
    """This node's configuration keeps everything that the current state keeps."""
    DISPUTE_ENDED = auto()
    """`Agreement.is_disputed` is false."""
    QUORUM_REACHED = auto()
    """`Agreement.may_tighten` is true."""
    CONFIRMED = auto()
    """`Agreement.is_confirmed` is true, and the queue's unfinished jobs fit into this node's limits."""


TRANSITIONS: Final[Mapping[LimitState, Mapping[LimitEvent, LimitState]]] = {
    LimitState.OWN: {
        LimitEvent.FOUND_UNLIMITED: LimitState.DISPUTED,
        LimitEvent.FOUND_PLAIN: LimitState.AWAITING_QUORUM,
        LimitEvent.CREATED_WITHOUT_QUORUM: LimitState.AWAITING_QUORUM,
        LimitEvent.FOUND_QUEUE: LimitState.AWAITING_CONFIRMATION,
    },
    LimitState.DISPUTED: {
        LimitEvent.DISPUTE_ENDED: LimitState.AWAITING_QUORUM,
        LimitEvent.NOTHING_TO_PROTECT: LimitState.AWAITING_QUORUM,
        LimitEvent.FOUND_QUEUE: LimitState.AWAITING_CONFIRMATION,
    },
    LimitState.AWAITING_QUORUM: {
        LimitEvent.QUORUM_REACHED: LimitState.OWN,
        LimitEvent.NOTHING_TO_PROTECT: LimitState.OWN,
        LimitEvent.FOUND_QUEUE: LimitState.AWAITING_CONFIRMATION,
    },
    LimitState.AWAITING_CONFIRMATION: {
        LimitEvent.CONFIRMED: LimitState.OWN,
        LimitEvent.NOTHING_TO_PROTECT: LimitState.OWN,
        LimitEvent.FOUND_QUEUE: LimitState.AWAITING_CONFIRMATION,
    },
}
"""The next state of a channel, by its state and an event. No other pair occurs."""


class Agreement(Protocol):
    """Tells whether the other nodes share this node's limits, without any I/O. `LimitAgreement` implements it."""

    def is_disputed(self) -> bool:
        """Return whether a running member has other limits that may include a work queue, or no quorum is reachable."""

    def may_tighten(self) -> bool:
        """Return whether a quorum has these limits, the leader was reloaded in its term, or there is no cluster."""

    def is_confirmed(self) -> bool:
        """Return whether all members have these limits.

        After a reload in the leader's term, the running members suffice if they are a quorum. A standalone server is
        always confirmed, and an FT server once it has been reloaded while active.
        """

    def has_mistyped_limit(self) -> bool:
        """Return whether this node's configuration has an unknown key that resembles a limit."""


@dataclass(slots=True)
class _Override:
    """The state of a channel that keeps more than this node's configuration asks for."""

    state: LimitState
    earlier: Limits | EffectiveLimits
    """The recorded `EffectiveLimits` of a work queue in `AWAITING_CONFIRMATION`, and otherwise the stored `Limits`."""


def applicable_limits(rules: LimitRules, name: str) -> EffectiveLimits:
    """Return a channel's configured limits, without those that never apply to it."""
    limits = rules.limits_of(name)
    if name.startswith(INTERNAL_CHANNEL_PREFIX):
        return replace(limits, remove_acked=False, refuse_when_full=False)
    if limits.refuse_when_full:
        # The configuration is checked for this contradiction, but overlapping wildcards can still produce it (B474).
        return replace(limits, max_age_ns=0, max_inactivity_ns=0)
    return limits


class LimitsInEffect:
    """The limits of every channel during one leadership. A channel's limits change only in `review`."""

    def __init__(
        self,
        rules: LimitRules,
        agreement: Agreement,
        find_loss: Callable[[str, EffectiveLimits, EffectiveLimits], JobLoss | None],
        *,
        message_overhead: int,
        is_ft: bool,
        is_cluster_group: bool,
    ) -> None:
        self.rules = rules
        self.message_overhead = message_overhead
        """The bytes that count towards max_bytes for each message, in addition to its encoded size (O511)."""
        self.endangered: dict[str, JobLoss] = {}
        """The work queues whose jobs do not fit into this node's limits. Invariant: each is `AWAITING_CONFIRMATION`."""
        self._agreement = agreement
        self._find_loss = find_loss
        """`JobLosses.find`, which takes a channel's name, its current settings and the wanted ones."""
        self._is_ft = is_ft
        self._is_cluster_group = is_cluster_group
        self._limits: dict[str, EffectiveLimits] = {}
        """The result of each channel's last review. Invariant: it has the same names as `Channels.by_name`."""
        self._overrides: dict[str, _Override] = {}
        """The channels whose state is not `OWN`.

        Invariant: each has limits in `_limits`. Unless it is a work queue, none is lower than the earlier one.
        """
        self._disputed: set[str] = set()
        """An index that saves `take_review_request` a search. Invariant: it names the channels in `DISPUTED`."""
        self._awaited: set[LimitEvent] = set()
        """Holds `QUORUM_REACHED` or `CONFIRMED` if a review has lacked that evidence since the last review request."""
        self._are_rules_outdated = False
        """Whether a reload is about to replace `rules`. The agreement already refers to the new ones, so it is void."""

    # ---- queries

    def of(self, name: str) -> EffectiveLimits:
        """Return the limits of a known channel, even while it is being created or deleted (B333)."""
        return self._limits[name]

    def for_name(self, name: str) -> EffectiveLimits:
        """Return the limits that a channel with this name has, or is configured to get."""
        return self._limits[name] if name in self._overrides else self._own_limits(name)

    def for_log(self, name: str) -> Limits:
        """Return a channel's limits in the form that is replicated through the Raft log.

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

    def queue_record(self, name: str) -> bytes:
        """Return the record of a work queue's settings for the next leader. It is empty for a plain channel."""
        override = self._overrides.get(name)
        if override is not None and isinstance(override.earlier, EffectiveLimits):
            return protection.encode(self._limits[name], override.earlier)
        return protection.encode(self._limits[name])

    def state_of(self, name: str) -> LimitState:
        override = self._overrides.get(name)
        return LimitState.OWN if override is None else override.state

    @property
    def overridden(self) -> KeysView[str]:
        """The names of the channels that keep more messages than this node's configuration asks for."""
        return self._overrides.keys()

    def waiting_limit(self, name: str) -> str:
        """Return the name of a setting of this node that waits for a quorum before it applies to a channel, or ""."""
        if self.state_of(name) is not LimitState.AWAITING_QUORUM:
            return ""
        own = self._own_limits(name)
        for key in protection.REMOVING_LIMITS:
            if getattr(own, key) != getattr(self._limits[name], key):
                return key.removesuffix("_ns")
        return "remove_acked"

    def _own_limits(self, name: str) -> EffectiveLimits:
        if self._is_cluster_group and name.startswith(OUTBOX_PREFIX):
            return EffectiveLimits(0, 0, 0, 0, 0)  # an outbox keeps its messages until another cluster group has them
        return applicable_limits(self.rules, name)

    # ---- what happens to channels, each of which must then be reviewed

    def found(self, channel: Channel) -> None:
        """Protect a channel that a new leader has found in the store."""
        settings = protection.earlier_settings(channel)
        if settings is not None:
            self._fire(channel.name, LimitEvent.FOUND_QUEUE, settings)
        elif protection.is_unrecorded_and_unlimited(channel):
            self._fire(channel.name, LimitEvent.FOUND_UNLIMITED, channel.limits)
        else:
            self._fire(channel.name, LimitEvent.FOUND_PLAIN, channel.limits)

    def created(self, name: str) -> None:
        """Protect a new channel from limits below the defaults, unless this leader may tighten limits.

        A channel with `refuse_when_full` keeps its own limits.
        """
        self.forget(name)  # after the end of the leadership, the registry is emptied before this object
        if not self._agreement.may_tighten() and not self._own_limits(name).refuse_when_full:
            self._fire(name, LimitEvent.CREATED_WITHOUT_QUORUM, protection.DEFAULT_LIMITS)

    def moved_here(self, channel: Channel) -> None:
        """Protect a work queue whose record has arrived at the end of a channel move."""
        settings = protection.earlier_settings(channel)
        if settings is not None:
            self._fire(channel.name, LimitEvent.FOUND_QUEUE, settings)

    def _fire(self, name: str, event: LimitEvent, earlier: Limits | EffectiveLimits) -> None:
        """Move a channel to the state that `TRANSITIONS` gives for `event`. `earlier` holds the limits to protect."""
        state = TRANSITIONS[self.state_of(name)][event]
        if state is LimitState.OWN:
            del self._overrides[name]
        else:
            self._overrides[name] = _Override(state, earlier)

        if state is LimitState.DISPUTED:
            self._disputed.add(name)
        else:
            self._disputed.discard(name)

    # ---- what happens to the configuration

    def expect_reload(self) -> None:
        """Accept no evidence until `reload`, which a new leader defers until its first entries are applied."""
        self._are_rules_outdated = True

    def reload(self, rules: LimitRules) -> None:
        """Use new rules from now on. Each existing channel keeps its limits until it is reviewed."""
        self.rules = rules
        self._are_rules_outdated = False

    def take_review_request(self) -> bool:
        """Return whether evidence has arrived for which some channel waits. The caller must then review them all."""
        has_dispute_ended = bool(self._disputed) and not self._agreement.is_disputed()
        has_quorum = LimitEvent.QUORUM_REACHED in self._awaited and self._may_tighten()
        if has_dispute_ended or has_quorum or self._has_awaited_confirmation() or self._has_backlog_shrunk():
            self._awaited.clear()
            return True
        return False

    def _has_backlog_shrunk(self) -> bool:
        """Count the jobs of the next endangered queues again, and return whether those of any fit now."""
        names = list(islice(self.endangered, RECOUNTED_MAX))
        for name in names:
            self._note_loss(name, self._own_limits(name), self._limits[name])
        return any(name not in self.endangered for name in names)

    def _note_loss(self, name: str, own: EffectiveLimits, current: EffectiveLimits) -> None:
        """Put a queue at the end of `endangered` if `own` would remove jobs that `current` keeps, or else remove it."""
        self.endangered.pop(name, None)
        if loss := self._find_loss(name, current, own):
            self.endangered[name] = loss

    def _has_awaited_confirmation(self) -> bool:
        return LimitEvent.CONFIRMED in self._awaited and self._is_confirmed()

    def _may_tighten(self) -> bool:
        return not self._agreement.has_mistyped_limit() and self._agreement.may_tighten()

    def _is_confirmed(self) -> bool:
        return not self._agreement.has_mistyped_limit() and self._agreement.is_confirmed()

    # ---- reviews

    def review(self, name: str) -> EffectiveLimits:
        """Advance a channel's state as far as the evidence allows, and return the limits that apply from now on."""
        limits = own = self._own_limits(name)
        current = self._limits.get(name, own)
        is_protected = self.state_of(name) is LimitState.AWAITING_CONFIRMATION
        if current != own and not is_protected and self._find_loss(name, current, own):
            self._fire(name, LimitEvent.FOUND_QUEUE, current)

        while (override := self._overrides.get(name)) is not None:
            outcome = self._examine(name, own, override)
            if isinstance(outcome, EffectiveLimits):
                limits = outcome
                break
            self._fire(name, outcome, override.earlier)

        self._limits[name] = limits
        return limits

    def _examine(self, name: str, own: EffectiveLimits, override: _Override) -> LimitEvent | EffectiveLimits:
        """Return the event that ends a channel's state, or else the limits that the channel has in that state."""
        if override.state is LimitState.DISPUTED:
            return self._examine_disputed(own)
        if isinstance(override.earlier, Limits):
            return self._examine_plain(own, override.earlier)
        return self._examine_queue(name, own, override.earlier)

    def _examine_disputed(self, own: EffectiveLimits) -> LimitEvent | EffectiveLimits:
        unlimited = protection.without_removing_limits(own)
        if unlimited == own:
            return LimitEvent.NOTHING_TO_PROTECT
        if not self._are_rules_outdated and not self._agreement.is_disputed():
            return LimitEvent.DISPUTE_ENDED

        # The channel may just as well be a plain one, whose acknowledged messages only a quorum may give up (O984).
        if own.remove_acked and not self._has_quorum():
            self._awaited.add(LimitEvent.QUORUM_REACHED)
            return replace(unlimited, min_age_ns=protection.KEEP_HISTORY_NS)
        return unlimited

    def _examine_plain(self, own: EffectiveLimits, earlier: Limits) -> LimitEvent | EffectiveLimits:
        loosened = protection.no_tighter_than(own, earlier)
        if loosened == own:
            return LimitEvent.NOTHING_TO_PROTECT
        if self._has_quorum():
            return LimitEvent.QUORUM_REACHED
        self._awaited.add(LimitEvent.QUORUM_REACHED)
        return loosened

    def _examine_queue(self, name: str, own: EffectiveLimits, earlier: EffectiveLimits) -> LimitEvent | EffectiveLimits:
        combined = protection.combine(own, earlier)
        self._limits.setdefault(name, combined)  # a mirror reads them when it is asked which jobs it holds
        self._note_loss(name, own, combined)

        # A cluster group cannot list a channel before it has moved there, so its agreement says nothing about it.
        is_unlisted = self._is_cluster_group and not self.rules.has_entry_for(name)
        if is_unlisted and not protection.keeps_every_job(own, combined):
            return combined

        # A quorum is enough to give up finished jobs. An FT server has no quorum, so it keeps them until a reload.
        if combined != own and not self._is_ft:
            if self._has_quorum():
                combined = protection.without_history(own, combined)
            else:
                self._awaited.add(LimitEvent.QUORUM_REACHED)

        if combined == own:
            return LimitEvent.NOTHING_TO_PROTECT
        if name in self.endangered:
            return combined
        if not self._are_rules_outdated and self._is_confirmed():
            return LimitEvent.CONFIRMED
        self._awaited.add(LimitEvent.CONFIRMED)
        return combined

    def _has_quorum(self) -> bool:
        return not self._are_rules_outdated and self._may_tighten()

    # ---- forgetting

    def forget(self, name: str) -> None:
        self._limits.pop(name, None)
        self._overrides.pop(name, None)
        self.endangered.pop(name, None)
        self._disputed.discard(name)

    def clear_in_steps(self) -> Iterator[None]:
        self._disputed.clear()
        self.endangered.clear()
        yield from clear_in_steps(self._overrides)
        yield from clear_in_steps(self._limits)
