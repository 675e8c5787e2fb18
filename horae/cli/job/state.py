"""The `horae job` commands that pause, resume, release and delete jobs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from horae.cli.job.options import key_option, version_option
from horae.cli.support.api import call, find_job
from horae.cli.support.completers import complete_jobs
from horae.cli.support.connection import server_option
from horae.cli.support.options import team_option
from horae.cli.support.output import Json, cell, output_option, show

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.command()
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@click.option("--reason", help="Reason for pausing the job.")
@version_option
@key_option
@team_option
@server_option
@output_option
def pause(server: str, output: str | None, team: str | None, job: str, **options: Any) -> None:
    """Pause a job.

    Runs that have not started will not start, and no ticks run until `horae job resume`.

    \b
    Example:
      horae job pause nightly-report --reason 'database migration'
    """

    async def work(client: Client) -> Json:
        found = await find_job(client, job, team)
        return await client.pause_job(found["job_id"], **options)

    _show_change(call(server, work), output, "paused")


@click.command()
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@click.option(
    "--from",
    "from_",
    type=click.Choice(["now", "paused_at"]),
    default="now",
    show_default=True,
    help="Time from which to resume. 'now' skips the ticks missed while paused; 'paused_at' applies the job's "
    "misfire policy to them.",
)
@version_option
@key_option
@team_option
@server_option
@output_option
def resume(server: str, output: str | None, team: str | None, job: str, **options: Any) -> None:
    """Resume a paused job.

    \b
    Examples:
      horae job resume nightly-report
      horae job resume nightly-report --from paused_at
    """

    async def work(client: Client) -> Json:
        found = await find_job(client, job, team)
        return await client.resume_job(found["job_id"], **options)

    _show_change(call(server, work), output, "resumed")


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
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@version_option
@team_option
@server_option
def delete(server: str, team: str | None, job: str, version: int | None) -> None:
    """Delete a job. Its run history is kept.

    \b
    Example:
      horae job delete nightly-report
    """

    async def work(client: Client) -> tuple[Json, Json]:
        found = await find_job(client, job, team)
        return found, await client.delete_job(found["job_id"], version=version)

    found, deleted = call(server, work)
    click.echo(f"deleted {cell(found['name'])} ({found['job_id']})", err=True)
    _warn_if_not_effective(deleted)


def _show_change(changed: Json, output: str | None, verb: str) -> None:
    show(changed, output, lambda job: f"{verb} {cell(job['name'])}, next run {job['next_run_at'] or 'never'}")
    _warn_if_not_effective(changed)


def _warn_if_not_effective(changed: Json) -> None:
    """Warn if a node has not confirmed the change. It can still start its claimed runs until its session expires."""
    if not changed["effective"]:
        click.echo("not effective yet: an unresponsive node may still start a run in the next few seconds", err=True)
