"""Splits work that grows with the number of channels into time slices, between which the event loop handles I/O.

A new leader must not be unresponsive for longer than its lease, however much state it has to process. The work is given
as an iterator that performs one small step each time it is advanced.
"""

from collections import deque
from collections.abc import Callable, Iterator, MutableMapping
from typing import Any, Final

TIME_SLICE_NS: Final = 5_000_000
"""The length of a time slice, in nanoseconds. The default lease (`raft_lease_timeout`) is 100 times as long."""

TIME_SLICE_MAX_NS: Final = 20_000_000
"""The maximum length of a time slice for work that clients wait for. To get a fair share of a busy event loop, such a
slice grows to match the time that other work takes in each loop iteration."""


def run_slice(steps: Iterator[object], monotonic_ns: Callable[[], int], slice_ns: int = 0) -> bool:
    """Advance `steps` for `TIME_SLICE_NS` or `slice_ns`, whichever is longer, and return whether it is exhausted."""
    pause_ns = monotonic_ns() + max(TIME_SLICE_NS, slice_ns)
    for _ in steps:  # noqa: SIM110  a generator expression would add a call to each step
        if monotonic_ns() >= pause_ns:
            return False
    return True


def run_jobs(jobs: deque[Iterator[None]], monotonic_ns: Callable[[], int]) -> None:
    """Advance `jobs` in order for one time slice, and remove those that are exhausted."""
    pause_ns = monotonic_ns() + TIME_SLICE_NS
    while jobs:
        is_exhausted = next(jobs[0], True)
        if is_exhausted:
            jobs.popleft()
        if monotonic_ns() >= pause_ns:
            return


def clear_in_steps(mapping: MutableMapping[Any, Any]) -> Iterator[None]:
    """Remove one entry of `mapping` per step, so that the cost of freeing the values is spread over time slices."""
    while mapping:
        mapping.popitem()
        yield
