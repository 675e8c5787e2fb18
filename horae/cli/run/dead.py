"""The `horae run` commands for dead runs."""

import sys
from collections.abc import Awaitable, Callable
from typing import Any, Literal

import click

from horae.cli.run.dead_bulk import act_on_all, confirmed_runs
from horae.cli.run.dead_table import group_table
from horae.cli.support.api import CommandFailed, call, client_options, find_job_id
from horae.cli.support.completers import complete_applications, complete_dead_runs, complete_jobs
from horae.cli.support.options import optional_job_argument
from horae.cli.support.output import (
    PROGRESS_MIN_ITEMS,
    Json,
    combined,
    fields,
    progress,
    show,
)
from horae.cli.support.paging import page_options, with_page_hint
from horae.cli.support.tasks import find_task
from horae.cli.support.watch import show_or_watch, watch_option
from node.base.wording import plural
lazy from horae_sdk import AsyncClient


def _selection_options[Command: Callable[..., Any]](verb: str) -> Callable[[Command], Command]:
    return combined(
        click.argument("run_ids", metavar="[RUN_ID]...", nargs=-1, shell_complete=complete_dead_runs),
        click.option("--job", shell_complete=complete_jobs, help=f"{verb} all dead runs of this job (name or ID)."),
        click.option("--cause", help="With another filter, only the runs with this cause, as `run dead` shows it."),
        click.option(
            "--application",
            shell_complete=complete_applications,
            help=f"{verb} all dead runs of this application's tasks.",
        ),
        click.option("--task", help="With --application, only the runs of this task."),
        click.option(
            "--team", help=f"{verb} all dead runs of this team. With --job or --application, selects its team."
        ),
        click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation."),
    )


@click.command()
@optional_job_argument
@click.option("--team", help="Show only this team's dead runs. With JOB, selects the job's team.")
@click.option("--application", shell_complete=complete_applications, help="Show only this application's tasks.")
@click.option("--task", help="With --application, only this task.")
@click.option("--cause", help="Show only the runs with this cause.")
@click.option(
    "--by", type=click.Choice(["cause", "job"]), default="cause", help="One row for each cause, or each job and cause."
)
@page_options(has_all=False)
@watch_option
@client_options
def dead(
    server: str,
    output: str | None,
    watch: bool,
    job: str | None,
    team: str | None,
    application: str | None,
    task: str | None,
    cause: str | None,
    by: Literal["cause", "job"],
    limit: int,
    cursor: str | None,
) -> None:
    """List dead runs, grouped by team and cause. A task's cause is its exception type.

    The latest failure is first. Runs leave this list when they are redriven or dismissed. With JOB, the first
    failure and the ID of the last run are shown too.

    \b
    Examples:
      horae run dead
      horae run dead --team billing --cause 'HTTP 503' --by job
      horae run dead nightly-report
      horae run dead --application shop --task remind
    """
    if task is not None and application is None:
        raise click.UsageError("--task requires --application.")

    async def work(client: AsyncClient) -> Json:
        scope = await _scope(client, job, team, application, task)
        return await client.dead_run_groups(**scope, cause=cause, by=by, limit=limit, cursor=cursor)

    show_or_watch(server, work, output, lambda page: _groups(page, of_job=job is not None), watch=watch)


@click.command()
@_selection_options("Dismiss")
@client_options
def dismiss(
    server: str,
    output: str | None,
    run_ids: tuple[str, ...],
    job: str | None,
    cause: str | None,
    team: str | None,
    application: str | None,
    task: str | None,
    yes: bool,
) -> None:
    """Remove dead runs from the dead list without retrying them.

    A dismissed run stays dead in the history, and can still be redriven by its ID. --job and --team show the runs and
    ask for confirmation. Runs that die after that are not dismissed.

    \b
    Examples:
      horae run dismiss 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6
      horae run dismiss --team billing --cause 'HTTP 503'
      horae run dismiss --team billing --yes
    """
    _check_selection(run_ids, cause, task, job=job, team=team, application=application)
    if not (run_ids or yes or sys.stdin.isatty()):
        raise click.UsageError("Dismissing needs confirmation, but input is not interactive. Pass --yes.")

    async def work(client: AsyncClient) -> Json:
        if run_ids:
            return {"dismissed": await _one_by_one("dismissing", run_ids, client.dismiss_run)}
        scope = await _scope(client, job, team, application, task)
        runs = await confirmed_runs(client, scope, cause, question=None if yes else "Dismiss")
        return await act_on_all(client.dismiss_dead, runs, "dismissing", ("dismissed",))

    show(call(server, work), output, lambda done: f"{done['dismissed']} dismissed")


