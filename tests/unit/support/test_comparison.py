"""The comparison of releases draws valid plans, and reports exactly what is worse and not intended."""

import pytest

from tests.support.comparison import intended
from tests.support.comparison.campaign import judge
from tests.support.comparison.differences import Kind, Observation, Outcome, compare
from tests.support.comparison.plans import LOSSES, Action, Plan, Settings, Step, Topology, is_node_down, plan_of
from tests.support.servers.installations import REPOSITORY
from tools.cluster_campaign import main

PUBLISH = Step(Action.PUBLISH, counts={"jobs": 2})
PLAIN = Plan(Topology.CLUSTER, {"jobs": Settings()}, (PUBLISH, Step(Action.ABORT), PUBLISH))


def holds(first: int, last: int) -> Observation:
    return Observation(last, frozenset(range(first, last + 1)))


def outcome(*observations: Observation, failure: str = "") -> Outcome:
    return Outcome([{"jobs": observation} for observation in observations], failure)


INTACT = outcome(holds(1, 2), holds(1, 2), holds(1, 4))
STOPPED = outcome(holds(1, 2), failure="node a exited")


def test_plan_depends_only_on_its_seed() -> None:
    assert plan_of(7) == plan_of(7)
    assert plan_of(7) != plan_of(8)


def test_plans_use_every_action_and_topology_and_keep_the_quorum() -> None:
    plans = [plan_of(seed) for seed in range(1, 101)]
    assert {plan.topology for plan in plans} == set(Topology)
    assert {step.action for plan in plans for step in plan.steps} == set(Action)
    for plan in plans:
        for index, step in enumerate(plan.steps):
            if step.action in (*LOSSES, Action.REPLACE):
                assert plan.topology is not Topology.STANDALONE
                assert not is_node_down(plan.steps[:index])


@pytest.mark.parametrize(
    ("candidate", "kind", "index"),
    [
        (STOPPED, Kind.SERVING, 1),
        (outcome(holds(1, 2), holds(2, 2), holds(2, 4)), Kind.HOLDING, 1),
        (outcome(holds(1, 2), holds(1, 1), holds(1, 3)), Kind.HOLDING, 1),
        (outcome(holds(1, 2), holds(1, 2), holds(1, 3)), Kind.ACCEPTING, 2),
    ],
)
def test_only_the_first_difference_for_the_worse_is_reported(candidate: Outcome, kind: Kind, index: int) -> None:
    assert [(found.kind, found.index) for found in compare(PLAIN, INTACT, candidate)] == [(kind, index)]
    assert judge(PLAIN, INTACT, candidate, "0.7.0").has_failed
    assert not judge(PLAIN, candidate, INTACT, "0.7.0").has_failed


def test_equal_outcomes_give_no_report() -> None:
    assert judge(PLAIN, INTACT, INTACT, "0.8.0").lines == []
    assert not judge(PLAIN, STOPPED, STOPPED, "0.8.0").has_failed


def test_plan_that_the_release_cannot_start_does_not_pass() -> None:
    verdict = judge(PLAIN, outcome(failure="node a exited"), INTACT, "0.8.0")
    assert verdict.has_failed
    assert verdict.lines[-1].startswith("INCONCLUSIVE")


def test_overloaded_machine_is_neither_a_regression_nor_a_pass() -> None:
    starved = Outcome(failure="TimeoutError", was_starved=True)
    for verdict in (judge(PLAIN, INTACT, starved, "0.8.0"), judge(PLAIN, starved, INTACT, "0.8.0")):
        assert verdict.has_failed
        assert not any("REGRESSION" in line for line in verdict.lines)


@pytest.mark.parametrize(
    ("kind", "action", "version", "is_intended"),
    [
        (Kind.HOLDING, Action.ABORT, "0.8.1", True),
        (Kind.HOLDING, Action.ABORT, "0.10.0", False),
        (Kind.HOLDING, Action.OUTDATED_LEADER, "0.8.1", False),
        (Kind.ACCEPTING, Action.ABORT, "0.8.1", False),
    ],
)
def test_change_excuses_only_its_kind_of_difference_from_an_earlier_release(
    kind, action, version, is_intended, monkeypatch
) -> None:
    monkeypatch.setattr(intended, "CHANGES", [intended.Change(kind, (0, 8), 1, "removes more", lambda _: True)])
    plan = Plan(Topology.CLUSTER, {"jobs": Settings()}, (PUBLISH, Step(action)))
    verdict = judge(plan, outcome(holds(1, 2), holds(1, 2)), outcome(holds(1, 2), holds(2, 2)), version)
    assert verdict.has_failed is not is_intended


LISTING = Settings(2, refuse_when_full=True, keep_for=("audit",))
UNLISTED = Settings(2, refuse_when_full=True)


@pytest.mark.parametrize(
    ("old", "new", "held", "is_intended"),
    [
        (LISTING, UNLISTED, {1, 2}, True),
        (LISTING, UNLISTED, set(), False),  # a rejection excuses no missing message
        (LISTING, Settings(2, refuse_when_full=True, keep_for=("d:mail",)), {1, 2}, False),
        (LISTING, Settings(2), {1, 2}, False),
        (UNLISTED, UNLISTED, {1, 2}, False),
    ],
)
def test_rejected_reload_is_intended_only_if_it_empties_keep_for(old, new, held, is_intended) -> None:
    plan = Plan(Topology.STANDALONE, {"jobs": old}, (PUBLISH, Step(Action.RELOAD, settings={"jobs": new})))
    rejected = Observation(2, frozenset(held), is_rejected=True)
    verdict = judge(plan, outcome(holds(1, 2), holds(2, 2)), outcome(holds(1, 2), rejected), "0.17.0")
    assert verdict.has_failed is not is_intended


@pytest.mark.parametrize(
    ("new", "first_in_release", "is_intended"), [(UNLISTED, 3, True), (UNLISTED, 1, False), (LISTING, 3, False)]
)
def test_refusal_is_intended_only_if_a_start_has_kept_the_jobs_of_keep_for(new, first_in_release, is_intended) -> None:
    restart = Step(Action.ROLLING_RESTART, settings={"jobs": new})
    plan = Plan(Topology.STANDALONE, {"jobs": LISTING}, (PUBLISH, restart, PUBLISH))
    release = outcome(holds(1, 2), holds(first_in_release, 2), holds(3, 4))
    candidate = outcome(holds(1, 2), holds(1, 2), holds(1, 2))
    assert judge(plan, release, candidate, "0.17.0").has_failed is not is_intended


def test_every_intended_difference_is_in_the_changelog() -> None:
    changelog = " ".join((REPOSITORY / "CHANGELOG.md").read_text().split())
    assert [change.changelog for change in intended.CHANGES if change.changelog not in changelog] == []


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("--candidate HEAD", "--against is required"),
        ("--against HEAD --jobs 0", "--jobs: at least 1 is required, got 0"),
        ("--against HEAD --groups", "--groups applies only to faults"),
    ],
)
def test_invalid_arguments_are_refused(arguments, error, capsys) -> None:
    with pytest.raises(SystemExit):
        main(arguments.split())
    assert error in capsys.readouterr().err
