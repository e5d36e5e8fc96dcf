import math

import pytest

from raft.consensus.lease import confirmed_until

LEASE_S = 0.5


@pytest.mark.spec("B401")
@pytest.mark.parametrize(
    ("members", "is_member", "confirmed", "until"),
    [
        (1, True, [], math.inf),
        (2, True, [10.0], 10.5),
        (2, True, [-1.0], -math.inf),
        (2, True, [], -math.inf),
        (3, True, [10.0, -1.0], 10.5),
        (3, True, [10.0, 12.0], 12.5),
        (3, True, [-1.0, -1.0], -math.inf),
        (4, True, [10.0, 11.0, 12.0], 11.5),
        (4, True, [10.0, -1.0, -1.0], -math.inf),
        (4, True, [10.0, -1.0, 12.0], 10.5),
        (5, True, [10.0, 11.0, 12.0, 13.0], 12.5),
        (5, True, [13.0, -1.0, -1.0, 11.0], 11.5),
        (5, True, [13.0, -1.0, -1.0, -1.0], -math.inf),
        (1, False, [10.0], 10.5),
        (2, False, [10.0, 12.0], 10.5),
        (3, False, [10.0, 12.0, 11.0], 11.5),
        (3, False, [10.0, -1.0, -1.0], -math.inf),
        (4, False, [10.0, 11.0, 12.0, 13.0], 11.5),
        (4, False, [-1.0, 11.0, 12.0, -1.0], -math.inf),
    ],
)
def test_lease_starts_at_the_latest_send_time_that_a_quorum_confirmed(members, is_member, confirmed, until):
    majority = members // 2 + 1
    assert confirmed_until(confirmed, majority=majority, is_member=is_member, lease_s=LEASE_S) == until


def test_member_without_a_journal_enlarges_the_quorum_but_confirms_nothing():
    assert confirmed_until([10.0], majority=3, is_member=True, lease_s=LEASE_S) == -math.inf
    assert confirmed_until([10.0, 11.0], majority=3, is_member=True, lease_s=LEASE_S) == 10.5


def test_a_message_sent_at_clock_zero_counts():
    assert confirmed_until([0.0], majority=2, is_member=True, lease_s=LEASE_S) == 0.5
