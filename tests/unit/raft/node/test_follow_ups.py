"""Follow-ups run after the handler that queued them, and never make a loop iteration long."""

from functools import partial

import pytest

from raft.node.follow_ups import FOLLOW_UP_WITHIN_S, FOLLOW_UPS_MAX, FollowUps
from tests.support.clocks.moved_loop import NS, MovedLoop


class Chain:
    """Stages that each queue the next one, record their number, and take `stage_s`."""

    def __init__(self, length: int, stage_s: float = 0.0) -> None:
        self.loop = MovedLoop()
        self.follow_ups = FollowUps(self.loop)
        self.ran: list[int] = []
        self._length, self._stage_s = length, stage_s

    def stage(self, number: int = 0) -> None:
        if number + 1 < self._length:
            self.follow_ups.add(partial(self.stage, number + 1))
        self.ran.append(number)
        self.loop.now_ns += round(self._stage_s * NS)


@pytest.mark.parametrize(
    ("length", "stage_s", "at_once"),
    [(3, 0.0, 3), (50, 0.0, 1 + FOLLOW_UPS_MAX), (3, 0.6 * FOLLOW_UP_WITHIN_S, 2), (3, 2 * FOLLOW_UP_WITHIN_S, 1)],
    ids=["short", "too many", "slow follow-up", "slow handler"],
)
def test_follow_ups_run_in_order_and_yield_to_the_event_loop(length: int, stage_s: float, at_once: int) -> None:
    chain = Chain(length, stage_s)
    chain.follow_ups.run(chain.stage)
    assert chain.ran == list(range(at_once))
    chain.loop.iterate()
    assert chain.ran == list(range(min(length, 2 * at_once)))
    chain.loop.run()
    assert chain.ran == list(range(length))


def test_an_exception_loses_no_follow_up() -> None:
    chain = Chain(2)

    def fail() -> None:
        chain.stage()
        raise ValueError("planted")

    with pytest.raises(ValueError, match="planted"):
        chain.follow_ups.run(fail)
    chain.loop.run()
    assert chain.ran == [0, 1]
