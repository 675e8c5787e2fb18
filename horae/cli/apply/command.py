"""The `horae job apply` command."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from horae.cli.support.api import CommandFailed, call, client_options
from horae.cli.support.options import selector_option
from horae.cli.support.output import Json, sanitize, show

if TYPE_CHECKING:
    from horae.cli.apply.execute import ApplyResult

RESULT_COLORS = {"created": "green", "updated": "yellow", "pruned": "red"}
COUNT_LABELS = {"refused": "rejected", "not_tried": "not attempted"}
"""Labels for the summary line, by JSON key. An unlisted key is shown as it is."""


@click.command()
@click.option(
    "-f",
    "--file",
    "files",
    multiple=True,
    required=True,
    metavar="FILE|DIR|-",
    help="Manifest file or directory, or - for standard input. Can be repeated.",
)
@click.option("-R", "--recursive", is_flag=True, help="Read directories recursively.")
@click.option("--team", help="Team for jobs that do not specify one. Also limits --prune to this team.")
@click.option("--dry-run", "--diff", is_flag=True, help="Show the changes field by field without applying them.")
@click.option("--prune", is_flag=True, help="Delete jobs that match --team and --label but are not in the manifests.")
@selector_option
@click.option("-y", "--yes", is_flag=True, help="Prune without asking for confirmation.")
@client_options
def apply(
    server: str,
    output: str | None,
    files: tuple[str, ...],
    recursive: bool,
    team: str | None,
    dry_run: bool,
    prune: bool,
    selector: tuple[str, ...],
    yes: bool,
) -> None:
    """Create or update jobs from YAML or JSON manifests.

    A manifest contains one or more jobs with the fields of POST /v1/jobs. Jobs are matched by team and name, and
    omitted fields are reset to their defaults. `state: paused` pauses a job; without `state`, a paused job stays
    paused. If a job is rejected, the others are still applied and the command exits with 1.

    \b
    Examples:
      horae job apply -f jobs.yaml --diff
      horae job apply -f jobs/ --team billing --prune
      horae job export --team billing | horae job apply -f - --server https://staging.example:8101
    """
    from horae.cli.apply.diff import job_key
    from horae.cli.apply.execute import apply_documents, jobs_to_prune
    from horae.cli.support.manifests import read_manifests

    _check_options(prune, selector, team, yes=yes or dry_run, files=files)
    documents, read_errors = read_manifests(files, is_recursive=recursive)
    if not documents and not read_errors:
        raise click.UsageError("-f: no jobs found in the input.")
    applied: dict[int, ApplyResult] = {}
    pruned: list[ApplyResult] = []
    is_unreadable = bool(read_errors) or any(job_key(document.body, team) is None for document in documents)
    try:
        call(server, lambda client: apply_documents(client, documents, applied, team=team, dry_run=dry_run))
        if prune and is_unreadable:
            click.echo(
                "Nothing was pruned: some manifests could not be read, so jobs that they define might be deleted by "
                "mistake.",
                err=True,
            )
        elif prune:
            jobs = call(server, lambda client: jobs_to_prune(client, documents, team=team, labels=selector))
            pruned = _prune(server, jobs, is_dry_run=dry_run, is_confirmed=yes)
    finally:  # The results are also reported after a connection failure.
        outcomes = [applied[number] for number in sorted(applied)] + pruned
        _report(outcomes, read_errors, output, is_dry_run=dry_run, total=len(documents))
    if is_unreadable or any(item.result == "refused" for item in outcomes):
        raise SystemExit(CommandFailed.exit_code)


def _check_options(prune: bool, labels: Sequence[str], team: str | None, *, yes: bool, files: Sequence[str]) -> None:
    if not prune:
        if labels:
            raise click.UsageError("--label requires --prune.")
        return
    if not labels and team is None:
        raise click.UsageError("--prune requires --team or --label to limit what is deleted.")
    if not yes and ("-" in files or not sys.stdin.isatty()):
        raise click.UsageError("--prune needs confirmation, but input is not interactive. Pass --yes or --dry-run.")


def _prune(server: str, jobs: Sequence[Json], *, is_dry_run: bool, is_confirmed: bool) -> list[ApplyResult]:
    """Delete the jobs after asking for confirmation, and return the results."""
    from horae.cli.apply.execute import prune, pruned

    if is_dry_run or not jobs:
        return [pruned(job) for job in jobs]
    if not is_confirmed:
        for job in jobs:
            click.echo(f"  - {sanitize(job['team'])}/{sanitize(job['name'])}", err=True)
        if not click.confirm(f"Delete {len(jobs)} jobs that are not in the manifests?", err=True):
            click.echo("Nothing was pruned.", err=True)
            return []
    return call(server, lambda client: prune(client, jobs))


def _report(
    outcomes: Sequence[ApplyResult], read_errors: Sequence[str], output: str | None, *, is_dry_run: bool, total: int
) -> None:
    messages = [*read_errors, *(message for item in outcomes for message in _error_lines(item))]
    counts = {name: sum(item.result == name for item in outcomes) for name in ("created", "updated", "unchanged")}
    counts |= {name: sum(item.result == name for item in outcomes) for name in ("pruned", "refused")}
    counts["refused"] += len(read_errors)
    counts["not_tried"] = total - sum(item.document is not None for item in outcomes)
    result = {"dry_run": is_dry_run, "items": [_as_json(item) for item in outcomes], "summary": counts}
    show(result, output, lambda _: "\n".join(_lines(outcomes, counts, is_dry_run=is_dry_run)))
    for message in messages:
        click.echo(f"{click.style('rejected', fg='red')} {sanitize(message)}", err=True)


def _lines(outcomes: Sequence[ApplyResult], counts: Mapping[str, int], *, is_dry_run: bool) -> Iterator[str]:
    from horae.cli.apply.diff import format_diff

    for item in outcomes:
        if item.result == "refused":
            continue
        word = f"would be {item.result}" if is_dry_run and item.result != "unchanged" else item.result
        colored = click.style(word, fg=RESULT_COLORS[item.result]) if item.result in RESULT_COLORS else word
        later = "" if item.effective else " (not effective yet: a run may still start in the next few seconds)"
        yield f"{colored} {sanitize(str(item.team))}/{sanitize(str(item.name))}{later}"
        if is_dry_run:
            yield from format_diff(item.changes)
    parts = [
        f"{count} {COUNT_LABELS.get(name, name)}" for name, count in counts.items() if count or name != "not_tried"
    ]
    yield ("dry run, nothing changed: " if is_dry_run else "") + ", ".join(parts)


def _error_lines(item: ApplyResult) -> Iterator[str]:
    for error in item.errors:
        if item.document is None:
            yield f"{item.team}/{item.name}: {error.message}"
        else:
            name = "" if item.name is None else f" {item.name}:"
            yield f"{item.document.at(error.path)}:{name} {error.message}"


def _as_json(item: ApplyResult) -> Json:
    from horae.cli.apply.diff import changes_as_json

    result: dict[str, Any] = {
        "result": item.result,
        "team": item.team,
        "name": item.name,
        "job_id": item.job_id,
        "version": item.version,
        "effective": item.effective,
    }
    if item.document is not None:
        result |= {"file": item.document.file, "document": item.document.place}
    result["changes"] = changes_as_json(item.changes)
    result["errors"] = [{"path": error.path, "message": error.message} for error in item.errors]
    return result
