"""The `horae job apply` command."""

import gc
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

import click

from horae.cli.apply.report import NEW_TEAM, report
from horae.cli.support.api import CommandFailed, call, client_options, own_team
from horae.cli.support.options import selector_option
from horae.cli.support.output import Json, combined, sanitize
from node.base.wording import plural
lazy from horae.cli.apply.documents import job_keys, read_documents
lazy from horae.cli.apply.execute import Applier
lazy from horae.cli.apply.file_set import FileSet, is_pipe
lazy from horae.cli.apply.plans import Key
lazy from horae.cli.apply.prune import Leftovers, delete_leftovers, reject_mistyped_renames
lazy from horae.cli.apply.results import ApplyResult
lazy from horae.cli.apply.writes import DryRun
lazy from horae.cli.support.manifests import ManifestError, files_in_subfolders
lazy from horae.cli.support.manifests.files import linked_folders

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


@contextmanager
def _without_cycle_collection() -> Iterator[None]:
    """Pause the collector. An apply keeps several objects for each job until it ends, so a collection frees little."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


@click.command()
@file_options
@click.option("--team", help="Team for jobs without one, instead of the token's. Also limits --prune to this team.")
@click.option("--dry-run", "--diff", is_flag=True, help="Show the changes field by field without applying them.")
@click.option("--exit-code", is_flag=True, help=f"With --diff, exit with {DRIFT_EXIT_CODE} if the cluster differs.")
@click.option("--prune", is_flag=True, help="Delete the jobs that came from these files and are no longer in them.")
@click.option(
    "--source",
    metavar="NAME",
    help="Name of this set of files, for --prune. [default: their git repository, or else this host and their path]",
)
@selector_option
@click.option("-y", "--yes", is_flag=True, help="Prune without asking for confirmation.")
@client_options
@_without_cycle_collection()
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
    omitted fields are reset to their defaults. `state` pauses or resumes a job when its value in the file changes.
    `renamed_from: OLD` renames a job. If a job is rejected, the command exits with 1. The other jobs are still applied,
    except with --prune, which changes nothing unless the cluster can be made to equal the files.

    A document with `kind: Team`, `Calendar` or `Group` declares one, and `kind: Defaults` sets fields for many jobs.
    See docs/how-to/jobs-as-files.md.

    \b
    Examples:
      horae job apply -f jobs.yaml --diff
      horae job apply -f jobs/ --team billing --prune
      horae job export --team billing | horae job apply -f - --server https://staging.example:8101
    """
    if exit_code and not dry_run:
        raise click.UsageError("--exit-code requires --diff.")
    _check_options(prune, selector, source, yes=yes or dry_run, files=files)
    # Unlike --team, the token's team does not widen --prune to a team that the files no longer mention.
    default_team = team or own_team(server)
    documents, read_errors = read_documents(files, team=default_team, is_recursive=recursive, may_be_empty=not prune)
    warn_of_unread_files(files, is_recursive=recursive)
    if not documents and not read_errors and not prune:
        raise click.UsageError("-f: no jobs found in the input.")
    elsewhere = _jobs_in_subfolders(files, default_team, read_errors) if prune and not recursive else set()
    applier = Applier(documents, FileSet(files, name=source, is_recursive=recursive), team, prune or bool(source))
    leftovers = Leftovers()
    pruned: list[ApplyResult] = []

    def has_errors() -> bool:
        return bool(read_errors) or any(item.result == "refused" for item in (*applier.results.values(), *pruned))

    try:
        call(server, applier.read)
        if prune and not has_errors():  # The jobs of an unreadable file would seem to have left it.
            leftovers = _find_leftovers(server, applier, elsewhere, selector)
            pruned += leftovers.refused
        call(server, lambda client: applier.run(client, DryRun() if dry_run or prune else None))
        reject_mistyped_renames(applier.results, leftovers.doomed)
        if prune and not has_errors():
            _show_what_stays(applier, leftovers)
        if prune and not dry_run and not has_errors():
            if leftovers.doomed and not yes:
                _confirm(leftovers.doomed)
            call(server, lambda client: applier.run(client, None))
        if prune and not has_errors():
            call(server, lambda client: delete_leftovers(client, leftovers.doomed, pruned, is_dry_run=dry_run))
        elif prune:
            changed = " or changed" if applier.is_dry_run else ""
            click.echo(f"Nothing was pruned{changed}, because of the errors below.", err=True)
        _show_other_owners(applier)
    finally:  # The results are also reported after a connection failure.
        outcomes = [applier.results[number] for number in sorted(applier.results)] + pruned
        if applier.is_dry_run and not dry_run:
            outcomes = [item for item in outcomes if item.result == "refused"]
        report(outcomes, read_errors, output, is_dry_run=dry_run, total=len(documents))
    for name in sorted(applier.new_teams.intersection(item.team for item in outcomes if item.result == "created")):
        click.echo(NEW_TEAM.format(name), err=True)
    if has_errors():
        raise SystemExit(CommandFailed.exit_code)
    if exit_code and any(item.is_drift for item in outcomes):
        raise SystemExit(DRIFT_EXIT_CODE)


