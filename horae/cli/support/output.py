"""What commands print: JSON for programs, aligned columns for people."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import click

Json = Mapping[str, Any]

CELL_LENGTH_MAX = 80
"""Characters of one cell of a table; JSON has the whole. A run's id fits: one that is cut cannot be pasted."""
STATE_COLORS = {
    "succeeded": "green",
    "completed": "green",
    "active": "green",
    "ok": "green",
    "yes": "green",
    "True": "green",
    "dead": "red",
    "failed": "red",
    "timed_out": "red",
    "lost": "red",
    "refused": "red",
    "no": "red",
    "low": "red",
    "False": "red",
    "retrying": "yellow",
    "skipped": "yellow",
    "paused": "yellow",
    "quarantined": "red",
    "cancelled": "yellow",
    "running": "cyan",
    "claimed": "cyan",
}
"""For people on a terminal: green is well, red wants somebody, yellow was kept from running, cyan is under way. click
leaves colours out of pipes and where NO_COLOR is set."""
PAINTED = frozenset({"state", "outcome", "last", "live", "disk", "last_outcome", "quorum"})
"""Columns and fields that show states. What else has such a word in it (a job that is called dead) is no state."""

output_option = click.option(
    "-o",
    "--output",
    type=click.Choice(["table", "json", "yaml"]),
    help="How to print. [default: table on a terminal, else json]",
)


def wants_table(output: str | None) -> bool:
    """The choice of -o; without one, tables are for terminals."""
    return output == "table" or (output is None and sys.stdout is not None and sys.stdout.isatty())


def show(value: Any, output: str | None, as_text: Callable[[Any], str]) -> None:
    """Print the API's `value` as JSON or YAML, or what `as_text` makes of it."""
    if wants_table(output):
        _print(as_text(value))
        return
    import msgspec

    if output == "yaml":
        from horae.cli.support.manifests import dump_yaml

        _print(dump_yaml(msgspec.to_builtins(value)).removesuffix("\n"))
        return
    _print(msgspec.json.format(msgspec.json.encode(value), indent=2))


def _print(text: str | bytes) -> None:
    try:
        click.echo(text)
    except BrokenPipeError:
        raise  # click ends in silence: the reader has what it wanted
    except OSError as fault:
        raise click.ClickException(f"cannot print the answer: {fault.strerror}") from None


def table(columns: Sequence[str], rows: Sequence[Sequence[Any]], *, truncate: bool = True) -> str:
    """Columns as wide as their widest cell. Cells are cleaned: what a job is called must not steer a terminal."""
    cells = [list(columns), *([cell(value, truncate=truncate) for value in row] for row in rows)]
    widths = [max(len(row[index]) for row in cells) for index in range(len(columns))]
    states = [name.lower() in PAINTED for name in columns]
    return "\n".join(_line(row, widths, states if number else ()) for number, row in enumerate(cells))


def _line(row: Sequence[str], widths: Sequence[int], states: Sequence[bool]) -> str:
    """`states`: which cells are; empty for the head."""
    padded = [text.ljust(width) for text, width in zip(row, widths, strict=True)]
    padded[-1] = row[-1]
    if not states:
        return "  ".join(padded).rstrip()
    return "  ".join(paint(text) if is_state else text for text, is_state in zip(padded, states, strict=True)).rstrip()


def paint(state: str) -> str:
    """A state, perhaps padded, in its colour."""
    color = STATE_COLORS.get(state.strip())
    return state if color is None else click.style(state, fg=color)


def cell(value: Any, *, truncate: bool = True) -> str:
    """Format a value as printable text, truncated to CELL_LENGTH_MAX by default."""
    if value is None or value == "":
        return "-"
    text = ",".join(map(str, value)) if isinstance(value, list) else str(value)
    printable = clean(text)
    return printable[: CELL_LENGTH_MAX - 1] + "…" if truncate and len(printable) > CELL_LENGTH_MAX else printable


def clean(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text)


def fields(pairs: Sequence[tuple[str, Any]]) -> str:
    """'name   value' lines."""
    width = max(len(name) for name, _ in pairs)
    return "\n".join(f"{name.ljust(width)}  {_shown(name, value)}" for name, value in pairs)


def _shown(name: str, value: Any) -> str:
    text = "-" if value is None else clean(str(value))
    return paint(text) if name in PAINTED else text
