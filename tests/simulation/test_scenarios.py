"""The server survives every scenario, and the checks detect every planted defect that is not harmless."""

from dataclasses import replace

import pytest

from tests.simulation import (  # noqa: F401  they register their scenarios
    client_scenarios,
    copy_defects,
    copy_scenarios,
    dead_letter_scenarios,
    delivery_scenarios,
    distance_scenarios,
    handover_scenarios,
    late_copy_scenarios,
    partition_scenarios,
    pause_scenarios,
    read_scenarios,
    readiness_scenarios,
    restart_scenarios,
    revert_scenarios,
    steady_scenarios,
    subscription_scenarios,
    work_queue_defects,
    work_queue_scenarios,
)
from tests.simulation.bridge import (  # noqa: F401  they register theirs too
    crossing_scenarios,
    defects,
    hold_scenarios,
    scenarios,
)
from tests.simulation.client import Client
from tests.simulation.defects import DEFECTS, planted
from tests.simulation.network import NetworkFaults
from tests.simulation.profile import Profile, draw
from tests.simulation.rot import scenarios as rot_scenarios  # noqa: F401
from tests.simulation.scenarios import SCENARIOS, Scenario
from tests.simulation.simulation import run_seed
from tests.simulation.violation import ViolationError
from tests.support.tiers import full

SEED = 0
"""The seed is arbitrary, because it decides only latencies, timeouts and identities."""


def run_until_it_fails(scenario: str) -> None:
    """Run a scenario with a few seeds, because whether some defects do harm depends on the timing of heartbeats."""
    for seed in range(SEED, SEED + 5):
        SCENARIOS[scenario](seed)


@pytest.mark.spec(
    "R1",
    "R6",
    "R7",
    "R8",
    "R19",
    "R20",
    "B126",
    "B277",
    "B457",
    "O476",
    "O770",
    "O785",
    "O786",
    "O787",
    "O788",
    "O794",
    "O795",
    "O796",
    "O797",
    "B203",
    "B284",
    "B455",
    "B467",
    "B470",
    "B471",
    "B472",
    "B473",
    "B474",
    "B475",
    "B476",
    "B477",
    "B478",
    "B480",
    "B481",
    "B482",
    "B483",
    "B484",
    "B500",
    "O648",
    "O649",
    "O656",
    "O889",
    "O980",
    "O981",
    "O1095",
    "O1330",
    "O1331",
    "R21",
)
@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_violates_no_invariant(name: str) -> None:
    try:
        SCENARIOS[name](SEED)
    except ViolationError as violation:
        pytest.fail(f"scenario {name} with seed {SEED}: {violation}")


HARMFUL_DEFECTS = [name for name, defect in DEFECTS.items() if not defect.harmless]
SLOW_TO_DETECT = ["final_round_awaits_a_finished_one"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [*(one for one in HARMFUL_DEFECTS if one not in SLOW_TO_DETECT), *full(SLOW_TO_DETECT)]
)
def test_scenario_detects_its_planted_defect(name: str) -> None:
    with planted(name), pytest.raises(ViolationError) as found:
        run_until_it_fails(DEFECTS[name].scenario)
    assert found.value.rule in DEFECTS[name].rules


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name, defect in DEFECTS.items() if defect.harmless])
def test_disabling_one_redundant_safeguard_violates_no_guarantee(name: str) -> None:
    """Some of the bugs that the simulation can inject are harmless alone, because a second safeguard covers them.

    That must hold even on a network that loses, duplicates and reorders packets.
    """
    profile = replace(draw(SEED, (3,), "rough"), network=NetworkFaults(loss=0.02, duplicate=0.05, is_fifo=False))
    with planted(name):
        assert run_seed(SEED, profile)[1] is None


def test_messages_removed_during_a_move_stay_removed() -> None:
    """While a channel moves between Raft clusters, `max_msgs` removes a message that was already copied.

    The destination has no such limit, but must remove its copy too.
    """
    with Scenario(SEED, Profile(node_counts=(1, 1), max_msgs=2)) as world:
        world.form()
        client, recipient = Client(world, "me"), world.groups[1].leader().store.state
        world.do(client.connect())
        client.publish("limited")
        world.wait(0.1)
        world.network.slow("us1", "eu1", 0.3)  # delays the request for the release
        world.do(client.command("change.channels.move", channel="limited", to="us"))
        world.until(lambda: "limited" in recipient.channels and recipient.channels["limited"].count, "no copy")
        client.publish("limited")
        client.publish("limited")
        world.until(lambda: recipient.homes, "the channel did not move")
        assert recipient.channels["limited"].first_seq == 2
