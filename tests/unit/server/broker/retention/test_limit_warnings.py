"""When warnings about limits are logged."""

import pytest

from server.broker.retention.limit_warnings import LimitWarnings, limits_exceeded, limits_replaced
from server.config.models.model import StoreLimits
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX
from store.entries.operations import NO_LIMITS, LeaderLimits, Limits
from store.machine.state import Channel
from tests.support.leader.harness import leading


def channel(first_seq, last_seq):
    return Channel(1, "foo", Limits(10, 2048, 0), first_seq=first_seq, last_seq=last_seq, total_bytes=1024)


@pytest.mark.spec("O215")
def test_dropping_old_messages_is_logged_once_per_channel():
    warnings = LimitWarnings()
    assert warnings.appended(channel(2, 11)) == (
        'Reached limits for store "foo" (msgs=10/10 bytes=1.00 KB/2.00 KB), '
        "dropping old messages to make room for new ones"
    )
    assert warnings.appended(channel(9, 18)) is None


def test_messages_removed_by_expiry_or_before_startup_cause_no_limit_warning(caplog):
    with leading(limits=StoreLimits(max_msgs=2, max_age_ns=10**9)) as leader:
        me = leader.client()
        for _ in range(2):
            me.publish("foo", 2)
            leader.loop.move(2)
        leader.crash()
        leader.restart()
        me.publish("foo", 2)
        assert "Reached limits" not in caplog.text
        me.publish("foo")
        assert "Reached limits" in caplog.text


@pytest.mark.spec("O215")
def test_deleted_channel_is_forgotten():
    warnings = LimitWarnings()
    assert warnings.appended(channel(6, 11)) is not None
    warnings.forget(1)
    warnings.forget(1)
    assert warnings.appended(channel(2, 4)) is not None


@pytest.mark.parametrize(
    ("before", "limits", "is_told"),
    [
        (Limits(5, 0, 40), Limits(6, 0, 40), True),
        (Limits(0, 0, 40), Limits(6, 0, 40), True),
        (NO_LIMITS, Limits(6, 0, 0), True),  # no per-message overhead is recorded: the previous leader had no limits
        (NO_LIMITS, Limits(6, 0, 40), False),  # an import: there was no leader
        (Limits(5, 0, 0), Limits(5, 0, 40), False),
    ],
)
def test_limits_that_differ_from_the_previous_leader_are_logged_with_the_affected_channels(before, limits, is_told):
    text = limits_replaced([(Channel(1, "same", limits), limits), (Channel(2, "foo", before), limits)])
    assert (text is not None) == is_told
    if text is not None:
        assert text.endswith(f' channels=1, "foo" has max_msgs=6 instead of {before.max_msgs}')


def test_warning_about_changed_limits_includes_max_age_and_max_inactivity():
    """A new leader warns if its limits differ from those that the previous leader stored.

    Earlier releases did not store these two limits, so they cannot be compared after an upgrade.
    """
    before = Channel(1, "foo", Limits(5, 0, 40, LeaderLimits(10, 3_600_000_000_000, 0)))
    limits = Limits(5, 0, 40, LeaderLimits(10, 0, 1_500_000_000))
    text = limits_replaced([(before, limits)])
    assert text is not None
    assert text.endswith(' "foo" has max_age=0s instead of 1h0m0s, max_inactivity=1.5s instead of 0s')
    assert limits_replaced([(Channel(1, "foo", Limits(5, 0, 40)), limits)]) is None


@pytest.mark.spec("O508")
@pytest.mark.parametrize(
    ("count", "limits", "shown"),
    [
        (3, Limits(2, 0, 0), "(msgs=3/2 bytes=1024/unlimited)"),
        (3, Limits(0, 1143, 40), "(msgs=3/unlimited bytes=1144/1143)"),
        (3, Limits(3, 1144, 40), None),
        (3, NO_LIMITS, None),
        (1, Limits(0, 1, 0), None),  # the newest message is never removed
    ],
)
def test_new_limits_cause_a_warning_only_if_they_remove_messages(count, limits, shown):
    warning = limits_exceeded(channel(1, count), limits)
    assert (warning and warning[warning.index("(") :]) == shown


def test_an_internal_channel_drops_messages_without_a_warning():
    assert LimitWarnings().appended(Channel(1, f"{INTERNAL_CHANNEL_PREFIX}foo", Limits(10, 0, 0))) is None
