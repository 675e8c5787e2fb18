"""The `horae job run` command."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from horae.cli.job.options import key_option
from horae.cli.support.api import call, find_job
from horae.cli.support.completers import complete_jobs
from horae.cli.support.connection import server_option
from horae.cli.support.job_options import parse_json
from horae.cli.support.options import team_option
from horae.cli.support.output import Json, output_option, show

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.command("run")
@click.argument("job", metavar="NAME|ID", shell_complete=complete_jobs)
@click.option("--args", help="JSON value that overrides the job's args for this run.")
@click.option(
    "--overlap-policy", help="Handling of this run if an earlier run is unfinished. [default: the job's overlap policy]"
)
@key_option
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
