"""The history checker detects each kind of wrong delivery, and reports none in a correct run."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from tests.support.checkers.history import (
    Acked,
    Calm,
    Conditions,
    Ended,
    Event,
    History,
    Kind,
    Leaving,
    Opened,
    Outcome,
    Received,
    Recording,
    Requested,
    check,
)

MS = 1_000_000
CALM = Calm()
NEVER_CALM = Calm([(0, 10**15)])
ACK_WAIT_MS = 2000


def got(at_ms: int, sequence: int, count: int = 0, *, member: str = "m", redelivered: bool | None = None) -> Received:
    """Build a delivery. By default it is flagged as redelivered according to its count."""
    flag = count > 0 if redelivered is None else redelivered
    return Received(at_ms * MS, member, sequence, flag, count, f"id-{sequence}")


def acked(at_ms: int, sequence: int, *, member: str = "m") -> Acked:
    """Build an ack."""
    return Acked(at_ms * MS, member, sequence)


def opened(at_ms: int, *, member: str = "m") -> Opened:
    """Build the response to a subscribe request."""
    return Opened(at_ms * MS, member)


def ended(at_ms: int, *, member: str = "m") -> Ended:
    """Build the response to a close request."""
    return Ended(at_ms * MS, member)


def broken(
    *events: Event,
    kind: Kind = Kind.PLAIN,
    last: int = 0,
    max_in_flight: int = 100,
    start: int = 1,
    calm: Calm = CALM,
    holds_back: bool = False,
    stored: Sequence[tuple[int, range]] = (),
    **fields: Any,
) -> list[str]:
    """Return the IDs of the violated invariants. By default the channel ends with the highest sequence received."""
    recording = Recording("sub", "orders", kind, max_in_flight, ACK_WAIT_MS * MS, start, **fields)
    for event in events:
        recording.add(event)
    history = History(recordings=[recording])
    read = [(seq, f"id-{seq}") for seq in range(1, (last or max(recording.seen, default=0)) + 1)]
    for _, unique_id in read:
        history.invoke("publisher", "orders", unique_id, 0)
    conditions = Conditions(calm=calm, holds_back=holds_back, stored={"orders": stored})
    return [one.invariant for one in check(history, {"orders": read}, conditions)]


def test_correct_run_has_no_violation() -> None:
    assert (
        broken(
            opened(0),
            *(got(10, 1), acked(10, 1), got(20, 2), got(30, 3), acked(30, 3)),
            *(got(2020, 2, 1), got(4020, 2, 2), acked(4020, 2), ended(9000)),
        )
        == []
    )


def test_checker_allows_immediate_redelivery_to_a_resumed_durable() -> None:
    """B284: a resume redelivers unacked messages without regard to the ack wait or MaxInflight."""
    events = (opened(0), got(10, 1), got(20, 2), acked(20, 2), ended(50), opened(100, member="n"))
    rest = (got(110, 1, 1, member="n"), acked(110, 1, member="n"), got(120, 3, member="n"))
    assert broken(*events, *rest, kind=Kind.DURABLE) == []


def test_pending_messages_of_a_departed_queue_member_may_go_to_another() -> None:
    """B312."""
    events = (opened(0, member="m"), opened(1, member="n"), got(10, 1, member="m"), got(11, 2, member="n"))
    assert broken(*events, ended(50, member="m"), got(150, 1, 1, member="n"), kind=Kind.GROUP) == []


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ((got(10, 2), got(20, 1)), "R9"),
        ((got(10, 1), got(20, 3), got(2500, 2, 1)), "R9"),
        ((got(10, 1), got(20, 1)), "R16"),
        ((got(10, 1), got(2020, 1, 1), got(4020, 1, 1)), "R16"),
        ((got(10, 1, 1), got(20, 1)), "R16"),
        ((got(10, 1, redelivered=True),), "R16"),
        ((got(10, 1, 1, redelivered=False),), "R16"),
        ((got(10, 1), got(900, 1, 1)), "R14"),
        ((opened(0), got(10, 1), acked(10, 1), got(9000, 1, 1)), "R11"),
        ((got(10, 1), ended(100), got(150, 2)), "R15"),
    ],
    ids=["falls", "skips", "twice", "same-count", "unflagged-later", "no-count", "no-flag", "early", "acked", "ended"],
)
def test_each_kind_of_violation_is_found_on_its_own(events: tuple[Event, ...], expected: str) -> None:
    assert expected in broken(*events)


def test_acked_message_sent_again_to_a_resumed_durable_is_found() -> None:
    """R12."""
    events = (opened(0), got(10, 1), acked(10, 1), ended(3000), opened(4000, member="n"), got(4010, 1, 1, member="n"))
    assert broken(*events, kind=Kind.DURABLE) == ["R12"]


def test_checker_detects_a_first_delivery_to_two_queue_members() -> None:
    """R13: a message may reach a second queue member only if it is flagged as redelivered."""
    events = (opened(0, member="m"), opened(1, member="n"), got(10, 1, member="m"), got(12, 1, member="n"))
    assert broken(*events, kind=Kind.GROUP) == ["R13"]


def test_checker_detects_more_unacked_messages_than_max_inflight() -> None:
    """R14: a new message that exceeds MaxInflight is a violation, but a redelivery is allowed (B265)."""
    assert broken(got(10, 1), got(11, 2), got(12, 3), max_in_flight=2) == ["R14"]
    assert broken(got(10, 1), got(11, 2), got(2010, 1, 1), max_in_flight=2) == []


@pytest.mark.parametrize("calm", [CALM, NEVER_CALM])
def test_checker_detects_a_message_that_is_never_delivered(calm: Calm) -> None:
    """R10: every message must arrive eventually, whatever faults occurred."""
    assert broken(got(10, 1), got(20, 2), last=3, calm=calm) == ["R10"]


def test_checker_does_not_expect_delivery_of_messages_removed_by_limits() -> None:
    """R9, R10, R14: a message that a limit removed may be skipped, and no longer counts as pending."""
    assert broken(got(10, 1), got(20, 3), max_in_flight=1, first_kept=3) == []
    assert broken(got(10, 1), got(20, 3), max_in_flight=1) == ["R10", "R14", "R9"]


def test_checker_detects_wrong_payloads_and_duplicate_dead_letters() -> None:
    """R4, B277."""
    assert broken(Received(0, "m", 1, False, 0, "other")) == ["R4"]
    assert broken(got(10, 1), dead_letters=[(1, "id-1")]) == []
    assert broken(got(10, 1), dead_letters=[(1, "other")]) == ["B277"]
    assert broken(got(10, 1), dead_letters=[(1, "id-1")] * 2) == ["B277"]


def test_checker_requires_delivery_to_begin_at_the_start_sequence() -> None:
    """R9, R10."""
    assert broken(opened(0), got(10, 5), got(11, 6), start=5) == []
    assert set(broken(opened(0), got(10, 6), got(11, 7), start=5)) == {"R9", "R10"}


@pytest.mark.parametrize(
    "events",
    [
        (got(10, 1), got(20, 3), got(2500, 2, 1)),
        (got(10, 1), got(900, 1, 1)),
        (got(10, 1), acked(10, 1), got(9000, 1, 1)),
        (got(10, 1), ended(100), got(150, 2)),
        (got(10, 1), got(2020, 1, 2), got(4020, 1, 1)),
    ],
    ids=["lost-on-the-way", "leader-changed", "ack-lost", "late", "count-anew"],
)
def test_anomalies_that_a_network_fault_explains_are_not_violations(events: tuple[Event, ...]) -> None:
    """B237, B369, B271: during a fault, messages and acks may be lost, and the leader may change."""
    assert broken(*events, calm=NEVER_CALM) == []


def test_checker_allows_reordered_deliveries_only_during_a_fault_that_delays_messages() -> None:
    """An old leader's message can wait in a paused NATS server and arrive after a new leader's."""
    events = (got(10, 2), got(20, 1))
    assert "R9" not in broken(*events, calm=NEVER_CALM, holds_back=True)
    assert "R9" in broken(*events, calm=NEVER_CALM, holds_back=False)
    assert "R9" in broken(*events, calm=CALM, holds_back=True)


def test_unflagged_duplicate_is_a_violation_even_during_a_fault() -> None:
    """B394."""
    assert broken(got(10, 1), got(5000, 1), calm=NEVER_CALM, holds_back=True) == ["R16"]


@pytest.mark.parametrize(("member", "sent_ns", "is_broken"), [("far", 1, False), ("far", 3, True), ("near", 1, True)])
def test_only_a_later_redelivery_to_another_member_may_overtake_the_first_delivery(member, sent_ns, is_broken) -> None:
    events = replace(got(10, 1, 1), member="near", sent_ns=2), replace(got(20, 1), member=member, sent_ns=sent_ns)
    assert ("R16" in broken(*events, kind=Kind.GROUP, calm=NEVER_CALM, holds_back=False)) is is_broken


def test_fault_periods_are_widened_and_merged_when_they_touch() -> None:
    calm = Calm.except_for([(100, 200), (250, 300), (1000, 1000)], before_ns=10, after_ns=50)
    assert calm.disturbed == [(90, 350), (990, 1050)]
    assert calm.covers(351, 989)
    assert not calm.covers(300, 400)
    assert not calm.covers(0, 2000)


def test_checker_requires_a_dead_letter_to_have_been_delivered_unless_a_fault_intervened() -> None:
    """R10: a fault may lose a message's only delivery attempt.

    The server sees only that no ack arrived, so it correctly moves a message that no subscriber received to the
    dead-letter channel.
    """
    letter = {"last": 1, "dead_letters": [(1, "id-1")]}
    assert broken(**letter, calm=NEVER_CALM, only_attempts={1: 3000 * MS}) == []
    assert broken(**letter, calm=NEVER_CALM) == ["R10"]
    assert broken(**letter, calm=Calm([(0, 500 * MS)]), only_attempts={1: 3000 * MS}) == ["R10"]


def test_history_checker_reports_a_message_that_limits_removed_while_a_subscriber_had_room_for_it() -> None:
    """A subscriber below its MaxInflight should receive a message before the channel's limits remove it.

    Here message 2 is in the channel for two seconds and is never delivered.
    """
    ranges = {0: range(1, 2), 3000: range(1, 3), 5000: range(2, 3), 5100: range(3, 3)}
    removed: dict[str, Any] = {"last": 2, "first_kept": 3, "stored": [(ms * MS, one) for ms, one in ranges.items()]}
    start = (opened(0), got(10, 1))
    assert broken(*start, max_in_flight=2, **removed) == ["B465"]
    assert broken(*start, acked(20, 1), max_in_flight=1, **removed) == ["B465"]
    assert broken(*start, max_in_flight=1, **removed) == []
    assert broken(*start, Leaving(3500 * MS, "m"), **removed) == []
    assert broken(*start, calm=NEVER_CALM, **removed) == []
    assert broken(opened(0), hidden={1, 2}, **removed) == []
    assert broken(opened(0), hidden={1}, **removed) == ["B465"]


def test_checker_enforces_a_replicated_nak_delay_despite_faults_and_departing_subscribers() -> None:
    """A NAK asks the server to redeliver a message after a delay.

    An early redelivery is a violation only if the server confirmed the NAK, and no other request can
    have replaced the delay.
    """
    nak = Requested(20 * MS, "m", 1, "nak", 9000 * MS, Outcome.OK, 30 * MS)
    rival = Requested(15 * MS, "m", 1, "nak", 15 * MS, Outcome.ERROR, 18 * MS)

    def found(*requests: Requested, sent_ms: int = 5000) -> list[str]:
        again = replace(got(9500, 1, 1, member="n"), sent_ns=sent_ms * MS)
        return broken(opened(0), got(10, 1), *requests, Leaving(40 * MS, "m"), again, calm=NEVER_CALM)

    assert found(nak) == found(replace(rival, outcome=Outcome.OK), nak) == ["B462"]
    assert found(nak, replace(nak, action="in_progress", at_ns=35 * MS, due_ns=2035 * MS)) == ["B462"]
    assert found(nak, sent_ms=25) == found(nak, sent_ms=9000) == []
    assert found(replace(nak, outcome=Outcome.UNKNOWN)) == []
    assert found(replace(rival, outcome=Outcome.UNKNOWN), nak) == []
