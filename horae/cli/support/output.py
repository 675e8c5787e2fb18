"""Output formatting: tables, JSON, YAML and progress bars."""

import os
import re
import shutil
import sys
import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from datetime import datetime
from functools import reduce
from typing import Any

import click
lazy import msgspec
lazy from rich.cells import cell_len
lazy from rich.console import Console
lazy from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

from horae.cli.support.controls import escape_controls
lazy from horae.cli.support.manifests import dump_yaml
lazy from node.base.exact_json import decode_exact

Json = Mapping[str, Any]

CELL_LENGTH_MAX = 80
"""Maximum characters in a table cell. Large enough that run IDs are never truncated."""
TEXT_WIDTH_MIN = 40
"""Terminal columns that free text needs to be readable next to other cells."""
STATE_COLORS = {
    **dict.fromkeys(("succeeded", "completed", "healthy", "active", "ok", "yes", "True"), "green"),
    **dict.fromkeys(
        ("dead", "failing", "failed", "timed_out", "lost", "quarantined", "no", "low", "False", "error"), "red"
    ),
    **dict.fromkeys(
        ("retrying", "late", "skipped", "paused", "cancelled", "unreachable", "unknown", "warning"), "yellow"
    ),
    **dict.fromkeys(("running", "claimed"), "cyan"),
}
"""Terminal colour of each state. Colours are omitted in pipes and when NO_COLOR is set."""
STATE_COLUMNS = frozenset(
    {"state", "health", "outcome", "last", "live", "disk", "last_outcome", "quorum", "reachable", "result"}
)
"""Columns and fields that hold a state. Only these are coloured, so that a job named "dead" is not shown in red."""

INSTANT = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d{3})?Z", re.ASCII)
"""A time as the API writes it."""

PROGRESS_MIN_ITEMS = 20
"""Bulk commands show no progress bar for fewer items than this."""


def combined[Command: Callable[..., Any]](*options: Callable[[Any], Any]) -> Callable[[Command], Command]:
    """Return one decorator that adds several options to a command, in this order."""
    return lambda command: reduce(lambda decorated, option: option(decorated), reversed(options), command)


def _output_option[Command: Callable[..., Any]](*formats: str) -> Callable[[Command], Command]:
    text = "Output format. [default: table on a terminal, otherwise json]"
    return click.option("-o", "--output", type=click.Choice(formats), help=text)


output_option = _output_option("table", "json", "yaml")
wide_output_option = _output_option("table", "wide", "json", "yaml")
run_output_option = _output_option("table", "wide", "json", "yaml", "csv")


def wants_table(output: str | None) -> bool:
    """Return True for `-o table` and `-o wide`, or if no format was given and stdout is a terminal."""
    return output in ("table", "wide") or (output is None and sys.stdout is not None and sys.stdout.isatty())


def show(value: Any, output: str | None, as_text: Callable[[Any], str]) -> None:
    """Print `value` as JSON or YAML, or as the text that `as_text` returns for it."""
    if wants_table(output):
        _print(as_text(value))
        return
    if output == "yaml":
        _print(dump_yaml(decode_exact(msgspec.json.encode(value))).removesuffix("\n"))
        return
    _print(msgspec.json.format(json_line(value), indent=2))


def json_line(value: Any) -> str:
    """Encode a value as one line of JSON that is safe to print to a terminal."""
    return escape_controls(msgspec.json.encode(value).decode())


def format_time(time: str) -> str:
    """Format an RFC 3339 time in the local zone. In a pipe it stays RFC 3339, so that a script can split the line."""
    if terminal_width() is not None:
        return readable_time(time)
    local = _local(time)
    if local is None or not local.utcoffset():
        return time
    return local.isoformat(timespec="milliseconds" if "." in time else "seconds")


def readable_time(time: str) -> str:
    """Format an RFC 3339 time in the local zone, as in "2026-12-26 07:00:00 CET". `parse_time` reads it back."""
    local = _local(time)
    return time if local is None else f"{local:%Y-%m-%d %H:%M:%S %Z}"


def _local(time: str) -> datetime | None:
    try:
        return datetime.fromisoformat(time).astimezone()
    except ValueError, OverflowError:  # text from a job that only looks like a time
        return None


