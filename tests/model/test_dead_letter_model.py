"""Messages are dead-lettered only after all their attempts, and the random runs detect a violation of that rule."""

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize, run_state_machine_as_test
from server.broker.delivery.triage import Triage

from server.broker.delivery.attempts import Attempts
from server.broker.delivery.probes import Probes
from tests.model.machine import DeliveryMachine
from tests.model.poisoned import check_scenario, scenarios
from tests.model.rules import Condition, DisagreementError, Rules
from tests.model.wishes import wishes
from tests.support.effort import counts

UNTIL_FOUND = settings(
    max_examples=1000,
    stateful_step_count=30,
    phases=[Phase.generate],
    report_multiple_bugs=False,
    suppress_health_check=list(HealthCheck),
)


@counts(quick=6, slow=20)
def test_exactly_the_poison_messages_become_dead_letters(count):
    """B454, B455, B456, B279: all others are acknowledged, also when the server restarts."""
    settings(max_examples=count)(given(scenarios)(check_scenario))()


class LimitedMachine(DeliveryMachine):
    """Every run has `max_deliveries`."""

    @initialize(most=st.integers(1, 2), first=st.lists(wishes, min_size=2, max_size=4))
    def start(self, most, first):
        super().start(Rules(max_deliveries=most), is_on_disk=False, first=first)


def random_operations():
    run_state_machine_as_test(LimitedMachine, settings=UNTIL_FOUND)


def clients_that_return():
    """Among all operations, an outage that ends just before the last ack wait is too rare."""

    @UNTIL_FOUND
    @given(wishes, st.sampled_from(Condition), st.integers(1, 2500))
    def run(wish, condition, ms):
        machine = LimitedMachine()
        try:
            machine.start(1, [wish])
            machine.fail_client(wish.client, condition, ms, count=1, is_back=True)
            machine.move(5000)
        finally:
            machine.teardown()

    run()


def poisoned_workers():
    UNTIL_FOUND(given(scenarios)(check_scenario))()


def blame_everything_in_flight(self, seq, slot, history, *, attempts=0, interruptions):
    self.attempts.settle(seq, slot, attempts=attempts or min(interruptions, 1), interruptions=interruptions)


def count_twice(self, seq, slot, *, attempts=0, interruptions=0, settle=Attempts.settle):
    settle(self, seq, slot, attempts=2 * attempts, interruptions=interruptions)


def never_blame(self, seq, slot, history, _subscriber):
    self._end(seq, slot, history, interruptions=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "name", "defect", "run", "finding"),
    [
        pytest.param(Triage, "_has_arrived", lambda *_: True, clients_that_return, "B453", id="lost deliveries count"),
        pytest.param(Triage, "_end", blame_everything_in_flight, random_operations, "B453", id="interruptions count"),
        pytest.param(Attempts, "settle", count_twice, random_operations, "B453", id="attempts count twice"),
        pytest.param(Probes, "reserve", lambda *_: True, poisoned_workers, "B45[35]", id="trials share a client"),
        pytest.param(Triage, "_is_passed", lambda *_: True, poisoned_workers, "B455", id="buffered messages count"),
        pytest.param(Triage, "_interrupt", never_blame, poisoned_workers, "never finished", id="trials do not count"),
    ],
)
def test_defect_is_found(target, name, defect, run, finding, monkeypatch):
    monkeypatch.setattr(target, name, defect)
    with pytest.raises(DisagreementError, match=finding):
        run()
