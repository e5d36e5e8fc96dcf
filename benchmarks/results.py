"""Reduces the measurements of a load to medians and paired ratios, and formats numbers."""

import math
import statistics
from collections.abc import Sequence
from typing import Any, Final

Row = dict[str, Any]

FIGURES: Final = {
    "messages_per_s": "messages/s",
    "total_us": "CPU µs",
    "cpu_percent": "CPU %",
    "delivery_p50_us": "p50 µs",
    "delivery_p99_us": "p99 µs",
    "neighbour_per_s": "neighbour/s",
    "operations_per_s": "disk operations/s",
}
"""The fields of a measurement that `summary` shows, with their headings."""


SAMPLES_MIN: Final = 1000
"""The number of messages below which a percentile of their latency is not published."""


def is_publishable(runs: Sequence[Row], figure: str) -> bool:
    """Whether the rounds have this field, and enough messages if it is a percentile.

    The 99th percentile of a short round is merely its maximum, however often the round is repeated, so every round
    needs enough messages. For the median, the rounds count together.
    """
    if not runs or any(figure not in run for run in runs):
        return False
    if figure == "delivery_p99_us":
        return all(run["messages"] >= SAMPLES_MIN for run in runs)
    if figure == "delivery_p50_us":
        return bool(sum(run["messages"] for run in runs) >= SAMPLES_MIN)
    return True


def significant(value: float, digits: int = 2) -> str:
    """Format a number that is not negative with the given number of significant digits."""
    rounded = float(f"{value:.{digits}g}")
    decimals = digits - 1 - math.floor(math.log10(rounded)) if rounded else 0
    return f"{rounded:,.{max(0, decimals)}f}"


def median(runs: Sequence[Row], figure: str) -> float:
    """The median of one field over the rounds."""
    return float(statistics.median(run[figure] for run in runs))


def ratios(runs: Sequence[Row], base: Sequence[Row], figure: str) -> list[float]:
    """One field of each round, divided by the same field of the base in the same round."""
    return [one[figure] / other[figure] for one, other in zip(runs, base, strict=True)]


def ratio_text(ratio: float) -> str:
    """Format a ratio with enough digits to tell 0.96 from 1.04."""
    return significant(ratio, 2 if ratio < 1 else 3)


def spread(values: Sequence[float]) -> str:
    """The median and the range of ratios."""
    return f"{ratio_text(statistics.median(values))} ({ratio_text(min(values))} to {ratio_text(max(values))})"


def aligned(lines: Sequence[Sequence[str]]) -> str:
    """Format cells as a table for a terminal. Columns that have only a heading are left out."""
    columns = [column for column in zip(*lines, strict=True) if any(column[1:])]
    padded = [
        [(cell.rjust if index else cell.ljust)(max(map(len, column))) for cell in column]
        for index, column in enumerate(columns)
    ]
    return "\n".join("  ".join(cells).rstrip() for cells in zip(*padded, strict=True))


def summary(result: Row, *, is_steady: bool) -> str:
    """A table of the medians of one load, and of the ratios of this server to each other system."""
    compared = ("delivery_p50_us", "cpu_percent") if is_steady else ("messages_per_s", "total_us")
    runs = result["runs"]
    ours = runs.get("ours", [])
    lines = [["", *FIGURES.values(), *(f"ours ÷ its {FIGURES[figure]}" for figure in compared)]]
    for name, rows in runs.items():
        cells = [significant(median(rows, figure), 3) if is_publishable(rows, figure) else "" for figure in FIGURES]
        for figure in compared:
            is_comparable = name != "ours" and is_publishable(ours, figure) and is_publishable(rows, figure)
            cells.append(spread(ratios(ours, rows, figure)) if is_comparable else "")
        lines.append([name, *cells])
    return "\n".join([aligned(lines), *(f"{name} FAILED: {text}" for name, text in result["errors"].items())])
