"""The `horae job list` and `horae job show` commands."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import click

from horae.cli.support.api import find_job
from horae.cli.support.completers import complete_jobs, complete_teams
from horae.cli.support.connection import server_option
from horae.cli.support.job_options import TargetTypeChoice
from horae.cli.support.options import team_option
from horae.cli.support.output import Json, fields, output_option, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from horae.cli.support.watch import show_or_watch, watch_option


@click.command("list")
@click.option("--team", shell_complete=complete_teams, help="Filter by team.")
@click.option("--name", help="Filter by name.")
@click.option("--prefix", help="Show jobs whose name starts with this text.")
@click.option("-q", "--search", "q", help="Show jobs whose name contains this text.")
@click.option("-l", "--label", metavar="NAME[=VALUE]", help="Filter by label.")
@click.option("--state", type=click.Choice(["active", "paused", "quarantined"]), help="Filter by state.")
@click.option("--target", type=TargetTypeChoice(), help="Filter by target type.")
@click.option("--source", help="Show the jobs imported from this source, such as prod or kubernetes:prod:default.")
@click.option("--sort", type=click.Choice(["name", "-name", "next_run_at"]), help="Sort order. [default: oldest first]")
@page_options()
@watch_option
@server_option
@output_option
def list_jobs(
    server: str, output: str | None, limit: int, cursor: str | None, every: bool, watch: bool, **filters: str | None
) -> None:
    """List jobs.

    \b
    Examples:
      horae job list
      horae job list --sort next_run_at --watch
      horae job list --team billing --label tier=gold -o json | jq -r '.items[].name'
    """
    work = page_fetcher(lambda client, **at: client.jobs(**at, **filters), limit=limit, cursor=cursor, every=every)
    show_or_watch(server, work, output, _table, watch=watch)


@click.command("show")
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@team_option
@watch_option
@server_option
@output_option
def show_job(server: str, output: str | None, team: str | None, job: str, watch: bool) -> None:
    """Show a job's definition, next run and run statistics.

    \b
    Examples:
      horae job show nightly-report --team billing
      horae job show nightly-report --watch
    """
    show_or_watch(server, lambda client: find_job(client, job, team), output, _job_fields, watch=watch)


def _table(page: Json) -> str:
    columns = ("NAME", "TEAM", "SCHEDULE", "TZ", "TARGET", "STATE", "NEXT RUN", "LAST", "JOB ID")
    return with_page_hint(table(columns, [_row(job) for job in page["items"]]), page)


def _row(job: Json) -> Sequence[Any]:
    schedule = job["schedule"] if job["schedule"] is not None else f"once {job['run_at']}"
    return (
        *(job["name"], job["team"], schedule, job["tz"], _target(job["target"])),
        *(job["state"], job["next_run_at"], job["stats"]["last_outcome"], job["job_id"]),
    )


def _target(target: Json) -> str:
    return f"{target['method']} {target['url']}" if target["type"] == "http" else str(target["type"])


_OWN_ROWS = ("stats", "notification_failures")


def _job_fields(job: Json) -> str:
    job = {**job, "source": (job.get("source") or {}).get("name")}
    shown = [(key, job[key]) for key in job if key not in _OWN_ROWS and (job[key] is not None or key == "next_run_at")]
    failures = [("notification_failed", _failure(failure)) for failure in job.get("notification_failures", ())]
    return fields([*shown, *_history(job["stats"]), *failures])


def _failure(failure: Json) -> str:
    outlook = "dropped" if failure["retry_at"] is None else f"next try at {failure['retry_at']}"
    return f"{failure['destination']}: {failure['error']} ({outlook})"


def _history(stats: Json) -> Iterator[tuple[str, Any]]:
    """Yield the job's run statistics as (label, value) pairs, omitting empty ones."""
    yield "runs", ", ".join(f"{count} {outcome}" for outcome, count in stats["runs"].items() if count) or "none yet"
    for name in ("last_run", "last_success", "last_failure"):
        if stats[name] is not None:
            yield name, f"{stats[name]['at']} {stats[name]['run_id']}"
    for name in ("consecutive_failures", "attempts_retried", "ticks_skipped"):
        if stats[name]:
            yield name, stats[name]
