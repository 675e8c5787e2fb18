"""The `horae job apply` command."""

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click

from horae.cli.support.api import CommandFailed, call, client_options, own_team
from horae.cli.support.effects import format_effects, show_warnings
from horae.cli.support.options import selector_option
from horae.cli.support.output import Json, combined, sanitize, show
from node.base.wording import plural

if TYPE_CHECKING:
    from horae.cli.apply.execute import Applier, ApplyResult
    from horae.cli.support.manifests import Document
    from node.interface.errors import FieldError

RESULT_COLORS = {"created": "green", "updated": "yellow", "pruned": "red"}
COUNT_LABELS = {"refused": "rejected", "not_tried": "not attempted"}
"""Labels for the summary line, by JSON key. An unlisted key is shown as it is."""
OMITTED_IF_ZERO = ("completed", "skipped", "not_tried")
COMPLETED = "it finished and was deleted; to run it again, give it another name"
SKIPPED = "you may not read this team, so it was not compared"
NEW_TEAM = "Team {} is new, and has the default settings. `horae team list` shows the existing teams."
DRIFT_EXIT_CODE = 4

file_options = combined(
    click.option(
        "-f",
        "--file",
        "files",
        multiple=True,
        required=True,
        metavar="FILE|DIR|-",
        help="Manifest file or directory, or - for standard input. Can be repeated.",
    ),
    click.option("-R", "--recursive", is_flag=True, help="Read directories recursively."),
)


@click.command()
@file_options
@click.option("--team", help="Team for jobs without one, instead of the token's. Also limits --prune to this team.")
@click.option("--dry-run", "--diff", is_flag=True, help="Show the changes field by field without applying them.")
@click.option("--exit-code", is_flag=True, help=f"With --diff, exit with {DRIFT_EXIT_CODE} if anything would change.")
@click.option("--prune", is_flag=True, help="Delete the jobs that came from these files and are no longer in them.")
@click.option(
    "--source",
    metavar="NAME",
    help="Name of this set of files, for --prune. [default: their git repository, or else this host and their path]",
)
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
    exit_code: bool,
    prune: bool,
    source: str | None,
    selector: tuple[str, ...],
    yes: bool,
) -> None:
    """Create or update jobs from YAML or JSON manifests.

    A manifest contains one or more jobs with the fields of POST /v1/jobs. Jobs are matched by team and name, and
    omitted fields are reset to their defaults. `state: paused` pauses a job; without `state`, a paused job stays
    paused. `renamed_from: OLD` renames a job. If a job is rejected, the command exits with 1. The other jobs are still
    applied, except with --prune, which changes nothing unless the whole input is valid.

    A document with `kind: Team`, `Calendar` or `Group` declares one, and `kind: Defaults` sets fields for many jobs.
    See docs/how-to/jobs-as-files.md.

    \b
    Examples:
      horae job apply -f jobs.yaml --diff
      horae job apply -f jobs/ --team billing --prune
      horae job export --team billing | horae job apply -f - --server https://staging.example:8101
    """
    from horae.cli.apply.documents import read_documents
    from horae.cli.apply.execute import Applier
    from horae.cli.apply.file_set import FileSet
    from horae.cli.apply.writes import DryRun

    if exit_code and not dry_run:
        raise click.UsageError("--exit-code requires --diff.")
    _check_options(prune, selector, source, yes=yes or dry_run, files=files)
    # Unlike --team, the token's team does not widen --prune to a team that the files no longer mention.
    default_team = team or own_team(server)
    documents, read_errors = read_documents(files, team=default_team, is_recursive=recursive, may_be_empty=not prune)
    if not recursive:
        warn_of_subfolders(files)
    if not documents and not read_errors and not prune:
        raise click.UsageError("-f: no jobs found in the input.")
    elsewhere = _jobs_in_subfolders(files, default_team, read_errors) if prune and not recursive else set()
    file_set = FileSet(files, name=source, is_recursive=recursive)

    def new_pass(*, dry_run: bool) -> Applier:
        return Applier(
            documents=documents,
            files=file_set,
            team=team,
            adopts=prune or bool(source),
            dry_run=DryRun() if dry_run else None,
        )

    def has_errors() -> bool:
        return bool(read_errors) or any(item.result == "refused" for item in (*applier.results.values(), *pruned))

    applier = new_pass(dry_run=dry_run or prune)
    pruned: list[ApplyResult] = []
    try:
        call(server, applier.run)
        if prune and not has_errors():
            _reject_mistyped_renames(server, applier, elsewhere, selector)
        if prune and not dry_run and not has_errors():
            applier = new_pass(dry_run=False)
            call(server, applier.run)
        if prune and not has_errors():
            jobs, notes = _jobs_to_prune(server, applier, elsewhere, selector)
            for note in notes:
                click.echo(sanitize(note), err=True)
            pruned = _prune(server, jobs, is_dry_run=dry_run, is_confirmed=yes)
        elif prune:
            changed = " or changed" if applier.dry_run else ""
            click.echo(f"Nothing was pruned{changed}, because of the errors below.", err=True)
        for owner, count in applier.other_owners.items():
            note = f"{owner} still owns {count} of the jobs, and its --prune deletes those that leave it."
            click.echo(f"{sanitize(note)} To move them to these files, pass --source or --prune.", err=True)
    finally:  # The results are also reported after a connection failure.
        outcomes = [applier.results[number] for number in sorted(applier.results)] + pruned
        if applier.dry_run and not dry_run:
            outcomes = [item for item in outcomes if item.result == "refused"]
        _report(outcomes, read_errors, output, is_dry_run=dry_run, total=len(documents))
    for name in sorted(applier.new_teams.intersection(item.team for item in outcomes if item.result == "created")):
        click.echo(NEW_TEAM.format(name), err=True)
    if has_errors():
        raise SystemExit(CommandFailed.exit_code)
    if exit_code and any(item.result in ("created", "updated", "pruned") for item in outcomes):
        raise SystemExit(DRIFT_EXIT_CODE)


