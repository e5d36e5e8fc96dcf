"""Records which test ran when, and the warnings that its `may_log` marker allows a shared cluster to log.

A test's allowance lasts until the next test's fixtures are ready, because those wait for the cluster to recover.
"""

import bisect
import time
from collections.abc import Sequence

_tests: list[tuple[int, str, Sequence[str]]] = [(0, "setup", ())]


def begin(test: str, texts: Sequence[str]) -> None:
    """Record that a test starts now."""
    _tests.append((time.monotonic_ns(), test, texts))


def at(moment_ns: int) -> tuple[str, Sequence[str]]:
    """Return the test that was running at a monotonic time, and the texts that it allows."""
    return _tests[bisect.bisect(_tests, moment_ns, key=lambda test: test[0]) - 1][1:]
