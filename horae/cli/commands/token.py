"""The `horae token` commands."""

from pathlib import Path
from typing import Any

import click

from horae.cli.support.api import call, client_options
from horae.cli.support.connection import server_option
from horae.cli.support.member import SYSTEM_CONFIG, bootstrap_token, own_secret_file
from horae.cli.support.options import FILE, Duration, parse_tags, setting
from horae.cli.support.output import Json, cell, fields, sanitize, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from node.base.clock import SystemClock, rfc3339
from statemachine.model.records import ROLES

LIFETIME_S_MAX = 100 * 365 * 86_400


@click.group()
def token() -> None:
    """Manage API tokens.

    \b
    Example:
      horae token create billing-ci --role editor --team billing
    """


@token.command()
@click.argument("name")
@click.option(
    "--role",
    type=click.Choice((*ROLES, "worker")),
    required=True,
    help="Role of the token. Up to admin, each role includes the permissions of those listed before it. A worker token "
    "only lets `horae worker` join.",
)
@click.option("--team", help="Restrict the token to this team. [default: all teams]")
@click.option(
    "--tag",
    "tags",
    multiple=True,
    metavar="NAME=VALUE",
    callback=lambda context, parameter, texts: parse_tags("--tag", texts),
    help="Restrict a worker token to jobs that have this tag in run_on. Can be repeated.",
)
@click.option("--expires-at", metavar="TIME", help="Token expiry time (RFC 3339). [default: never]")
@click.option(
    "--expires-in", type=Duration(click.IntRange(1, LIFETIME_S_MAX)), help="Lifetime of the token, such as 12h or 90d."
)
@client_options
def create(server: str, output: str | None, name: str, expires_in: int | None, **request: Any) -> None:
    """Create a token and print it.

    The token is shown only once and cannot be retrieved later.

    \b
    Examples:
      horae token create billing-ci --role editor --team billing
      horae token create visitor --role viewer --expires-in 30d
      horae token create gpu-pool --role worker --tag pool=gpu
    """
    if expires_in is not None:
        if request["expires_at"] is not None:
            raise click.UsageError("--expires-at and --expires-in cannot be used together.")
        request["expires_at"] = rfc3339(SystemClock().wall_ms() + expires_in * 1000)
    created = call(server, lambda client: client.create_token(name, **request))
    show(created, output, lambda item: fields(list(item.items())))


@token.command("list")
@click.option("--team", help="Filter by team.")
@click.option("--owner", help="Filter by owner, such as alice@example.com.")
@page_options()
@client_options
def list_tokens(server: str, output: str | None, team: str | None, owner: str | None, **paging: Any) -> None:
    """List tokens without their secret values.

    \b
    Example:
      horae token list
    """
    work = page_fetcher(lambda client, **at: client.tokens(team=team, owner=owner, **at), **paging)
    show(call(server, work), output, _table)


@token.command()
@click.argument("token_id", metavar="[TOKEN_ID]", required=False)
@click.option("--owner", help="Revoke all sessions and tokens of this owner, including worker tokens.")
@server_option
def revoke(server: str, token_id: str | None, owner: str | None) -> None:
    """Revoke a token by its ID, or all tokens of a person.

    `horae token list` shows the IDs and the owners.

    \b
    Examples:
      horae token revoke 01JD0000000000000000000000
      horae token revoke --owner alice@example.com
    """
    if owner and token_id is None:
        for item in call(server, lambda client: client.revoke_owner(owner))["revoked"]:
            click.echo(f"revoked token {item['token_id']} ({sanitize(item['name'])})", err=True)
    elif token_id and owner is None:
        call(server, lambda client: client.revoke_token(token_id))
        click.echo(f"revoked token {cell(token_id)}", err=True)
    else:
        raise click.UsageError("Specify exactly one of TOKEN_ID and --owner.")


@token.command()
@setting(
    "--cluster-secret-file",
    type=FILE,
    help=f"File with the cluster secret, as passed to `horae serve`. [default: the one that {SYSTEM_CONFIG} names]",
)
def bootstrap(cluster_secret_file: Path | None) -> None:
    """Print an admin token that is valid for five minutes.

    Use it to create the first token or to recover access. It is derived from the cluster secret without contacting a
    node. Set HORAE_TOKEN to the output, then create a long-lived token.

    \b
    Example:
      HORAE_TOKEN=$(horae token bootstrap) horae token create root --role admin
    """
    secret_file = cluster_secret_file or own_secret_file()
    if secret_file is None:
        raise click.UsageError(f"Pass --cluster-secret-file, or run this as root on a member that has {SYSTEM_CONFIG}.")
    click.echo(bootstrap_token(secret_file))


def _table(page: Json) -> str:
    columns = ("TOKEN ID", "NAME", "ROLE", "TEAM", "EXPIRES", "OWNER")
    rows = [
        [
            item["token_id"],
            item["name"],
            role,
            "all" if team == "*" else team,
            "used up" if item.get("joins_left") == 0 else item["expires_at"] or "never",
            item["owner"],
        ]
        for item in page["items"]
        for team, role in (item.get("roles") or {item["team"] or "*": item["role"]}).items()
    ]
    return with_page_hint(table(columns, rows, truncate=False), page)
