"""Tests how a node measures its lag behind the leader."""

import math

import pytest

from raft.consensus.catch_up import LagTracker


@pytest.mark.parametrize(
    ("commit_index", "held_index", "up_to_date_s"), [(29, 29, 2.0), (29, 28, -math.inf), (31, 31, 1.0), (40, 31, 1.0)]
)
def test_target_is_replaced_only_if_the_cluster_has_lost_it(commit_index, held_index, up_to_date_s):
    lag = LagTracker()
    lag.sample(31, held_index=10, now=1.0)
    lag.drop_target_above(commit_index)
    lag.sample(commit_index, held_index=20, now=2.0)
    assert lag.up_to_date_as_of(held_index) == up_to_date_s
