"""The `horae secret` commands."""

import sys
from typing import IO, Any

import click

from horae.cli.support.api import CommandFailed, call, client_options
from horae.cli.support.completers import complete_secrets
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, cell, sanitize, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from node.base.text import SECRET_BYTES_MAX, UnreadableText, read_text
lazy from horae_sdk import AsyncClient, Refused

IN_USE = 409

team_option = click.option("--team", help="Team that owns the secret. [default: the token's team, or 'default']")


@click.group()
def secret() -> None:
    """Manage secrets that jobs can reference.

    A job references a secret of its team as ${secret:NAME}. The value is passed to the job's target and is never
    returned by the API.

    \b
    Example:
      horae secret set billing-key --team billing
      horae job create --name report --team billing --schedule @daily --tz UTC \\
          --url https://billing.example/report --header 'Authorization: Bearer ${secret:billing-key}'
    """


@secret.command("set")
@click.argument("name", shell_complete=complete_secrets)
@team_option
@click.option(
    "--from-file", "file", type=click.File("rb"), help="Read the value from this file. Use - for standard input."
)
@click.option(
    "--version",
    type=click.IntRange(0),
    help="Fail unless the secret has this version. With 0, fail if it already exists.",
)
@client_options
def set_secret(
    server: str, output: str | None, name: str, team: str | None, file: IO[bytes] | None, version: int | None
) -> None:
    """Create or update a secret.

    The value is read from a hidden prompt, a file or standard input. It cannot be passed as an argument, because other
    users could see it. A trailing newline is removed.

    \b
    Examples:
      horae secret set billing-key --team billing
      horae secret set billing-key --from-file key.txt
      pass show billing | horae secret set billing-key
    """
    value = _value(file)
    response = call(server, lambda client: client.put_secret(name, value, team=team, version=version))
    show(
        response,
        output,
        lambda item: f"secret {cell(item['name'])} of team {cell(item['team'])}, version {item['version']}",
    )


@secret.command("list")
@click.option("--team", help="Filter by team.")
@page_options()
@client_options
def list_secrets(server: str, output: str | None, team: str | None, **paging: Any) -> None:
    """List secrets without their values.

    \b
    Example:
      horae secret list --team billing
    """
    work = page_fetcher(lambda client, **at: client.secrets(team=team, **at), **paging)
    show(call(server, work), output, _table)


@secret.command()
@click.argument("name", shell_complete=complete_secrets)
@team_option
@click.option("--version", type=click.IntRange(1), help="Fail unless the secret has this version.")
@click.option("--force", is_flag=True, help="Delete the secret even if it is in use.")
@server_option
def delete(server: str, name: str, team: str | None, version: int | None, force: bool) -> None:
    """Delete a secret.

    If jobs or the team's notifications refer to the secret, the command names them and deletes nothing. With --force,
    their later attempts fail.

    \b
    Example:
      horae secret delete billing-key --team billing
    """

    async def work(client: AsyncClient) -> None:
        try:
            await client.delete_secret(name, team=team, version=version, force=force)
        except Refused as rejection:
            if rejection.status != IN_USE:
                raise
            raise CommandFailed(f"{sanitize(rejection.detail)}\nTo delete it anyway, pass --force.") from None

    call(server, work)
    click.echo(f"deleted secret {cell(name)}", err=True)


def _value(file: IO[bytes] | None) -> str:
    if file is None and _is_interactive():
        return str(click.prompt("Value", hide_input=True, confirmation_prompt=True, err=True))
    source = sys.stdin.buffer if file is None else file
    try:
        text = read_text(source, SECRET_BYTES_MAX)
    except UnreadableText as error:
        raise click.UsageError(
            f"Cannot read the value: {error}. A secret is short text; encode a binary key with base64."
        ) from None
    value = text.removesuffix("\n").removesuffix("\r")
    if value != value.strip():
        click.echo("warning: the value starts or ends with white space, which is stored as part of it", err=True)
    return value


def _is_interactive() -> bool:
    return sys.stdin.isatty()


def _table(page: Json) -> str:
    rows = [(item["name"], item["team"], item["version"], item["updated_at"]) for item in page["items"]]
    return with_page_hint(table(("NAME", "TEAM", "VERSION", "UPDATED"), rows), page)