def _check_options(prune: bool, labels: Sequence[str], source: str | None, *, yes: bool, files: Sequence[str]) -> None:
    from horae.cli.apply.file_set import is_pipe

    if source is not None and (not source or source.endswith("/")):
        raise click.UsageError("--source must be a name that does not end with a slash, such as billing-jobs.")
    if not prune:
        if labels:
            raise click.UsageError("--label requires --prune.")
        return
    if any(map(is_pipe, files)):
        raise click.UsageError("--prune cannot tell whether a pipe's input is complete. Write it to a file first.")
    if not yes and not sys.stdin.isatty():
        raise click.UsageError("--prune needs confirmation, but input is not interactive. Pass --yes or --dry-run.")


def warn_of_subfolders(files: Sequence[str]) -> None:
    """Say if there are manifests that only -R would read, so that a check that missed them does not look complete."""
    from horae.cli.support.manifests import ManifestError, files_in_subfolders

    with suppress(ManifestError):  # An unreadable folder matters only to the commands that read it.
        if unread := files_in_subfolders(files):
            more = f" and {len(unread) - 1} more" if len(unread) > 1 else ""
            click.echo(f"warning: did not read {sanitize(unread[0])}{more}. Pass -R to include subfolders.", err=True)


def _jobs_in_subfolders(files: Sequence[str], team: str | None, errors: list[str]) -> set[tuple[str, str] | None]:
    """Return the (team, name) of the jobs that only -R would apply, and add to `errors`. A job may have moved there."""
    from horae.cli.apply.documents import job_keys, read_documents
    from horae.cli.support.manifests import ManifestError, files_in_subfolders

    try:
        documents, unreadable = read_documents(files_in_subfolders(files), team=team)
    except ManifestError as error:
        documents, unreadable = [], [str(error)]
    errors += [message for message in unreadable if message not in errors]
    return job_keys(documents)


def _reject_mistyped_renames(
    server: str, applier: Applier, elsewhere: set[tuple[str, str] | None], labels: Sequence[str]
) -> None:
    """Reject each new job whose `renamed_from` matches no job, if the job that it means may be about to be pruned."""
    from node.interface.errors import FieldError

    unmatched = {
        number: former
        for number, item in applier.results.items()
        if item.result == "created" and (former := applier.documents[number].body.get("renamed_from"))
    }
    jobs = _jobs_to_prune(server, applier, elsewhere, labels)[0] if unmatched else []
    for number, former in unmatched.items():
        item = applier.results[number]
        if doomed := next((job["name"] for job in jobs if job["team"] == item.team), None):
            message = f"there is no job {former}, and {doomed} would be pruned; correct the name, or remove this field"
            errors = [FieldError(path="renamed_from", message=message)]
            applier.results[number] = replace(item, result="refused", changes=(), errors=errors)


