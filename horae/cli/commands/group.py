"""The `horae group` commands."""

from typing import Any, cast

import click

from horae.cli.support.api import call, client_options, if_found
from horae.cli.support.completers import complete_groups, complete_teams
from horae.cli.support.connection import server_option
from horae.cli.support.options import Number, given_options, parse_limit
from horae.cli.support.output import Json, cell, fields, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
lazy from horae_sdk import AsyncClient
lazy from horae_sdk.models import GroupRequest

name_argument = click.argument("name", shell_complete=complete_groups)
team_option = click.option(
    "--team", shell_complete=complete_teams, help="Team that owns the group. [default: the token's team, or 'default']"
)


def _rate(text: str) -> float | None:
    return None if text == "none" else Number().convert(text, None, None)


@click.group()
def group() -> None:
    """Manage concurrency and rate limits that jobs share.

    \b
    Example:
      horae group set backups --max-concurrent 1
      horae job update full-backup --group backups
    """


@group.command("set")
@name_argument
@team_option
@click.option(
    "--max-concurrent", type=parse_limit, metavar="N|none", help="Maximum concurrent attempts, or 'none' for no limit."
)
@click.option(
    "--max-per-s",
    type=_rate,
    metavar="RATE|none",
    help="Maximum attempts started per second, such as 50 or 0.1, or 'none' for no limit.",
)
@client_options
def set_group(server: str, output: str | None, name: str, team: str | None, **limits: Any) -> None:
    """Create a group or change its limits.

    Omitted options keep their values, and a paused group stays paused.

    \b
    Examples:
      horae group set mail --max-concurrent 10 --max-per-s 50
      horae group set mail --max-per-s none
    """
    changes = given_options(limits)

    async def work(client: AsyncClient) -> Json:
        before: Json = await if_found(client.group(name, team=team)) or {"version": 0}
        settings = {limit: before.get(limit) for limit in limits} | changes | {"team": team}
        return await client.put_group(name, cast("GroupRequest", settings), version=before["version"])

    show(call(server, work), output, _fields)


@group.command("list")
@click.option("--team", shell_complete=complete_teams, help="Filter by team.")
@page_options()
@client_options
def list_groups(server: str, output: str | None, team: str | None, **paging: Any) -> None:
    """List groups with their running and waiting runs.

    \b
    Example:
      horae group list --team billing
    """
    work = page_fetcher(lambda client, **at: client.groups(team=team, **at), **paging)
    show(call(server, work), output, _table)


@group.command("show")
@name_argument
@team_option
@client_options
def show_group(server: str, output: str | None, name: str, team: str | None) -> None:
    """Show a group's limits and usage.

    \b
    Example:
      horae group show mail
    """
    show(call(server, lambda client: client.group(name, team=team)), output, _fields)


@group.command()
@name_argument
@team_option
@client_options
def pause(server: str, output: str | None, name: str, team: str | None) -> None:
    """Make a group's runs wait. Running attempts continue.

    \b
    Example:
      horae group pause mail
    """
    show(call(server, lambda client: client.pause_group(name, team=team)), output, _fields)


@group.command()
@name_argument
@team_option
@client_options
def resume(server: str, output: str | None, name: str, team: str | None) -> None:
    """Start a paused group's runs again, within its limits.

    \b
    Example:
      horae group resume mail
    """
    show(call(server, lambda client: client.resume_group(name, team=team)), output, _fields)


@group.command()
@name_argument
@team_option
@click.option("--version", type=click.IntRange(1), help="Fail unless the group has this version.")
@server_option
def delete(server: str, name: str, team: str | None, version: int | None) -> None:
    """Delete a group that is not in use.

    \b
    Example:
      horae group delete mail
    """
    call(server, lambda client: client.delete_group(name, team=team, version=version))
    click.echo(f"deleted group {cell(name)}", err=True)


def _fields(item: Json) -> str:
    return fields(list(item.items()))


def _table(page: Json) -> str:
    names = ("name", "team", "max_concurrent", "max_per_s", "paused", "running", "waiting")
    rows = [[item[name] for name in names] for item in page["items"]]
    return with_page_hint(table([name.replace("_", " ").upper() for name in names], rows), page)