def format_next_run(job: Json) -> str:
    return f"next run {format_time(job['next_run_at']) if job['next_run_at'] else 'never'}"


def format_error(reason: str | None, detail: str | None) -> str:
    """Format a run's error. The reason or the detail is left out if the other implies it."""
    if reason and detail and reason.endswith((f": {detail}", f"({detail})")):
        return reason
    is_implied = detail and reason in ("failed", "timed_out", detail)
    return ": ".join(filter(None, (None if is_implied else reason, detail)))


def format_missed(missed: Json) -> str:
    """Format a job's missed ticks."""
    if missed["count"] == 1:
        return f"the tick at {format_time(missed['first_at'])}"
    return f"{missed['count']:,} ticks from {format_time(missed['first_at'])} to {format_time(missed['last_at'])}"


def format_cause(run: Json, attempt: int | None = None) -> str:
    """Format the error of an attempt, by default the last, which also gets the run's reason. Empty if there is none."""
    ended = {item["attempt"]: item for item in run["attempts"]}
    last = max(ended, default=None)
    item, error = ended.get(attempt or last), None
    if item is not None and item["outcome"] != "succeeded":
        error = item.get("detail") or (item["outcome"] if item["status"] is None else f"status {item['status']}")
    return format_error(run["reason"] if attempt in (None, last) else None, error)


def _print(text: str | bytes) -> None:
    try:
        click.echo(text)
    except BrokenPipeError:
        raise  # click exits silently on a closed pipe
    except OSError as error:
        raise click.ClickException(f"cannot write output: {error.strerror}") from None


def table(columns: Sequence[str], rows: Sequence[Sequence[Any]], *, truncate: bool = True) -> str:
    """Format rows as aligned columns. Cells are sanitized so that job data cannot inject terminal escapes."""
    return aligned(columns, [[cell(value, truncate=truncate) for value in row] for row in rows])


