"""Finds the known name that is nearest to a misspelled one. Pure."""

import re
from collections.abc import Iterable
from typing import Final
lazy from difflib import SequenceMatcher

SIMILARITY_MIN: Final = 0.65
"""Minimum similarity for a name to be suggested, as a difflib ratio from 0 to 1."""

_ABBREVIATION_MAX: Final = 2
"""Names of at most this many characters resemble too many others, so they are suggested only for an exact match."""

_NEGATION: Final = re.compile(r"(?<![a-z])(no[nt]?(?!de)|skip|disabled?|without|[iu]n(?=secure|encrypt))")
"""Matches the start of a word that reverses the meaning of a name, as in `no_sync` or `insecure`, but not `node_id`."""

_ANTONYMS: Final = (
    ("min", "max"),
    ("enable", "disable"),
    ("encrypt", "decrypt"),
    ("keep", "remove"),
    ("allow", "deny"),
    ("allow", "refuse"),
    ("accept", "refuse"),
)


def nearest(name: str, known: Iterable[str]) -> tuple[float, str]:
    """Return the similarity and the name of the closest match for `name` in `known`, or (0, "") if none is close.

    Ties go to the earlier name. Case, underscores and dashes are ignored, so `maxDeliveries` and `max-deliveries` have
    a similarity of 1. If the closest match means the opposite, as `skip_verify` does for `verify`, there is no match.
    """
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

    if _reverses(name.lower(), best[1].lower()) or _reverses(best[1].lower(), name.lower()):
        return (0.0, "")
    return best


def _reverses(name: str, other: str) -> bool:
    """Return whether `name` has a negation that `other` lacks, or the antonym of one of its words."""
    for word, antonym in _ANTONYMS:
        if word in name and word not in other and antonym in other:
            return True
    if _NEGATION.search(other):
        return False

    # `other` may have the negation too, misspelled. Then removing it from `name` makes the two less similar.
    as_given = SequenceMatcher(a=_letters(name), b=_letters(other))
    without_negation = SequenceMatcher(a=_letters(_NEGATION.sub("", name)), b=_letters(other))
    return without_negation.ratio() > as_given.ratio()


def _letters(name: str) -> str:
    return name.lower().replace("_", "").replace("-", "")
