"""The `horae job` commands. `apply`, `backfill` and `batch` have their own modules."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

import click

from horae.cli.apply.command import apply
from horae.cli.commands.backfill import backfill_job
from horae.cli.commands.batch import batch
from horae.cli.support.api import call, find_job
from horae.cli.support.completers import complete_jobs, complete_teams
from horae.cli.support.connection import server_option
from horae.cli.support.job_options import JobCommand, TargetTypeChoice, build_request, parse_json
from horae.cli.support.options import team_option
from horae.cli.support.output import Json, cell, fields, output_option, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from horae.cli.support.watch import show_or_watch, watch_option

if TYPE_CHECKING:
    from httpapi.client.client import Client

_version_option = click.option("--version", type=click.IntRange(1), help="Fail unless the job has this version.")
_key_option = click.option(
    "--idempotency-key",
    help="Unique key for this request. Repeating the command with the same key has no further effect.",
)


@click.group(commands=[apply, backfill_job, batch])
def job() -> None:
    """Manage jobs.

    \b
    Example:
      horae job create --name hello --schedule '@every 5s' --noop
    """


@job.command(cls=JobCommand)
@_key_option
@server_option
@output_option
def create(server: str, output: str | None, idempotency_key: str | None, **options: Any) -> None:
    """Create a job from options or from a JSON file.

    \b
    Examples:
      horae job create --name hello --schedule '@every 5s' --noop
      horae job create --name report --schedule '0 2 * * *' --tz Europe/Berlin \\
          --url https://billing.example/report --header 'X-Env: prod' --args '{"kind": "daily"}'
      horae job create --name once --run-at 2030-01-01T09:00:00 --tz Asia/Tokyo --url https://a.example
      horae job create --name export --schedule @daily --tz UTC --image registry.example/export:4 \\
          --command 'export --full' --env REGION=eu --memory-mb 512 --cpu 0.5
      horae job create --name sync --schedule '@every 5m' --command 'rsync -a /srv/in /srv/out'
      horae job create -f job.json
    """
    body = build_request(options)

    async def work(client: Client) -> Json:
        return await client.create_job(body, idempotency_key=idempotency_key)

    show(call(server, work), output, _created)


@job.command("list")
@click.option("--team", shell_complete=complete_teams, help="Filter by team.")
@click.option("--name", help="Filter by name.")
@click.option("--prefix", help="Show jobs whose name starts with this text.")
@click.option("-q", "--search", "q", help="Show jobs whose name contains this text.")
@click.option("-l", "--label", metavar="NAME[=VALUE]", help="Filter by label.")
@click.option("--state", type=click.Choice(["active", "paused", "quarantined"]), help="Filter by state.")
@click.option("--target", type=TargetTypeChoice(), help="Filter by target type.")
@click.option("--source", help="Show the jobs imported from this full source name, such as kubernetes:prod:default.")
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


@job.command("show")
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


@job.command("run")
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@click.option("--args", help="JSON value that overrides the job's args for this run.")
@click.option(
    "--overlap-policy", help="Handling of this run if an earlier run is unfinished. [default: the job's overlap policy]"
)
@_key_option
@team_option
@server_option
@output_option
def run_job(
    server: str,
    output: str | None,
    team: str | None,
    job: str,
    args: str | None,
    overlap_policy: str | None,
    idempotency_key: str | None,
) -> None:
    """Run a job now, in addition to its schedule.

    \b
    Examples:
      horae job run nightly-report --args '{"kind": "full"}'
      horae job run nightly-report --overlap-policy allow
    """
    replacement = {} if args is None else {"args": parse_json("--args", args)}
    if overlap_policy is not None:
        replacement["overlap_policy"] = overlap_policy

    async def work(client: Client) -> Json:
        found = await find_job(client, job, team)
        return await client.run_job(found["job_id"], idempotency_key=idempotency_key, **replacement)

    show(call(server, work), output, lambda run: f"run {run['run_id']} is {run['state']}")


@job.command()
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@click.option("--reason", help="Reason for pausing the job.")
@_version_option
@_key_option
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


@job.command()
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
@_version_option
@_key_option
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


@job.command()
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


@job.command()
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@_version_option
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


def _created(job: Json) -> str:
    return f"created job {job['job_id']}, next run {job['next_run_at'] or 'never'}"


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