def _jobs_to_prune(
    server: str, applier: Applier, elsewhere: set[tuple[str, str] | None], labels: Sequence[str]
) -> tuple[list[Json], list[str]]:
    """Return the jobs to delete, and notes on the others that the user may have expected among them."""
    from horae.cli.apply.documents import job_keys
    from horae.cli.apply.execute import missing_jobs
    from horae.cli.apply.file_set import is_original
    from horae.cli.support.manifests import ManifestError
    from node.interface.jobs import has_labels

    team, documents = applier.team, applier.documents
    defined = job_keys(documents)
    try:
        jobs = call(server, lambda client: missing_jobs(client, applier.files, defined | elsewhere))
    except ManifestError as error:
        raise CommandFailed(f"Nothing was pruned: {error}") from None
    wanted = [(name, value if has_value else None) for name, has_value, value in (x.partition("=") for x in labels)]
    jobs = [job for job in jobs if has_labels(job["labels"], wanted)]
    # The same files can be applied once for each team, with --team.
    teams = {team} if team else {key[0] for key in defined if key}
    notes = [
        f"The files have no job of team {other} any more. To prune that team's jobs, pass --team {other}."
        for other in sorted({job["team"] for job in jobs if is_original(job)} - teams)
        if team is None
    ]
    jobs = [job for job in jobs if job["team"] in teams]
    notes += [
        f"{job['team']}/{job['name']} is not pruned, because it was copied or renamed outside these files."
        for job in jobs
        if not is_original(job)
    ]
    for former, count in applier.former_sources.items():
        origin = "had no source" if former is None else f"came from {former}"
        others = "without a source" if former is None else "that still have that source"
        notes.append(
            f"{count} of the jobs {origin}, and will belong to these files from now on. "
            f"Any other jobs {others} are not pruned."
            + ("" if former is None else " To apply the same files from several places, pass --source.")
        )
    return list(filter(is_original, jobs)), notes


def _prune(server: str, jobs: Sequence[Json], *, is_dry_run: bool, is_confirmed: bool) -> list[ApplyResult]:
    """Delete the jobs after asking for confirmation, and return the results."""
    from horae.cli.apply.execute import prune, try_prune

    if is_dry_run or not jobs:
        return call(server, lambda client: try_prune(client, jobs))
    if not is_confirmed:
        for job in jobs:
            click.echo(f"  - {sanitize(job['team'])}/{sanitize(job['name'])}", err=True)
        if not click.confirm(f"Delete {plural(len(jobs), 'job')} that the manifests no longer define?", err=True):
            click.echo("Nothing was pruned.", err=True)
            return []
    return call(server, lambda client: prune(client, jobs))


def _report(
    outcomes: Sequence[ApplyResult], read_errors: Sequence[str], output: str | None, *, is_dry_run: bool, total: int
) -> None:
    messages = [*read_errors, *(message for item in outcomes for message in _error_lines(item))]
    counts = {name: sum(item.result == name for item in outcomes) for name in ("created", "updated", "unchanged")}
    counts |= {
        name: sum(item.result == name for item in outcomes) for name in ("completed", "skipped", "pruned", "refused")
    }
    counts["refused"] += len(read_errors)
    counts["not_tried"] = total - sum(item.document is not None for item in outcomes)
    result = {"dry_run": is_dry_run, "items": [_as_json(item) for item in outcomes], "summary": counts}
    show(result, output, lambda _: "\n".join(_lines(outcomes, counts, is_dry_run=is_dry_run)))
    for item in outcomes:
        if item.document is not None and item.result in ("created", "updated"):
            show_warnings(item.document.body, f"{item.team}/{item.name}")
    for message in messages:
        click.echo(f"{click.style('rejected', fg='red')} {sanitize(message)}", err=True)


def _lines(outcomes: Sequence[ApplyResult], counts: Mapping[str, int], *, is_dry_run: bool) -> Iterator[str]:
    from horae.cli.apply.diff import format_diff

    for item in outcomes:
        if item.result == "refused" and not (is_dry_run and item.changes):
            continue
        if item.result == "unchanged" and is_dry_run:
            continue
        word = f"would be {item.result}" if is_dry_run and item.result in RESULT_COLORS else item.result
        word = "would be rejected" if item.result == "refused" else word
        colored = click.style(word, fg=RESULT_COLORS[item.result]) if item.result in RESULT_COLORS else word
        later = "" if item.effective else " (not effective yet: a run may still start in the next few seconds)"
        later += format_effects(item.effects)
        later += f" ({COMPLETED})" if item.result == "completed" else ""
        later += f" ({SKIPPED})" if item.result == "skipped" else ""
        kind = "" if item.kind == "Job" else f"{item.kind.lower()} "
        yield f"{colored} {kind}{sanitize('/'.join(filter(None, (item.team, item.name))))}{later}"
        # If only the source changed, no edit of the files explains the update.
        if is_dry_run or all(change.path.startswith("source") for change in item.changes):
            yield from format_diff(item.changes)
    shown = {name: count for name, count in counts.items() if count or name not in OMITTED_IF_ZERO}
    yield summary_line(shown, is_dry_run=is_dry_run)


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
    from httpapi.formats.job_definition import changes_as_json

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
        result |= {"file": item.document.file, "document": item.document.place}
    result["changes"] = changes_as_json(item.changes)
    result["errors"] = [{"path": error.path, "message": error.message} for error in item.errors]
    return result
