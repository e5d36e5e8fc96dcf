"""Messages are dead-lettered after exactly their attempts, and the random runs detect a violation of the rules."""

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize, run_state_machine_as_test

from server.broker.delivery.clients.probes import Probes
from server.broker.delivery.clients.reservations import Reservations
from server.broker.delivery.redelivery import retry_rules
from server.broker.delivery.redelivery.attempts import SubscriberBuffer
from server.broker.delivery.redelivery.pending import PendingMessages
from server.broker.delivery.redelivery.promises import Promises
from tests.model.machine import DeliveryMachine
from tests.model.poisoned import Scenario, check_scenario, scenarios
from tests.model.rules import Condition, DisagreementError, Rules
from tests.model.wishes import wishes
from tests.support.effort import counts
from tests.support.tiers import full

UNTIL_FOUND = settings(
    max_examples=1000,
    stateful_step_count=30,
    phases=[Phase.generate],
    report_multiple_bugs=False,
    suppress_health_check=list(HealthCheck),
)


@pytest.mark.spec("B454", "B455", "B456", "B458", "B279")
@counts(quick=6, slow=20)
def test_exactly_the_poison_messages_become_dead_letters(count):
    """A poison message is one that subscribers always fail to process.

    In random scenarios with restarts, all other messages must be acknowledged, unless a subscriber's handler hangs.
    """
    settings(max_examples=count)(given(scenarios)(check_scenario))()


class LimitedMachine(DeliveryMachine):
    """The delivery state machine with `max_deliveries` always set."""

    @initialize(most=st.integers(1, 2), first=st.lists(wishes, min_size=2, max_size=4))
    def start(self, most, first):
        super().start(Rules(max_deliveries=most), is_on_disk=False, first=first)


def random_operations():
    run_state_machine_as_test(LimitedMachine, settings=UNTIL_FOUND)


def clients_that_return():
    """Run client outages that end just before the last ack wait expires, which random operations rarely produce."""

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


def closing_workers():
    check_scenario(Scenario(3, ("foo",), "g", 1, 1, frozenset({("foo", 1)}), "close", 1, (40,) * 6, {}))


@pytest.mark.spec("B455")
def test_pool_of_workers_that_close_on_a_poison_message_gives_it_up():
    closing_workers()


def blame_everything_in_flight(self, seq, slot, *, is_attempt=False, interruptions=0, lost=PendingMessages.lost):
    lost(self, seq, slot, is_attempt=is_attempt or interruptions > 0, interruptions=interruptions)


def never_blame(self, seq, slot, *, interruptions=0, lost=PendingMessages.lost, **_verdict):
    lost(self, seq, slot, interruptions=interruptions)


def count_twice(self, seq, *, is_attempt, failed=PendingMessages.failed):
    self.histories[seq].attempts += is_attempt
    failed(self, seq, is_attempt=is_attempt)


def never_wait(self, subscriber, now_ns, reserve=Reservations.reserve):
    reserve(self, subscriber, now_ns)
    return True


def count_only_passed(self, _seq, history, *_others):
    return 0 < history.passed_from <= self._highest_acked


def count_only_oldest(self, seqs, now_ns):
    self._acks.note(min(seqs), now_ns)


DEFECTS = {
    "lost deliveries count": (Probes, "has_arrived", lambda *_: True, clients_that_return, "B453"),
    "interruptions count": (PendingMessages, "lost", blame_everything_in_flight, poisoned_workers, "B453"),
    "attempts count twice": (PendingMessages, "failed", count_twice, random_operations, "B453"),
    "trials share a client": (Reservations, "reserve", never_wait, poisoned_workers, "B453"),
    "trials do not count": (PendingMessages, "lost", never_blame, poisoned_workers, "never finished"),
    "all closes count": (retry_rules, "_may_be_scaled_down", lambda *_: False, closing_workers, "B453"),
    "no close counts": (retry_rules, "_may_be_scaled_down", lambda *_: True, closing_workers, "never finished"),
    "buffered messages count": (SubscriberBuffer, "is_attempt", lambda *_: True, poisoned_workers, "B453"),
    "the oldest does not count": (SubscriberBuffer, "is_attempt", count_only_passed, poisoned_workers, "B276"),
    "later acks do not count": (SubscriberBuffer, "note_acked", count_only_oldest, poisoned_workers, "B276"),
    "acks restart nothing": (SubscriberBuffer, "restarted_until_ns", lambda *_: 0, random_operations, "B276|B422|B453"),
    "delays are not replicated": (Promises, "_take", lambda _: None, random_operations, "B464"),
}


RARELY_HARMFUL = ("trials share a client", "buffered messages count", "later acks do not count")
"""The defects that take the most random scenarios to find."""


@pytest.mark.slow
@pytest.mark.parametrize("label", [*(one for one in DEFECTS if one not in RARELY_HARMFUL), *full(RARELY_HARMFUL)])
def test_defect_is_found(label, monkeypatch):
    target, name, defect, run, finding = DEFECTS[label]
    monkeypatch.setattr(target, name, defect)
    with pytest.raises(DisagreementError, match=finding):
        run()
