"""Validate, preview and create the jobs imported from crontabs and Kubernetes."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

import click

from horae.cli.apply.command import apply_documents
from horae.cli.imports.entry import Imported
from horae.cli.imports.options import ImportOptions
from horae.cli.support.output import Json, cell, sanitize, show, table, wants_table

if TYPE_CHECKING:
    from node.cron.schedule import Schedule

TICKS_SHOWN = 2
COMMAND_LENGTH_MAX = 48
"""Maximum characters of a command in the preview table."""


def run_import(imported: Sequence[Imported], options: ImportOptions, *, noun: str) -> None:
    """Preview the import and create the jobs, except for a dry run or YAML output. Exits with 1 on any rejection."""
    from horae.cli.support.manifests import Document

    server, output, dry_run = options.server, options.output, options.dry_run
    for item in imported:
        _validate(item)
    valid = [item for item in imported if not item.errors]
    rejected = [f"{item.where}: {sanitize(item.text)}: {rejection}" for item in imported for rejection in item.errors]
    if output == "yaml":
        click.echo(_yaml(valid), nl=False)
    elif wants_table(output):
        click.echo("\n".join(_lines(imported)))
    elif dry_run:
        show({"items": [_as_json(item) for item in imported]}, output, str)
    if output != "yaml" and not dry_run:
        documents = [Document(file=item.file, place=str(item.line), body=item.body) for item in valid]
        apply_documents(server, documents, rejected, output)
    elif rejected:
        for message in rejected:
            click.echo(f"{click.style('rejected', fg='red')} {message}", err=True)
        raise SystemExit(1)
    if not imported:
        click.echo(f"Nothing to import: no {noun} found.", err=True)


def _validate(item: Imported) -> None:
    """Validate the job as the server would, and fill in its schedule description and next ticks."""
    from horae.cli.apply.diff import PLACEHOLDER_ID, read_desired
    from node.base.clock import SystemClock
    from node.cron.schedule import ScheduleSpec, compile_schedule, instant_text, pin_tzdata
    from node.cron.zones import LAST_S
    from node.interface import Invalid

    if item.body is None or item.errors:
        return
    pin_tzdata()
    now_ms = SystemClock().wall_ms()
    try:
        desired = read_desired(item.body, team=None, now_ms=now_ms)
    except Invalid as invalid:
        item.errors += [f"{error.path}: {error.message}" for error in invalid.errors]
        return
    definition = desired.definition
    compiled: Schedule = compile_schedule(
        ScheduleSpec(expressions=(definition["schedule"],), tz=definition["tz"]), PLACEHOLDER_ID
    )
    item.description = compiled.describe()
    item.ticks = [instant_text(tick_ms) for tick_ms in compiled.between(now_ms, LAST_S * 1000, TICKS_SHOWN)]


def _lines(imported: Sequence[Imported]) -> Iterator[str]:
    valid = [item for item in imported if item.body is not None and not item.errors]
    if valid:
        columns = ("LINE", "NAME", "SCHEDULE", "DESCRIPTION", "NEXT RUN", "THEN", "COMMAND")
        yield table(columns, [_row(item) for item in valid])
    notes: dict[str, list[int]] = {}
    for item in valid:
        for note in item.notes:
            notes.setdefault(note, []).append(item.line)
    if notes:
        yield ""
    for note, lines in notes.items():
        shown = ", ".join(map(str, lines[:8])) + (", …" if len(lines) > 8 else "")
        yield f"{click.style('note', fg='yellow')} (line {shown}): {sanitize(note)}"


def _row(item: Imported) -> Sequence[Any]:
    assert item.body is not None
    first, second = [*item.ticks, None, None][:2]
    return (
        item.line,
        item.body["name"],
        item.body["schedule"],
        item.description,
        first,
        second,
        _command_text(item.body["target"]),
    )


def _command_text(target: Json) -> str:
    description = target.get("argv") or [target.get("image"), *target.get("entrypoint", ()), *target.get("command", ())]
    is_script = description[1:-1] == ["-c"]
    text = cell(description[-1] if is_script else shlex.join(map(str, description)))
    return text if len(text) <= COMMAND_LENGTH_MAX else text[: COMMAND_LENGTH_MAX - 1] + "…"


def _yaml(valid: Sequence[Imported]) -> str:
    from horae.cli.support.manifests import dump_yaml

    parts = []
    for item in valid:
        comments = [
            f"# {sanitize(item.where)}: {sanitize(item.text)}",
            *(f"# note: {sanitize(note)}" for note in item.notes),
        ]
        parts.append("\n".join(comments) + "\n" + dump_yaml(item.body))
    return "---\n".join(parts)


def _as_json(item: Imported) -> Json:
    return {
        "file": item.file,
        "line": item.line,
        "source": item.text,
        "job": item.body,
        "description": item.description,
        "next": list(item.ticks),
        "notes": item.notes,
        "refusals": item.errors,
    }
