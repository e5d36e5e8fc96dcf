"""Computes the effective limits of a channel from the per-channel entries and the global limits. Pure.

An *entry* is an item of `store_limits.channels`, named by a channel or a wildcard pattern (B332, B333, O505, O506).
Entries are ordered from wide to narrow by comparing their tokens from the left: `>` is widest, then `*`, then a
literal. Each limit comes from the narrowest applicable entry that sets it, or else from the global limits.

The applicable entries are those that match the channel, plus the entries that they inherit from. An entry inherits from
each wider entry that matches its name, with the wildcards in that name treated as ordinary tokens. For example, `foo.>`
passes the limits of `*.*` on to `foo.a.b`.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from itertools import zip_longest
from typing import Final

from pydantic import ValidationInfo, field_validator

from server.config.models.checks import Frozen
from server.config.units import format_duration, is_utf8, quote
from server.errors import OptionError
from server.protocol import names
from server.protocol.sublist import SINGLE_WILDCARD, TAIL_WILDCARD, Sublist

PATTERN_ALLOWED: Final = (
    "1 to 255 bytes without spaces, slashes or empty tokens between dots; "
    "wildcards only as whole tokens, and > only as the last token"
)
"""The description of a valid channel name or wildcard pattern, for error messages (O176, O471, B61, B62)."""

CHANNEL_PLACEHOLDER: Final = "{channel}"
"""The placeholder in a `dead_letters` value that stands for the channel that the dead letter comes from."""

_WIDTHS: Final = {TAIL_WILDCARD: 0, SINGLE_WILDCARD: 1}
_LITERAL_WIDTH: Final = 2


class ChannelLimits(Frozen):
    """The limits set by one entry of `store_limits.channels`.

    None means inherited, and 0 means unlimited regardless of wider entries (O177). Negative values also mean unlimited,
    because configurations for the original use -1 (B336). A negative `min_age` has no such meaning, and is rejected.
    """

    max_subs: int | None = None
    max_msgs: int | None = None
    max_bytes: int | None = None
    max_age_ns: int | None = None
    max_inactivity_ns: int | None = None
    max_deliveries: int | None = None
    dead_letters: str | None = None
    redelivery_backoff_ns: tuple[int, ...] | None = None
    remove_acked: bool | None = None
    min_age_ns: int | None = None
    refuse_when_full: bool | None = None
    single_active: bool | None = None
    keep_for: tuple[str, ...] | None = None

    @field_validator("*", mode="after")
    @classmethod
    def _unlimited(cls, value: object, info: ValidationInfo) -> object:
        return max(value, 0) if isinstance(value, int) and info.field_name != "min_age_ns" else value

    @field_validator("dead_letters", mode="after")
    @classmethod
    def _dead_letters(cls, value: str | None) -> str | None:
        return check_dead_letters(value) if value else value

    @field_validator("redelivery_backoff_ns", mode="after")
    @classmethod
    def _backoff(cls, value: tuple[int, ...] | None) -> tuple[int, ...] | None:
        return check_backoff(value) if value else value


@dataclass(frozen=True, slots=True)
class EffectiveLimits:
    """The limits that apply to a channel after inheritance. 0 means unlimited."""

    max_subs: int
    max_msgs: int
    max_bytes: int
    max_age_ns: int
    max_inactivity_ns: int
    max_deliveries: int = 0
    """Number of unacknowledged deliveries after which a message becomes a dead letter."""
    dead_letters: str = ""
    """The dead-letter channel, or "" to drop dead letters. `{channel}` stands for the channel they come from."""
    redelivery_backoff_ns: tuple[int, ...] = ()
    """Ack wait times from the second redelivery on, in nanoseconds.

    The last value repeats. If empty, the subscription's `AckWait` is used.
    """
    remove_acked: bool = False
    """Whether a message is removed once every consumer has acknowledged it and all before it."""
    min_age_ns: int = 0
    """The age below which `remove_acked` keeps a message."""
    refuse_when_full: bool = False
    """Whether `max_msgs` and `max_bytes` refuse publishes, instead of removing unacknowledged messages."""
    single_active: bool = False
    """Whether each queue group delivers to only one of its members."""
    keep_for: tuple[str, ...] = ()
    """The durables for which a work queue keeps all messages, whether or not they exist."""
    keeps_for_all: bool = False
    """Whether durables that `keep_for` omits are services too. Only a combination of settings has this (B478)."""
    stays_work_queue: bool = False
    """Whether this is a combination of settings that has neither `remove_acked` nor `refuse_when_full` (B478)."""

    @property
    def is_work_queue(self) -> bool:
        return self.remove_acked or self.refuse_when_full or self.stays_work_queue

    def may_keep_more(self, other: EffectiveLimits) -> bool:
        """Return whether a channel may keep a message that it would remove or refuse under `other`."""
        pairs = (
            (self.max_msgs, other.max_msgs),
            (self.max_bytes, other.max_bytes),
            (self.max_age_ns, other.max_age_ns),
        )
        is_raised = any(theirs > 0 and not 0 < ours <= theirs for ours, theirs in pairs)
        return is_raised or self.refuse_when_full != other.refuse_when_full

    def dead_letter_channel(self, channel_name: str) -> str:
        """Return the dead-letter channel of `channel_name`, or an empty string if dead letters are dropped."""
        return self.dead_letters.replace(CHANNEL_PLACEHOLDER, channel_name)


def check_dead_letters(value: str) -> str:
    """Return `value` if it is a valid `dead_letters` setting, and otherwise raise OptionError.

    It must expand to a valid channel name, and must not consist of `{channel}` alone.
    """
    example = value.replace(CHANNEL_PLACEHOLDER, "x")
    if note := names.length_note(example):
        raise OptionError(f"invalid dead-letter channel {quote(value)}{note}", option="dead_letters")
    is_misspelled = "{" in example or "}" in example
    if value == CHANNEL_PLACEHOLDER or is_misspelled or not names.is_channel(example):
        raise OptionError(
            f"invalid dead-letter channel {quote(value)}: expected the name of another channel, "
            f'in which {CHANNEL_PLACEHOLDER} may stand for the source channel, such as "dead.{CHANNEL_PLACEHOLDER}"',
            option="dead_letters",
        )
    return value


def check_backoff(value: tuple[int, ...]) -> tuple[int, ...]:
    """Return `value` if all of its durations are positive, and otherwise raise OptionError."""
    for wait_ns in value:
        if wait_ns <= 0:
            raise OptionError(
                f"redelivery backoff must be positive, got {format_duration(wait_ns)}", option="redelivery_backoff"
            )
    return value


class LimitRules:
    """Looks up the effective limits of a channel, given the global limits and the per-channel entries."""

    def __init__(self, everywhere: EffectiveLimits, entries: Mapping[str, ChannelLimits]) -> None:
        self.global_limits = everywhere
        self._entries = dict(entries)
        self._patterns = Sublist(sorted((name for name in entries if not is_literal(name)), key=_rank))
        self._ranks = {pattern: rank for rank, pattern in enumerate(self._patterns.entries)}
        self._parents = {
            pattern: {wider for wider in self._matching(pattern) if self._ranks[wider] < rank}
            for pattern, rank in self._ranks.items()
        }
        """For each wildcard pattern, the wider patterns that it inherits from."""
        self._targets = {entry.dead_letters or "" for entry in entries.values()} | {everywhere.dead_letters}
        escaped = re.escape(CHANNEL_PLACEHOLDER)
        self._target_patterns = [
            re.compile(re.escape(setting).replace(escaped, "(?P<origin>.+)", 1).replace(escaped, "(?P=origin)"))
            for setting in self._targets
            if CHANNEL_PLACEHOLDER in setting
        ]

    def receives_dead_letters(self, name: str) -> bool:
        """Recognise a dead-letter channel by name, because its origin may be deleted or in another cluster group."""
        origins = (match[1] for pattern in self._target_patterns if (match := pattern.fullmatch(name)))
        return name in self._targets or any(self.limits_of(one).dead_letter_channel(one) == name for one in origins)

    def limits_of(self, channel_name: str) -> EffectiveLimits:
        """Return the effective limits of a channel.

        The lookup time grows with the number of matching entries. Callers should cache the result per channel.
        """
        _, limits = self._inherited(self._matching(channel_name))
        is_listed = channel_name in self._entries and is_literal(channel_name)
        return _narrowed(limits, self._entries[channel_name]) if is_listed else limits

    def has_work_queues(self) -> bool:
        entries = self._entries.values()
        return self.global_limits.is_work_queue or any(one.remove_acked or one.refuse_when_full for one in entries)

    def has_entry_for(self, channel_name: str) -> bool:
        return channel_name in self._entries or bool(self._matching(channel_name))

    def limits_of_entry(self, name: str) -> EffectiveLimits:
        """Return the limits of the configured channel or pattern `name`, including inherited values (O323).

        Raises KeyError if there is no such entry.
        """
        _, limits = self.inherited_by_entry(name)
        return _narrowed(limits, self._entries[name])

    def inherited_by_entry(self, name: str) -> tuple[int, EffectiveLimits]:
        """Return how many wider patterns the channel or pattern `name` inherits from, and the inherited limits (O213).

        Raises KeyError for a pattern that is not an entry.
        """
        return self._inherited(self._matching(name) if is_literal(name) else self._parents[name])

    def entries(self) -> list[str]:
        """Return the names of all entries, from wide to narrow. Literal tokens are in alphabetical order."""
        return sorted(self._entries, key=_rank)

    def _matching(self, name: str) -> set[str]:
        """Return the configured patterns that match `name`. A wildcard in `name` is treated as an ordinary token."""
        return set(self._patterns.entries_of(name.replace(TAIL_WILDCARD, SINGLE_WILDCARD)))

    def _inherited(self, patterns: set[str]) -> tuple[int, EffectiveLimits]:
        """Return how many entries apply (`patterns` and those they inherit from), and the limits that result."""
        # One level of inheritance is enough: any wider ancestor matches the channel itself or is also a direct parent.
        applicable = patterns.union(*[self._parents[pattern] for pattern in patterns])
        limits = self.global_limits
        for pattern in sorted(applicable, key=self._ranks.__getitem__):
            limits = _narrowed(limits, self._entries[pattern])
        return len(applicable), limits


def is_pattern(name: str) -> bool:
    """Return whether `name` is a valid channel name (B61, B62) or wildcard pattern (O471)."""
    if not is_utf8(name):
        return False
    tokens = name.split(".")
    if TAIL_WILDCARD in tokens[:-1]:
        return False
    return names.is_channel(".".join("x" if token in _WIDTHS else token for token in tokens))


def is_literal(name: str) -> bool:
    return SINGLE_WILDCARD not in name and TAIL_WILDCARD not in name


def overlap(first: str, second: str) -> str:
    """Return the pattern for the channels that match both patterns, or an empty string if no channel does."""
    left, right = first.split("."), second.split(".")
    tokens: list[str] = []
    for index, (token, other) in enumerate(zip_longest(left, right)):
        if token is None or other is None:
            return ""
        if TAIL_WILDCARD in (token, other):
            return ".".join(tokens + (right if token == TAIL_WILDCARD else left)[index:])
        if token != other and SINGLE_WILDCARD not in (token, other):
            return ""
        tokens.append(other if token == SINGLE_WILDCARD else token)
    return ".".join(tokens)


def _rank(name: str) -> list[tuple[int, str]]:
    """Return the sort key that orders entries from wide to narrow."""
    return [(_WIDTHS.get(token, _LITERAL_WIDTH), token) for token in name.split(".")]


def _narrowed(wider: EffectiveLimits, entry: ChannelLimits) -> EffectiveLimits:
    """Return the inherited limits `wider`, overridden by each limit that the more specific `entry` sets."""
    return replace(wider, **{name: own for name, own in vars(entry).items() if own is not None})
