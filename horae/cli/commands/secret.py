"""`horae secret`: values that targets of a team's jobs are given, and that nobody is shown."""

from __future__ import annotations

import sys
from typing import IO, Any

import click

from horae.cli.support.api import call, server_option
from horae.cli.support.completers import complete_secrets
from horae.cli.support.output import Json, cell, output_option, show, table
from horae.cli.support.paging import page_options, page_work, with_more

READ_BYTES_MAX = 64 * 1024
"""More than a secret may have: the node says so."""

team_option = click.option("--team", help="Whose it is. [default: the token's team, or 'default']")


@click.group()
def secret() -> None:
    """Values that targets of a team's jobs are given, and that nobody is shown: a job says ${secret:NAME}.

    \b
    Example:
      horae secret set billing-key --team billing
      horae job create --name report --team billing --schedule @daily --tz UTC \\
          --url https://billing.example/report --header 'Authorization: Bearer ${secret:billing-key}'
    """


@secret.command("set")
@click.argument("name", shell_complete=complete_secrets)
@team_option
@click.option("--from-file", "file", type=click.File("rb"), help="The file that has the value; - reads standard input.")
@click.option("--version", type=click.IntRange(0), help="Only if it still has this version; 0: if there is none.")
@server_option
@output_option
def set_secret(
    server: str, output: str | None, name: str, team: str | None, file: IO[bytes] | None, version: int | None
) -> None:
    """Set a secret. Its value is asked for without being shown, or read from a file or standard input; it is never a
    word of the command, which others could see. A line break at its end is not a part of it.

    \b
    Examples:
      horae secret set billing-key --team billing
      horae secret set billing-key --from-file key.txt
      pass show billing | horae secret set billing-key
    """
    value = _value(file)
    answer = call(server, lambda client: client.put_secret(name, value, team=team, version=version))
    show(
        answer, output, lambda one: f"secret {cell(one['name'])} of team {cell(one['team'])}, version {one['version']}"
    )


@secret.command("list")
@click.option("--team", help="Only those of this team.")
@page_options()
@server_option
@output_option
def list_secrets(server: str, output: str | None, team: str | None, **asked: Any) -> None:
    """List secrets, without their values.

    \b
    Example:
      horae secret list --team billing
    """
    work = page_work(lambda client, **at: client.secrets(team=team, **at), **asked)
    show(call(server, work), output, _table)


@secret.command()
@click.argument("name", shell_complete=complete_secrets)
@team_option
@click.option("--version", type=click.IntRange(1), help="Only if it still has this version.")
@server_option
def delete(server: str, name: str, team: str | None, version: int | None) -> None:
    """Delete a secret. Attempts that refer to it fail from then on.

    \b
    Example:
      horae secret delete billing-key --team billing
    """
    call(server, lambda client: client.delete_secret(name, team=team, version=version))
    click.echo(f"deleted secret {cell(name)}", err=True)


def _value(file: IO[bytes] | None) -> str:
    if file is None and _is_asked_for():
        return str(click.prompt("Value", hide_input=True, confirmation_prompt=True, err=True))
    source = sys.stdin.buffer if file is None else file
    try:
        text = source.read(READ_BYTES_MAX).decode()
    except UnicodeDecodeError:
        message = "The value is not text in UTF-8; encode what is binary, for example with base64."
        raise click.UsageError(message) from None
    return text.removesuffix("\n").removesuffix("\r")


def _is_asked_for() -> bool:
    """Whether somebody sits at a terminal; else the value comes of a pipe."""
    return sys.stdin.isatty()


def _table(page: Json) -> str:
    rows = [(one["name"], one["team"], one["version"], one["updated_at"]) for one in page["items"]]
    return with_more(table(("NAME", "TEAM", "VERSION", "UPDATED"), rows), page)
