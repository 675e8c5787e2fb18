"""`horae job`: create, list, show, run, delete; apply is in cli_apply.py, pause and resume are in cli_job_turns.py."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from horae.cli.apply.command import apply
from horae.cli.commands.backfill import backfill_job
from horae.cli.commands.cli_job_batch import batch
from horae.cli.commands.cli_job_list import list_jobs
from horae.cli.commands.cli_job_turns import pause, release, resume, team_option, warn_if_not_effective
from horae.cli.support.api import call, find_job, server_option
from horae.cli.support.completers import complete_jobs
from horae.cli.support.job_options import build_draft, draft_options, parse_json
from horae.cli.support.output import Json, cell, fields, output_option, show
from horae.cli.support.watch import answer_or_watch, watch_option

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.group()
def job() -> None:
    """Create, apply, list, show, run, pause, resume, backfill and delete jobs.

    \b
    Example:
      horae job create --name hello --schedule '@every 5s' --noop
    """


@job.command()
@draft_options
@click.option("--idempotency-key", help="Repeating the command with the same key makes no second job.")
@server_option
@output_option
def create(server: str, output: str | None, idempotency_key: str | None, **options: Any) -> None:
    """Create a job from options, or from JSON with -f.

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
    draft = build_draft(options)

    async def work(client: Client) -> Json:
        return await client.create_job(draft, idempotency_key=idempotency_key)

    show(call(server, work), output, _created)


@job.command("show")
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@team_option
@watch_option
@server_option
@output_option
def show_job(server: str, output: str | None, team: str | None, job: str, watch: bool) -> None:
    """Show a job: its definition, its next run and its history added up.

    \b
    Examples:
      horae job show nightly-report --team billing
      horae job show nightly-report --watch
    """
    answer_or_watch(server, lambda client: find_job(client, job, team), output, _job_fields, watch=watch)


@job.command("run")
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@click.option("--args", help="JSON that takes the place of the job's args.")
@click.option("--overlap-policy", help="Takes the place of the job's for this run.")
@click.option("--idempotency-key", help="Repeating the command with the same key makes no second run.")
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
    """Run a job now, besides its schedule.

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
@click.option("--version", type=click.IntRange(1), help="Only if the job still has this version.")
@team_option
@server_option
def delete(server: str, team: str | None, job: str, version: int | None) -> None:
    """Delete a job. Its history stays.

    \b
    Example:
      horae job delete nightly-report
    """

    async def work(client: Client) -> tuple[Json, Json]:
        found = await find_job(client, job, team)
        return found, await client.delete_job(found["job_id"], version=version)

    found, deleted = call(server, work)
    click.echo(f"deleted {cell(found['name'])} ({found['job_id']})", err=True)
    warn_if_not_effective(deleted)


job.add_command(list_jobs)
job.add_command(batch)
job.add_command(apply)
job.add_command(pause)
job.add_command(resume)
job.add_command(release)
job.add_command(backfill_job)


def _created(answer: Json) -> str:
    return f"job {answer['job_id']}, next run {answer['next_run_at'] or 'never'}"


def _job_fields(one: Json) -> str:
    import msgspec

    one = dict(one)
    stats = one.pop("stats")
    shown = [(name, value) for name, value in one.items() if value is not None or name == "next_run_at"]
    shown += list(_history(stats))
    return fields(
        [
            (name, msgspec.json.encode(value).decode() if isinstance(value, dict | list) else value)
            for name, value in shown
        ]
    )


def _history(stats: Json) -> Iterator[tuple[str, Any]]:
    """What has become of the job's runs, without what has not happened yet."""
    yield "runs", ", ".join(f"{count} {outcome}" for outcome, count in stats["runs"].items() if count) or "none yet"
    for name in ("last_run", "last_success", "last_failure"):
        if stats[name] is not None:
            yield name, f"{stats[name]['at']} {stats[name]['run_id']}"
    for name in ("consecutive_failures", "attempts_retried", "ticks_skipped"):
        if stats[name]:
            yield name, stats[name]