def _check_options(prune: bool, labels: Sequence[str], source: str | None, *, yes: bool, files: Sequence[str]) -> None:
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


def warn_of_unread_files(files: Sequence[str], *, is_recursive: bool) -> None:
    """Say if manifests were left out, so that a check that missed them does not look complete."""
    if is_recursive:
        for link in linked_folders(files):
            click.echo(f"warning: did not read {sanitize(link)}, a link to a folder. Pass it with -f.", err=True)
        return
    with suppress(ManifestError):  # An unreadable folder matters only to the commands that read it.
        if unread := files_in_subfolders(files):
            more = f" and {len(unread) - 1} more" if len(unread) > 1 else ""
            click.echo(f"warning: did not read {sanitize(unread[0])}{more}. Pass -R to include subfolders.", err=True)


def _jobs_in_subfolders(files: Sequence[str], team: str | None, errors: list[str]) -> set[Key | None]:
    """Return the (team, name) of the jobs that only -R would apply, and add to `errors`. A job may have moved there."""
    try:
        documents, unreadable = read_documents(files_in_subfolders(files), team=team)
    except ManifestError as error:
        documents, unreadable = [], [str(error)]
    errors += [message for message in unreadable if message not in errors]
    return job_keys(documents)


def _find_leftovers(server: str, applier: Applier, elsewhere: set[Key | None], labels: Sequence[str]) -> Leftovers:
    try:
        return call(server, lambda client: applier.find_leftovers(client, elsewhere, labels))
    except ManifestError as error:
        raise CommandFailed(f"Nothing was pruned: {error}") from None


def _show_what_stays(applier: Applier, leftovers: Leftovers) -> None:
    """Name the jobs that the user may have expected among the pruned ones."""
    for note in leftovers.notes:
        click.echo(sanitize(note), err=True)
    for former, count in applier.former_sources().items():
        origin = "had no source" if former is None else f"came from {former}"
        others = "without a source" if former is None else "that still have that source"
        note = f"{count} of the jobs {origin}, and will belong to these files from now on."
        remedy = "" if former is None else " To apply the same files from several places, pass --source."
        click.echo(sanitize(f"{note} Any other jobs {others} are not pruned.{remedy}"), err=True)


def _show_other_owners(applier: Applier) -> None:
    for owner, count in applier.other_owners().items():
        note = f"{owner} still owns {count} of the jobs, and its --prune deletes those that leave it."
        click.echo(f"{sanitize(note)} To move them to these files, pass --source or --prune.", err=True)


def _confirm(jobs: Sequence[Json]) -> None:
    """Ask before jobs are deleted. Raises Abort."""
    for job in jobs:
        click.echo(f"  - {sanitize(job['team'])}/{sanitize(job['name'])}", err=True)
    click.confirm(f"Delete {plural(len(jobs), 'job')} that the manifests no longer define?", abort=True, err=True)
