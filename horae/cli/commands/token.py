"""`horae token`: who may call the API."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from horae.cli.support.api import call, server_option
from horae.cli.support.options import setting
from horae.cli.support.output import Json, cell, fields, output_option, show, table
from horae.cli.support.paging import page_options, page_work, with_more
from statemachine.model.records import ROLES


@click.group()
def token() -> None:
    """Who may call the API, and what they may do.

    \b
    Example:
      horae token create billing-ci --role editor --team billing
    """


@token.command()
@click.argument("name")
@click.option("--role", type=click.Choice(ROLES), required=True, help="Each may do what those before it may.")
@click.option("--team", help="The one team that it sees and touches. [default: all]")
@click.option("--expires-at", metavar="TIME", help="When it stops to let anybody in. [default: never]")
@server_option
@output_option
def create(server: str, output: str | None, name: str, role: str, team: str | None, expires_at: str | None) -> None:
    """Create a token, and show it: this once, since it is kept nowhere.

    \b
    Examples:
      horae token create billing-ci --role editor --team billing
      horae token create visitor --role viewer --expires-at 2030-01-31T09:00:00Z
    """
    made = call(server, lambda client: client.create_token(name, role=role, team=team, expires_at=expires_at))
    show(made, output, lambda one: fields(list(one.items())))


@token.command("list")
@click.option("--team", help="Only those of this team.")
@page_options()
@server_option
@output_option
def list_tokens(server: str, output: str | None, team: str | None, **asked: Any) -> None:
    """List tokens, without what lets anybody in.

    \b
    Example:
      horae token list
    """
    work = page_work(lambda client, **at: client.tokens(team=team, **at), **asked)
    show(call(server, work), output, _table)


@token.command()
@click.argument("token_id", metavar="TOKEN_ID")
@server_option
def revoke(server: str, token_id: str) -> None:
    """Let nobody in with a token any more.

    \b
    Example:
      horae token revoke 01JD0000000000000000000000
    """
    call(server, lambda client: client.revoke_token(token_id))
    click.echo(f"token {cell(token_id)} is revoked", err=True)


@token.command()
@setting(
    "--cluster-secret-file",
    required=True,
    type=click.Path(dir_okay=False, path_type=Path),
    help="The file that the nodes have.",
)
def bootstrap(cluster_secret_file: Path) -> None:
    """Print an admin token that is good for five minutes: the way in before there is any, and when all are lost.

    Whoever can read the cluster's secret can do this, and nobody else. It needs no node: set HORAE_TOKEN to what it
    prints, and create a token that lasts.

    \b
    Example:
      HORAE_TOKEN=$(horae token bootstrap --cluster-secret-file secret) horae token create root --role admin
    """
    from node.base.access_keys import CLUSTER_TOKEN_S, cluster_token
    from node.base.clock import SystemClock
    from node.base.config import ConfigError, read_secret

    try:
        secret = read_secret(cluster_secret_file)
    except ConfigError as fault:
        raise click.UsageError(str(fault)) from None
    click.echo(cluster_token(secret, SystemClock().wall_ms() // 1000 + CLUSTER_TOKEN_S))


def _table(page: Json) -> str:
    columns = ("TOKEN_ID", "NAME", "ROLE", "TEAM", "EXPIRES")
    rows = [
        [one["token_id"], one["name"], one["role"], one["team"] or "all", one["expires_at"] or "never"]
        for one in page["items"]
    ]
    return with_more(table(columns, rows), page)
