import pytest

from server.extensions.moves import moves_pb2 as pb
from server.extensions.moves.limits import limit_error
from server.extensions.moves.protocol import MoveId


@pytest.mark.spec("O799")
@pytest.mark.parametrize(
    ("max_age_ns", "removed_ns", "is_refused"), [(0, 0, False), (0, 50, True), (60, 50, True), (50, 50, False)]
)
def test_channel_move_is_refused_if_the_limits_of_the_recipient_have_already_removed_messages(
    max_age_ns: int, removed_ns: int, *, is_refused: bool
) -> None:
    """During a move, the recipient applies its own limits to its copy of the channel.

    An incomplete copy is acceptable only if the missing messages have also exceeded the donor's max_age.
    """
    stored, limits = pb.Stored(count=9, oldest_ns=1, max_age_ns=max_age_ns), pb.Limits(now_ns=100)
    error = limit_error(MoveId("foo", 1, "us", "eu", 1), stored, limits, removed_ns)
    assert ("before its limits were raised" in error) is is_refused
