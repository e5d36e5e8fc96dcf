"""Random operations on the real core. `python -m tests.model.long` draws more of them."""

from hypothesis import HealthCheck, settings
from hypothesis.stateful import run_state_machine_as_test

from tests.model.machine import DeliveryMachine
from tests.model.rules import Rules
from tests.model.wishes import Wish
from tests.support.effort import counts


@counts(quick=10, slow=30)
def test_core_agrees_with_the_reference_model(count):
    profile = settings(max_examples=count, stateful_step_count=40, suppress_health_check=list(HealthCheck))
    run_state_machine_as_test(DeliveryMachine, settings=profile)


def test_model_hides_finished_jobs_whose_timestamps_are_ahead_of_the_clock():
    first, second, late = (Wish(name, "foo", "d", "", "First", 0, 60, 1, 0, 0) for name in "abc")
    machine = DeliveryMachine()
    try:
        machine.start(Rules(remove_acked=True), is_on_disk=False, first=[first, second])
        machine.publish("a", "foo", count=3, other=0, size=0)
        machine.end(1, is_unsubscribe=True, acks=1, count=0)
        machine.ack(0, count=3, picks=[], is_in_order=True)
        machine.connect("c")
        machine.subscribe(late)
    finally:
        machine.teardown()


def test_an_expired_message_is_not_redelivered_while_its_removal_waits_for_the_disk():
    machine = DeliveryMachine()
    try:
        wish = Wish("a", "foo", "d", "", "First", 0, 60, 1, 1, 0)
        machine.start(Rules(max_age_ns=3 * 10**9), is_on_disk=False, first=[wish])
        machine.move(2800)
        machine.toggle_hold()
        for _ in range(5):
            machine.move(400)
        assert machine.model.channel("foo").count == 1
        assert not machine.model.subscriptions[0].pending
    finally:
        machine.teardown()


def test_core_agrees_with_the_model_while_messages_reach_a_long_max_age():
    """Few random runs last long enough to reach this age."""
    machine = DeliveryMachine()
    try:
        wish = Wish("a", "foo", "d", "", "First", 0, 60, 1, 1, 0)
        machine.start(Rules(max_age_ns=20 * 10**9), is_on_disk=False, first=[wish])
        for _ in range(5):
            machine.move(300)
            machine.publish("a", "foo", count=1, other=0, size=0)
        machine.move(18_000)
        for _ in range(32):
            machine.move(100)
        assert machine.model.channel("foo").count == 0
    finally:
        machine.teardown()