def aligned(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Align cells that are already formatted and safe to print.

    Rich measures the cells. Its Table would take 4 s to lay out 10,000 rows.
    """
    cells = [columns, *rows]
    widths = _column_widths(cells)
    states = [name.lower() in STATE_COLUMNS for name in columns]
    return "\n".join(_line(row, widths, states if number else ()) for number, row in enumerate(cells))


def _column_widths(rows: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(_width, column)) for column in zip(*rows, strict=True)]


def _width(text: str) -> int:
    """Return the terminal columns that a text takes: two for a Japanese character, and none for a combining accent."""
    if text.isascii():  # Most output is, and then does not wait for the import.
        return len(text)
    return cell_len(text)


def _padded(text: str, width: int) -> str:
    return text + " " * (width - _width(text))


def terminal_width() -> int | None:
    """Return the width that output should fit, or None in a pipe unless COLUMNS is set."""
    return shutil.get_terminal_size().columns if wants_table(None) or "COLUMNS" in os.environ else None


def fitted_table(columns: Sequence[str], rows: Sequence[Sequence[Any]], *, optional: Sequence[str] = ()) -> str:
    """Format a table whose last column is free text to the terminal's width, without cutting anything off.

    The `optional` columns are left out as needed, in that order, with a note that `-o wide` has them. The text is
    wrapped. The columns that still do not fit, counted from the right, move to indented lines below their row. In a
    pipe, each row is one complete line unless COLUMNS is set.
    """
    if (width := terminal_width()) is None:
        return table(columns, rows, truncate=False)
    cells = [list(columns), *([cell(value, truncate=False) for value in row] for row in rows)]
    widths = _column_widths(cells)
    widths[-1] = min(widths[-1], TEXT_WIDTH_MIN)
    needs = dict(zip(columns, widths, strict=True))
    if all(row[-1] == "-" for row in cells[1:]):
        needs[columns[-1]] = width  # An empty column is not worth omitting another.
    if omitted := _columns_to_omit(needs, optional, width):
        header, *body = ([row[index] for index, name in enumerate(columns) if name not in omitted] for row in cells)
        return f"{fitted_table(header, body)}\n-o wide adds: {', '.join(omitted)}"
    kept = max((n for n in range(1, len(widths) + 1) if sum(widths[:n]) + 2 * (n - 1) <= width), default=1)
    has_text = kept == len(columns)
    indent = " " * (sum(widths[:-1]) + 2 * (kept - 1) if has_text else 2)

    def wrap(text: str) -> list[str]:
        return textwrap.wrap(text, max(width - len(indent), 1), break_on_hyphens=False, break_long_words=False)

    first_lines, below = [], list[list[str]]([[]])
    for row in cells[1:]:
        if has_text:
            text, *rest = wrap(row[-1]) or ["-"]
            first_lines.append([*row[:-1], text])
        else:
            pairs = zip(columns[kept:-1], row[kept:-1], strict=True)
            moved = (text if name.endswith("ID") else f"{name.lower()}={text}" for name, text in pairs if text != "-")
            rest = [*wrap("  ".join(moved)), *(wrap(row[-1]) if row[-1] != "-" else ())]
            first_lines.append(row[:kept])
        below.append(rest)
    lines = aligned(columns[:kept], first_lines).split("\n")
    return "\n".join(f"\n{indent}".join([line, *rest]) for line, rest in zip(lines, below, strict=True))


def _columns_to_omit(widths: Mapping[str, int], optional: Sequence[str], width: int) -> Sequence[str]:
    """Return the fewest optional columns without which a row fits or, failing that, all of it but its text."""
    optional = [name for name in optional if name in widths]
    for needed in (list(widths), list(widths)[:-1]):
        for count in range(len(optional) + 1):
            if sum(widths[name] + 2 for name in needed if name not in optional[:count]) - 2 <= width:
                return optional[:count]
    return optional


def _line(row: Sequence[str], widths: Sequence[int], states: Sequence[bool]) -> str:
    """Format one row. `states` marks the cells to colour and is empty for the header."""
    padded = [_padded(text, width) for text, width in zip(row, widths, strict=True)]
    padded[-1] = row[-1]
    if not states:
        return "  ".join(padded).rstrip()
    cells = (colorize(text) if is_state else text for text, is_state in zip(padded, states, strict=True))
    return "  ".join(cells).rstrip()


def colorize(state: str) -> str:
    """Colour a state name, which may be padded."""
    color = STATE_COLORS.get(state.strip())
    return state if color is None else click.style(state, fg=color)


def cell(value: Any, *, truncate: bool = True) -> str:
    """Format a value as printable text, truncated to CELL_LENGTH_MAX by default. Times become local."""
    if value is None or value == "":
        return "-"
    text = ",".join(map(str, value)) if isinstance(value, list) else str(value)
    printable = _printable(text)
    return printable[: CELL_LENGTH_MAX - 1] + "…" if truncate and len(printable) > CELL_LENGTH_MAX else printable


def _printable(text: str) -> str:
    return format_time(text) if INSTANT.fullmatch(text) else sanitize(text)


def sanitize(text: str) -> str:
    """Replace control and other non-printable characters with spaces."""
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else " " for character in text)


def fields(pairs: Sequence[tuple[str, Any]]) -> str:
    """Format pairs as aligned 'name  value' lines. Objects and lists are shown as JSON."""
    width = max(_width(name) for name, _ in pairs)
    return "\n".join(f"{_padded(name, width)}  {_format_field(name, value)}" for name, value in pairs)


def _format_field(name: str, value: Any) -> str:
    if isinstance(value, dict | list | msgspec.Raw):
        value = msgspec.json.encode(value).decode()
    text = "-" if value is None else _printable(str(value))
    return colorize(text) if name in STATE_COLUMNS else text


@contextmanager
def progress(label: str, total: int | None, *, min_total: int = 1) -> Iterator[Callable[..., None]]:
    """Yield a function `advance(steps=1)`. `total` is None if unknown.

    The bar is hidden if `total` is below `min_total` or stderr is not a terminal.
    """
    if (total is not None and total < min_total) or sys.stderr is None or not sys.stderr.isatty():
        yield lambda steps=1: None
        return
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task(label, total=total)
        yield lambda steps=1: bar.advance(task, steps)


@contextmanager
def status_line() -> Iterator[Callable[[str], None]]:
    """Yield a function that shows a text beside a spinner, from its first call on, if stderr is a terminal."""
    with ExitStack() as stack:
        status = None

        def update(text: str) -> None:
            nonlocal status
            if status is not None:
                status.update(text)
            elif sys.stderr is not None and sys.stderr.isatty():
                status = stack.enter_context(Console(stderr=True).status(text))

        yield update