@click.command()
@_selection_options("Retry")
@client_options
def redrive(
    server: str,
    output: str | None,
    run_ids: tuple[str, ...],
    job: str | None,
    cause: str | None,
    team: str | None,
    application: str | None,
    task: str | None,
    yes: bool,
) -> None:
    """Retry dead (permanently failed) runs using the job's current definition.

    In a terminal, a filter shows the runs and asks for confirmation. It leaves out dismissed runs, and those that die
    later. A lost or timed-out at_most_once run may have done its work, so only its ID redrives it.
    Exits with 1 if any run cannot be retried.

    \b
    Examples:
      horae run redrive 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6
      horae run redrive --job nightly-report
      horae run redrive --team billing --cause 'HTTP 503'
      horae run redrive --team billing
      horae run redrive --application shop --task remind --cause TimeoutError
    """
    _check_selection(run_ids, cause, task, job=job, team=team, application=application)

    async def work(client: AsyncClient) -> Json:
        if run_ids:
            redriven = await _one_by_one("redriving", run_ids, client.redrive_run)
            return {"redriven": redriven, "refused": 0, "left_out": 0, "remaining": False}
        scope = await _scope(client, job, team, application, task)
        question = "Redrive" if sys.stdin.isatty() and not yes else None
        runs = await confirmed_runs(client, scope, cause, question=question)
        sums = await act_on_all(client.redrive_dead, runs, "redriving", ("redriven", "refused", "left_out"))
        return {**sums, "remaining": False}

    done = call(server, work)
    show(done, output, _redriven)
    if done["left_out"]:
        lost = plural(done["left_out"], "lost or timed-out at_most_once run")
        advice = "Find the ID with `horae run list --state dead`, check the target, and run `horae run redrive RUN_ID`."
        click.echo(f"{lost} may have done the work. {advice}", err=True)
    if done["refused"]:
        raise CommandFailed("Some runs were not redriven. Run `horae run redrive RUN_ID` to see the reason.")


def _check_selection(run_ids: tuple[str, ...], cause: str | None, task: str | None, **filters: str | None) -> None:
    if task is not None and filters["application"] is None:
        raise click.UsageError("--task requires --application.")
    if cause is not None and all(value is None for value in filters.values()):
        raise click.UsageError("--cause requires --team, --job or --application.")
    if bool(run_ids) == any(value is not None for value in filters.values()):
        flags = ", ".join(f"--{name}" for name in filters)
        raise click.UsageError(f"Specify either run IDs or a filter ({flags}){', but not both' * bool(run_ids)}.")


async def _one_by_one(label: str, run_ids: tuple[str, ...], request: Callable[[str], Awaitable[Json]]) -> int:
    """Send the request for each run, and return their number."""
    with progress(label, len(run_ids), min_total=PROGRESS_MIN_ITEMS) as advance:
        for run_id in run_ids:
            await request(run_id)
            advance()
    return len(run_ids)


async def _scope(
    client: AsyncClient, job: str | None, team: str | None, application: str | None = None, task: str | None = None
) -> Json:
    """Return the API's filter. Fail for a misspelt name, which would otherwise look like one without dead runs."""
    of_task = {}
    if application is not None:
        owner = await client.application(application, team=team)
        team, of_task = owner["team"], {"application": application, "task": task and find_task(owner, task)["name"]}
    return ({"team": team} if job is None else {"job_id": await find_job_id(client, job, team)}) | of_task


def _groups(page: Json, *, of_job: bool) -> str:
    if not page["items"]:
        return "No dead runs."
    if of_job:
        names = ("cause", "count", "first_at", "last_at", "sample_error", "sample_run_id")
        text = "\n\n".join(fields([(name, group[name]) for name in names]) for group in page["items"])
    else:
        text = group_table(page["items"])
    return with_page_hint(text, page, has_all=False)


def _redriven(done: Json) -> str:
    rejected = f", {done['refused']} rejected" if done["refused"] else ""
    left_out = f", {done['left_out']} left out" if done["left_out"] else ""
    return f"{done['redriven']} redriven{rejected}{left_out}"
