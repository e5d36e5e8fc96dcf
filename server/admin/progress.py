"""Shows the progress of `import` and `export` on stderr, if that is a terminal."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from server.admin.output import clean
from server.storage.phases import Advance, BeginPhase, no_phases


@contextmanager
def shown_phases() -> Iterator[BeginPhase]:
    """Show the current phase in one line, which is erased at the end of the `with` block."""
    if not sys.stderr.isatty():
        yield no_phases
        return
    from rich import progress  # noqa: PLC0415  only a terminal needs it
    from rich.console import Console  # noqa: PLC0415

    columns = (
        progress.TextColumn("{task.description}", markup=False),
        progress.BarColumn(bar_width=None),
        progress.TaskProgressColumn(),
        progress.TimeElapsedColumn(),
        progress.TimeRemainingColumn(),
    )
    with progress.Progress(*columns, console=Console(stderr=True), transient=True, expand=True) as bar:

        def begin(description: str, total: int | None) -> Advance:
            for task in bar.task_ids:
                bar.remove_task(task)
            return partial(bar.advance, bar.add_task(clean(description), total=total))

        yield begin
