"""CSV output for spreadsheets."""

import csv
import io
import re
from collections.abc import Iterable

import click

Cell = str | int | float | None

_FORMULA_START = re.compile(r"(?:\A|(?<=[;\t\r\n]))(?=[\s\"]*[=+\-@\uff1d\uff0b\uff0d\uff20])")
"""Possible starts of a formula. A spreadsheet that expects semicolons or tabs also splits a quoted cell at them."""
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def write_csv(rows: Iterable[Iterable[Cell]]) -> None:
    """Print rows in UTF-8, as in RFC 4180."""
    buffer = io.StringIO()
    csv.writer(buffer).writerows(map(_inert, row) for row in rows)
    click.echo(buffer.getvalue().encode(errors="replace"), nl=False)


def _inert(cell: Cell) -> Cell:
    """Return a cell that neither a spreadsheet nor a terminal executes. An apostrophe marks what follows as text."""
    return _FORMULA_START.sub("'", _CONTROL.sub(" ", cell)) if isinstance(cell, str) else cell
