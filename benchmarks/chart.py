"""Draws ratios as an SVG chart. It has its own background, so it is readable in any theme."""

import math
from collections.abc import Mapping
from typing import Final
from xml.sax.saxutils import escape

from benchmarks.results import ratio_text

COLOURS: Final = ("#0072b2", "#e69f00", "#009e73", "#cc79a7", "#d55e00")
"""From the Okabe-Ito palette, whose colours remain distinct with colour blindness."""

WIDTH: Final = 760
LABELS_RIGHT: Final = 220
BARS_LEFT: Final = 270
BARS_WIDTH: Final = 440
BAR_HEIGHT: Final = 13
BARS_TOP: Final = 64

STYLE: Final = (
    "text{font:12px sans-serif;fill:#1f2328}.page{fill:#fff}"
    "@media(prefers-color-scheme:dark){text{fill:#e6edf3}.page{fill:#0d1117}}"
)


def chart(title: str, groups: Mapping[str, Mapping[str, float]]) -> str:
    """Draw a group of labelled bars for each load. The bars start at the ratio 1, on one logarithmic scale."""
    everything = [0.5, 2.0, *(ratio for ratios in groups.values() for ratio in ratios.values())]
    lowest, highest = min(everything), max(everything)

    def x_of(ratio: float) -> int:
        return BARS_LEFT + round(BARS_WIDTH * math.log(ratio / lowest, highest / lowest))

    parts = [f'<text x="12" y="22" style="font-weight:bold">{escape(title)}</text>']
    colours = dict(zip(next(iter(groups.values())), COLOURS, strict=False))
    for index, (name, colour) in enumerate(colours.items()):
        x = 12 + 120 * index
        parts.append(f'<rect x="{x}" y="36" width="11" height="11" fill="{colour}"/>')
        parts.append(f'<text x="{x + 16}" y="46">{escape(name)}</text>')
    y = BARS_TOP
    for load, ratios in groups.items():
        middle = y + len(ratios) * BAR_HEIGHT // 2 + 4
        parts.append(f'<text x="{LABELS_RIGHT}" y="{middle}" text-anchor="end">{escape(load)}</text>')
        for name, ratio in ratios.items():
            left, right = sorted((x_of(1), x_of(ratio)))
            size = f'width="{right - left}" height="{BAR_HEIGHT - 2}"'
            parts.append(f'<rect x="{left}" y="{y}" {size} fill="{colours[name]}"/>')
            place = f'x="{left - 5}" text-anchor="end"' if ratio < 1 else f'x="{right + 5}"'
            parts.append(f'<text {place} y="{y + 10}">{ratio_text(ratio)}</text>')
            y += BAR_HEIGHT
        y += 12
    parts.append(f'<path d="M{x_of(1)} {BARS_TOP - 4}V{y - 10}" stroke="#888"/>')
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y}" viewBox="0 0 {WIDTH} {y}">'
    page = f'<rect class="page" width="{WIDTH}" height="{y}" rx="6"/>'
    return "\n".join([head, f"<style>{STYLE}</style>", page, *parts, "</svg>\n"])
