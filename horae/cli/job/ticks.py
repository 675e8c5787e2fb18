"""The `horae job ticks` command."""

import click

from horae.cli.support.api import call, client_options, find_job
from horae.cli.support.options import Time, job_argument, team_option
from horae.cli.support.output import Json, aligned, sanitize, show
from node.base.durations import format_duration
lazy from horae_sdk import AsyncClient
lazy from node.cron.rfc3339 import known_zone, parse_run_at
lazy from node.cron.zones import pin_tzdata


@click.command()
@job_argument
@click.option("--from", "from_", type=Time(), help="Show the ticks after this time. [default: now]")
@click.option("-n", "count", type=click.IntRange(1), default=10, show_default=True, help="Number of ticks to show.")
@team_option
@client_options
def ticks(server: str, output: str | None, team: str | None, job: str, from_: str | None, count: int) -> None:
    """Show a job's next ticks, after its calendars have excluded or moved them.

    \b
    Examples:
      horae job ticks payroll
      horae job ticks payroll --from 2030-12-01T00:00:00Z -n 3
    """

    async def work(client: AsyncClient) -> tuple[Json, Json]:
        found = await find_job(client, job, team)
        return found, await client.preview(job_id=found["job_id"], from_=from_, n=count)

    found, preview = call(server, work)
    show(preview, output, _as_text)
    if found["state"] != "active":
        click.echo(sanitize(f"Job {found['name']} is {found['state']}, and runs no tick while it is."), err=True)


def _as_text(preview: Json) -> str:
    pin_tzdata()
    zone = known_zone(preview["tz"])
    remarks = dict.fromkeys(preview["ticks"], "") | dict.fromkeys(preview["excluded"], "excluded by a calendar")
    rows = [(zone.local_text(parse_run_at(tick, "UTC") // 1000), tick, remarks[tick]) for tick in sorted(remarks)]
    listing = aligned((zone.name, "UTC", ""), rows) if rows else "No upcoming ticks."
    notes = [sanitize(change) for change in preview["special"]]
    if preview["jitter_s"]:
        notes.append(f"Jitter delays each run by up to {format_duration(preview['jitter_s'])}.")
    return "\n".join([sanitize(preview["description"]), "", listing, *(["", *notes] if notes else [])])
