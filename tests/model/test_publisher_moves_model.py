"""The rules for moving publishers to JetStream lose no message silently in the model, and each planted flaw fails."""

import pytest

from tests.model.publisher_moves import Flaw, run
from tests.support.effort import counts

RUNS = 1000


@pytest.mark.spec("O1340")
@counts(quick=RUNS, slow=30 * RUNS)
def test_no_order_of_events_loses_or_repeats_a_message(count):
    assert {seed: violation for seed in range(count) if (violation := run(seed))} == {}


@pytest.mark.spec("O1340")
@pytest.mark.parametrize("flaw", Flaw, ids=lambda flaw: flaw.name.lower())
def test_each_flaw_is_found(flaw):
    """This shows that the runs of the test above reach the states in which each rule matters."""
    assert any(run(seed, flaw) for seed in range(RUNS)), f"undetected: {flaw.value}"
