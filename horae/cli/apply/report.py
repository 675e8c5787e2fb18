"""Print the results of `horae job apply`."""

import os
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click

from horae.cli.support.effects import format_effects, show_warnings
from horae.cli.support.output import Json, sanitize, show
lazy from horae.cli.apply.diff import format_diff
lazy from horae.cli.apply.results import ApplyResult
lazy from horae.cli.support.manifests import Document
lazy from httpapi.formats.job_definition import MISSING, changes_as_json
lazy from node.interface.errors import FieldError

RESULTS = ("created", "updated", "unchanged", "completed", "skipped", "pruned", "refused")
RESULT_COLORS = {"created": "green", "updated": "yellow", "pruned": "red"}
COUNT_LABELS = {"refused": "rejected", "not_tried": "not attempted"}
"""Labels for the summary line, by JSON key. An unlisted key is shown as it is."""
OMITTED_IF_ZERO = ("completed", "skipped", "not_tried")
COMPLETED = "it finished and was deleted; to run it again, give it another name"
SKIPPED = "you may not read this team, so it was not compared"
NEW_TEAM = "Team {} is new, and has the default settings. `horae team list` shows the existing teams."


def report(
    outcomes: Sequence[ApplyResult], read_errors: Sequence[str], output: str | None, *, is_dry_run: bool, total: int
) -> None:
    messages = [*read_errors, *(message for item in outcomes for message in _error_lines(item))]
    found = Counter[str](item.result for item in outcomes)
    counts = {name: found[name] for name in RESULTS}
    counts["refused"] += len(read_errors)
    counts["not_tried"] = total - sum(item.document is not None for item in outcomes)
    result = {"dry_run": is_dry_run, "items": [_as_json(item) for item in outcomes], "summary": counts}
    show(result, output, lambda _: "\n".join(_lines(outcomes, counts, is_dry_run=is_dry_run)))
    for item in outcomes:
        if item.document is not None and item.result in ("created", "updated"):
            show_warnings(item.document.body, _name(item), {"warnings": [*item.warnings, *_ended_pause(item)]})
    for message in messages:
        click.echo(f"{click.style('rejected', fg='red')} {sanitize(message)}", err=True)


def _ended_pause(item: ApplyResult) -> Iterator[str]:
    """Yield a warning if a new job is active although its manifest says `state: paused`."""
    wants_pause = item.document is not None and item.document.body.get("state") == "paused"
    if item.result == "created" and wants_pause and all(change.path != "state" for change in item.changes):
        yield "paused_until has passed, so the job starts active. To pause it, remove that field or set a later time."


def _lines(outcomes: Sequence[ApplyResult], counts: Mapping[str, int], *, is_dry_run: bool) -> Iterator[str]:
    for item in outcomes:
        if item.result == "refused" and not (is_dry_run and item.changes):
            continue
        if item.result == "unchanged" and is_dry_run and not item.kept:
            continue
        word = f"would be {item.result}" if is_dry_run and item.result in RESULT_COLORS else item.result
        word = "would be rejected" if item.result == "refused" else word
        colored = click.style(word, fg=RESULT_COLORS[item.result]) if item.result in RESULT_COLORS else word
        later = "" if item.effective else " (not effective yet: a run may still start in the next few seconds)"
        later += format_effects(item.effects)
        later += f" (continues {sanitize(item.replaces)}, which --prune deletes)" if item.replaces else ""
        later += f" ({COMPLETED})" if item.result == "completed" else ""
        later += f" ({SKIPPED})" if item.result == "skipped" else ""
        kind = "" if item.kind == "Job" else f"{item.kind.lower()} "
        yield f"{colored} {kind}{sanitize(_name(item))}{later}"
        # If only the source changed, no edit of the files explains the update. Nor does one show what a team loses.
        if is_dry_run or item.kind == "Team" or all(change.path.startswith("source") for change in item.changes):
            yield from format_diff(item.changes)
        else:
            yield from format_diff([change for change in item.changes if change.path in ("state", "paused")])
        if item.kept:
            yield click.style(f"  ! {_kept_line(item)}", fg="yellow")
    shown = {name: count for name, count in counts.items() if count or name not in OMITTED_IF_ZERO}
    yield summary_line(shown, is_dry_run=is_dry_run)


def _name(item: ApplyResult) -> str:
    return "/".join(filter(None, (item.team, item.name)))


def _kept_line(item: ApplyResult) -> str:
    """Describe a pause or a resume that the manifest does not undo, and name the command that does."""
    if item.kind == "Group":
        resume = f"horae group resume {item.name} --team {item.team}"
        return f"the group is paused, but the file says `paused: false`. It stays so until `{resume}`"
    change = item.kept[0]
    if change.new is MISSING:
        return "state is paused, and the file has none. To resume the job, write `state: active`"
    command = "resume" if change.new == "active" else "pause"
    difference = f"{change.path} is {change.old or 'not set'}, but the file says {change.new or 'nothing'}"
    return f"{difference}. It stays so until `horae job {command}`, or until the file's state changes"


def summary_line(counts: Mapping[str, int], *, is_dry_run: bool) -> str:
    """Describe the number of items with each result."""
    parts = []
    for name, count in counts.items():
        would = "would be " if is_dry_run and name in (*RESULT_COLORS, "refused") else ""
        parts.append(f"{count} {would}{COUNT_LABELS.get(name, name)}")
    return ("dry run: " if is_dry_run else "") + (", ".join(parts) or "no entries")


def _error_lines(item: ApplyResult) -> Iterator[str]:
    for error in item.errors:
        if item.document is None:
            yield f"{item.team}/{item.name}: {error.message}"
        else:
            yield error_line(item.document, item.name, error)


def error_line(document: Document, name: str | None, error: FieldError) -> str:
    """Format an error in the document of the job or resource `name`, with its location."""
    return ": ".join(filter(None, (document.at(error.path), name, error.message)))


def _as_json(item: ApplyResult) -> Json:
    result: dict[str, Any] = {
        "result": item.result,
        "kind": item.kind,
        "team": item.team,
        "name": item.name,
        "job_id": item.job_id,
        "version": item.version,
        "effective": item.effective,
        **item.effects,
    }
    if item.document is not None:
        file = os.fsencode(item.document.file).decode(errors="replace")  # A file's name need not be UTF-8.
        result |= {"file": file, "document": item.document.place}
    result["changes"] = changes_as_json(item.changes)
    if item.replaces:
        result["replaces"] = item.replaces
    result["kept"] = changes_as_json(item.kept)
    result["errors"] = [{"path": error.path, "message": error.message} for error in item.errors]
    return result
