"""Compares the outcomes of one plan on a release and on a candidate, and finds where the candidate is worse. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from tests.support.comparison.plans import Action, Plan, Step


@dataclass(frozen=True, slots=True)
class Observation:
    """A channel after a step. `received` has the sequences that the step's worker received."""

    last_seq: int
    held: frozenset[int]
    received: frozenset[int] = frozenset()
    is_rejected: bool = False
    """Whether the step's reload was rejected because of this channel, which then got a higher limit than planned."""

    def __str__(self) -> str:
        text = f"holds {_span(self.held)} of {self.last_seq}"
        if self.is_rejected:
            return f"rejected, {text}"
        return f"{text}, delivered {_span(self.received)}" if self.received else text


@dataclass(slots=True)
class Outcome:
    steps: list[Mapping[str, Observation]] = field(default_factory=list)
    """For each completed step, the observations by channel."""
    failure: str = ""
    """The reason why the next step was not completed, or "" if all were."""
    was_starved: bool = False
    """Whether the failure may be the machine's: no node had exited, and one was waiting for the CPU or the disk."""
    logs: Mapping[str, str] = field(default_factory=dict)


class Kind(StrEnum):
    SERVING = "stops serving"
    RELOADING = "rejects a reload"
    ACCEPTING = "refuses publishes"
    HOLDING = "lacks messages"


@dataclass(frozen=True, slots=True)
class Difference:
    """The candidate is worse after the step at `index`. `channel` is "" if it stopped serving."""

    kind: Kind
    channel: str
    index: int
    plan: Plan
    release: Outcome
    candidate: Outcome

    @property
    def steps(self) -> tuple[Step, ...]:
        """The steps up to and including the one that shows the difference."""
        return self.plan.steps[: self.index + 1]

    def describe(self) -> list[str]:
        """Return the plan so far as it concerns the channel, with what was observed on both builds."""
        if self.kind is Kind.SERVING:
            actions = ", ".join(step.action for step in self.steps)
            return [f"{self.plan.topology}: {actions}"]
        lines = [f"{self.plan.topology}, {self.channel}: {self.plan.settings[self.channel]}"]
        for index, step in enumerate(self.steps):
            old = self.release.steps[index][self.channel]
            new = self.candidate.steps[index][self.channel]
            observed = str(old) if old == new else f"RELEASE {old}; CANDIDATE {new}"
            lines.append(f"{step.describe(self.channel)} -> {observed}")
        return lines


def compare(plan: Plan, release: Outcome, candidate: Outcome) -> list[Difference]:
    """Return the first difference for the worse in each channel, and one if the candidate stops serving earlier."""
    found = []
    common = min(len(release.steps), len(candidate.steps))
    for channel in plan.settings:
        for index in range(common):
            old = release.steps[index][channel]
            new = candidate.steps[index][channel]
            if new.last_seq > old.last_seq:
                break  # the additional messages take room, so the two channels are no longer comparable
            if new.last_seq < old.last_seq and plan.steps[index].action is Action.PUBLISH:
                found.append(Difference(Kind.ACCEPTING, channel, index, plan, release, candidate))
                break
            if old.held - new.held:
                found.append(Difference(Kind.HOLDING, channel, index, plan, release, candidate))
                break
            if new.is_rejected and not old.is_rejected:
                found.append(Difference(Kind.RELOADING, channel, index, plan, release, candidate))
                break
    if common < len(release.steps):
        found.append(Difference(Kind.SERVING, "", common, plan, release, candidate))
    return found


def _span(seqs: frozenset[int]) -> str:
    if not seqs:
        return "none"
    if len(seqs) == max(seqs) - min(seqs) + 1:
        return f"{min(seqs)}-{max(seqs)}"
    return ",".join(map(str, sorted(seqs)))
