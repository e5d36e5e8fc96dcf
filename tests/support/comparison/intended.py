"""The one list of the outcomes that differ from those of the previous release on purpose. Pure.

Each entry quotes CHANGELOG.md, names the issue that asks for its outcome, and has a condition that should be as
narrow as the change. None excuses a build that stops serving, or anything that an outdated leader does.
Remove an entry once its change has been released.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tests.support.comparison.differences import Difference, Kind
from tests.support.comparison.plans import Action


@dataclass(frozen=True, slots=True)
class Change:
    kind: Kind
    after: tuple[int, int]
    """The major and minor version of the last release without the change."""
    issue: int
    changelog: str
    explains: Callable[[Difference], bool]


CHANGES: Final[tuple[Change, ...]] = ()


def reason_for(difference: Difference, release_version: str) -> str:
    """Return the changelog's words for an intended difference, or "" for any other."""
    version = tuple(int(part) for part in release_version.split(".")[:2])
    if difference.steps[-1].action is Action.OUTDATED_LEADER:
        return ""
    for change in CHANGES:
        if change.kind is difference.kind and version <= change.after and change.explains(difference):
            return change.changelog
    return ""
