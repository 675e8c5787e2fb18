"""`horae audit`: who changed what."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from horae.cli.support.api import server_option
from horae.cli.support.completers import complete_teams
from horae.cli.support.output import Json, output_option, table
from horae.cli.support.paging import page_options, page_work, with_more
from horae.cli.support.watch import answer_or_watch, watch_option


@click.command()
@click.option("--team", shell_complete=complete_teams, help="Only changes of this team's things.")
@click.option("--caller", metavar="ID", help="Only what this token did: its id, or anonymous, or cluster-key.")
@click.option("--verb", help="Only changes of this kind, such as delete_job.")
@click.option("--about", metavar="ID|NAME", help="Only changes of this thing.")
@click.option("--from", "since", metavar="TIME", help="Only changes at or after this time (RFC 3339, with its offset).")
@click.option("--to", "until", metavar="TIME", help="Only changes before this time.")
@page_options()
@watch_option
@server_option
@output_option
def audit(
    server: str,
    output: str | None,
    limit: int,
    cursor: str | None,
    every: bool,
    watch: bool,
    **filters: str | None,
) -> None:
    """Show who changed what, newest first. For admins; a team's token sees its team's.

    \b
    Examples:
      horae audit
      horae audit --team billing --verb delete_job --from 2026-11-30T00:00:00Z
      horae audit --watch
    """
    work = page_work(lambda client, **at: client.audit(**at, **filters), limit=limit, cursor=cursor, every=every)
    answer_or_watch(server, work, output, _table, watch=watch)


def _table(page: Json) -> str:
    columns = ("AT", "WHO", "VERB", "ABOUT", "TEAM", "VERSION", "OUTCOME", "FROM", "CALLER")
    return with_more(table(columns, [_row(one) for one in page["items"]]), page)


def _row(one: Json) -> Sequence[Any]:
    before, after = ("-" if one[name] is None else one[name] for name in ("version_before", "version_after"))
    return (
        *(one["at"], one["caller_name"], one["verb"], one["name"] or one["about"], one["team"]),
        *(f"{before} → {after}", one["outcome"], one["address"], one["caller"]),
    )
