"""Draws the README's chart from the results in bench/published.

python -m bench.chart
"""

import math
import statistics
from html import escape
from pathlib import Path
from typing import Final, NamedTuple

from .common.results import Results
from .common.session import HERE
from .tables import JOBS, KEYED, LOCKSTEP, SINGLE, ZK_MIXES

_LABEL_WIDTH: Final = 345
_AXIS_WIDTH: Final = 445
_WIDTH: Final = _LABEL_WIDTH + _AXIS_WIDTH + 55
_ROW_HEIGHT: Final = 24
_TOP: Final = 30
_AHEAD, _BEHIND = "#1a7f64", "#c2570c"


class Bar(NamedTuple):
    """A label, and the row of a script that has its ratio."""

    label: str
    script: str
    row: str

    def ratio(self, results: Results) -> float:
        """Return the median of the pairs."""
        return statistics.median(results.row(self.script, self.row).ratios())


def _bars(script: str, suffix: str, *labels: str) -> list[Bar]:
    return [Bar(label, script, label + suffix) for label in labels]


_REPLICATED: Final = ("produce 1000 B", "one at a time")
GROUPS: Final = {
    "One broker, both sync each write": _bars("shapes", ", both, fsync", KEYED, SINGLE),
    "One broker, neither syncs": [
        *_bars("shapes", "", KEYED, SINGLE),
        *(Bar(label, "shapes", what) for label, what in LOCKSTEP.items()),
        *_bars("kafka_clients", "", "consume 1000 B"),
    ],
    "Three replicas, neither syncs": _bars("replication", ", replicated", *_REPLICATED),
    "One broker, defaults: only kbroker syncs": _bars("shapes", ", fsync", KEYED, SINGLE),
    "Three replicas, defaults: only kbroker syncs": _bars("replication", ", fsync", *_REPLICATED),
    "zkserver vs. Apache ZooKeeper": _bars("zk_throughput", "", *ZK_MIXES[:2]),
    "Client vs. confluent-kafka, on kbroker": _bars(
        "python_clients", ", to confluent-kafka", *JOBS
    ),
    "Client vs. aiokafka, on kbroker": _bars("python_clients", ", to aiokafka", *JOBS),
}


class Axis:
    """A logarithmic axis that is wide enough for the given ratios."""

    def __init__(self, ratios: list[float]) -> None:
        first = math.floor(math.log2(min(0.5, *ratios)))
        last = math.ceil(math.log2(max(2, *ratios)))
        self.ticks = [2.0**power for power in range(first, last + 1)]

    def x(self, value: float) -> int:
        """Return the position of a ratio."""
        share = math.log2(value / self.ticks[0]) / (len(self.ticks) - 1)
        return round(_LABEL_WIDTH + _AXIS_WIDTH * share)


def _bar(label: str, value: float, axis: Axis, y: int) -> list[str]:
    start, end = sorted((axis.x(1), axis.x(value)))
    return [
        f'<text x="24" y="{y + 16}">{escape(label)}</text>',
        f'<rect x="{start}" y="{y + 4}" width="{max(end - start, 1)}" height="16" '
        f'fill="{_AHEAD if value >= 1 else _BEHIND}"/>',
        f'<text x="{end + 5}" y="{y + 16}">{value:.2f} ×</text>',
    ]


def draw(results: Results) -> str:
    """Return a chart whose bars begin at the other system's rate."""
    axis = Axis([bar.ratio(results) for bars in GROUPS.values() for bar in bars])
    rows, y = [], _TOP
    for title, bars in GROUPS.items():
        rows.append(f'<text x="10" y="{y + 17}" font-weight="bold">{escape(title)}</text>')
        y += _ROW_HEIGHT
        for bar in bars:
            rows += _bar(bar.label, bar.ratio(results), axis, y)
            y += _ROW_HEIGHT
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {y + 12}" '
        f'width="{_WIDTH}" font-family="sans-serif" font-size="13" fill="#24292f">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for tick in axis.ticks:
        color = "#57606a" if tick == 1 else "#d0d7de"
        parts += [
            f'<path d="M{axis.x(tick)} {_TOP + _ROW_HEIGHT - 4}V{y}" stroke="{color}"/>',
            f'<text x="{axis.x(tick)}" y="{_TOP + 12}" text-anchor="middle">{tick:g} ×</text>',
        ]
    title = escape(f"Rates as multiples of the other system's ({results.setup['Processor']})")
    parts.append(f'<text x="10" y="20" font-size="15" font-weight="bold">{title}</text>')
    return "\n".join([*parts, *rows, "</svg>\n"])


def write(directory: Path, results: Results) -> None:
    """Replace the chart in a directory."""
    (directory / "ratios.svg").write_text(draw(results), "utf-8")


if __name__ == "__main__":
    write(HERE, Results(HERE))
