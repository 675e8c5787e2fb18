"""The `horae run` commands for dead runs."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from horae.cli.support.api import CommandFailed, call, find_job
from horae.cli.support.completers import complete_dead_runs, complete_jobs
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, output_option, show
from horae.cli.support.progress import PROGRESS_MIN_ITEMS, progress

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.command()
@click.argument("run_ids", metavar="[RUN_ID]...", nargs=-1, shell_complete=complete_dead_runs)
@click.option("--job", shell_complete=complete_jobs, help="Retry all dead runs of this job (name or ID).")
@click.option("--team", help="Retry all dead runs of this team. With --job, only selects the job's team.")
@server_option
@output_option
def redrive(server: str, output: str | None, run_ids: tuple[str, ...], job: str | None, team: str | None) -> None:
    """Retry dead (permanently failed) runs using the job's current definition.

    --job and --team also retry runs whose result was lost (reason `lost`), which may repeat work that was already done.
    Exits with 1 if any run cannot be retried.

    \b
    Examples:
      horae run redrive 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6
      horae run redrive --job nightly-report
      horae run redrive --team billing
    """
    if bool(run_ids) == (job is not None or team is not None):
        raise click.UsageError("Specify either run IDs or a filter (--job, --team), but not both.")

    async def work(client: Client) -> Json:
        if run_ids:
            with progress("redriving", len(run_ids), min_total=PROGRESS_MIN_ITEMS) as advance:
                for run_id in run_ids:
                    await client.redrive_run(run_id)
                    advance()
            return {"redriven": len(run_ids), "refused": 0, "remaining": False}
        job_id = None if job is None else (await find_job(client, job, team))["job_id"]
        return await _redrive_all(client, job_id, team if job is None else None)

    done = call(server, work)
    show(done, output, _redriven)
    if done["refused"]:
        raise CommandFailed("Some runs were not redriven. Run `horae run redrive RUN_ID` to see the reason.")


async def _redrive_all(client: Client, job_id: str | None, team: str | None) -> Json:
    """Redrive dead runs page by page, newest first, visiting each run once."""
    redriven = rejected = 0
    cursor: str | None = None
    with progress("redriving", None) as advance:
        while True:
            done = await client.redrive_dead(job_id=job_id, team=team, cursor=cursor)
            redriven += done["redriven"]
            rejected += done["refused"]
            advance(done["redriven"])
            cursor = done.get("next_cursor")
            if cursor is None:
                return {"redriven": redriven, "refused": rejected, "remaining": False}


def _redriven(done: Json) -> str:
    rejected = f", {done['refused']} rejected" if done["refused"] else ""
    return f"{done['redriven']} redriven{rejected}"
