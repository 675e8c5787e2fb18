"""The `horae job validate` and `horae job schema` commands, which need no cluster."""

from collections.abc import Iterator, Sequence

import click

from horae.cli.apply.command import file_options, warn_of_unread_files
from horae.cli.apply.report import error_line
from horae.cli.support.api import CommandFailed
from horae.cli.support.output import Json, output_option, sanitize, show
lazy from horae.cli.apply.diff import read_desired
lazy from horae.cli.apply.documents import (
    CALENDAR,
    GROUP,
    JOB,
    TEAM,
    declared,
    duplicates,
    key_of,
    kind_of,
    misspellings,
    read_documents,
    used_teams,
)
lazy from horae.cli.apply.file_set import is_pipe
lazy from horae.cli.apply.resources import read_resource
lazy from horae.cli.apply.schema import manifest_schema
lazy from horae.cli.support.manifests import Document, read_manifests
lazy from node.cron.schedule import pin_tzdata
lazy from node.interface.errors import Invalid
lazy from statemachine.model.job_spec import DEFAULT_TEAM

NEEDS_CLUSTER = (
    "permissions, granted target types, quotas and the cluster's version and settings",
    "conflicts with existing jobs, and times in the past",
)


@click.command()
@file_options
@click.option("--team", help="Team for jobs and groups without one.")
@output_option
def validate(output: str | None, files: tuple[str, ...], recursive: bool, team: str | None) -> None:
    """Check manifests without a cluster.

    Reports each error with its file, line and field, and then exits with 1. It also lists what only
    `horae job apply --diff` can check.

    \b
    Example:
      horae job validate -R -f jobs/
    """
    pin_tzdata()
    documents, errors = read_documents(files, team=team, is_recursive=recursive)
    warn_of_unread_files(files, is_recursive=recursive)
    if not documents and not errors and not _is_empty_on_purpose(files, is_recursive=recursive):
        raise click.UsageError("-f: no jobs found in the input.")
    repeated, jobs = duplicates(documents), []
    misspelled = dict(misspellings(used_teams(documents), [name for _, name in declared(documents, TEAM)]))
    for number, document in enumerate(documents):
        owner, name = key_of(document) or ("", None)
        found = [repeated.get(number), misspelled.get(owner)]
        try:
            if kind_of(document) == JOB:
                jobs.append(read_desired(document.body, team=None, now_ms=0).definition)
            else:
                read_resource(document)
        except Invalid as invalid:
            found.append(invalid)
        errors += [error_line(document, name, error) for one in filter(None, found) for error in one.errors]
    unchecked = [*_undeclared(documents, jobs), *NEEDS_CLUSTER]
    for message in errors:
        click.echo(f"{click.style('invalid', fg='red')} {sanitize(message)}", err=True)
    lines = [
        f"documents: {len(documents)}, errors: {len(errors)}",
        "Not checked without a cluster (use `horae job apply --diff`):",
        *(f"  - {sanitize(text)}" for text in unchecked),
    ]
    show({"documents": len(documents), "errors": errors, "not_checked": unchecked}, output, lambda _: "\n".join(lines))
    if errors:
        raise SystemExit(CommandFailed.exit_code)


def _undeclared(documents: Sequence[Document], jobs: Sequence[Json]) -> Iterator[str]:
    """Describe what the jobs refer to and the documents do not declare."""
    used = {
        TEAM: {("", job["team"]) for job in jobs if job["team"] != DEFAULT_TEAM},
        CALENDAR: {("", name) for job in jobs for name in job["exclude_calendars"]},
        GROUP: {(job["team"], job["group"]) for job in jobs if job["group"]},
    }
    for kind, keys in used.items():
        if names := sorted("/".join(filter(None, key)) for key in keys - declared(documents, kind)):
            yield f"that these {kind.lower()}s exist: {', '.join(names)}"


@click.command()
def schema() -> None:
    """Print the JSON Schema of manifests, for editors.

    \b
    Example:
      horae job schema > .horae.schema.json
    """
    click.echo(manifest_schema(), nl=False)


def _is_empty_on_purpose(files: Sequence[str], *, is_recursive: bool) -> bool:
    """Return whether --prune would take input without documents for the removal of the last jobs."""
    return not any(map(is_pipe, files)) and not read_manifests(files, is_recursive=is_recursive, may_be_empty=False)[1]
