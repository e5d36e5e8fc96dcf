"""The checker of the JetStream fault test finds planted faults, and accepts only the losses that a fault justifies."""

from collections.abc import Collection

import pytest

from tests.support.jetstream_faults.checker import FOREIGN, PLACEHOLDER, Checker, Claim, Entry, Excuse, Log, Reading
from tests.support.jetstream_faults.plan import CLUSTER_OUTAGES, FAULTS, plan

ACKED, STORED, ASKED, ANSWERED, LATER = range(1, 6)
"""Times, in order."""

either_direction = pytest.mark.parametrize("is_mirror", [True, False], ids=["mirror", "source"])


def reading(*numbers: int | None, first: int = 1, stored_ns: int = STORED) -> Reading:
    """Return consecutive entries from the sequence `first`. None is a hole."""
    entries = (
        Entry(sequence, number, stored_ns) for sequence, number in enumerate(numbers, first) if number is not None
    )
    return Reading(first, first + len(numbers) - 1, tuple(entries))


def published(*, is_mirror: bool) -> Checker:
    """Return a checker whose origin has acknowledged the messages 1 to 4."""
    checker = Checker("c", is_mirror)
    for number in (1, 2, 3, 4):
        checker.acknowledge(number, ACKED)
    checker.read_origin(reading(1, 2, 3, 4), ACKED)
    return checker


def verdict(
    checker: Checker,
    copy: Reading,
    *earlier: Claim,
    listed: Collection[int] = (),
    logged: Collection[int] = (),
    abandoned: Collection[int] = (),
    offset: int = 0,
    was_killed: bool = False,
) -> list[str]:
    """Judge `copy` after a clean status, and return the rule and the numbers of each violation."""
    checker.read_copy(copy)
    checker.judge([*earlier, Claim(LATER, LATER, frozenset(listed), offset)], Log(logged, abandoned, was_killed))
    return [f"{one.invariant} {one.text.split()[0]}" for one in checker.violations]


@either_direction
@pytest.mark.parametrize(
    ("copy", "expected"),
    [
        ((1, 2, 3, 4), []),
        ((1, 2, 3), ["missing 4"]),
        ((1, 4), ["missing 2-3"]),
        ((1, 2, 2, 3, 4), ["duplicate 2"]),
        ((1, 3, 2, 4), ["order 2"]),
        ((1, 2, FOREIGN, 4), ["foreign 3", "missing 3"]),
        ((1, 2, PLACEHOLDER, 4), ["missing 3"]),
        ((1, 2, 3, 9, 4), []),
        ((9, 1, 2, 3, 4, 9), ["duplicate 9"]),
    ],
)
def test_jetstream_checker_detects_missing_duplicate_and_reordered_copies(
    copy: tuple[int, ...], expected: list[str], *, is_mirror: bool
) -> None:
    """Messages 1 to 4 were acknowledged, so each must be copied exactly once and in order.

    Message 9 was not acknowledged, so it may be copied at most once, at any position.
    """
    assert verdict(published(is_mirror=is_mirror), reading(*copy)) == expected


@either_direction
def test_unacknowledged_message_in_the_origin_must_be_copied_too(*, is_mirror: bool) -> None:
    checker = published(is_mirror=is_mirror)
    checker.read_origin(reading(1, 2, 3, 4, 5), ACKED)
    assert verdict(checker, reading(1, 2, 3, 4)) == ["missing 5"]


@either_direction
def test_a_report_does_not_excuse_a_message_that_the_origin_has(*, is_mirror: bool) -> None:
    found = verdict(published(is_mirror=is_mirror), reading(1, 2, 4), listed=[3], logged=[3])
    assert found == ["missing 3", "false-report 3"]


@either_direction
@pytest.mark.parametrize(
    ("listed", "logged", "was_killed", "expected"),
    [
        ((2, 3), (2, 3), False, []),
        ((2, 3), (2,), False, ["unreported 3"]),
        ((), (2, 3), False, ["unreported 2-3"]),
        ((2, 3), (), True, []),
        ((2,), (), True, ["unreported 3"]),
    ],
)
def test_a_purge_must_be_reported(
    listed: tuple[int, ...], logged: tuple[int, ...], expected: list[str], *, was_killed: bool, is_mirror: bool
) -> None:
    checker = published(is_mirror=is_mirror)
    checker.read_origin(reading(4, first=4), ACKED, Excuse.REPORT)
    assert verdict(checker, reading(1, 4), listed=listed, logged=logged, was_killed=was_killed) == expected


@pytest.mark.parametrize(("reported", "expected"), [(11, []), (12, ["unreported 1", "false-report 2"])])
def test_a_mirror_reports_stream_sequences(reported: int, expected: list[str]) -> None:
    checker = published(is_mirror=True)
    checker.read_origin(reading(2, 3, 4, first=2), ACKED, Excuse.REPORT)
    copy = reading(PLACEHOLDER, 2, 3, 4, first=11)
    assert verdict(checker, copy, listed=[reported], logged=[reported], offset=10) == expected


@pytest.mark.parametrize(("abandoned", "expected"), [((3, 4), []), ((4,), ["unreported 3"])])
def test_the_rest_of_a_deleted_channel_must_be_logged(abandoned: tuple[int, ...], expected: list[str]) -> None:
    checker = published(is_mirror=True)
    checker.read_origin(reading(), ACKED, Excuse.WARNING)
    assert verdict(checker, reading(1, 2), abandoned=abandoned) == expected


@pytest.mark.parametrize(("report", "expected"), [((4,), []), ((), ["unreported 4"])])
def test_a_message_that_is_too_large_must_be_reported(report: tuple[int, ...], expected: list[str]) -> None:
    checker = published(is_mirror=False)
    checker.allow_loss(4)
    assert verdict(checker, reading(1, 2, 3), listed=report, logged=report) == expected


