"""The rules for moving a durable to JetStream skip no message in the model, and each planted flaw skips one."""

import pytest

from tests.model.durable_moves import Flaw, run
from tests.support.effort import counts

RUNS = 3000


@counts(quick=RUNS, slow=10 * RUNS)
def test_no_order_of_events_skips_a_message(count):
    for seed in range(count):
        world = run(seed)
        assert not world.skipped(), f"seed {seed}: {', '.join(world.trace)}"


@pytest.mark.parametrize("flaw", Flaw, ids=lambda flaw: flaw.name.lower())
def test_each_flaw_skips_a_message(flaw):
    """This shows that the runs of the test above reach the states in which each rule matters."""
    assert any(run(seed, flaw).skipped() for seed in range(RUNS)), f"undetected: {flaw.value}"
