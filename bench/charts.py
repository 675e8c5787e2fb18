"""Small SVG bar charts for the documentation."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from html import escape
from typing import NamedTuple

from bench.report import NOT_MEASURED, format_number

WIDTH, LABEL_WIDTH, BAR_WIDTH, ROW_HEIGHT = 820, 380, 240, 24
BLUE, ORANGE = "#2b6cb0", "#c05621"


class Bar(NamedTuple):
    """One row of a chart. A `value` of None is shown as not measured. `text` replaces the printed value."""

    label: str
    value: float | None
    color: str = BLUE
    text: str | None = None


def bar_chart(title: str, bars: Sequence[Bar], *, mark: float | None = None, value_max: float | None = None) -> str:
    """Return a horizontal bar chart, with a dashed line at `mark`. Bars beyond `value_max` end in an arrow."""
    longest = value_max or max([mark or 0.0, *(bar.value or 0.0 for bar in bars)]) or 1.0
    height = (len(bars) + 2) * ROW_HEIGHT
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif" '
        'font-size="13">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="10" y="20" font-weight="bold">{escape(title)}</text>',
    ]
    for row, bar in enumerate(bars):
        parts += _row(bar, round((row + 1.5) * ROW_HEIGHT), longest)
    if mark is not None:
        x = LABEL_WIDTH + round(BAR_WIDTH * mark / longest)
        parts.append(f'<path d="M{x} {ROW_HEIGHT + 6}V{height - 10}" stroke="black" stroke-dasharray="4 3"/>')
    return "\n".join([*parts, "</svg>\n"])


def _row(bar: Bar, top: int, longest: float) -> Iterator[str]:
    width = round(BAR_WIDTH * min((bar.value or 0.0) / longest, 1.0))
    text = NOT_MEASURED if bar.value is None else bar.text or format_number(bar.value)
    end = LABEL_WIDTH + BAR_WIDTH
    yield f'<text x="{LABEL_WIDTH - 8}" y="{top + 13}" text-anchor="end">{escape(bar.label)}</text>'
    yield f'<rect x="{LABEL_WIDTH}" y="{top}" width="{width}" height="17" fill="{bar.color}"/>'
    if (bar.value or 0.0) > longest:
        yield f'<path d="M{end} {top}l8 8.5l-8 8.5z" fill="{bar.color}"/>'
    color = ORANGE if bar.color == ORANGE else "black"
    yield f'<text x="{end + 12}" y="{top + 13}" fill="{color}">{escape(text)}</text>'