@pytest.mark.parametrize(
    ("copy", "expected"),
    [((1, 2, 3, 5, 6), []), ((1, 2, 3, 6), ["missing 5"]), ((1, 2, 3, 1, 2, 5, 6), ["duplicate 1-2"])],
)
def test_a_rollback_excuses_only_what_it_took_from_a_source(copy: tuple[int, ...], expected: list[str]) -> None:
    checker = published(is_mirror=False)
    checker.read_origin(reading(1, 2), ACKED, Excuse.NOTHING)
    checker.read_origin(reading(1, 2, 5, 6), ACKED)
    assert verdict(checker, reading(*copy)) == expected


@pytest.mark.parametrize(("copy", "expected"), [((1, 2, 3, 4), []), ((1, 2), ["missing 3-4"])])
def test_a_mirror_must_repair_a_rollback(copy: tuple[int, ...], expected: list[str]) -> None:
    checker = published(is_mirror=True)
    checker.read_copy(reading(1, 2, 3, 4))
    checker.roll_back_copy()
    assert verdict(checker, reading(*copy)) == expected


@pytest.mark.parametrize(
    ("is_mirror", "copy", "expected"),
    [(True, (3, 4), []), (True, (4,), ["missing 3"]), (False, (4,), []), (False, (3, 4), ["duplicate 3"])],
)
def test_only_a_mirror_refills_a_deleted_copy(copy: tuple[int, ...], expected: list[str], *, is_mirror: bool) -> None:
    checker = published(is_mirror=is_mirror)
    checker.read_copy(reading(1, 2, 3))
    checker.read_origin(reading(3, 4, first=3), ACKED, Excuse.REPORT)
    checker.delete_copy()
    assert verdict(checker, reading(*copy)) == expected


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        (reading(3, 4, first=3), []),
        (reading(4, first=4), []),
        (reading(first=4), ["missing 3-4"]),
        (reading(1, 2, 3, 4, first=3), ["duplicate 1-2"]),
    ],
)
def test_a_purge_of_the_copy_excuses_as_many_messages_as_it_removed(after: Reading, expected: list[str]) -> None:
    checker = published(is_mirror=True)
    checker.read_copy(reading(1, 2))
    checker.read_copy(after, is_damaged=True)
    assert verdict(checker, after) == expected


@pytest.mark.parametrize(("is_mirror", "expected"), [(True, "channel 4"), (False, "jetstream 4")])
def test_a_loss_without_a_fault_is_blamed_on_its_side(expected: str, *, is_mirror: bool) -> None:
    checker = published(is_mirror=is_mirror)
    checker.read_origin(reading(1, 2, 3), ACKED)
    assert verdict(checker, reading(1, 2, 3, 4)) == [expected]


def test_the_copy_may_not_lose_or_change_a_message() -> None:
    checker = published(is_mirror=False)
    checker.read_copy(reading(1, 2, 3, 4))
    assert verdict(checker, reading(1, None, 3, 5)) == ["channel 4", "removed 2", "missing 4"]


@either_direction
@pytest.mark.parametrize(
    ("claim", "expected"),
    [(Claim(ASKED, ANSWERED), ["status 1-4"]), (Claim(ACKED, ANSWERED), []), (Claim(ASKED, LATER), [])],
)
def test_a_status_is_judged_as_of_its_answer(claim: Claim, expected: list[str], *, is_mirror: bool) -> None:
    assert verdict(published(is_mirror=is_mirror), reading(1, 2, 3, 4, stored_ns=LATER), claim) == expected


def test_every_clean_status_must_list_a_loss() -> None:
    checker = published(is_mirror=False)
    checker.read_origin(reading(2, 3, 4, first=2), ACKED, Excuse.REPORT)
    assert verdict(checker, reading(2, 3, 4), Claim(ASKED, ANSWERED), listed=[1], logged=[1]) == ["status 1"]


@pytest.mark.parametrize(("last", "expected"), [(0, []), (3, ["verify 1-3"])])
def test_verify_is_judged_up_to_its_sequence(last: int, expected: list[str]) -> None:
    claim = Claim(ASKED, ANSWERED, verified=range(1, last + 1))
    assert verdict(published(is_mirror=True), reading(1, 2, 3, 4, stored_ns=LATER), claim) == expected


def test_verify_may_not_pass_a_placeholder() -> None:
    checker = published(is_mirror=True)
    checker.allow_loss(2)
    claim = Claim(ASKED, ANSWERED, verified=range(1, 5))
    assert verdict(checker, reading(1, PLACEHOLDER, 3, 4), claim, listed=[2], logged=[2]) == ["verify 2"]


def test_verify_may_not_pass_a_deleted_message() -> None:
    checker, copy = published(is_mirror=True), reading(1, None, 3, 4)
    checker.read_copy(reading(1, 2, 3, 4))
    checker.read_copy(copy, is_damaged=True)
    assert verdict(checker, copy, Claim(ASKED, ANSWERED, verified=range(1, 5))) == ["verify 2"]


@pytest.mark.parametrize(
    ("is_cluster", "without", "absent"), [(True, ["rollback"], ["rollback"]), (False, [], CLUSTER_OUTAGES)]
)
def test_a_plan_has_every_fault_that_is_allowed(without: list[str], absent: list[str], *, is_cluster: bool) -> None:
    episodes = plan(1, 200, is_cluster=is_cluster, without=without)
    assert episodes == plan(1, 200, is_cluster=is_cluster, without=without)
    assert {name for one in episodes for name in (one.outage, one.damage, one.crash)} == {"", *FAULTS} - {*absent}
