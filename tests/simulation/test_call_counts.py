"""Limits the fixed cost of a log entry, which is most of the cost of a synchronous publish.

The cost is measured in Python calls, because their number does not depend on the machine or its load. The counts omit
what the simulation replaces: the event loop, sockets and the journal's files.
"""

import asyncio
import sys
from collections import Counter
from collections.abc import Callable
from statistics import median
from types import FrameType

import pytest

from tests.simulation.client import Client
from tests.simulation.profile import Profile
from tests.simulation.scenarios import Scenario

COUNTED_PACKAGES = ("server.", "raft.", "store.", "pysyncobj.")

COMPREHENSIONS = ("<listcomp>", "<setcomp>", "<dictcomp>")
"""These are calls only before Python 3.12, and are not counted."""

PUBLISHES = 16


def count_calls(work: Callable[[], object]) -> tuple[Counter[str], Counter[str]]:
    """Return each node's Python calls during `work`, without those made by the checks, and its loop iterations."""
    counts: Counter[str] = Counter()
    iterations: Counter[str] = Counter()
    check: FrameType | None = None

    def profile(frame: FrameType, event: str, _argument: object) -> None:
        nonlocal check
        if event == "return" and frame is check:
            check = None
        elif event == "call" and check is None:
            module = frame.f_globals.get("__name__", "")
            if module == "tests.simulation.checks":
                check = frame
                if frame.f_code.co_name == "after_call":
                    iterations[frame.f_locals["process"].host.node_id] += 1
            elif module.startswith(COUNTED_PACKAGES) and frame.f_code.co_name not in COMPREHENSIONS:
                process = getattr(asyncio._get_running_loop(), "owner", None)
                if process is not None:
                    counts[process.host.node_id] += 1

    previous = sys.getprofile()
    sys.setprofile(profile)
    try:
        work()
    finally:
        sys.setprofile(previous)
    return counts, iterations


@pytest.mark.parametrize(
    ("node_count", "leader_max", "follower_max"), [(1, (163, 1), (0, 0)), (3, (313, 4), (156, 1))], ids=["one", "three"]
)
def test_calls_per_synchronous_publish(
    node_count: int, leader_max: tuple[int, int], follower_max: tuple[int, int]
) -> None:
    """Each limit is a number of calls, about 5% above the count, and a number of loop iterations.

    The median sample has no heartbeat or store transaction. A cluster leader needs an iteration for the publish, one
    for its own journal write, and one for each follower's response.
    """
    with Scenario(0, Profile(node_counts=(node_count,), disk_s=(0.0001,), write_s=1.0)) as world:
        leader_id = world.begin().host.node_id
        client = Client(world, "me")
        world.do(client.connect())

        def publish() -> None:
            client.publish("a")
            world.until(lambda: not client.open, "no PubAck")
            world.wait(0.003)  # for the response of the slower follower

        publish()
        samples = [count_calls(publish) for _ in range(PUBLISHES)]
        for node_id in world.hosts:
            calls_max, iterations_max = leader_max if node_id == leader_id else follower_max
            assert 0 < median(calls[node_id] for calls, _ in samples) <= calls_max, node_id
            assert 0 < median(iterations[node_id] for _, iterations in samples) <= iterations_max, node_id
