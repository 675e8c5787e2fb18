"""`horae job list`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from horae.cli.support.api import server_option
from horae.cli.support.completers import complete_teams
from horae.cli.support.output import Json, output_option, table
from horae.cli.support.paging import page_options, page_work, with_more
from horae.cli.support.watch import answer_or_watch, watch_option


@click.command("list")
@click.option("--team", shell_complete=complete_teams, help="Only this team's jobs.")
@click.option("--name", help="Only jobs of this name.")
@click.option("-q", "--search", "q", help="Only jobs with this text in their name.")
@click.option("-l", "--label", metavar="NAME[=VALUE]", help="Only jobs with this label.")
@click.option("--state", type=click.Choice(["active", "paused", "quarantined"]), help="Only jobs in this state.")
@click.option("--target", type=click.Choice(["http", "container", "command", "noop"]), help="Only of this kind.")
@click.option("--sort", type=click.Choice(["name", "next_run_at"]), help="By what. [default: name]")
@page_options()
@watch_option
@server_option
@output_option
def list_jobs(
    server: str,
    output: str | None,
    limit: int,
    cursor: str | None,
    every: bool,
    watch: bool,
    **filters: str | None,
) -> None:
    """List jobs.

    \b
    Examples:
      horae job list
      horae job list --sort next_run_at --watch
      horae job list --team billing --label tier=gold -o json | jq -r '.items[].name'
    """
    work = page_work(lambda client, **at: client.jobs(**at, **filters), limit=limit, cursor=cursor, every=every)
    answer_or_watch(server, work, output, _table, watch=watch)


def _table(page: Json) -> str:
    columns = ("NAME", "TEAM", "SCHEDULE", "TZ", "TARGET", "STATE", "NEXT RUN", "LAST", "JOB ID")
    return with_more(table(columns, [_row(one) for one in page["items"]]), page)


def _row(one: Json) -> Sequence[Any]:
    when = one["schedule"] if one["schedule"] is not None else f"once {one['run_at']}"
    return (
        *(one["name"], one["team"], when, one["tz"], _target(one["target"])),
        *(one["state"], one["next_run_at"], one["stats"]["last_outcome"], one["job_id"]),
    )


def _target(target: Json) -> str:
    return f"{target['method']} {target['url']}" if target["type"] == "http" else str(target["type"])
