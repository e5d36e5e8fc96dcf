"""Decides how long to wait before restarting nats-server, and when to give up. Pure."""

from dataclasses import dataclass
from typing import Final

DELAY_MIN_NS: Final = 100_000_000
"""Delay before the first restart, in nanoseconds. The port may remain in use for a moment."""

DELAY_MAX_NS: Final = 5_000_000_000
"""Maximum delay between restarts, in nanoseconds."""

STABLE_NS: Final = 30_000_000_000
"""Uptime after which nats-server counts as stable, in nanoseconds. An exit after that resets the backoff."""

QUICK_FAILURES_MAX: Final = 8
"""Maximum number of consecutive restarts without a stable run. Their delays add up to about 16 s."""


@dataclass(slots=True)
class Backoff:
    """Exponential backoff for restarts. `failures` counts consecutive failures, from 0 to `QUICK_FAILURES_MAX`."""

    failures: int = 0

    def next_delay_ns(self, ran_ns: int) -> int | None:
        """Return the delay before restarting a process that ran for `ran_ns`, or None to give up."""
        if ran_ns >= STABLE_NS:
            self.failures = 0
        if self.failures == QUICK_FAILURES_MAX:
            return None
        delay_ns = min(DELAY_MIN_NS << self.failures, DELAY_MAX_NS)
        self.failures += 1
        return delay_ns
