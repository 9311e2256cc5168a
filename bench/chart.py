"""Draws the README's chart from the tables in bench/README.md.

python -m bench.chart
"""

from __future__ import annotations

import math
import re
from html import escape
from pathlib import Path
from typing import Final, NamedTuple

README: Final = Path(__file__).with_name("README.md")
CHART: Final = Path(__file__).with_name("ratios.svg")
_LABEL_WIDTH: Final = 345
_DOUBLING_WIDTH: Final = 95
_ROW_HEIGHT: Final = 24
_TOP: Final = 30
_TICKS: Final = (0.25, 0.5, 1, 2, 4, 8)
_AHEAD, _BEHIND = "#1a7f64", "#c2570c"


class Bar(NamedTuple):
    """A label, and the cell that has its ratio: the table's heading, the row and the column."""

    label: str
    heading: str
    row: str
    column: str


_CLIENT, _EQUAL, _RATES = "## Results of the client", "### At equal durability", "### Rates"
_KEYED, _SINGLE = "keyed records, 100 partitions", "one record at a time"
_THREE = "### Three replicas"
_BULK = "produce 1 KB"
_JOBS: Final = ("keyed records", "`async for`", _SINGLE, "send and receive", "commit of 12 offsets")


def _bars(heading: str, column: str, *rows: str) -> list[Bar]:
    return [Bar(row.strip("`"), heading, row, column) for row in rows]


GROUPS: Final = {
    "One broker, defaults: only kbroker syncs": _bars(_RATES, "With `fsync`", _KEYED, _SINGLE),
    "One broker, both sync each write": _bars(_EQUAL, "Ratio", _KEYED, _SINGLE),
    "One broker, neither syncs": _bars(_RATES, "Ratio", _KEYED, _SINGLE),
    "Three replicas, defaults: only kbroker syncs": _bars(_THREE, "Only", _BULK, _SINGLE),
    "Three replicas, both sync each write": _bars(_THREE, "Both", _SINGLE),
    "Three replicas, neither syncs": _bars(_THREE, "Neither", _BULK, _SINGLE),
    "The Python client vs. confluent-kafka": _bars(_CLIENT, "To confluent-kafka", *_JOBS),
    "The Python client vs. aiokafka": _bars(_CLIENT, "To aiokafka", *_JOBS),
}


def ratio(text: str, bar: Bar) -> float:
    """Return the first figure in the cell of a bar."""
    section = text.partition(f"\n{bar.heading}\n")[2].partition("\n#")[0]
    header, *rows = (
        [cell.strip() for cell in line.split("|")]
        for line in section.splitlines()
        if line.startswith("|")
    )
    (column,) = (at for at, name in enumerate(header) if name.startswith(bar.column))
    (row,) = (row for row in rows if bar.row in row)
    return float(re.findall(r"\d+\.\d+", row[column])[0])


def _x(value: float) -> int:
    return round(_LABEL_WIDTH + _DOUBLING_WIDTH * math.log2(value / _TICKS[0]))


def _bar(label: str, value: float, y: int) -> list[str]:
    start, end = sorted((_x(1), _x(value)))
    return [
        f'<text x="24" y="{y + 16}">{escape(label)}</text>',
        f'<rect x="{start}" y="{y + 4}" width="{max(end - start, 1)}" height="16" '
        f'fill="{_AHEAD if value >= 1 else _BEHIND}"/>',
        f'<text x="{end + 5}" y="{y + 16}">{value:.2f} ×</text>',
    ]


def draw(text: str) -> str:
    """Return a chart whose bars begin at the other system's rate, on a logarithmic axis."""
    rows, y = [], _TOP
    for title, bars in GROUPS.items():
        rows.append(f'<text x="10" y="{y + 17}" font-weight="bold">{escape(title)}</text>')
        y += _ROW_HEIGHT
        for bar in bars:
            rows += _bar(bar.label, ratio(text, bar), y)
            y += _ROW_HEIGHT
    width = _x(_TICKS[-1]) + 25
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {y + 12}" '
        f'width="{width}" font-family="sans-serif" font-size="13" fill="#24292f">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for tick in _TICKS:
        color = "#57606a" if tick == 1 else "#d0d7de"
        parts += [
            f'<path d="M{_x(tick)} {_TOP + _ROW_HEIGHT - 4}V{y}" stroke="{color}"/>',
            f'<text x="{_x(tick)}" y="{_TOP + 12}" text-anchor="middle">{tick:g} ×</text>',
        ]
    title = "Rates as multiples of the other system's, on two cores"
    parts.append(f'<text x="10" y="20" font-size="15" font-weight="bold">{title}</text>')
    return "\n".join([*parts, *rows, "</svg>\n"])


if __name__ == "__main__":
    CHART.write_text(draw(README.read_text()))
