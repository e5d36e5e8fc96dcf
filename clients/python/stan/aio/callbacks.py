"""The logger and the task state that are shared by the code that runs message callbacks and ack handlers."""

from __future__ import annotations

import asyncio
import logging
from contextvars import ContextVar

logger = logging.getLogger("stan.aio.client")
"""The logger of the whole package. Applications configure it by the name that it has in asyncio-nats-streaming."""

caller: ContextVar[object] = ContextVar("caller", default=None)
"""The `Subscription` or `Publishes` whose callback is running, so that a callback never waits for or cancels itself.

Tasks that the callback creates, as `wait_for` and `gather` do, inherit the value.
"""


def is_cancelled(*, if_unknown: bool) -> bool:
    """Return whether the current task itself is being cancelled. Python 3.9 and 3.10 cannot determine that."""
    task = asyncio.current_task()
    return task.cancelling() > 0 if task is not None and hasattr(task, "cancelling") else if_unknown
