"""Validation, preview and application of jobs imported from crontabs and Kubernetes."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import click

from horae.cli.apply.command import apply_documents
from horae.cli.support.output import Json, cell, clean, show, table, wants_table

if TYPE_CHECKING:
    from node.cron.schedule import Schedule

TICKS_SHOWN = 2
RUNS_LENGTH_MAX = 48
"""Maximum characters of a command in the preview table."""


@dataclass(kw_only=True)
class Imported:
    """One converted entry: a job body or the reasons for rejecting it. `notes` lists differences in behaviour."""

    file: str
    line: int
    source: str
    body: dict[str, Any] | None = None
    notes: list[str] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)
    words: str = ""
    ticks: Sequence[str] = ()

    @property
    def where(self) -> str:
        return f"{self.file}:{self.line}"


def finish_import(
    imported: Sequence[Imported], *, server: str, output: str | None, dry_run: bool, source_name: str
) -> None:
    """Preview the import and create the jobs, except for a dry run or YAML output. Exits with 1 on any rejection."""
    from horae.cli.support.manifests import Document

    for one in imported:
        _judge(one)
    good = [one for one in imported if not one.refusals]
    refused = [f"{one.where}: {clean(one.source)}: {refusal}" for one in imported for refusal in one.refusals]
    if output == "yaml":
        click.echo(_yaml(good), nl=False)
    elif wants_table(output):
        click.echo("\n".join(_lines(imported)))
    elif dry_run:
        show({"items": [_as_json(one) for one in imported]}, output, str)
    if output != "yaml" and not dry_run:
        documents = [Document(file=one.file, place=str(one.line), body=one.body) for one in good]
        apply_documents(server, documents, refused, output)
    elif refused:
        for sentence in refused:
            click.echo(f"{click.style('rejected', fg='red')} {sentence}", err=True)
        raise SystemExit(1)
    if not imported:
        click.echo(f"Nothing to import: no {source_name} found.", err=True)


def _judge(one: Imported) -> None:
    """Validate the job as the server would, and fill in its schedule description and next ticks."""
    from horae.cli.apply.diff import NOBODY, read_wanted
    from node.base.clock import SystemClock
    from node.cron.schedule import ScheduleSpec, compile_schedule, instant_text, pin_tzdata
    from node.cron.zones import LAST_S
    from node.interface import Invalid

    if one.body is None or one.refusals:
        return
    pin_tzdata()
    now_ms = SystemClock().wall_ms()
    try:
        wanted = read_wanted(one.body, team=None, now_ms=now_ms)
    except Invalid as invalid:
        one.refusals += [f"{error.path}: {error.message}" for error in invalid.errors]
        return
    definition = wanted.definition
    compiled: Schedule = compile_schedule(
        ScheduleSpec(expressions=(definition["schedule"],), tz=definition["tz"]), NOBODY
    )
    one.words = compiled.describe()
    one.ticks = [instant_text(tick_ms) for tick_ms in compiled.between(now_ms, LAST_S * 1000, TICKS_SHOWN)]


def _lines(imported: Sequence[Imported]) -> Iterator[str]:
    good = [one for one in imported if one.body is not None and not one.refusals]
    if good:
        columns = ("LINE", "NAME", "SCHEDULE", "DESCRIPTION", "NEXT RUN", "THEN", "COMMAND")
        yield table(columns, [_row(one) for one in good])
    notes: dict[str, list[int]] = {}
    for one in good:
        for note in one.notes:
            notes.setdefault(note, []).append(one.line)
    if notes:
        yield ""
    for note, lines in notes.items():
        shown = ", ".join(map(str, lines[:8])) + (", …" if len(lines) > 8 else "")
        yield f"{click.style('note', fg='yellow')} (line {shown}): {clean(note)}"


def _row(one: Imported) -> Sequence[Any]:
    assert one.body is not None
    first, second = [*one.ticks, None, None][:2]
    return one.line, one.body["name"], one.body["schedule"], one.words, first, second, _runs(one.body["target"])


def _runs(target: Json) -> str:
    words = target.get("argv") or [target.get("image"), *target.get("entrypoint", ()), *target.get("command", ())]
    is_script = words[1:-1] == ["-c"]
    text = cell(words[-1] if is_script else shlex.join(map(str, words)))
    return text if len(text) <= RUNS_LENGTH_MAX else text[: RUNS_LENGTH_MAX - 1] + "…"


def _yaml(good: Sequence[Imported]) -> str:
    from horae.cli.support.manifests import dump_yaml

    parts = []
    for one in good:
        comments = [f"# {clean(one.where)}: {clean(one.source)}", *(f"# note: {clean(note)}" for note in one.notes)]
        parts.append("\n".join(comments) + "\n" + dump_yaml(one.body))
    return "---\n".join(parts)


def _as_json(one: Imported) -> Json:
    return {
        "file": one.file,
        "line": one.line,
        "source": one.source,
        "job": one.body,
        "description": one.words,
        "next": list(one.ticks),
        "notes": one.notes,
        "refusals": one.refusals,
    }
