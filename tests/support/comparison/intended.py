"""The one list of the outcomes that differ from those of the previous release on purpose. Pure.

Each entry quotes CHANGELOG.md, names the issue that asks for its outcome, and has a condition that should be as
narrow as the change. None excuses a build that stops serving, or anything that an outdated leader does.
Remove an entry once its change has been released.
"""

from collections.abc import Callable
from dataclasses import dataclass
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


def _earlier_settings(difference: Difference, index: int) -> list[Settings]:
    """Return all settings that the channel had before the step at `index`."""
    files = [difference.plan.settings, *(step.settings for step in difference.steps[:index] if step.settings)]
    return [file[difference.channel] for file in files]


def _shrinks_a_queue(difference: Difference, index: int) -> bool:
    """Return whether that step gives a current or former work queue a limit below the number of its messages."""
    max_msgs = difference.steps[index].settings[difference.channel].max_msgs
    held = difference.candidate.steps[index - 1][difference.channel].held
    was_queue = any(settings.is_work_queue for settings in _earlier_settings(difference, index))
    return was_queue and 0 < max_msgs < len(held)


def _is_full_under_kept_limits(difference: Difference) -> bool:
    """Return whether the last change was a restart that would shrink the queue, which is full by an earlier limit."""
    changes = [index for index, step in enumerate(difference.steps) if step.settings]
    if not changes or difference.steps[changes[-1]].action is not Action.ROLLING_RESTART:
        return False
    held = difference.candidate.steps[difference.index][difference.channel].held
    limits = [one.max_msgs for one in _earlier_settings(difference, changes[-1]) if one.refuse_when_full]
    return _shrinks_a_queue(difference, changes[-1]) and any(len(held) >= limit for limit in limits)


CHANGES: Final[tuple[Change, ...]] = (
    Change(
        Kind.RELOADING,
        after=(0, 16),
        issue=159,
        changelog="A reload that could remove a work queue's unfinished jobs",
        explains=lambda difference: _shrinks_a_queue(difference, difference.index),
    ),
    Change(
        Kind.ACCEPTING,
        after=(0, 16),
        issue=159,
        changelog="after a start the queue keeps its limits",
        explains=_is_full_under_kept_limits,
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
