"""Lays out tables as plain columns that fit the terminal, and formats numbers compactly for them.

Long cells wrap onto the next line, so that names can be copied in full. They are truncated with an ellipsis only if the
number of lines is limited (`truncate`). If the table is still too wide, columns are dropped, starting with the highest
`rank`. A table of 10,000 rows takes a fraction of a second.
"""

import re
import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from rich.cells import cell_len, chop_cells
from rich.console import Console, ConsoleOptions, RenderResult
from rich.segment import Segment
from rich.style import Style

from server.admin.terminal.output import clean
from server.config.units import SECOND_NS
from server.monitoring import json_text

GAP: Final = "  "
WRAPPED_WIDTH_MIN: Final = 8
TRUNCATED_WIDTH_MIN: Final = 18
"""The width below which a text column is truncated only after other columns have been dropped, in terminal cells."""

ALIGNED_WIDTH_MAX: Final = 80
"""The maximum column width when lines are unlimited, as in a pipe. A longer cell pushes the rest of its row right."""

HEADING: Final = Style(bold=True)
ALARMING: Final = Style(color="red")

_UNITS: Final = ("", "K", "M", "G", "T", "P", "E")
EXACT_MAX: Final = 99_999
"""The largest number that is printed in full. Larger ones get a unit suffix."""


@dataclass(frozen=True, slots=True)
class Column:
    """A table column. Numbers are right-aligned and never narrowed. A column with `rank` 0 is never dropped."""

    heading: str
    is_number: bool = False
    rank: int = 0
    is_minor: bool = False
    """Whether to drop the column rather than narrow any other."""


@dataclass(frozen=True, slots=True)
class Columns:
    """A table that Rich can render. Cells may hold raw client input, which is escaped on output.

    `row_styles` maps a row's index to its style. With `truncate`, each row takes exactly one line.
    """

    columns: Sequence[Column]
    rows: Sequence[Sequence[str]]
    row_styles: dict[int, Style] | None = None
    truncate: bool = False

    def __rich_console__(self, _console: Console, options: ConsoleOptions) -> RenderResult:
        headings = [column.heading for column in self.columns]
        cells = [headings, *([clean(text) for text in row] for row in self.rows)]
        is_unlimited = options.max_width == sys.maxsize
        limit = ALIGNED_WIDTH_MAX if is_unlimited else sys.maxsize
        widest = [max(width for width in map(cell_len, texts) if width <= limit) for texts in zip(*cells, strict=True)]
        widths = fit(
            [*zip(self.columns, widest, strict=True)],
            options.max_width,
            narrowest=TRUNCATED_WIDTH_MIN if self.truncate else WRAPPED_WIDTH_MIN,
        )
        row_styles = self.row_styles or {}
        for number, row in enumerate(cells):
            style = row_styles.get(number - 1) if number else HEADING
            for line in self._lines(row, widths, is_unlimited=is_unlimited):
                yield Segment(line, style)
                yield Segment.line()

    def _lines(self, row: Sequence[str], widths: Sequence[int], *, is_unlimited: bool) -> Iterable[str]:
        parts = []
        for text, width in zip(row, widths, strict=True):
            if is_unlimited or cell_len(text) <= width:
                parts.append([text])
            elif width:
                chopped = chop_cells(text, width)
                parts.append([f"{chop_cells(text, width - 1)[0]}…"] if self.truncate and width > 1 else chopped)
            else:
                parts.append([])
        for number in range(max(map(len, parts))):
            texts = [
                _padded(part[number] if number < len(part) else "", width, is_number=column.is_number)
                for part, width, column in zip(parts, widths, self.columns, strict=True)
                if width or (is_unlimited and any(part))
            ]
            yield GAP.join(texts).rstrip()


def fit(columns: Sequence[tuple[Column, int]], available_width: int, *, narrowest: int) -> list[int]:
    """Return column widths that fit `available_width`, given each column with the width of its longest cell.

    Text columns shrink to `narrowest` before any but a minor column is dropped. A dropped one has the width 0.
    """
    widths = [width for _, width in columns]
    while (excess := sum(widths) + len(GAP) * (sum(map(bool, widths)) - 1) - available_width) > 0:
        if minor := [n for n, (column, _) in enumerate(columns) if column.is_minor and widths[n]]:
            widths[minor[0]] = 0
            continue
        texts = [n for n, (column, _) in enumerate(columns) if not column.is_number and widths[n] > narrowest]
        if texts:
            widest = max(texts, key=lambda n: widths[n])
            next_width = max((widths[n] for n in texts if widths[n] < widths[widest]), default=narrowest)
            widths[widest] = max(widths[widest] - excess, min(next_width, widths[widest] - 1), narrowest)
            continue
        ranked = [n for n, (column, _) in enumerate(columns) if column.rank and widths[n]]
        if ranked:
            dropped = max(ranked, key=lambda n: columns[n][0].rank)
            widths = [0 if n == dropped or not widths[n] else width for n, (_, width) in enumerate(columns)]
        elif narrowest > WRAPPED_WIDTH_MIN:
            narrowest = WRAPPED_WIDTH_MIN
        else:
            break
    return widths


def _padded(text: str, width: int, *, is_number: bool) -> str:
    padding = " " * (width - cell_len(text))
    return padding + text if is_number else text + padding


def short(number: float, *, base: int = 1000) -> str:
    """Format `number` in at most five characters, such as 99999 or 12.3M."""
    if number <= EXACT_MAX:
        return f"{number:.0f}"
    scaled, prefix = _scaled(number, base)
    return f"{scaled:.1f}{prefix}" if scaled < 100 else f"{scaled:.0f}{prefix}"


def byte_size(number: float) -> str:
    """Format a number of bytes, which may be negative, as the console does: `512 B` or `1.5 GiB`."""
    scaled, prefix = _scaled(number, 1024)
    unit = f"{prefix}iB" if prefix else "B"
    return f"{scaled:.1f} {unit}" if 0 < abs(scaled) < 10 else f"{scaled:.0f} {unit}"


def _scaled(number: float, base: int) -> tuple[float, str]:
    """Return `number` in the largest unit that it reaches, and that unit's prefix."""
    unit = 0
    while abs(number) >= base and unit < len(_UNITS) - 1:
        number /= base
        unit += 1
    return number, _UNITS[unit]


def rate(number: float | None) -> str:
    """Format a per-second rate, or return a dash if it is None."""
    if number is None:
        return "-"
    if 0 < number < 0.1:
        return f"{number:.1g}"
    return f"{number:.1f}" if 0 < number < 10 else short(number)


def duration(seconds: int) -> str:
    """Format a number of seconds in its two largest units."""
    return uptime(json_text.uptime(seconds * SECOND_NS))


def uptime(text: str) -> str:
    """Shorten an uptime in the server's format to its two largest units, such as `1y3d`, `2h5m` or `7s`."""
    return "".join(re.findall(r"[0-9]+[a-z]", text)[:2]) or text
