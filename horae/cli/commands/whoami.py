"""The `horae whoami` command."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from horae.cli.support.api import call, client_options
from horae.cli.support.connection import current_servers
from horae.cli.support.output import Json, fields, show

if TYPE_CHECKING:
    from horae_sdk import AsyncClient


@click.command()
@client_options
def whoami(server: str, output: str | None) -> None:
    """Show the server, context and token in use.

    \b
    Examples:
      horae whoami
      horae --context prod whoami
    """
    choice = current_servers()
    context = choice.context.name if choice and choice.context else None

    async def work(client: AsyncClient) -> Json:
        caller = await client.whoami()
        return {"server": client.address, "context": context, **caller}

    show(call(server, work), output, _fields)


def _fields(caller: Json) -> str:
    token = {
        "anonymous": "none (this cluster does not require tokens)",
        "cluster-key": "bootstrap token",
    }.get(caller["caller_id"], f"{caller['name']} ({caller['caller_id']})")
    expiry = "within five minutes" if caller["caller_id"] == "cluster-key" else caller["expires_at"] or "never"
    return fields(
        [
            *(("server", caller["server"]), ("context", caller["context"]), ("token", token)),
            *(("role", caller["role"]), ("team", caller["team"] or "all teams"), ("expires", expiry)),
        ]
    )
