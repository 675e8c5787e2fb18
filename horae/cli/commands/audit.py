"""The `horae audit` command."""

from collections.abc import Sequence
from typing import Any

import click

from horae.cli.support.api import client_options
from horae.cli.support.completers import complete_teams
from horae.cli.support.options import TIME
from horae.cli.support.output import Json, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from horae.cli.support.watch import show_or_watch, watch_option


@click.command()
@click.option("--team", shell_complete=complete_teams, help="Filter by team.")
@click.option(
    "--caller",
    metavar="NAME",
    help="Filter by who made the change: token:TEAM/NAME, a name, a token ID, 'anonymous' or 'cluster-key' "
    "(a bootstrap token).",
)
@click.option("--verb", help="Filter by action, such as delete_job.")
@click.option("--about", metavar="ID|NAME", help="Filter by the ID or name of the changed resource.")
@click.option(
    "--since", "--from", "since", type=TIME, help="Show entries at or after this time, such as 1h (ago) or 07:00."
)
@click.option("--until", "--to", "until", type=TIME, help="Show entries before this time.")
@page_options()
@watch_option
@client_options
def audit(server: str, output: str | None, watch: bool, **query: Any) -> None:
    """Show the audit log, newest entries first.

    Requires the admin role. A team-scoped token sees only that team's entries.

    \b
    Examples:
      horae audit --since 1h
      horae audit --team billing --verb delete_job --from 2026-11-30T00:00:00Z
      horae audit --watch
    """
    work = page_fetcher(lambda client, **at: client.audit(**at), **query)
    show_or_watch(server, work, output, _table, watch=watch)


def _table(page: Json) -> str:
    columns = ("TIME", "CALLER", "ACTION", "RESOURCE", "TEAM", "VERSION", "OUTCOME", "ADDRESS", "CALLER ID")
    return with_page_hint(table(columns, [_row(item) for item in page["items"]]), page)


def _row(item: Json) -> Sequence[Any]:
    before, after = ("-" if item[name] is None else item[name] for name in ("version_before", "version_after"))
    removed = item["removed_after"]
    outcome = item["outcome"] + (f" (+{removed:,} removed)" if removed else "")
    return (
        *(item["at"], item["actor"], item["action"], item["name"] or item["about"], item["team"]),
        *(f"{before} → {after}", outcome, item["address"], item["caller"]),
    )
