"""Shows a progress bar for a long-running command if stderr is a terminal."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

REFRESH_S: Final = 0.25


@asynccontextmanager
async def progress(total: int, done: Callable[[], int]) -> AsyncIterator[None]:
    """Show a bar of `done()` out of `total` for the duration of the block, and erase it afterwards."""
    if not sys.stderr.isatty():
        yield
        return
    from rich.console import Console  # noqa: PLC0415  only a terminal needs it
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TimeRemainingColumn  # noqa: PLC0415  as above

    columns = (BarColumn(bar_width=None), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True, auto_refresh=False, expand=True) as bar:
        task = bar.add_task("", total=total)

        async def refresh() -> None:
            while True:
                await asyncio.sleep(REFRESH_S)
                bar.update(task, completed=min(done(), total), refresh=True)

        refreshing = asyncio.get_running_loop().create_task(refresh())
        try:
            yield
        finally:
            refreshing.cancel()
            await asyncio.wait((refreshing,))
