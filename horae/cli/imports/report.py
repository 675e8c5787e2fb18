"""The output of an import: a preview, a diff, notes and errors."""

import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, get_args

import click

from horae.cli.apply.diff import format_diff
from horae.cli.apply.report import RESULT_COLORS, summary_line
from horae.cli.imports.entry import Imported, Outcome, Result
from horae.cli.imports.options import ImportOptions
from horae.cli.imports.reconcile import manifest_of
from horae.cli.support.effects import effects_of, format_effects
from horae.cli.support.manifests import dump_yaml
from horae.cli.support.output import Json, cell, sanitize, show, table, wants_table
from httpapi.formats.job_definition import changes_as_json
from node.interface.placeholders import with_placeholders

COMMAND_LENGTH_MAX = 48
"""Maximum characters of a command in the preview table."""
PLACES_SHOWN = 8
COLORS = RESULT_COLORS | {"conflict": "red", "disappeared": "yellow"}
ADVICE = {
    "conflict": "was edited in fields that also changed in the source, and was not updated. "
    "Pass --on-conflict keep or --on-conflict overwrite.",
    "disappeared": "is no longer in its source, but the job still exists. Pass --prune to delete it.",
}

Valid = Sequence[tuple[Outcome, Imported]]


def report(outcomes: Sequence[Outcome], options: ImportOptions) -> None:
    """Print the outcomes. Whatever the format, anything that needs attention is also shown as text."""
    valid = [(item, item.entry) for item in outcomes if item.entry is not None and item.result != "refused"]
    counted = Counter(item.result for item in outcomes)
    counts = {result: counted[result] for result in get_args(Result)}
    is_table = wants_table(options.output)
    if options.output == "yaml":
        click.echo("---\n".join(_yaml(item, entry) for item, entry in valid), nl=False)
    elif not is_table:
        items = [_as_json(item) for item in outcomes]
        show({"dry_run": options.dry_run, "items": items, "summary": counts}, options.output, str)
    elif valid:
        columns = ("LINE", "NAME", "SCHEDULE", "DESCRIPTION", "NEXT RUN", "THEN", "COMMAND")
        click.echo(table(columns, [_row(item, entry) for item, entry in valid]) + "\n")
    for line in _notes(valid):
        click.echo(line, err=not is_table)
    if is_table:
        click.echo("\n".join(_results(outcomes, counts, is_dry_run=options.dry_run)))
    for item in outcomes:
        place = _name(item) if item.entry is None else sanitize(f"{item.entry.where}: {item.entry.text}")
        for error in item.errors:
            click.echo(f"{click.style('rejected', fg='red')} {place}: {sanitize(error)}", err=True)
        if item.result in ADVICE:
            click.echo(f"{_name(item)} {ADVICE[item.result]}", err=True)


def _name(item: Outcome) -> str:
    return sanitize(f"{item.team}/{item.name}")


def _notes(valid: Valid) -> Iterator[str]:
    has_one_file = len({entry.file for _, entry in valid}) == 1
    # A line does not identify an entry in compact JSON, which Dkron's API returns.
    by_name = len({entry.where for _, entry in valid}) < len(valid)
    prefix = "line " if has_one_file and not by_name else ""
    places: dict[str, dict[str, None]] = {}
    for item, entry in valid:
        place = str(item.name) if by_name else str(entry.line) if has_one_file else entry.where
        for note in entry.notes:
            places.setdefault(note, {})[place] = None
    for note, found in places.items():
        shown = ", ".join(list(found)[:PLACES_SHOWN]) + (", …" if len(found) > PLACES_SHOWN else "")
        yield f"{click.style('note', fg='yellow')} ({prefix}{sanitize(shown)}): {sanitize(note)}"


def _results(outcomes: Sequence[Outcome], counts: dict[str, int], *, is_dry_run: bool) -> Iterator[str]:
    for item in outcomes:
        if item.result in ("refused", "not_tried"):
            continue
        word = f"would be {item.result}" if is_dry_run and item.result in RESULT_COLORS else item.result
        yield f"{click.style(word, fg=COLORS.get(item.result))} {_name(item)}{format_effects(item.job or {})}"
        if item.result != "created":
            yield from format_diff(item.conflicts or item.changes)
        if item.kept:
            yield f"  kept as in Horae: {sanitize(', '.join(item.kept))}"
    yield summary_line({name: count for name, count in counts.items() if count}, is_dry_run=is_dry_run)


def _row(item: Outcome, entry: Imported) -> Sequence[Any]:
    assert entry.body is not None
    first, second = [*entry.ticks, None, None][:2]
    schedule = entry.body.get("schedule") or entry.body.get("run_at")
    command = _command_text(with_placeholders(entry.body)["target"])
    return entry.line, item.name, schedule, entry.description, first, second, command


def _command_text(target: Json) -> str:
    if "job_template" in target:
        [main, *_] = target["job_template"]["spec"]["template"]["spec"]["containers"]
        target = {"argv": [main.get("image"), *(main.get("command") or ()), *(main.get("args") or ())]}
    first = target.get("image") or target.get("url") or target.get("rpc") or target.get("type")
    words = target.get("argv") or [first, *target.get("entrypoint", ()), *target.get("command", ())]
    is_script = words[1:-1] == ["-c"]
    text = cell(words[-1] if is_script else shlex.join(map(str, words)))
    return text if len(text) <= COMMAND_LENGTH_MAX else text[: COMMAND_LENGTH_MAX - 1] + "…"


def _yaml(item: Outcome, entry: Imported) -> str:
    comments = [f"{entry.where}: {entry.text}", *(f"note: {note}" for note in entry.notes)]
    manifest = with_placeholders(manifest_of(entry, item.name))
    return "".join(f"# {sanitize(comment)}\n" for comment in comments) + dump_yaml(manifest)


def _as_json(item: Outcome) -> Json:
    job, entry = item.job or {}, item.entry
    shown = {
        "result": item.result,
        "team": item.team,
        "name": item.name,
        "job_id": job.get("job_id"),
        "version": job.get("version"),
        "effective": job.get("effective", True),
        **effects_of(job),
        "changes": changes_as_json(item.changes),
        "kept": list(item.kept),
        "conflicts": changes_as_json(item.conflicts),
        "refusals": item.errors,
    }
    if entry is None:
        return shown
    return shown | {
        "file": entry.file,
        "line": entry.line,
        "source": entry.text,
        "job": entry.body and with_placeholders(entry.body) | {"name": item.name},
        "description": entry.description,
        "next": list(entry.ticks),
        "notes": entry.notes,
    }
