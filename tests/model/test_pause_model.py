"""A paused service gets nothing and loses nothing, and the model detects a server that lacks one of the rules."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis.stateful import run_state_machine_as_test

from server.broker.delivery import dispatcher
from server.broker.delivery.redelivery.redelivery import Redelivery
from server.broker.retention import inactivity
from tests.model.pause_machine import PauseMachine
from tests.model.paused_workers import Outage, check_outage, outages
from tests.model.poisoned import Scenario, scenarios
from tests.model.rules import Rules
from tests.model.wishes import Wish
from tests.support.clocks.moved_loop import NS
from tests.support.effort import counts


@pytest.mark.spec("B500", "B501", "B502", "B503")
@counts(quick=8, slow=30)
def test_core_agrees_with_the_reference_model_during_pauses(count):
    profile = settings(max_examples=count, stateful_step_count=40, suppress_health_check=list(HealthCheck))
    run_state_machine_as_test(PauseMachine, settings=profile)


@pytest.mark.spec("B500", "B501")
@counts(quick=6, slow=20)
def test_outage_during_a_pause_causes_no_dead_letter(count):
    settings(max_examples=count)(given(scenarios, outages)(check_outage))()


@contextmanager
def paused_durable(rules: Rules) -> Iterator[PauseMachine]:
    """Yield a machine whose only durable is paused with two pending messages. It is resumed and drained at the end."""
    machine = PauseMachine()
    try:
        machine.start(rules, is_on_disk=False, first=[Wish("a", "foo", "d", "", "First", 0, 60, 1, 0, 0)])
        machine.pause_service(0, count=2, ms=100)
        yield machine
    except AssertionError:
        machine.is_agreed = False  # draining it could raise another error
        raise
    finally:
        machine.teardown()


def backlog():
    with paused_durable(Rules()) as machine:
        machine.resume_service(0, count=2, ms=3000)


def failover():
    with paused_durable(Rules()) as machine:
        machine.crash(away_ms=2000, behind=0, surviving=0)


def departed_worker():
    with paused_durable(Rules(max_inactivity_ns=4 * NS)) as machine:
        machine.close_client("a")
        machine.move(7000)


def terminating_worker():
    with paused_durable(Rules()) as machine:
        machine.request(0, ["term"], picks=[0], delay_ms=0, ms=0)


def failing_workers(*, sends_naks=False):
    scenario = Scenario(1, ("foo",), "g", 3, 6, frozenset({("foo", 6)}), "nothing", 10, (1,), {})
    check_outage(scenario, Outage(first_tick=1, ticks=100, sends_naks=sends_naks))


def rejecting_workers():
    failing_workers(sends_naks=True)


@pytest.mark.parametrize(
    "run", [backlog, failover, departed_worker, terminating_worker, failing_workers, rejecting_workers]
)
def test_core_agrees_with_the_model_in_the_runs_that_find_the_defects(run):
    run()


def start_unpaused(self, *arguments, init=dispatcher.Dispatcher.__init__):
    init(self, *arguments)
    self.is_paused = False


def serve_as_if_running(self, *arguments, serve=dispatcher.Dispatcher.serve_request):
    was_paused, self.is_paused = self.is_paused, False
    serve(self, *arguments)
    self.is_paused = was_paused


def resume_with_new_messages(self, resume=Redelivery.resume):
    resume(self)
    self.in_first_pass = False
    self._dispatcher.deliver()


DEFECTS = {
    "a pause stops nothing": (dispatcher, "is_service_paused", lambda *_: False, backlog, "B500.*is paused"),
    "a new leader delivers": (dispatcher.Dispatcher, "__init__", start_unpaused, failover, "B500"),
    "a resume wakes nothing": (Redelivery, "resume", lambda _: None, backlog, "B230|B260"),
    "new messages go first": (Redelivery, "resume", resume_with_new_messages, backlog, "B500.*must first"),
    "ack waits count": (Redelivery, "excuse_deliveries", lambda _: None, failing_workers, "B453"),
    "NAKs count": (Redelivery, "excuse_deliveries", lambda _: None, rejecting_workers, "B453"),
    "term is accepted": (dispatcher.Dispatcher, "serve_request", serve_as_if_running, terminating_worker, "r.request"),
    "the channel is deleted": (inactivity, "paused_services", lambda _: (), departed_worker, "B503"),
}


@pytest.mark.parametrize("label", DEFECTS)
def test_defect_is_found(label, monkeypatch):
    target, name, defect, run, finding = DEFECTS[label]
    monkeypatch.setattr(target, name, defect)
    with pytest.raises(AssertionError, match=finding):
        run()
