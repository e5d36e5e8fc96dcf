"""Forces the paths that the server chooses by measured time, so that any test machine enters both sides of each.

`python -m tests.support.clocks.speeds follow-ups=slow,spares=fast OPTIONS` runs the server with those paths forced.
"""

import math
import runpy
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pkgutil import resolve_name
from random import Random
from typing import Final
from unittest.mock import patch

_SLICE_NS: Final = (100_000_000, 0)
"""A longer time slice would endanger a real leader's lease. An empty one runs a single step."""

PATHS: Final[dict[str, dict[str, tuple[float, float]]]] = {
    "follow-ups": {"raft.node.follow_ups.FOLLOW_UP_WITHIN_S": (math.inf, 0)},
    "spares": {
        "raft.node.spares.BUSY_S": (1e9, 0),
        "raft.node.spares.SPARE_INTERVAL_S": (1e9, 0),
        "raft.node.spares.STALL_S": (0.02, 0),
    },
    "applying": {"raft.engine.consensus.APPLY_SLICE_S": (0.1, 0), "raft.node.driver.UNAPPLIED_MAX": (1000, 0)},
    "patience": {"raft.engine.ports.Timing.slow_round_trip_s": (math.inf, 0)},
    "slices": {
        "server.runtime.time_slices.TIME_SLICE_NS": _SLICE_NS,
        "server.node.leader.shell.TIME_SLICE_MAX_NS": _SLICE_NS,
        "server.broker.heartbeats.TIME_SLICE_NS": _SLICE_NS,
        "server.broker.delivery.scheduler.TIME_SLICE_NS": _SLICE_NS,
        "server.broker.delivery.scheduler.BACKGROUND_MIN_NS": (_SLICE_NS[0], 1),
        "server.extensions.data_api.republishing.TIME_SLICE_NS": _SLICE_NS,
    },
    "requests": {
        "server.extensions.data_api.channels.PURGE_BUDGET_NS": (10**10, 0),
        "server.extensions.data_api.republishing.REQUEST_BUDGET_NS": (10**10, 1_000_000),
        "server.extensions.jetstream.requests.verification.STEP_NS": (10**10, 0),
    },
    "preallocation": {"raft.journal.writer.PREPARE_IDLE_S": (0, 3600)},
}
"""The thresholds of each path, with the values that make the machine appear fast and slow."""

SIDES: Final = ("fast", "slow")


def draw(seed: int) -> tuple[str, ...]:
    """Return choices such as `spares=fast`. A third of the seeds force nothing, and the others force most paths."""
    random = Random(f"speeds {seed}")
    return tuple(f"{path}={random.choice(SIDES)}" for path in PATHS if seed % 3 and random.random() < 0.8)


@contextmanager
def forced(choices: Iterable[str]) -> Iterator[None]:
    values = {}
    for choice in choices:
        path, side = choice.split("=")
        values |= {target: both[SIDES.index(side)] for target, both in PATHS[path].items()}
    for target in values:
        resolve_name(target)  # a module that is imported later would copy a forced value, and keep it
    with ExitStack() as stack:
        for target, value in values.items():
            stack.enter_context(patch(target, value))
        yield


if __name__ == "__main__":
    with forced(sys.argv.pop(1).split(",")):
        runpy.run_module("server", run_name="__main__", alter_sys=True)
