"""The comparison of releases draws valid plans, and reports exactly what is worse and not intended."""

import pytest

from tests.support.comparison.campaign import judge
from tests.support.comparison.differences import Kind, Observation, Outcome, compare
from tests.support.comparison.intended import CHANGES
from tests.support.comparison.plans import LOSSES, Action, Plan, Settings, Step, Topology, Worker, is_node_down, plan_of
from tests.support.installations import REPOSITORY
from tools.cluster_campaign import main

PUBLISH = Step(Action.PUBLISH, counts={"jobs": 2})
PLAIN = Plan(Topology.CLUSTER, {"jobs": Settings()}, (PUBLISH, Step(Action.ABORT), PUBLISH))


def holds(first: int, last: int, *, received: tuple[int, ...] = ()) -> Observation:
    return Observation(last, frozenset(range(first, last + 1)), frozenset(received))


def outcome(*observations: Observation, failure: str = "") -> Outcome:
    return Outcome([{"jobs": observation} for observation in observations], failure)


def work(name: str, **behaviour: bool) -> Step:
    return Step(Action.WORK, workers={"jobs": Worker(name, **behaviour)})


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


@pytest.mark.parametrize("topology", [Topology.FT, Topology.CLUSTER])
@pytest.mark.parametrize("action", [Action.RELOAD, Action.ROLLING_RESTART])
def test_earlier_settings_may_refuse_only_until_a_reload_or_agreement(topology, action) -> None:
    steps = (PUBLISH, Step(action, settings={"jobs": Settings(max_msgs=2)}), PUBLISH)
    plan = Plan(topology, {"jobs": Settings(max_msgs=2, refuse_when_full=True)}, steps)
    full = holds(1, 2)
    verdict = judge(plan, outcome(full, full, holds(3, 4)), outcome(full, full, full), "0.7.0")
    assert verdict.has_failed is (topology is Topology.CLUSTER or action is Action.RELOAD)


@pytest.mark.parametrize("last", [Action.OUTDATED_LEADER, Action.ROLLING_RESTART, Action.KILL])
@pytest.mark.parametrize("first", [Action.LOSE_FOLLOWER, Action.ABORT])
def test_only_the_limit_of_a_quorum_excuses_trimming_an_unlimited_channel(first, last) -> None:
    settings = {} if last is Action.KILL else {"jobs": Settings(max_msgs=1)}
    plan = Plan(Topology.CLUSTER, {"jobs": Settings()}, (PUBLISH, Step(first), Step(last, settings=settings)))
    whole = holds(1, 2)
    verdict = judge(plan, outcome(whole, whole, whole), outcome(whole, whole, holds(2, 2)), "0.8.0")
    assert verdict.has_failed is ((first, last) != (Action.LOSE_FOLLOWER, Action.ROLLING_RESTART))


def test_every_intended_difference_is_in_the_changelog() -> None:
    changelog = " ".join((REPOSITORY / "CHANGELOG.md").read_text().split())
    assert [change.changelog for change in CHANGES if change.changelog not in changelog] == []


@pytest.mark.parametrize(
    ("keep_for", "version", "is_intended"), [((), "0.7.0", True), ((), "0.8.0", False), (("d:mail",), "0.7.0", False)]
)
def test_only_a_service_may_block_a_queue_after_it_unsubscribes(keep_for, version, is_intended) -> None:
    settings = Settings(max_msgs=2, refuse_when_full=True, keep_for=keep_for)
    steps = (PUBLISH, work("audit", acks=False, unsubscribes=True), work("d:mail"), PUBLISH)
    plan = Plan(Topology.STANDALONE, {"jobs": settings}, steps)
    before = [holds(1, 2), holds(1, 2, received=(1, 2)), holds(1, 2, received=(1, 2))]
    verdict = judge(plan, outcome(*before, holds(3, 4)), outcome(*before, holds(1, 2)), version)
    assert verdict.has_failed is not is_intended


@pytest.mark.parametrize(("acks", "remove_acked"), [(True, True), (True, False), (False, True)])
def test_new_name_excuses_only_finished_jobs_that_the_settings_remove(acks, remove_acked) -> None:
    settings = Settings(max_msgs=8, refuse_when_full=True, remove_acked=remove_acked, keep_for=("d:mail",))
    steps = (PUBLISH, work("audit", acks=acks), Step(Action.RELOAD, settings={"jobs": settings}))
    plan = Plan(Topology.STANDALONE, {"jobs": Settings()}, steps)
    before = [holds(1, 2), holds(1, 2, received=(1, 2))]
    verdict = judge(plan, outcome(*before, holds(1, 2)), outcome(*before, holds(3, 2)), "0.8.0")
    assert verdict.has_failed is not (acks and remove_acked)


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
