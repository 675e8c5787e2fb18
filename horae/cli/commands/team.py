"""The `horae team` commands."""

from collections.abc import Sequence
from typing import Any, cast

import click

from horae.cli.support.api import CommandFailed, call, client_options, if_found
from horae.cli.support.completers import complete_teams
from horae.cli.support.connection import server_option
from horae.cli.support.job_options import parse_json
from horae.cli.support.options import Duration, given_options, parse_limit
from horae.cli.support.output import Json, cell, fields, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
lazy from horae_sdk import AsyncClient
lazy from horae_sdk.models import TeamRequest
lazy from statemachine.access.grants import DEFAULT_TARGET_TYPES
lazy from statemachine.model.records import ANONYMOUS

SETTINGS = ("max_concurrent", "weight", "max_jobs", "notify", "keep_runs", "keep_days", "target_types", "namespaces")
GRANTS = ("target_types", "namespaces")


def _days(text: str) -> float | None:
    return None if text == "none" else Duration(unit="d").convert(text, None, None)


def _notify(text: str) -> Any:
    return None if text == "none" else parse_json("--notify", text, "notify")


def _names(text: str) -> list[str] | None:
    """Split a comma-separated list. The server validates the names."""
    return None if text == "default" else [name.strip() for name in text.split(",") if name.strip()]


@click.group()
def team() -> None:
    """Manage team quotas and settings.

    \b
    Example:
      horae team set billing --max-concurrent 20
    """


@team.command()
@click.argument("team", metavar="TEAM")
@client_options
def create(server: str, output: str | None, team: str) -> None:
    """Create a team with the default settings.

    A team's first job also creates it, unless the name looks like a misspelling of another team's.

    \b
    Example:
      horae team create billing
    """

    async def work(client: AsyncClient) -> Json:
        if (before := await if_found(client.team(team))) and before["version"]:
            raise CommandFailed(f"Team {cell(team)} already exists. Change its settings with `horae team set`.")
        return await client.put_team(team, {}, version=0)

    show(call(server, work), output, _team_fields)


@team.command("set")
@click.argument("team", metavar="TEAM", shell_complete=complete_teams)
@click.option(
    "--max-concurrent", type=parse_limit, metavar="N|none", help="Maximum concurrent runs, or 'none' for no limit."
)
@click.option(
    "--weight",
    type=click.IntRange(1),
    help="Relative share of capacity when teams compete for it: weight 2 gets twice as much as weight 1.",
)
@click.option("--max-jobs", type=parse_limit, metavar="N|none", help="Maximum number of jobs, or 'none' for no limit.")
@click.option(
    "--notify",
    type=_notify,
    metavar="JSON|none",
    help="Default notification settings for the team's jobs. See docs/how-to/notifications.md.",
)
@click.option(
    "--keep-runs", type=parse_limit, metavar="N|none", help="Number of runs to keep per job, or 'none' for no limit."
)
@click.option(
    "--keep-days", type=_days, metavar="DAYS|none", help="Days to keep run history, or 'none' for the cluster default."
)
@click.option(
    "--target-types",
    type=_names,
    metavar="TYPES|default",
    help="Comma-separated target types that the team may use, such as http,container, or +container to add "
    "one. 'default' allows only http if the cluster requires tokens, otherwise all types.",
)
@click.option(
    "--namespaces",
    type=_names,
    metavar="NAMES|default",
    help="Comma-separated Kubernetes namespaces that the team may use, '*' for all, or +NAME to add one. 'default' "
    "allows none if the cluster requires tokens, otherwise all; the namespace of that name is +default.",
)
@client_options
def set_team(server: str, output: str | None, team: str, **options: Any) -> None:
    """Update a team's settings.

    Omitted options keep their values.

    \b
    Examples:
      horae team set billing --max-concurrent 20 --weight 3
      horae team set billing --max-concurrent none --keep-days 30
      horae team set billing --target-types +kubernetes --namespaces +billing
      horae team set billing --notify '{"to": ["billing@example.com", "${secret:slack}"]}'
    """
    changes = given_options(options)
    if not changes:
        names = ", ".join("--" + name.replace("_", "-") for name in SETTINGS)
        raise click.UsageError(f"Specify at least one of: {names}.")

    async def work(client: AsyncClient) -> Json:
        before: Json = await if_found(client.team(team)) or {"version": 0}
        settings = {name: before[name] for name in SETTINGS if name in before} | changes
        for grant in GRANTS:
            if (names := changes.get(grant)) and all(name.startswith("+") for name in names):
                settings[grant] = await _extended(client, grant, before.get(grant), [name[1:] for name in names])
        return await client.put_team(team, cast("TeamRequest", settings), version=before["version"])

    show(call(server, work), output, _team_fields)


async def _extended(
    client: AsyncClient, grant: str, granted: Sequence[str] | None, added: list[str]
) -> list[str] | None:
    """Return a grant with more names. None is the default, which allows everything in a cluster without tokens."""
    if granted is None:
        if (await client.whoami())["caller_id"] == ANONYMOUS:
            return None
        granted = DEFAULT_TARGET_TYPES if grant == "target_types" else ()
    return list(dict.fromkeys([*granted, *added]))


@team.command("list")
@page_options()
@client_options
def list_teams(server: str, output: str | None, **paging: Any) -> None:
    """List teams that have settings, jobs or runs in progress.

    \b
    Example:
      horae team list
    """
    work = page_fetcher(lambda client, **at: client.teams(**at), **paging)
    show(call(server, work), output, _team_table)


@team.command("show")
@click.argument("team", metavar="TEAM", shell_complete=complete_teams)
@client_options
def show_team(server: str, output: str | None, team: str) -> None:
    """Show a team's settings and usage.

    \b
    Example:
      horae team show billing
    """
    show(call(server, lambda client: client.team(team)), output, _team_fields)


@team.command()
@click.argument("team", metavar="TEAM", shell_complete=complete_teams)
@click.option("--version", type=click.IntRange(1), help="Fail unless the settings have this version.")
@server_option
def reset(server: str, team: str, version: int | None) -> None:
    """Reset a team's settings to the defaults. Its jobs are kept.

    \b
    Example:
      horae team reset billing
    """
    call(server, lambda client: client.delete_team(team, version=version))
    click.echo(f"reset team {cell(team)} to the default settings", err=True)


def _team_table(page: Json) -> str:
    columns = ("TEAM", "MAX CONCURRENT", "CLAIMS", "WEIGHT", "MAX JOBS", "JOBS", "TARGET TYPES")
    names = ("team", "max_concurrent", "claims", "weight", "max_jobs", "jobs", "target_types")
    teams = map(_label_default_types, page["items"])
    return with_page_hint(table(columns, [[item[name] for name in names] for item in teams]), page)


def _label_default_types(team: Json) -> Json:
    return dict(team) | {name: "default" for name in GRANTS if team.get(name) is None}


def _team_fields(team: Json) -> str:
    return fields(list(_label_default_types(team).items()))
