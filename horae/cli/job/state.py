"""The `horae job` commands that pause, resume, release and delete jobs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from horae.cli.job.bulk import BulkOperation, warn_not_effective
from horae.cli.job.options import key_option, version_option
from horae.cli.job.selection import Selection, selection_options
from horae.cli.support.api import call, find_job
from horae.cli.support.completers import complete_jobs
from horae.cli.support.connection import server_option
from horae.cli.support.options import team_option
from horae.cli.support.output import Json, cell, format_next_run, output_option, show

if TYPE_CHECKING:
    from httpapi.client.client import Client

_dry_run_option = click.option("--dry-run", is_flag=True, help="List the jobs that would change without changing them.")


@click.command()
@selection_options()
@click.option("--reason", help="Reason for pausing the jobs.")
@_dry_run_option
@version_option
@key_option
@server_option
@output_option
def pause(server: str, output: str | None, selection: Selection, dry_run: bool, **options: Any) -> None:
    """Pause jobs.

    Runs that have not started will not start, and no ticks run until `horae job resume`. If one of several jobs fails,
    the others are still paused and the command exits with 1.

    \b
    Examples:
      horae job pause nightly-report --reason 'database migration'
      horae job pause -l db=orders,env=prod --dry-run
      horae job pause --all --team billing
    """
    operation = BulkOperation(
        result="paused",
        change=lambda client, job: client.pause_job(job["job_id"], **options),
        is_needed=lambda job: job["paused_at"] is None,
    )
    _change_state(server, output, selection, operation, options, is_dry_run=dry_run)


@click.command()
@selection_options()
@click.option(
    "--from",
    "from_",
    type=click.Choice(["now", "paused_at"]),
    default="now",
    show_default=True,
    help="Time from which to resume. 'now' skips the ticks missed while paused; 'paused_at' applies the job's "
    "misfire policy to them.",
)
@_dry_run_option
@version_option
@key_option
@server_option
@output_option
def resume(server: str, output: str | None, selection: Selection, dry_run: bool, **options: Any) -> None:
    """Resume paused jobs.

    \b
    Examples:
      horae job resume nightly-report
      horae job resume nightly-report --from paused_at
      horae job resume -l db=orders,env=prod
    """
    operation = BulkOperation(
        result="resumed",
        change=lambda client, job: client.resume_job(job["job_id"], **options),
        is_needed=lambda job: job["paused_at"] is not None,
    )
    _change_state(server, output, selection, operation, options, is_dry_run=dry_run)


@click.command()
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@team_option
@server_option
@output_option
def release(server: str, output: str | None, team: str | None, job: str) -> None:
    """Release a job from quarantine so that it runs again.

    The cluster quarantines a job that triggers an internal error. Requires the admin role.

    \b
    Example:
      horae job release nightly-report
    """

    async def work(client: Client) -> Json:
        found = await find_job(client, job, team)
        released = await client.release_job(found["job_id"])
        if found["state"] != "quarantined":
            click.echo(f"Job {cell(found['name'])} was not quarantined.", err=True)
        return released

    show(call(server, work), output, lambda job: f"{cell(job['name'])} is {job['state']}")


@click.command()
@selection_options()
@_dry_run_option
@click.option("-y", "--yes", is_flag=True, help="Delete several jobs without asking for confirmation.")
@version_option
@server_option
@output_option
def delete(
    server: str, output: str | None, selection: Selection, dry_run: bool, yes: bool, version: int | None
) -> None:
    """Delete jobs. Their run history is kept.

    Unless exactly one job is named, the command asks for confirmation, and does not delete a job that changes after it
    was listed.

    \b
    Examples:
      horae job delete nightly-report
      horae job delete -l env=staging --team billing --yes
    """
    if _is_bulk(selection, {"version": version}, is_dry_run=dry_run):
        BulkOperation(
            result="deleted",
            change=lambda client, job: client.delete_job(job["job_id"], version=job["version"]),
            question=None if yes else "Delete",
        ).run(server, selection, output, is_dry_run=dry_run)
        return

    async def work(client: Client) -> tuple[Json, Json]:
        [found] = await selection.jobs(client)
        return found, await client.delete_job(found["job_id"], version=version)

    found, deleted = call(server, work)
    if output in ("json", "yaml"):
        show(deleted, output, str)
    click.echo(f"deleted {cell(found['name'])} ({found['job_id']})", err=True)
    if not deleted["effective"]:
        warn_not_effective()


def _is_bulk(selection: Selection, options: Json, *, is_dry_run: bool) -> bool:
    """Return False for a change to one named job. Raises UsageError for options that apply only to such a change."""
    if len(selection.names) == 1:
        return is_dry_run
    for name in ("version", "idempotency_key"):
        if options.get(name) is not None:
            raise click.UsageError(f"--{name.replace('_', '-')} requires exactly one job name.")
    return True


def _change_state(
    server: str, output: str | None, selection: Selection, operation: BulkOperation, options: Json, *, is_dry_run: bool
) -> None:
    if _is_bulk(selection, options, is_dry_run=is_dry_run):
        operation.run(server, selection, output, is_dry_run=is_dry_run)
        return

    async def work(client: Client) -> Json:
        [found] = await selection.jobs(client)
        return await operation.change(client, found)

    changed = call(server, work)
    show(changed, output, lambda job: f"{operation.result} {cell(job['name'])}, {format_next_run(job)}")
    if not changed["effective"]:
        warn_not_effective()
