"""The `horae job logs` command."""

import click

from horae.cli.run.logs import LogPrinter, has_failed, last_failure, log_options
from horae.cli.support.api import CommandFailed, call, find_job_id, if_found
from horae.cli.support.connection import server_option
from horae.cli.support.options import job_argument, team_option
from horae.cli.support.output import Json, format_cause, format_time, sanitize
from node.base.clock import SystemClock, rfc3339
from node.base.shell import job_arguments
lazy from horae_sdk import AsyncClient

RUNS_PER_PAGE = 100
PAGES_MAX = 20
ACTIVE_STATES = ("queued", "claimed", "running", "retrying")


@click.command()
@job_argument
@click.option("--failed", is_flag=True, help="Use the latest run that is dead or is being retried after a failure.")
@log_options
@team_option
@server_option
def logs(
    server: str, team: str | None, job: str, failed: bool, attempt: int | None, follow: bool, tail: int | None
) -> None:
    """Print the output of a job's latest run that started.

    The run's ID, state and error go to stderr. With --follow, a run that is due but still waits is preferred to one
    that has finished. For a job with --all-nodes, the log of each node is printed in turn. For an older run, use
    `horae run logs`.

    \b
    Examples:
      horae job logs nightly-report
      horae job logs nightly-report -f
      horae job logs nightly-report --failed --tail 50
    """

    async def work(client: AsyncClient) -> None:
        job_id = await find_job_id(client, job, team)
        run = await _latest_run(client, job_id, is_failed=failed, may_wait=follow and not failed)
        if run is None:
            problem = "has no failed run" if failed else "has no run that started"
            found = await if_found(client.job(job_id))
            arguments = job_arguments(name=found["name"], job_id=job_id, team=found["team"]) if found else job_id
            name = found["name"] if found else job
            raise CommandFailed(sanitize(f"Job {name} {problem}. To see its runs, use `horae run list {arguments}`."))
        if "parent_run_id" in run:
            run = await client.run(run["parent_run_id"])
        number = attempt or (last_failure(run) if failed and not follow else None)
        cause = format_cause(run, number) if number or run["state"] != "running" else ""
        state = ": ".join(filter(None, (run["state"], sanitize(cause))))
        click.echo(f"--- run {run['run_id']}, due {format_time(run['due_at'])}, {state}", err=True)
        printer = LogPrinter(client, attempt=number, follow=follow, tail=tail, only_failed_nodes=failed)
        await printer.print_run(run["run_id"])

    call(server, work)


async def _latest_run(client: AsyncClient, job_id: str, *, is_failed: bool, may_wait: bool) -> Json | None:
    """Return the newest run that started or failed or, with `may_wait`, the next one that is waiting to start."""
    states = (*ACTIVE_STATES, "dead", *(() if is_failed else ("succeeded", "cancelled")))
    now = rfc3339(SystemClock().wall_ms())
    waiting: Json | None = None
    cursor = None
    for _ in range(PAGES_MAX):
        page = await client.runs(job_id, states=states, limit=RUNS_PER_PAGE, cursor=cursor)
        for run in page["items"]:
            is_active = run["state"] in ACTIVE_STATES
            if has_failed(run) if is_failed else _has_started(run):
                return run if is_active or waiting is None else waiting
            # A node claims a run before it is due.
            if may_wait and is_active and (run["kind"] == "manual" or run["release_at"] <= now):
                waiting = run
        if (cursor := page["next_cursor"]) is None:
            break
    return waiting


def _has_started(run: Json) -> bool:
    return bool(run["started_at"] or run["attempts"])
