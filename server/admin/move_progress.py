"""Shows the progress of a channel move on stderr: as a bar on a terminal, and otherwise as occasional lines (O803)."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from rich.console import Console, Group
from rich.live import Live
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeRemainingColumn
from rich.text import Text

from server.admin.confirmation import counted
from server.admin.output import clean, warn
from server.config.units import quote
from server.protocol.data_requests import MoveStatus

LINE_INTERVAL_S: Final = 10.0
"""Seconds before each line of progress if stderr is not a terminal. A quick move therefore prints nothing."""


@contextmanager
def move_progress(name: str, group: str) -> Iterator[Callable[[MoveStatus], None]]:
    """Yield the callback that shows each progress report of the move of channel `name` to `group`."""
    title = f"Moving channel {quote(name)} to cluster group {quote(group)}"
    console = Console(stderr=True)
    if not console.is_interactive:
        yield _line_printer(title)
        return
    columns = (BarColumn(None), TaskProgressColumn(), TextColumn("{task.description}"), TimeRemainingColumn())
    bar = Progress(*columns, console=console, expand=True)
    task = bar.add_task("", total=None)
    heading = Text(clean(title))  # Text, unlike str, is not parsed as markup
    with Live(Group(heading, bar), console=console, transient=True) as live:

        def update(status: MoveStatus) -> None:
            if (counts := _counts(status)) is not None:
                bar.update(task, completed=counts[0], total=counts[1], description=_describe(*counts))
            trouble = [Text(clean(f"Waiting: {status.trouble}"), style="yellow")] if status.trouble else []
            live.update(Group(heading, bar, *trouble))

        yield update


def _line_printer(title: str) -> Callable[[MoveStatus], None]:
    printed_s = time.monotonic()

    def update(status: MoveStatus) -> None:
        nonlocal printed_s
        if time.monotonic() - printed_s >= LINE_INTERVAL_S:
            printed_s, counts = time.monotonic(), _counts(status)
            warn(": ".join(filter(None, (title, counts and _describe(*counts), status.trouble))))

    return update


def _counts(status: MoveStatus) -> tuple[int, int] | None:
    """Return the number of messages that are copied and their total, or None if the report lacks them."""
    if status.first is None or status.last is None or status.copied is None:
        return None
    total = max(status.last + 1 - status.first, 0)
    return min(max(status.copied + 1 - status.first, 0), total), total  # limits may remove messages during the copy


def _describe(done: int, total: int) -> str:
    return f"{done:,} of {counted(total, 'message')}"
