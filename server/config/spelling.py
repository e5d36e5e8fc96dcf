"""Finds the known name that is nearest to a misspelled one. Pure."""

from collections.abc import Iterable
from typing import Final

SIMILARITY_MIN: Final = 0.65
"""Minimum similarity for a name to be suggested, as a difflib ratio from 0 to 1."""

_ABBREVIATION_MAX: Final = 2
"""Names of at most this many characters resemble too many others, so they are suggested only for an exact match."""


def nearest(name: str, known: Iterable[str]) -> tuple[float, str]:
    """Return the similarity and the name of the closest match for `name` in `known`, or (0, "") if none is close.

    Ties go to the earlier name. Case, underscores and dashes are ignored, so `maxDeliveries` and `max-deliveries` have
    a similarity of 1.
    """
    from difflib import SequenceMatcher  # noqa: PLC0415  a valid command line must not pay for the import

    matcher = SequenceMatcher(b=_letters(name))
    best = (0.0, "")
    for candidate in known:
        matcher.set_seq1(_letters(candidate))
        is_short = min(len(name), len(candidate)) <= _ABBREVIATION_MAX
        least = max(best[0], 1 if is_short else SIMILARITY_MIN)
        ratio = matcher.ratio() if matcher.real_quick_ratio() >= least else 0.0
        if ratio < SIMILARITY_MIN and name.lower() in candidate.split("_") and not is_short:
            ratio = SIMILARITY_MIN  # one word of a longer name, such as `backoff`
        if ratio >= least and ratio > best[0]:
            best = (ratio, candidate)
    return best


def _letters(name: str) -> str:
    return name.lower().replace("_", "").replace("-", "")
