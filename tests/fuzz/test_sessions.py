"""The protocol's guarantees hold for random valid traffic. `python -m tests.fuzz.long` draws other runs."""

import pytest

from tests.fuzz.sessions import check, fixed_run
from tests.support.effort import seeds


@pytest.mark.spec("B126", "B127", "B230-B243", "B270", "B271", "B284-B288", "B300-B316")
@seeds(quick=4, slow=20)
def test_responses_and_deliveries_match_a_reference_model_in_random_client_sessions(seed: int) -> None:
    check(fixed_run("calm", seed))


@pytest.mark.spec("B211", "B230", "B239", "B243", "B272", "B286", "B394", "B416", "B420")
@seeds(quick=1, slow=5)
def test_guarantees_hold_through_nats_failures_stalled_commits_and_restarts(seed: int) -> None:
    check(fixed_run("faults", seed))


@pytest.mark.spec("B394-B397", "B400-B403")
@seeds(quick=1, slow=5)
@pytest.mark.parametrize("profile", ["elections", "max_subs", "max_msgs", "max_age", "inactivity"])
def test_delivery_guarantees_hold_in_random_sessions_with_leadership_changes(profile: str, seed: int) -> None:
    """Leadership is lost and regained, even while the leader is starting."""
    check(fixed_run(profile, seed))


@pytest.mark.spec("B276", "B279")
@seeds(quick=1, slow=5)
def test_guarantees_hold_when_messages_reach_max_deliveries(seed: int) -> None:
    check(fixed_run("dead letters", seed))


@pytest.mark.spec("O581-O586")
@seeds(quick=1, slow=7)
@pytest.mark.parametrize("profile", ["operator", "operator and faults", "late results"])
def test_random_sessions_keep_being_served_during_admin_changes(profile: str, seed: int) -> None:
    """Every request is answered, and every online subscription is served."""
    check(fixed_run(profile, seed))
