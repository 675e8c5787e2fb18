"""The `horae run list` command."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from horae.cli.support.api import find_job, looks_like_an_id
from horae.cli.support.completers import complete_jobs
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, output_option, table
from horae.cli.support.paging import page_options, with_page_hint
from horae.cli.support.watch import show_or_watch, watch_option

if TYPE_CHECKING:
    from httpapi.client.client import Client

LIST_DEFAULT = 20


@click.command("list")
@click.argument("job", metavar="[JOB]", required=False, shell_complete=complete_jobs)
@click.option("--state", "states", multiple=True, help="Filter by state. Can be repeated.")
@click.option("--from", "from_", help="Show runs due at or after this time (RFC 3339 with offset).")
@click.option("--to", help="Show runs due before this time.")
@page_options(limit=LIST_DEFAULT, has_all=False)
@click.option("--team", help="Team that owns JOB. If JOB is omitted, list only this team's dead runs.")
@watch_option
@server_option
@output_option
def list_runs(
    server: str,
    output: str | None,
    watch: bool,
    job: str | None,
    team: str | None,
    states: tuple[str, ...],
    from_: str | None,
    to: str | None,
    limit: int,
    cursor: str | None,
) -> None:
    """List a job's runs, newest first.

    JOB is a job name or ID. Skipped ticks are listed as runs. To list the dead runs of all jobs, omit JOB and pass
    --state dead.

    \b
    Examples:
      horae run list nightly-report
      horae run list nightly-report --state dead --state skipped --from 2026-11-01T00:00:00Z
      horae run list --state dead --team billing
      horae run list nightly-report --watch
    """
    if job is None and (states != ("dead",) or from_ is not None or to is not None):
        raise click.UsageError(
            "Missing argument JOB. To list the dead runs of all jobs, pass --state dead without --from or --to."
        )

    async def work(client: Client) -> Json:
        from httpapi.client.client import Refused

        if job is None:
            return await client.dead_runs(team=team, limit=limit, cursor=cursor)

        async def runs_of(job_id: str) -> Json:
            return await client.runs(job_id, states=states, from_=from_, to=to, limit=limit, cursor=cursor)

        if looks_like_an_id(job):
            try:
                return await runs_of(job)  # A deleted job keeps its history but is found only by ID.
            except Refused as rejection:
                if rejection.status != 404:
                    raise
        return await runs_of((await find_job(client, job, team))["job_id"])

    show_or_watch(server, work, output, lambda page: _run_table(page, with_job=job is None), watch=watch)


def _run_table(page: Json, *, with_job: bool) -> str:
    job_columns = {"TEAM": "team", "JOB ID": "job_id"} if with_job else {}
    columns = (*job_columns, "DUE", "STATE", "KIND", "ATTEMPT", "NODE", "STARTED", "FINISHED", "REASON", "RUN ID")
    rows = [(*(item[name] for name in job_columns.values()), *_run_row(item)) for item in page["items"]]
    return with_page_hint(table(columns, rows), page, has_all=False)


def _run_row(item: Json) -> Sequence[Any]:
    reason = item["reason"] if item.get("count", 1) == 1 else f"{item['reason']} ({item['count']} ticks)"
    node = f"all ({item['nodes']['total']})" if "nodes" in item else item["node"]
    return (
        *(item["due_at"], item["state"], item["kind"], item["attempt"], node),
        *(item["started_at"], item["finished_at"], reason, item["run_id"]),
    )
