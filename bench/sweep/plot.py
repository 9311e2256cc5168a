"""Draws the sweep as a grid: one row for each load, and one column for each form of the client."""

from html import escape
from typing import Final

from .points import USUAL

Ratios = dict[str, dict[str, float]]
"""Our rate divided by the peer's, by load and by form."""
CLIFF_SHARE: Final = 1 / 3
_COLORS: Final = ((CLIFF_SHARE, "#f3a683"), (2 / 3, "#fbe7b2"), (1.5, "#eef1f4"))
_BETTER: Final = "#bfe3d5"
_LABEL_WIDTH: Final = 135
_CELL_WIDTH: Final = 78
_ROW_HEIGHT: Final = 21
_LEGEND: Final = (
    "Colors compare with the usual load. Green: 1.5 times its ratio or more. Yellow: below two "
    "thirds. Red: below a third."
)


def _color(share: float) -> str:
    return next((color for bound, color in _COLORS if share < bound), _BETTER)


def _grid(title: str, ratios: Ratios, top: int) -> list[str]:
    parts = [
        f'<text x="10" y="{top + 18}" font-size="15" font-weight="bold">{escape(title)}</text>'
    ]
    for column, form in enumerate(ratios[USUAL]):
        middle = _LABEL_WIDTH + column * _CELL_WIDTH + _CELL_WIDTH // 2
        for line, word in enumerate(form.split(" ", 1)):
            y = top + 40 + 14 * line
            parts.append(
                f'<text x="{middle}" y="{y}" text-anchor="middle" font-size="11">{word}</text>'
            )
    for row, (name, by_form) in enumerate(ratios.items()):
        y = top + (row + 3) * _ROW_HEIGHT
        parts.append(f'<text x="10" y="{y + 15}">{escape(name)}</text>')
        for column, (form, ratio) in enumerate(by_form.items()):
            x, color = _LABEL_WIDTH + column * _CELL_WIDTH, _color(ratio / ratios[USUAL][form])
            size = f'width="{_CELL_WIDTH - 2}" height="{_ROW_HEIGHT - 2}"'
            parts.append(f'<rect x="{x}" y="{y}" {size} fill="{color}"/>')
            middle = x + _CELL_WIDTH // 2
            parts.append(f'<text x="{middle}" y="{y + 15}" text-anchor="middle">{ratio:.2f}</text>')
    return parts


def draw(grids: dict[str, Ratios]) -> str:
    """Return the picture of some grids, which have their titles as keys."""
    parts: list[str] = []
    top = 0
    for title, ratios in grids.items():
        parts += _grid(title, ratios, top)
        top += (len(ratios) + 4) * _ROW_HEIGHT
    column_count = max(len(each[USUAL]) for each in grids.values())
    width = _LABEL_WIDTH + column_count * _CELL_WIDTH + 10
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {top + 12}" '
        f'width="{width}" font-family="sans-serif" font-size="13" fill="#24292f">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    legend = f'<text x="10" y="{top}" font-size="12">{_LEGEND}</text>'
    return "\n".join([*head, *parts, legend, "</svg>\n"])
