"""The history checker detects each kind of violation, and reports none in a correct run."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.checkers.history import History, Outcome, check, compare_readers

CHANNEL = "orders"


def history_of(*publishes: tuple[str, int, int | None, Outcome], worker: str = "") -> History:
    """Build a history from (ID, invoked, returned, outcome) tuples. By default each publish has its own worker."""
    history = History()
    for unique_id, invoked_ns, returned_ns, outcome in publishes:
        history.invoke(worker or unique_id, CHANNEL, unique_id, invoked_ns)
        if returned_ns is not None:
            history.returned(unique_id, outcome, returned_ns)
    return history


def invariants(history: History, *pairs: tuple[int, str]) -> list[str]:
    """Return the IDs of the invariants that are violated if a reader received `pairs`."""
    return [violation.invariant for violation in check(history, {CHANNEL: pairs})]


ONE_AFTER_THE_OTHER = (("a", 0, 1, Outcome.OK), ("b", 2, 3, Outcome.OK), ("c", 4, 5, Outcome.OK))


def test_correct_run_has_no_violation() -> None:
    assert invariants(history_of(*ONE_AFTER_THE_OTHER), (1, "a"), (2, "b"), (3, "c"), (2, "b")) == []


def test_checker_allows_a_timed_out_publish_to_be_stored_or_not() -> None:
    """B214, B402."""
    history = history_of(("a", 0, 1, Outcome.OK), ("b", 2, None, Outcome.UNKNOWN), ("c", 2, None, Outcome.UNKNOWN))
    assert invariants(history, (1, "a"), (2, "c")) == []


def test_checker_allows_a_publish_that_got_an_error_to_be_stored() -> None:
    """An error answer does not prove that the message was not stored (B214)."""
    assert invariants(history_of(("a", 0, 1, Outcome.ERROR)), (1, "a")) == []


def test_lost_acked_message_is_found() -> None:
    """R1."""
    violations = check(history_of(*ONE_AFTER_THE_OTHER), {CHANNEL: [(1, "a"), (2, "c")]})
    assert [violation.invariant for violation in violations] == ["R1"]
    assert violations[0].text == "1 acked messages are lost: b"


def test_channel_that_was_never_read_is_lost() -> None:
    """R1."""
    assert [violation.invariant for violation in check(history_of(*ONE_AFTER_THE_OTHER), {})] == ["R1"]


def test_message_nobody_published_is_found() -> None:
    """R2."""
    assert invariants(history_of(("a", 0, 1, Outcome.OK)), (1, "a"), (2, "x")) == ["R2"]


def test_checker_detects_a_message_stored_in_the_wrong_channel() -> None:
    """R1, R2: the message is reported as lost in its own channel, and as never published in the other."""
    violations = check(history_of(("a", 0, 1, Outcome.OK)), {CHANNEL: [], "other": [(1, "a")]})
    assert sorted((violation.invariant, violation.channel) for violation in violations) == [
        ("R1", CHANNEL),
        ("R2", "other"),
    ]


def test_message_stored_twice_is_found() -> None:
    """R2."""
    assert invariants(history_of(("a", 0, 1, Outcome.OK)), (1, "a"), (2, "a")) == ["R2"]


@pytest.mark.parametrize("pairs", [[(2, "a"), (3, "b"), (4, "c")], [(1, "a"), (2, "b"), (4, "c")]])
def test_gap_is_found(pairs: list[tuple[int, str]]) -> None:
    """R3."""
    assert invariants(history_of(*ONE_AFTER_THE_OTHER), *pairs) == ["R3"]


def test_two_contents_of_one_sequence_are_found() -> None:
    """R4."""
    history = history_of(("a", 0, 1, Outcome.OK), ("b", 0, None, Outcome.UNKNOWN))
    assert "R4" in invariants(history, (1, "a"), (1, "b"))


def test_readers_that_differ_are_found() -> None:
    """R4."""
    assert compare_readers(CHANNEL, [[(1, "a"), (2, "b")], [(2, "b"), (3, "c")]]) == []
    violations = compare_readers(CHANNEL, [[(1, "a"), (2, "b")], [(2, "c")]])
    assert [(violation.invariant, violation.text) for violation in violations] == [
        ("R4", "1 sequences differ between readers: 2")
    ]


def test_checker_detects_a_stored_order_that_contradicts_real_time() -> None:
    """R5: a message that was acked before another was sent must have the lower sequence."""
    assert invariants(history_of(("a", 0, 1, Outcome.OK), ("b", 2, 3, Outcome.OK)), (1, "b"), (2, "a")) == ["R5"]


def test_checker_allows_concurrent_publishes_to_be_stored_in_any_order() -> None:
    """R5."""
    assert invariants(history_of(("a", 0, 3, Outcome.OK), ("b", 2, 4, Outcome.OK)), (1, "b"), (2, "a")) == []


def test_checker_detects_reordered_publishes_of_one_connection() -> None:
    """R5: one connection's publishes keep their order, also while all are outstanding."""
    history = history_of(("a", 0, 9, Outcome.OK), ("b", 1, 9, Outcome.OK), worker="w")
    assert invariants(history, (1, "b"), (2, "a")) == ["R5"]


@given(st.lists(st.tuples(st.integers(1, 5), st.integers(1, 5)), min_size=1, max_size=8), st.randoms())
def test_fast_order_check_agrees_with_a_brute_force_check(times: list[tuple[int, int]], chance: object) -> None:
    """R5: both must detect the same violations of real-time order in random publish histories."""
    publishes = [(f"m{i}", start, start + length, Outcome.OK) for i, (start, length) in enumerate(times)]
    order = [publish[0] for publish in publishes]
    chance.shuffle(order)  # type: ignore[attr-defined]
    by_id = {publish[0]: publish for publish in publishes}
    expected = any(by_id[later][2] < by_id[earlier][1] for i, earlier in enumerate(order) for later in order[i + 1 :])
    assert (invariants(history_of(*publishes), *enumerate(order, 1)) == ["R5"]) is expected


def test_history_refuses_two_publishes_with_the_same_id() -> None:
    history = history_of(("a", 0, 1, Outcome.OK))
    with pytest.raises(AssertionError, match="'a' is used twice"):
        history.invoke("w", CHANNEL, "a", 5)


def test_second_puback_is_found() -> None:
    """R18."""
    history = history_of(("a", 0, 1, Outcome.OK))
    history.returned("a", Outcome.OK, 2)
    assert invariants(history, (1, "a")) == ["R18"]
