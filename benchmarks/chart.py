"""Draws the CPU time per message as an SVG chart. It has its own background, so it is readable in any theme."""

from collections.abc import Mapping
from typing import Final
from xml.sax.saxutils import escape

from benchmarks.results import significant

COLOURS: Final = ("#0072b2", "#e69f00", "#009e73", "#cc79a7")
"""From the Okabe-Ito palette, whose colours remain distinct with colour blindness."""

WIDTH: Final = 760
BARS_LEFT: Final = 260
BAR_LENGTH: Final = 430
BAR_HEIGHT: Final = 13

STYLE: Final = (
    "text{font:12px sans-serif;fill:#1f2328}.page{fill:#fff}"
    "@media(prefers-color-scheme:dark){text{fill:#e6edf3}.page{fill:#0d1117}}"
)


def chart(title: str, groups: Mapping[str, Mapping[str, float]]) -> str:
    """Draw a group of labelled bars for each load. Each group is scaled to its own longest bar."""
    parts = [f'<text x="12" y="22" style="font-weight:bold">{escape(title)}</text>']
    colours = dict(zip(next(iter(groups.values())), COLOURS, strict=False))
    for index, (name, colour) in enumerate(colours.items()):
        x = 12 + 186 * index
        parts.append(f'<rect x="{x}" y="36" width="11" height="11" fill="{colour}"/>')
        parts.append(f'<text x="{x + 16}" y="46">{escape(name)}</text>')
    y = 64
    for load, values in groups.items():
        middle = y + len(values) * BAR_HEIGHT // 2 + 4
        parts.append(f'<text x="{BARS_LEFT - 10}" y="{middle}" text-anchor="end">{escape(load)}</text>')
        for name, value in values.items():
            length = round(BAR_LENGTH * value / max(values.values()))
            size = f'width="{length}" height="{BAR_HEIGHT - 2}"'
            parts.append(f'<rect x="{BARS_LEFT}" y="{y}" {size} fill="{colours[name]}"/>')
            parts.append(f'<text x="{BARS_LEFT + length + 5}" y="{y + 10}">{significant(value)}</text>')
            y += BAR_HEIGHT
        y += 12
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y}" viewBox="0 0 {WIDTH} {y}">'
    page = f'<rect class="page" width="{WIDTH}" height="{y}" rx="6"/>'
    return "\n".join([head, f"<style>{STYLE}</style>", page, *parts, "</svg>\n"])
