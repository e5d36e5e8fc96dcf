"""Suggests a correction for an unknown configuration key: a similar name, or the block it belongs in (O681). Pure."""

from dataclasses import dataclass, field
from typing import Final

from server.config.table.file_keys import (
    CHANNEL_KEYS,
    CHANNELS_NAMES,
    LIMITS,
    SECTIONS,
    STREAMING_NAME,
    STREAMING_NAMES,
    TOP_NAMES,
    Section,
    by_name,
)
from server.config.table.spelling import nearest
from server.config.units import quote

Place = tuple[str, ...]
"""The path of a block in a configuration file: the names of the enclosing blocks, outermost first."""

TOP: Final[Place] = ()
STREAMING: Final[Place] = (STREAMING_NAME,)
CHANNELS: Final[Place] = (STREAMING_NAME, LIMITS.names[0], CHANNELS_NAMES[0])
CHANNEL: Final[Place] = (*CHANNELS, "NAME")

_ELSEWHERE_MIN: Final = 0.85
"""Minimum similarity, from 0 to 1, for suggesting a key from another block in place of an unknown key.

It is high because the user would have had to get both the spelling and the block wrong.
"""


@dataclass(frozen=True, slots=True)
class UnknownLimit:
    """An unknown key that may be meant as a limit. Ignoring it could let a lower limit remove messages.

    Two are equal if they have the same name in the same block, on whichever line.
    """

    name: str
    channel: str
    """The entry of `channels` that has the key, or an empty string."""
    place: Place
    is_near_miss: bool = field(compare=False)
    """Whether the key resembles a limit or a block of limits."""
    warning: str = field(compare=False)


def resembles_limit(name: str, place: Place) -> bool:
    """Return whether the unknown key `name` in `place` looks like a misspelled or misplaced part of `store_limits`."""
    if place == STREAMING:
        # Most keys of this block are not limits, so a weak similarity means nothing here.
        similarity, _ = nearest(name, (*LIMITS.names, *_NAMES[place_of(LIMITS)]))
        return similarity >= _ELSEWHERE_MIN
    if place in (place_of(LIMITS), CHANNEL):
        similarity, _ = nearest(name, _NAMES[place])
        return similarity > 0
    return False


def place_of(section: Section) -> Place:
    return (STREAMING_NAME, section.names[0])


def suggestion(name: str, place: Place, *, is_flat: bool) -> str:
    """Return the hint to append to the warning about the unknown key `name`, or an empty string if no key is similar.

    `is_flat` is true if the file has no `streaming` block.
    """
    candidates = [(*nearest(name, names), where) for where, names in _NAMES.items()]
    own = describe_place(place, is_flat=is_flat)
    here = [(score, known) for score, known, where in candidates if describe_place(where, is_flat=is_flat) == own]
    anywhere = [(score, known) for score, known, _ in candidates if score >= _ELSEWHERE_MIN]
    # Ties go to the key's own block, and then follow the order of `_NAMES`.
    similarity, key = max((*here, *anywhere), key=lambda candidate: candidate[0])
    if not similarity:
        return ""
    if any(known == key for _, known in here):
        return f": did you mean {quote(key)}?"
    # Every key of a channel is also a key of `store_limits`, so naming that block is enough.
    places = " or ".join(
        describe_place(where, is_flat=is_flat) for _, known, where in candidates if known == key and where != CHANNEL
    )
    return f": it belongs {places}" if key == name.lower() else f": did you mean {quote(key)} {places}?"


def suggests(warning: str, key: str) -> bool:
    """Return whether `warning` has a `suggestion` of `key`."""
    return f": did you mean {quote(key)}" in warning


def describe_place(place: Place, *, is_flat: bool) -> str:
    """Format `place` as a phrase, such as `in streaming.store_limits`."""
    path = place[1:] if is_flat else place
    return f"in {'.'.join(path)}" if path else "at the top level"


_NAMES: Final = {
    STREAMING: STREAMING_NAMES,
    **{
        place_of(section): (*by_name(section.keys), *(CHANNELS_NAMES if section is LIMITS else ()))
        for section in SECTIONS
    },
    CHANNEL: tuple(by_name(CHANNEL_KEYS)),
    TOP: TOP_NAMES,
}
