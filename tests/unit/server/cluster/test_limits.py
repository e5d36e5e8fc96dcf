"""Detection of nodes whose limits differ from their new leader's."""

from itertools import product

import pytest

from raft.membership import Member
from raft.peers.frame import NodeInfo
from server.cluster.limits import are_disputed, digest_of, limits_mismatch_warning
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits

A, B, C, STRANGER = (Member(node_id, "00" * 8) for node_id in "abcs")


def test_digest_depends_on_every_limit_but_not_on_the_order_of_channels():
    first, second = ChannelLimits(max_age_ns=5), ChannelLimits()
    digest = digest_of(StoreLimits(channels={"foo": first, "bar": second}))
    assert digest == digest_of(StoreLimits(channels={"bar": second, "foo": first}))
    others = [
        StoreLimits(),
        StoreLimits(max_age_ns=1),
        StoreLimits(max_inactivity_ns=1),
        StoreLimits(channels={"foo": second, "bar": first}),
    ]
    assert len({digest, *map(digest_of, others)}) == 5


def test_digest_of_the_store_limits_equals_that_of_the_first_release():
    """Nodes compare a digest of their limits to detect differing configurations, also during a rolling upgrade.

    Limits that later releases added must therefore affect the digest only if they are set.
    """
    assert digest_of(StoreLimits()) == 3704599232
    channel = ChannelLimits(max_msgs=7)
    assert digest_of(StoreLimits(max_age_ns=5, channels={"foo.>": channel})) == 1098312525
    channel = ChannelLimits(max_msgs=7, max_deliveries=0)
    assert digest_of(StoreLimits(max_age_ns=5, channels={"foo.>": channel})) != 1098312525
    assert digest_of(StoreLimits(max_deliveries=3)) != 3704599232


def test_members_with_other_limits_are_named():
    peer_infos = {
        A: NodeInfo(settings_digest=7),
        B: NodeInfo(settings_digest=8),
        C: NodeInfo(),
        STRANGER: NodeInfo(settings_digest=9),
    }
    assert limits_mismatch_warning(7, [A, C], peer_infos) is None
    assert limits_mismatch_warning(7, [A, B, C, Member("d", "")], peer_infos) == (
        'this leader\'s limits differ from those of "b": is its configuration up to date? '
        "Its lower limits apply once a quorum has them, or when it is reloaded"
    )
    assert '"a", "b"' in (limits_mismatch_warning(1, [B, A], peer_infos) or "")


@pytest.mark.spec("B478")
@pytest.mark.parametrize("size", range(1, 6))
def test_a_queue_that_a_quorum_has_is_never_missed_and_nothing_else_makes_a_quorum_wait(size):
    """Every combination of the other members' configurations, and of those that are running."""
    same = NodeInfo(settings_digest=1)
    queue = NodeInfo(settings_digest=2)
    plain = NodeInfo(settings_digest=3, yields_settings=True)
    for configured in product((same, queue, plain), repeat=size - 1):
        for seen in product(*((info, None) for info in configured)):
            if configured.count(queue) > size / 2 or queue in seen:
                assert are_disputed(1, seen)
            elif seen.count(None) < size / 2:
                assert not are_disputed(1, seen)
