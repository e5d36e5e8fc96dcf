"""Computes the effective limits of a channel from the per-channel entries and the global limits. Pure.

An *entry* is an item of `store_limits.channels`, named by a channel or a wildcard pattern (B332, B333, O505, O506).
Entries are ordered from wide to narrow by comparing their tokens from the left: `>` is widest, then `*`, then a
literal. Each limit comes from the narrowest applicable entry that sets it, or else from the global limits.

The applicable entries are those that match the channel, plus the entries that they inherit from. An entry inherits from
each wider entry that matches its name, with the wildcards in that name treated as ordinary tokens. For example, `foo.>`
passes the limits of `*.*` on to `foo.a.b`.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from pydantic import field_validator

from server.errors import OptionError
from server.protocol import names
from server.protocol.sublist import SINGLE_WILDCARD, TAIL_WILDCARD

from .checks import Frozen, is_utf8
from .units import format_duration, quote

PATTERN_ALLOWED: Final = (
    "1 to 255 bytes without spaces, slashes or empty tokens between dots; "
    "wildcards only as whole tokens, and > only as the last token"
)
"""The rules that `is_pattern` enforces, worded for error messages (O176, O471, B61, B62)."""

CHANNEL_MARK: Final = "{channel}"
"""The placeholder in a `dead_letters` value that is replaced with the name of the source channel."""

_WIDTHS: Final = {TAIL_WILDCARD: 0, SINGLE_WILDCARD: 1}
_LITERAL_WIDTH: Final = 2


class ChannelLimits(Frozen):
    """The limits set by one entry of `store_limits.channels`.

    None means inherited, and 0 means unlimited regardless of wider entries (O177). Negative values also mean unlimited,
    because configurations for the original Go server use -1 (B336).
    """

    max_subs: int | None = None
    max_msgs: int | None = None
    max_bytes: int | None = None
    max_age_ns: int | None = None
    max_inactivity_ns: int | None = None
    max_deliveries: int | None = None
    dead_letters: str | None = None
    redelivery_backoff_ns: tuple[int, ...] | None = None

    @field_validator("*", mode="after")
    @classmethod
    def _unlimited(cls, value: object) -> object:
        return max(value, 0) if isinstance(value, int) else value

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
    """Name of the dead-letter channel, which may contain `CHANNEL_MARK`. If empty, dead letters are dropped."""
    redelivery_backoff_ns: tuple[int, ...] = ()
    """Ack wait times from the second redelivery on, in nanoseconds.

    The last value repeats. If empty, the subscription's `AckWait` is used.
    """

    def dead_letter_channel(self, channel_name: str) -> str:
        """Return the dead-letter channel of `channel_name`, or an empty string if dead letters are dropped."""
        return self.dead_letters.replace(CHANNEL_MARK, channel_name)


def check_dead_letters(value: str) -> str:
    """Return `value` if it is a valid `dead_letters` setting, and otherwise raise OptionError.

    It must expand to a valid channel name, and must not consist of `CHANNEL_MARK` alone.
    """
    example = value.replace(CHANNEL_MARK, "x")
    if value == CHANNEL_MARK or not names.is_channel(example) or {"{", "}"} & set(example):  # misspelled placeholder
        raise OptionError(
            f"invalid dead-letter channel {quote(value)}: expected the name of another channel, "
            f'in which {CHANNEL_MARK} may stand for the source channel, such as "dead.{CHANNEL_MARK}"',
            option="dead_letters",
        )
    return value


def check_backoff(value: tuple[int, ...]) -> tuple[int, ...]:
    """Return `value` if all of its durations are positive, and otherwise raise OptionError."""
    for one in value:
        if one <= 0:
            raise OptionError(
                f"redelivery backoff must be positive, got {format_duration(one)}", option="redelivery_backoff"
            )
    return value


class LimitRules:
    """Looks up the effective limits of a channel, given the global limits and the per-channel entries."""

    def __init__(self, everywhere: EffectiveLimits, entries: Mapping[str, ChannelLimits]) -> None:
        self.global_limits = everywhere
        """The global limits, which apply to channels that match no entry."""
        self._literals = {name: limits for name, limits in entries.items() if is_literal(name)}
        wild = sorted((name.split(".") for name in entries if not is_literal(name)), key=_rank)
        self._wild = [entries[".".join(tokens)] for tokens in wild]  # from wide to narrow
        self._indexes = {".".join(tokens): index for index, tokens in enumerate(wild)}
        self._tree = _PatternTree()
        for index, tokens in enumerate(wild):
            self._tree.add(tokens, index)
        self._wider = [{one for one in self._tree.matching(tokens) if one < index} for index, tokens in enumerate(wild)]

    def limits_of(self, channel_name: str) -> EffectiveLimits:
        """Return the effective limits of a channel.

        The cost grows with the number of matching entries, not of all entries. Callers should still cache the result
        per channel.
        """
        return self._inherited(channel_name, set(self._tree.matching(channel_name.split("."))))

    def limits_of_entry(self, name: str) -> EffectiveLimits:
        """Return the limits of the configured channel or pattern `name`, including inherited values (O323).

        Raises KeyError if there is no such entry.
        """
        if name in self._literals:
            return self.limits_of(name)
        index = self._indexes[name]
        return self._inherited(name, self._wider[index] | {index})

    def inherited_by_entry(self, name: str) -> tuple[int, EffectiveLimits]:
        """Return how many wider patterns the channel or pattern `name` inherits from, and the inherited limits (O213).

        Raises KeyError for a pattern that is not an entry.
        """
        if name in self._literals:
            applicable = self._applicable(set(self._tree.matching(name.split("."))))
        else:
            applicable = self._applicable(self._wider[self._indexes[name]])
        return len(applicable), self._narrowed_by(applicable)

    def entries(self) -> list[str]:
        """Return the channel names and patterns that have their own limits, from the most general to the most specific.

        Tokens are compared from the left: `>` sorts first, then `*`, then literals in alphabetical order.
        """
        return sorted([*self._indexes, *self._literals], key=lambda name: _rank(name.split(".")))

    def _inherited(self, name: str, matching: set[int]) -> EffectiveLimits:
        """Return the limits of the channel or pattern `name`, given the indexes of the patterns that match it."""
        limits = self._narrowed_by(self._applicable(matching))
        return _narrowed(limits, self._literals[name]) if name in self._literals else limits

    def _applicable(self, matching: set[int]) -> set[int]:
        """Return the indexes of the patterns whose limits apply: those in `matching`, and those they inherit from."""
        # One level of inheritance is enough: any wider ancestor matches the channel itself or is also a direct parent.
        return matching.union(*[self._wider[index] for index in matching])

    def _narrowed_by(self, indexes: set[int]) -> EffectiveLimits:
        limits = self.global_limits
        for index in sorted(indexes):
            limits = _narrowed(limits, self._wild[index])
        return limits


@dataclass(slots=True)
class _PatternTree:
    """A trie of the wildcard patterns in `store_limits.channels`, keyed by token.

    `entry` is the index of the pattern that ends at this node.
    """

    children: "dict[str, _PatternTree]" = field(default_factory=dict)
    entry: int | None = None

    def add(self, tokens: Sequence[str], entry: int) -> None:
        node = self
        for token in tokens:
            node = node.children.setdefault(token, _PatternTree())
        node.entry = entry

    def matching(self, tokens: Sequence[str], start: int = 0) -> Iterator[int]:
        """Yield the indexes of the patterns in this subtree that match `tokens[start:]`, possibly more than once.

        Wildcards in `tokens` are treated as ordinary tokens.
        """
        if start == len(tokens):
            if self.entry is not None:
                yield self.entry
            return
        rest = self.children.get(TAIL_WILDCARD)
        if rest is not None and rest.entry is not None:
            yield rest.entry
        for token in (SINGLE_WILDCARD, tokens[start]):
            if token in self.children:
                yield from self.children[token].matching(tokens, start + 1)


def is_pattern(name: str) -> bool:
    """Return whether `name` is a valid channel name (B61, B62) or wildcard pattern (O471).

    Wildcards must be whole tokens, and the name must be valid UTF-8.
    """
    if not is_utf8(name):
        return False
    tokens = name.split(".")
    if TAIL_WILDCARD in tokens[:-1]:
        return False
    return names.is_channel(".".join("x" if token in _WIDTHS else token for token in tokens))


def is_literal(name: str) -> bool:
    """Return whether `name`, a valid channel name or pattern, contains no wildcards."""
    return SINGLE_WILDCARD not in name and TAIL_WILDCARD not in name


def _rank(tokens: Sequence[str]) -> list[tuple[int, str]]:
    """Return the sort key that orders channel names and patterns from the most general to the most specific."""
    return [(_WIDTHS.get(token, _LITERAL_WIDTH), token) for token in tokens]


def _narrowed(wider: EffectiveLimits, entry: ChannelLimits) -> EffectiveLimits:
    """Return the inherited limits `wider`, overridden by each limit that the more specific `entry` sets."""
    return replace(wider, **{name: own for name, own in vars(entry).items() if own is not None})
