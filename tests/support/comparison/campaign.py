"""Installs the builds, runs each seed once on each of them, and prints the verdicts."""

import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.comparison.deployment import Build
from tests.support.comparison.differences import Kind, Outcome, compare
from tests.support.comparison.intended import reason_for
from tests.support.comparison.plans import Plan, plan_of
from tests.support.comparison.runs import run_plan
from tests.support.servers.installations import install


@dataclass(slots=True)
class Verdict:
    has_failed: bool = False
    lines: list[str] = field(default_factory=list)


def judge(plan: Plan, release: Outcome, candidate: Outcome, release_version: str) -> Verdict:
    """Return the verdict on one seed. A seed that proves nothing fails too. Pure."""
    verdict = Verdict()
    for difference in compare(plan, release, candidate):
        if difference.kind is Kind.SERVING and candidate.was_starved:
            continue
        reason = reason_for(difference, release_version)
        if reason:
            verdict.lines.append(f"{difference.channel} {difference.kind} on purpose: {reason}")
        else:
            verdict.has_failed = True
            verdict.lines.append(f"REGRESSION: the candidate {difference.kind}")
            verdict.lines += [f"  {line}" for line in difference.describe()]
    if release.failure:
        verdict.lines.append(f"the release {_stop(plan, release)}")
    if candidate.failure:
        verdict.lines.append(f"the candidate {_stop(plan, candidate)}")
    if release.was_starved or candidate.was_starved:
        verdict.has_failed = True
        verdict.lines.append("INCONCLUSIVE: the machine was overloaded, so repeat the seed with fewer --jobs")
    elif not release.steps:
        verdict.has_failed = True
        verdict.lines.append("INCONCLUSIVE: the release completes no step")
    return verdict


def compare_builds(releases: Sequence[str], candidate: str | None, seeds: range, *, jobs: int, keep: Path) -> int:
    """Return the number of failed seeds, whose logs are kept below `keep`. A `candidate` of None is the checkout."""
    failed = 0
    with tempfile.TemporaryDirectory(prefix="builds-") as directory:
        pool = ThreadPoolExecutor(jobs * (len(releases) + 1))
        try:
            builds = list(pool.map(lambda commit: _install(commit, directory), [candidate, *releases]))
            runs = {seed: [pool.submit(run_plan, plan_of(seed), build) for build in builds] for seed in seeds}
            for seed in seeds:
                outcomes = [run.result() for run in runs.pop(seed)]
                if _report(seed, builds, outcomes):
                    failed += 1
                    print(f"  kept {_keep_logs(seed, builds, outcomes, keep)}; repeat with --seed {seed} --rounds 1")
        finally:
            pool.shutdown(cancel_futures=True)
    print(f"{len(seeds)} seeds, {failed} failed")
    return failed


def _install(commit: str | None, parent: str) -> Build:
    directory = Path(tempfile.mkdtemp(dir=parent))
    install(directory, commit)
    return Build(commit or "checkout", directory)


def _report(seed: int, builds: Sequence[Build], outcomes: Sequence[Outcome]) -> bool:
    """Print the verdicts on the first build against each of the others, and return whether any has failed."""
    plan = plan_of(seed)
    has_failed = False
    for release, outcome in zip(builds[1:], outcomes[1:], strict=True):
        verdict = judge(plan, outcome, outcomes[0], release.version)
        has_failed |= verdict.has_failed
        heading = f"seed {seed}, {plan.topology}, against {release.name}: {'FAILED' if verdict.has_failed else 'ok'}"
        print(heading, *verdict.lines, sep="\n  ", flush=True)
    return has_failed


def _keep_logs(seed: int, builds: Sequence[Build], outcomes: Sequence[Outcome], keep: Path) -> Path:
    keep.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix=f"comparison-{seed}-", dir=keep))
    names = ["candidate", *(build.name.replace("/", "-") for build in builds[1:])]
    for name, outcome in zip(names, outcomes, strict=True):
        for node, log in outcome.logs.items():
            (directory / f"{name}-{node}.log").write_text(log)
    return directory


def _stop(plan: Plan, outcome: Outcome) -> str:
    index = len(outcome.steps)
    return f"stops serving at step {index + 1} ({plan.steps[index].action}): {outcome.failure}"
