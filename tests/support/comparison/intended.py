"""The one list of the outcomes that differ from those of an earlier release on purpose. Pure.

Each entry quotes CHANGELOG.md, names the issue that asks for its outcome, and has a condition that should be as
narrow as the change. None excuses a build that stops serving, or anything that an outdated leader does.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tests.support.comparison.differences import Difference, Kind, Outcome
from tests.support.comparison.plans import COPIES, REWINDS, Action, Settings, Topology, Worker, is_node_down


@dataclass(frozen=True, slots=True)
class Change:
    kind: Kind
    after: tuple[int, int]
    """The major and minor version of the last release without the change."""
    issue: int
    changelog: str
    explains: Callable[[Difference], bool]


@dataclass(frozen=True, slots=True)
class Visit:
    """What a worker received in one step, and the channel's settings at that time."""

    worker: Worker
    settings: Settings
    received: frozenset[int]
    held: frozenset[int]

    @property
    def is_service(self) -> bool:
        return self.worker.name in self.settings.keep_for or not self.settings.keep_for


def reason_for(difference: Difference, release_version: str) -> str:
    """Return the changelog's words for an intended difference, or "" for any other."""
    version = tuple(int(part) for part in release_version.split(".")[:2])
    if difference.steps[-1].action is Action.OUTDATED_LEADER:
        return ""
    for change in CHANGES:
        if change.kind is difference.kind and version <= change.after and change.explains(difference):
            return change.changelog
    return ""


def _visits(difference: Difference, outcome: Outcome) -> list[Visit]:
    """Return the visits to the channel so far, except those that a return to earlier data has undone."""
    visits: list[Visit] = []
    saved = 0
    for index, step in enumerate(difference.steps):
        if step.action is Action.WORK:
            seen = outcome.steps[index][difference.channel]
            visits.append(
                Visit(step.workers[difference.channel], difference.settings_at(index), seen.received, seen.held)
            )
        elif step.action in (Action.BACK_UP, *COPIES):
            saved = len(visits)
        elif step.action in REWINDS:
            del visits[saved:]
    return visits


def _acked_by(difference: Difference, seq: int) -> set[str]:
    """Return the names of the durables that have acknowledged a message on the candidate."""
    visits = _visits(difference, difference.candidate)
    return {visit.worker.name for visit in visits if visit.worker.acks and seq in visit.received}


def _is_full_for(difference: Difference, name: str) -> bool:
    """Return whether the candidate's queue is full of messages that the durable `name` has not acknowledged."""
    settings = difference.settings
    held = difference.candidate.steps[difference.index][difference.channel].held
    acked: frozenset[int] = frozenset()
    for visit in _visits(difference, difference.candidate):
        if visit.worker.name == name:
            acked = acked | visit.received if visit.worker.acks else acked - visit.received
            if visit.worker.unsubscribes and not visit.settings.is_work_queue:
                acked = frozenset()  # a plain channel forgets the acks of a deleted durable
    return settings.refuse_when_full and len(held - acked) >= settings.max_msgs


def _have_all_unsubscribed(difference: Difference) -> bool:
    latest = {visit.worker.name: visit.worker for visit in _visits(difference, difference.candidate)}
    return all(worker.unsubscribes for worker in latest.values())


def _are_missing_finished(difference: Difference) -> bool:
    """Return whether a worker has acknowledged each missing message, and the settings allow its removal."""
    return _may_remove(difference) and all(_acked_by(difference, seq) for seq in difference.missing)


def _may_remove(difference: Difference) -> bool:
    settings = difference.settings
    held = difference.candidate.steps[difference.index][difference.channel].held
    needs_room = 0 < settings.max_msgs <= len(held)
    return needs_room or (settings.remove_acked and not settings.min_age)


def _waits_for_listed_name(difference: Difference) -> bool:
    return any(_is_full_for(difference, name) for name in difference.settings.keep_for)


def _waits_for_unsubscribed_service(difference: Difference) -> bool:
    for visit in _visits(difference, difference.candidate):
        worker = visit.worker
        has_left_jobs = worker.unsubscribes and not worker.acks and visit.received
        if (
            has_left_jobs
            and visit.is_service
            and visit.settings.is_work_queue
            and _is_full_for(difference, worker.name)
        ):
            return True
    return False


def _waits_for_jobs_given_to_new_durable(difference: Difference) -> bool:
    had_names = any(difference.settings_at(index).keep_for for index in range(difference.index))
    return had_names and bool(_blocking_with_more_jobs(difference))


def _blocking_with_more_jobs(difference: Difference) -> list[Worker]:
    """Return the workers that keep the queue full with jobs that they received only on the candidate."""
    workers = []
    held = difference.candidate.steps[difference.index][difference.channel].held
    for old, new in zip(
        _visits(difference, difference.release), _visits(difference, difference.candidate), strict=True
    ):
        additional = held & (new.received - old.received)
        if additional and not new.worker.unsubscribes and _is_full_for(difference, new.worker.name):
            workers.append(new.worker)
    return workers


def _earlier_settings(difference: Difference) -> set[Settings]:
    """Return the settings that were replaced without a reload or the agreement of all members."""
    topology = difference.plan.topology
    recorded: set[Settings] = set()
    saved: set[Settings] = set()
    for index, step in enumerate(difference.steps):
        if step.action in (Action.BACK_UP, *COPIES):
            saved = set(recorded)
        elif step.action in REWINDS:
            recorded = set(saved)
        is_agreed = topology is not Topology.FT and not is_node_down(difference.steps[: index + 1])
        if is_agreed or step.action is Action.RELOAD:
            recorded.clear()
        recorded.add(difference.settings_at(index))
    return recorded - {difference.settings}


