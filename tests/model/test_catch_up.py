"""The promises about catching up hold in every state of the model, and each rule is needed for one of them."""

import pytest

from tests.model.catch_up import RULES, BrokenPromiseError, Promise, explore

NEEDED_FOR = {"flag": Promise.EXACT, "make room": Promise.ROOM, "compare": Promise.EXACT, "both ends": Promise.EXACT}


@pytest.mark.spec("O980")
@pytest.mark.slow
def test_promises_hold_in_every_order_of_events():
    assert explore() > 10_000


@pytest.mark.parametrize("rule", sorted(RULES))
def test_a_promise_breaks_without_each_rule(rule):
    with pytest.raises(BrokenPromiseError) as found:
        explore(RULES - {rule})
    assert found.value.promise is NEEDED_FOR[rule]
