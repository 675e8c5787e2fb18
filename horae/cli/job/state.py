"""The `horae job` commands that pause, resume, release and delete jobs."""

from collections.abc import Awaitable, Callable
from typing import Any

import click

from horae.cli.job.selection import Selection, selection_options
from horae.cli.support.api import call, client_options, find_job
from horae.cli.support.effects import format_effects, warn_not_effective
from horae.cli.support.options import job_argument, key_option, team_option, version_option
from horae.cli.support.output import Json, cell, format_next_run, format_time, show
from horae.cli.support.times import parse_end
from node.base.clock import SystemClock, unix_ms
from node.base.durations import parse_duration, terms_of
lazy from horae.cli.job.bulk import BulkOperation
lazy from horae_sdk import AsyncClient

_dry_run_option = click.option("--dry-run", is_flag=True, help="List the jobs that would change without changing them.")


def _parse_until(context: click.Context, parameter: click.Parameter, text: str | None) -> str | None:
    try:
        return None if text is None else parse_end(text)
    except ValueError:
        examples = "07:00, 'tomorrow 07:00' or '2030-01-01 07:00'"
        raise click.BadParameter(
            f"{text!r} is not a duration such as 2h, or a local time such as {examples}."
        ) from None


@click.command()
@selection_options()
@click.option("--reason", help="Reason for pausing the jobs.")
@click.option(
    "--until",
    metavar="TIME|DURATION",
    callback=_parse_until,
    help="Resume automatically at this local time, or after this duration.",
)
@_dry_run_option
@version_option
@key_option
@client_options
def pause(server: str, output: str | None, selection: Selection, dry_run: bool, **options: Any) -> None:
    """Pause jobs.

    No tick starts until `horae job resume`. Ticks that are already due wait for it. If one of several jobs fails, the
    others are still paused and the command exits with 1.

    Pausing a paused job by name sets or removes the end of its pause. With -l or --all, a pause is never shortened.

    \b
    Examples:
      horae job pause nightly-report --reason 'database migration'
      horae job pause nightly-report --until 2h
      horae job pause -l db=orders,env=prod --dry-run
      horae job pause --all --team billing
    """

    def is_needed(job: Json) -> bool:
        until, current = options["until"], job.get("paused_until")
        if job["paused_at"] is None or (until and selection.names):
            return True
        return current is not None and (until is None or _end_ms(until) > unix_ms(current))

    if _is_bulk(selection, options, is_dry_run=dry_run):
        body = {name: options[name] for name in ("reason", "until")}
        operation = BulkOperation(result="paused", operation="pause_job", body=body, is_needed=is_needed)
        operation.run(server, selection, output, is_dry_run=dry_run)
    else:
        _change_one(server, output, selection, "paused", lambda client, job_id: client.pause_job(job_id, **options))


@click.command()
@selection_options()
@click.option(
    "--from",
    "from_",
    type=click.Choice(["now", "paused_at"]),
    default="now",
    show_default=True,
    help="Time from which to resume. 'now' skips a schedule's ticks during the pause, and 'paused_at' applies the "
    "job's misfire policy to them. Waiting runs and one-off jobs are always kept.",
)
@_dry_run_option
@version_option
@key_option
@client_options
def resume(server: str, output: str | None, selection: Selection, dry_run: bool, **options: Any) -> None:
    """Resume paused jobs.

    \b
    Examples:
      horae job resume nightly-report
      horae job resume nightly-report --from paused_at
      horae job resume -l db=orders,env=prod
    """
    if _is_bulk(selection, options, is_dry_run=dry_run):
        BulkOperation(
            result="resumed",
            operation="resume_job",
            body={"from": options["from_"]},
            is_needed=lambda job: job["paused_at"] is not None,
        ).run(server, selection, output, is_dry_run=dry_run)
    else:
        _change_one(server, output, selection, "resumed", lambda client, job_id: client.resume_job(job_id, **options))


@click.command()
@job_argument
@team_option
@client_options
def release(server: str, output: str | None, team: str | None, job: str) -> None:
    """Release a job from quarantine so that it runs again.

    The cluster quarantines a job that triggers an internal error. Requires the admin role.

    \b
    Example:
      horae job release nightly-report
    """

    async def work(client: AsyncClient) -> Json:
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
@client_options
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
        question = None if yes else "Delete"
        operation = BulkOperation(result="deleted", operation="delete_job", question=question, requires_version=True)
        operation.run(server, selection, output, is_dry_run=dry_run)
        return

    async def work(client: AsyncClient) -> tuple[Json, Json]:
        [found] = await selection.jobs(client)
        return found, await client.delete_job_by_id(found["job_id"], version=version)

    found, deleted = call(server, work)
    if output in ("json", "yaml"):
        show(deleted, output, str)
    click.echo(f"deleted {cell(found['name'])} ({found['job_id']}){format_effects(deleted)}", err=True)
    if not deleted["effective"]:
        warn_not_effective()


def _end_ms(until: str) -> float:
    return SystemClock().wall_ms() + parse_duration(until) * 1000 if terms_of(until) else unix_ms(until)


def _outlook(job: Json) -> str:
    return f"resumes at {format_time(job['paused_until'])}" if job.get("paused_until") else format_next_run(job)


def _is_bulk(selection: Selection, options: Json, *, is_dry_run: bool) -> bool:
    """Return False for a change to one named job. Raises UsageError for options that apply only to such a change."""
    if len(selection.names) == 1:
        return is_dry_run
    for name in ("version", "idempotency_key"):
        if options.get(name) is not None:
            raise click.UsageError(f"--{name.replace('_', '-')} requires exactly one job name.")
    return True


def _change_one(
    server: str,
    output: str | None,
    selection: Selection,
    result: str,
    change: Callable[[AsyncClient, str], Awaitable[Json]],
) -> None:
    async def work(client: AsyncClient) -> Json:
        [found] = await selection.jobs(client)
        return await change(client, found["job_id"])

    changed = call(server, work)
    show(changed, output, lambda job: f"{result} {cell(job['name'])}, {_outlook(job)}{format_effects(job)}")
    if not changed["effective"]:
        warn_not_effective()