def _follows_settings_that_lose_no_job(difference: Difference) -> bool:
    return bool(_earlier_settings(difference)) and _are_missing_finished(difference)


def _refuses_where_release_ignored_limit(difference: Difference) -> bool:
    settings, earlier = difference.settings, _earlier_settings(difference)
    old, new = (
        one.steps[difference.index][difference.channel].held for one in (difference.release, difference.candidate)
    )
    refuses = any(one.refuse_when_full for one in (settings, *earlier))
    return bool(earlier) and refuses and 0 < settings.max_msgs <= len(new) < len(old)


def _refuses_under_earlier_settings(difference: Difference) -> bool:
    count = len(difference.candidate.steps[difference.index][difference.channel].held)
    earlier = _earlier_settings(difference)
    is_full = 0 < difference.settings.max_msgs <= count
    return is_full and any(one.refuse_when_full and one.max_msgs <= count for one in earlier)


def _were_finished_before_new_name(difference: Difference) -> bool:
    listed = set(difference.settings.keep_for)
    finished: set[int] = set()
    acked: set[int] = set()
    for visit in _visits(difference, difference.candidate):
        if visit.worker.acks:
            acked |= visit.received
        if not (visit.settings.is_work_queue or visit.worker.starts_at_first):
            acked |= visit.held - visit.received  # what a durable skips on a plain channel is history too
        if listed - set(visit.settings.keep_for):
            finished |= acked
    return difference.missing <= finished and _may_remove(difference)


def _were_kept_for_unsubscribed_observer(difference: Difference) -> bool:
    visits = _visits(difference, difference.release)
    has_left = any(visit.worker.unsubscribes and not visit.worker.acks and not visit.is_service for visit in visits)
    return has_left and _are_missing_finished(difference)


def _were_removed_after_all_durables_left(difference: Difference) -> bool:
    return (
        _have_all_unsubscribed(difference) and difference.settings.is_work_queue and _are_missing_finished(difference)
    )


def _is_at_limit(difference: Difference) -> bool:
    """Return whether the candidate holds all that a configured limit without `refuse_when_full` allows."""
    held = difference.candidate.steps[difference.index][difference.channel].held
    return not difference.settings.refuse_when_full and 0 < difference.settings.max_msgs == len(held)


def _was_reloaded_with_member_down(difference: Difference) -> bool:
    steps = difference.steps
    if difference.plan.topology is not Topology.CLUSTER or not is_node_down(steps):
        return False
    return any(step.action is Action.RELOAD and is_node_down(steps[:index]) for index, step in enumerate(steps))


def _follows_reload_with_member_down(difference: Difference) -> bool:
    return _was_reloaded_with_member_down(difference) and (
        _is_at_limit(difference) or _are_missing_finished(difference)
    )


def _keeps_job_that_ignored_reload_lost(difference: Difference) -> bool:
    """The release made room by removing a job that nobody had acknowledged, despite `refuse_when_full`."""
    held = difference.candidate.steps[difference.index][difference.channel].held
    removed = held - difference.release.steps[difference.index][difference.channel].held
    is_full = difference.settings.refuse_when_full and len(held) >= difference.settings.max_msgs
    has_lost = any(not _acked_by(difference, seq) for seq in removed)
    return is_full and has_lost and _was_reloaded_with_member_down(difference)


def _follows_limit_of_quorum(difference: Difference) -> bool:
    """The two running members of a cluster have restarted with a limit for an unlimited channel."""
    is_cluster = difference.plan.topology is Topology.CLUSTER
    return is_cluster and _earlier_settings(difference) == {Settings()} and _is_at_limit(difference)


_REFUSALS: Final = (
    ((0, 7), 69, "keeps every job, even before they subscribe", _waits_for_listed_name),
    ((0, 7), 69, "a durable that unsubscribes with unfinished jobs goes offline", _waits_for_unsubscribed_service),
    ((0, 7), 77, "a queue's earlier settings with its own", _refuses_under_earlier_settings),
    ((0, 8), 77, "every new durable gets the waiting jobs", _waits_for_jobs_given_to_new_durable),
    ((0, 8), 77, "A reload ends that while a member is down", _keeps_job_that_ignored_reload_lost),
    ((0, 9), 86, "Two limits never combine to none", _refuses_where_release_ignored_limit),
)
_REMOVALS: Final = (
    ((0, 7), 77, "removes finished jobs even while it has no durable", _were_removed_after_all_durables_left),
    ((0, 8), 77, "does not get the jobs that were finished by then", _were_finished_before_new_name),
    ((0, 8), 77, "An unsubscribe keeps only a service's last durable", _were_kept_for_unsubscribed_observer),
    ((0, 8), 77, "A reload ends that while a member is down", _follows_reload_with_member_down),
    ((0, 8), 86, "once a quorum of the members has the same limits", _follows_limit_of_quorum),
    ((0, 9), 86, "settings that lose no job apply without a reload", _follows_settings_that_lose_no_job),
)
CHANGES: Final = (
    *(Change(Kind.ACCEPTING, *entry) for entry in _REFUSALS),
    *(Change(Kind.HOLDING, *entry) for entry in _REMOVALS),
)
