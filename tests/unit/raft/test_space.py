"""Covers raft/space.py. Node `a` decides; a node that is not named is unreachable."""

import pytest

from raft.space import (
    PLENTY_MIB,
    SCARCE_MIB,
    SETTLED_CHECKS,
    TRANSFER_CHECKS_MAX,
    TRANSFER_CHECKS_MIN,
    SpaceLevel,
    TransferBackoff,
    can_commit_without_full_members,
    headroom_mib,
    members_blocking_publishes,
    quorum_headroom_mib,
    reported_room_bytes,
    room_mib,
    successors_with_room,
)
from tests.unit.raft.replicas import configuration, member

OK, LOW, FULL = SpaceLevel


def levels(**named):
    return {member(name): level for name, level in named.items()}


@pytest.mark.spec("O603")
@pytest.mark.parametrize(
    ("members", "known", "blocking"),
    [
        ("abc", levels(a=OK, b=OK, c=FULL), []),
        ("abc", levels(a=OK, b=LOW, c=FULL), ["b", "c"]),
        ("abc", levels(a=OK, b=LOW), ["b"]),
        ("abc", levels(a=OK), []),
        ("abc", levels(a=OK, b=LOW, d=OK), ["b"]),
        ("ab", levels(a=OK, b=LOW), ["b"]),
        ("abcde", levels(a=OK, b=OK, c=OK, d=LOW, e=LOW), []),
    ],
)
def test_members_low_on_disk_space_block_publishes_only_if_the_others_lack_a_quorum(members, known, blocking):
    """The result lists the members that are low on space. Unreachable members do not count towards a quorum."""
    assert members_blocking_publishes(configuration(members), known) == blocking


@pytest.mark.spec("O603")
@pytest.mark.parametrize(
    ("members", "known", "may_pause"),
    [
        ("abc", levels(a=FULL, b=OK, c=LOW), True),
        ("abc", levels(a=FULL, b=OK, c=FULL), False),
        ("abc", levels(a=FULL, b=OK), False),
        ("a", levels(a=FULL), False),
    ],
)
def test_member_with_a_full_disk_stops_appending_only_if_a_quorum_remains(members, known, may_pause):
    """If the other members do not form a quorum, the full member must keep appending to its Raft log.

    Otherwise the cluster could not even commit a deletion that frees space.
    """
    assert can_commit_without_full_members(configuration(members), known) is may_pause


@pytest.mark.spec("O603")
@pytest.mark.parametrize(("mib", "reported"), [(-5, 1), (0, 1), (15, 15), (17, 16), (1000, 960), (4096, 0)])
def test_free_disk_space_is_reported_as_at_least_1_mib_or_as_0_if_it_is_ample(mib, reported):
    """Nodes of earlier releases always report 0, so 0 cannot stand for a full disk."""
    assert headroom_mib(mib << 20) == reported


@pytest.mark.spec("O603")
@pytest.mark.parametrize(
    ("known", "mib"),
    [
        (levels(a=0, b=10, c=30), 30),
        (levels(a=0, b=10, c=0), PLENTY_MIB),
        (levels(a=0, b=10, d=0), 10),
        (levels(a=0), PLENTY_MIB),
    ],
)
def test_cluster_headroom_is_that_of_the_best_reachable_quorum(known, mib):
    assert quorum_headroom_mib(configuration("abc"), known) == mib


@pytest.mark.spec("O616")
@pytest.mark.parametrize("mib", [0, 1, 127, 1001, 100_001])
def test_reported_room_is_close_to_the_real_one_at_any_size(mib):
    assert 0.98 * (mib << 20) <= reported_room_bytes(room_mib(mib << 20)) <= mib << 20


@pytest.mark.spec("O616")
def test_room_is_unknown_until_a_member_reports_it():
    assert reported_room_bytes(0) is None


@pytest.mark.spec("O962")
@pytest.mark.parametrize(
    ("members", "headrooms", "unsent_mib", "successors"),
    [
        ("abc", levels(b=0, c=100), 0, ["b", "c"]),
        ("abc", levels(b=0), 0, []),
        ("abc", levels(b=0, d=0), 0, []),
        ("abc", levels(b=0, c=SCARCE_MIB), 0, []),
        ("abc", levels(b=0, c=SCARCE_MIB + 1), 0, ["b", "c"]),
        ("abc", levels(b=100, c=100), 100 - SCARCE_MIB, []),
        ("ab", levels(b=0), 0, []),
        ("a", {}, 0, []),
        ("abcde", levels(b=0, c=0, d=1, e=50), 0, ["b", "c", "e"]),
    ],
)
def test_leader_without_space_has_successors_only_if_they_form_a_quorum(members, headrooms, unsent_mib, successors):
    assert successors_with_room(configuration(members), headrooms, unsent_mib << 20) == successors


def checks_until_transfer(backoff, *, calm_checks):
    assert not any(backoff.count_check(is_needed=False) for _ in range(calm_checks))
    return next(count for count in range(1, TRANSFER_CHECKS_MAX + 1) if backoff.count_check(is_needed=True))


@pytest.mark.spec("O962")
def test_brief_shortages_cause_no_leadership_transfer():
    backoff = TransferBackoff()
    assert not any(backoff.count_check(is_needed=bool(check % TRANSFER_CHECKS_MIN)) for check in range(100))


@pytest.mark.spec("O962")
def test_transfers_become_rare_if_leadership_keeps_returning_and_prompt_again_after_one_has_lasted():
    backoff = TransferBackoff()
    waits = [checks_until_transfer(backoff, calm_checks=SETTLED_CHECKS - 1) for _ in range(10)]
    assert waits == [3, 6, 12, 24, 48, 96, 192, 384, 600, 600]
    assert checks_until_transfer(backoff, calm_checks=SETTLED_CHECKS) == TRANSFER_CHECKS_MIN
