"""The checks for duplicates that the tests of leader changes rely on (B394, B420)."""

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.cluster_steps import repeated_originals, unflagged_duplicates

ORIGINAL = pb.MsgProto(sequence=1)
FLAGGED = pb.MsgProto(sequence=1, redelivered=True, redeliveryCount=1)


@pytest.mark.parametrize("received", [[ORIGINAL, ORIGINAL], [FLAGGED, ORIGINAL, FLAGGED, ORIGINAL]])
def test_second_copy_without_the_flag_fails_both_checks(received: list[pb.MsgProto]) -> None:
    assert repeated_originals(received) == [1]
    assert 1 in unflagged_duplicates(received)


def test_late_original_fails_only_the_check_for_leaders_that_are_not_paused() -> None:
    assert repeated_originals([FLAGGED, ORIGINAL]) == []
    assert unflagged_duplicates([FLAGGED, ORIGINAL]) == [1]
