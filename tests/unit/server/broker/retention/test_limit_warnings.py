"""When warnings about limits are logged."""

import pytest

from server.broker.retention.limit_warnings import LimitWarnings, limits_replaced
from store.entries.operations import NO_LIMITS, LeaderLimits, Limits
from store.machine.state import Channel


def channel(first_seq, last_seq):
    return Channel(1, "foo", Limits(10, 2048, 0), first_seq=first_seq, last_seq=last_seq, total_bytes=1024)


def test_dropping_is_told_once():
    """O215: with the figures of the moment, once per channel and run."""
    warnings = LimitWarnings()
    assert warnings.appended(channel(1, 10)) is None
    assert warnings.appended(channel(2, 11)) == (
        'Reached limits for store "foo" (msgs=10/10 bytes=1.00 KB/2.00 KB), '
        "dropping old messages to make room for new ones"
    )
    assert warnings.appended(channel(9, 18)) is None


def test_expiry_and_recovery_are_not_limits():
    """A channel that begins late for another reason is no reason to warn."""
    warnings = LimitWarnings()
    warnings.note_first_seq(channel(50, 59))
    assert warnings.appended(channel(50, 60)) is None
    warnings.note_first_seq(channel(55, 60))
    assert warnings.appended(channel(55, 61)) is None
    assert warnings.appended(channel(56, 62)) is not None


def test_deleted_channel_is_forgotten():
    """O215: what is known of a channel goes with it."""
    warnings = LimitWarnings()
    warnings.note_first_seq(channel(5, 10))
    assert warnings.appended(channel(6, 11)) is not None
    warnings.forget(1)
    warnings.forget(1)
    assert warnings.appended(channel(1, 3)) is None
    assert warnings.appended(channel(2, 4)) is not None


@pytest.mark.parametrize(
    ("before", "limits", "is_told"),
    [
        (Limits(5, 0, 40), Limits(6, 0, 40), True),
        (Limits(0, 0, 40), Limits(6, 0, 40), True),
        (NO_LIMITS, Limits(6, 0, 0), True),  # where nothing is counted beside a message: the leader before had none
        (NO_LIMITS, Limits(6, 0, 40), False),  # an import: there was no leader
        (Limits(5, 0, 0), Limits(5, 0, 40), False),
    ],
)
def test_other_limits_than_the_leader_before(before, limits, is_told):
    """The warning about the configuration appears only if limits differ, and counts only the affected channels."""
    text = limits_replaced([(Channel(1, "same", limits), limits), (Channel(2, "foo", before), limits)])
    assert (text is not None) == is_told
    if text is not None:
        assert text.endswith(f' channels=1, "foo" has max_msgs=6 instead of {before.max_msgs}')


def test_other_limits_that_only_a_leader_enforces():
    """Changing or removing a limit that only the leader enforces is logged like any other change.

    The values that a leader of an earlier version used are unknown.
    """
    before = Channel(1, "foo", Limits(5, 0, 40, LeaderLimits(10, 3_600_000_000_000, 0)))
    limits = Limits(5, 0, 40, LeaderLimits(10, 0, 1_500_000_000))
    text = limits_replaced([(before, limits)])
    assert text is not None
    assert text.endswith(' "foo" has max_age=0s instead of 1h0m0s, max_inactivity=1.5s instead of 0s')
    assert limits_replaced([(Channel(1, "foo", Limits(5, 0, 40)), limits)]) is None
