"""The one list of the outcomes that differ from those of the previous release on purpose. Pure.

Each entry quotes CHANGELOG.md, names the issue that asks for its outcome, and has a condition that should be as
narrow as the change. None excuses a build that stops serving, or anything that an outdated leader does.
Remove an entry once its change has been released.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from tests.support.comparison.differences import Difference, Kind
from tests.support.comparison.plans import Action, Settings


@dataclass(frozen=True, slots=True)
class Change:
    kind: Kind
    after: tuple[int, int]
    """The major and minor version of the last release without the change."""
    issue: int
    changelog: str
    explains: Callable[[Difference], bool]


def _files(difference: Difference) -> list[Settings]:
    """Return the settings that the channel has had up to the difference, in their order."""
    files = [difference.plan.settings, *(step.settings for step in difference.steps if step.settings)]
    return [file[difference.channel] for file in files]


def _lacks_keep_for(settings: Settings) -> bool:
    return settings.is_work_queue and not settings.keep_for


def _empties_keep_for(difference: Difference) -> bool:
    """Return whether the reload leaves a queue that has messages without the `keep_for` that it had earlier."""
    *earlier, wanted = _files(difference)
    held = difference.candidate.steps[difference.index - 1][difference.channel].held
    return bool(held) and _lacks_keep_for(wanted) and any(settings.keep_for for settings in earlier)


def _has_kept_jobs(difference: Difference) -> bool:
    """Return whether a queue's `keep_for` was emptied, and the candidate has messages that the release has removed."""
    was_emptied = any(old.keep_for and _lacks_keep_for(new) for old, new in pairwise(_files(difference)))
    release = difference.release.steps[difference.index - 1][difference.channel]
    candidate = difference.candidate.steps[difference.index - 1][difference.channel]
    return was_emptied and bool(candidate.held - release.held)


CHANGES: Final[tuple[Change, ...]] = (
    Change(
        Kind.RELOADING,
        after=(0, 17),
        issue=172,
        changelog="A reload that empties a work queue's `keep_for` is rejected",
        explains=lambda difference: _empties_keep_for(difference) or _has_kept_jobs(difference),
    ),
    Change(
        Kind.ACCEPTING,
        after=(0, 17),
        issue=172,
        changelog="after a start the queue keeps those jobs",
        explains=_has_kept_jobs,
    ),
)


def reason_for(difference: Difference, release_version: str) -> str:
    """Return the changelog's words for an intended difference, or "" for any other."""
    version = tuple(int(part) for part in release_version.split(".")[:2])
    if difference.steps[-1].action is Action.OUTDATED_LEADER:
        return ""
    for change in CHANGES:
        if change.kind is difference.kind and version <= change.after and change.explains(difference):
            return change.changelog
    return ""
