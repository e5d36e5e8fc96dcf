"""Suggests a correction for an unknown configuration key: a similar name, or the block it belongs in (O681). Pure."""

from collections.abc import Iterable
from typing import Final

from .file_keys import (
    ADDRESS_KEYS,
    CHANNEL_KEYS,
    CHANNELS_NAMES,
    CHILD_KEYS,
    KEYS,
    LIMITS,
    OWN_KEYS,
    SECTIONS,
    STREAMING_NAME,
    Key,
    Section,
)
from .spelling import nearest
from .units import quote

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


def place_of(section: Section) -> Place:
    return (STREAMING_NAME, section.names[0])


def suggestion(name: str, place: Place, *, is_flat: bool) -> str:
    """Return the hint to append to the warning about the unknown key `name`, or an empty string if no key is similar.

    `is_flat` is true if the file has no `streaming` block.
    """
    found = [(*nearest(name, names), where) for where, names in _NAMES.items()]
    own = describe_place(place, is_flat=is_flat)
    here = [one for one in found if describe_place(one[2], is_flat=is_flat) == own]
    # Ties go to the key's own block, and then follow the order of `_NAMES`.
    similarity, key, _ = max((*here, *(one for one in found if one[0] >= _ELSEWHERE_MIN)), key=lambda one: one[0])
    if not similarity:
        return ""
    if any(one[1] == key for one in here):
        return f": did you mean {quote(key)}?"
    # Every key of a channel is also a key of `store_limits`, so naming that block is enough.
    places = " or ".join(
        describe_place(where, is_flat=is_flat) for _, one, where in found if one == key and where != CHANNEL
    )
    return f": it belongs {places}" if key == name.lower() else f": did you mean {quote(key)} {places}?"


def describe_place(place: Place, *, is_flat: bool) -> str:
    """Format `place` as a phrase, such as `in streaming.store_limits`."""
    path = place[1:] if is_flat else place
    return f"in {'.'.join(path)}" if path else "at the top level"


def _names(keys: Iterable[Key]) -> tuple[str, ...]:
    return tuple(name for key in keys for name in key.names)


_NAMES: Final = {
    STREAMING: (*_names(KEYS), *(name for section in SECTIONS for name in section.names)),
    **{
        place_of(section): (*_names(section.keys), *(CHANNELS_NAMES if section is LIMITS else ()))
        for section in SECTIONS
    },
    CHANNEL: _names(CHANNEL_KEYS),
    TOP: (STREAMING_NAME, *_names(OWN_KEYS), *ADDRESS_KEYS, *sorted(CHILD_KEYS)),
}
