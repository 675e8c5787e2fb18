"""The `horae job backfill` and `horae backfill` commands."""

from functools import partial
from typing import Any
lazy import asyncio

import click

from horae.cli.support.api import CommandFailed, call, client_options, find_job
from horae.cli.support.job_options import parse_json
from horae.cli.support.options import TIME, job_argument, team_option
from horae.cli.support.output import Json, cell, format_time, progress, show, table
from horae.cli.support.paging import page_options, with_page_hint
from horae.cli.support.watch import show_or_watch, watch_option
from node.base.wording import plural
lazy from horae_sdk import AsyncClient

WAIT_EVERY_S = 1.0


@click.command("backfill")
@job_argument
@click.option(
    "--from", "--since", "from_", type=TIME, required=True, help="Start of the range (inclusive), such as 2d (ago)."
)
@click.option(
    "--to",
    "--until",
    "to",
    type=TIME,
    required=True,
    help="End of the range (exclusive), such as now. Must not be in the future.",
)
@click.option(
    "--dry-run", is_flag=True, help="Show how many ticks would run, and the first and last one, without running them."
)
@click.option("--args", help="JSON value that overrides the job's args.")
@click.option(
    "--overlap-policy",
    help="Handling of a backfill run while an earlier run is unfinished. [default: allow if that is the job's "
    "policy, otherwise queue_all]",
)
@click.option(
    "--idempotency-key",
    help="Unique key for this request. Repeating the command with the same key starts no second backfill.",
)
@click.option("--wait", is_flag=True, help="Wait for all runs to finish. Exits with 1 if the backfill is cancelled.")
@team_option
@client_options
def backfill_job(
    server: str, output: str | None, team: str | None, job: str, dry_run: bool, wait: bool, **request: Any
) -> None:
    """Run a job for every tick in a past time range.

    \b
    Examples:
      horae job backfill nightly-report --from 2026-11-01T00:00:00Z --to 2026-11-08T00:00:00Z --dry-run
      horae job backfill nightly-report --from 2026-11-01T00:00:00Z --to 2026-11-08T00:00:00Z --wait
    """
    if dry_run and wait:
        raise click.UsageError("--dry-run and --wait cannot be used together.")
    if request["args"] is not None:
        request["args"] = parse_json("--args", request["args"])

    async def work(client: AsyncClient) -> Json:
        found = await find_job(client, job, team)
        plan = partial(client.plan_backfill, found["job_id"], from_=request["from_"], to=request["to"])
        if dry_run:
            return await plan()
        started = await client.backfill_job(found["job_id"], **request)
        return await _wait_for_backfill(client, started, (await plan())["count"]) if wait else started

    response = call(server, work)
    show(response, output, _planned if dry_run else lambda item: f"backfill {item['backfill_id']} is {item['state']}")
    if wait and response["state"] == "cancelled":
        raise SystemExit(CommandFailed.exit_code)


async def _wait_for_backfill(client: AsyncClient, started: Json, total: int) -> Json:
    """Poll the backfill until its last run has finished, and return its final state."""
    with progress("backfilling", total) as advance:
        done = 0
        while True:
            item = await _get_backfill(client, started)
            ended = item["made"] - item["outstanding"]
            advance(ended - done)
            done = ended
            if item["state"] != "running" and not item["outstanding"]:
                return item
            await pause()


async def _get_backfill(client: AsyncClient, started: Json) -> Json:
    async for item in client.all_backfills(started["job_id"]):
        if item["backfill_id"] == started["backfill_id"]:
            return item
    raise CommandFailed(f"Backfill {started['backfill_id']} no longer exists.")


async def pause() -> None:
    await asyncio.sleep(WAIT_EVERY_S)


@click.group()
def backfill() -> None:
    """List and cancel backfills (runs for a past time range).

    Use `horae job backfill` to start one.

    \b
    Example:
      horae backfill list nightly-report
    """


@backfill.command("list")
@job_argument
@page_options(has_all=False)
@team_option
@watch_option
@client_options
def list_backfills(
    server: str, output: str | None, team: str | None, job: str, limit: int, cursor: str | None, watch: bool
) -> None:
    """List a job's backfills, oldest first.

    \b
    Examples:
      horae backfill list nightly-report
      horae backfill list nightly-report --watch
    """

    async def work(client: AsyncClient) -> Json:
        found = await find_job(client, job, team)
        return await client.backfills(found["job_id"], limit=limit, cursor=cursor)

    show_or_watch(server, work, output, _table, watch=watch)


@backfill.command()
@click.argument("backfill_id", metavar="ID")
@click.option("--reason", help="Reason for cancelling the backfill.")
@client_options
def cancel(server: str, output: str | None, backfill_id: str, reason: str | None) -> None:
    """Cancel a backfill and its unfinished runs.

    \b
    Example:
      horae backfill cancel 01JD7Q0000000000000000000
    """
    response = call(server, lambda client: client.cancel_backfill(backfill_id, reason=reason))
    show(response, output, lambda item: f"backfill {cell(item['backfill_id'])} is {item['state']}")


def _planned(plan: Json) -> str:
    span = f", from {format_time(plan['first_at'])} to {format_time(plan['last_at'])}" if plan["count"] else ""
    return f"{plural(plan['count'], 'tick')}{span}"


def _table(page: Json) -> str:
    names = ("backfill_id", "state", "from", "to", "made", "outstanding", "next_at")
    columns = ("BACKFILL ID", "STATE", "FROM", "TO", "CREATED", "OUTSTANDING", "NEXT TICK")
    rows = [[item[name] for name in names] for item in page["items"]]
    return with_page_hint(table(columns, rows), page, has_all=False)
