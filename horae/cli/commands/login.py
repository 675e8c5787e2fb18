"""The commands about the caller's identity: `horae login`, `horae logout` and `horae whoami`."""

import os
import re
import sys
from collections.abc import Mapping
from dataclasses import replace

import click

from horae.cli.support.api import UNAUTHORIZED, call, client_options, optional
from horae.cli.support.connection import (
    TOKEN_VARIABLE,
    current_ca_file,
    login_context,
    server_option,
    start_signing_in,
)
from horae.cli.support.contexts import Context, contexts_path, read_contexts, write_contexts
from horae.cli.support.home import expand_home
from horae.cli.support.output import Json, fields, sanitize, show
lazy from horae_sdk import AsyncClient, Refused, parse_addresses


@click.command()
@server_option
def login(server: str) -> None:
    """Sign in through the cluster's identity provider.

    Open the link in a browser on any machine, sign in, and paste the code that it shows. The session is stored in the
    server's context, which is created if necessary, and lasts 12 hours.

    \b
    Examples:
      horae login --server https://horae.example.com
      horae --context prod login
    """
    start_signing_in()
    started = call(server, lambda client: client.start_login(), token="")
    context = login_context() or _new_context(server)
    click.echo(f"Open this link in a browser and sign in:\n\n  {sanitize(started['url'])}\n", err=True)
    has_desktop = sys.platform == "darwin" or "DISPLAY" in os.environ or "WAYLAND_DISPLAY" in os.environ
    if has_desktop and sys.stdin.isatty() and started["url"].startswith(("https://", "http://")):
        click.launch(started["url"])
    code = click.prompt("Code from the browser", err=True).strip()
    session = call(server, lambda client: client.finish_login(started, code), token="")
    is_current = _save(replace(context, session=session["token"]))
    if context.session:
        call(server, lambda client: optional(client.logout()), token=context.session)
    click.echo(sanitize(f"Signed in as {session['name']}: {_roles(session['roles'])}."), err=True)
    if not is_current:
        click.echo(f"To use this cluster by default, run `horae context use {context.name}`.", err=True)
    if os.environ.get(TOKEN_VARIABLE):
        click.echo(f"Unset {TOKEN_VARIABLE}, which takes precedence over the session.", err=True)


@click.command()
@server_option
def logout(server: str) -> None:
    """End the session of `horae login`.

    The cluster revokes the session, and it is then removed from the context.

    \b
    Example:
      horae logout
    """

    async def revoke(client: AsyncClient) -> None:
        try:
            await client.logout()
        except Refused as error:
            if error.status != UNAUTHORIZED:  # The session has already ended.
                raise

    if (context := login_context()) is None or not context.session:
        click.echo("Not signed in.", err=True)
        return
    call(server, revoke, token=context.session)
    _save(replace(context, session=None))
    click.echo(f"Signed out of context {context.name}.", err=True)


def _new_context(server: str) -> Context:
    servers, ca_file = parse_addresses(server), current_ca_file()
    name = re.sub(r"[^A-Za-z0-9.]+", "-", servers[0].partition("://")[2].rpartition("@")[2]).strip("-.")[:55]
    while name in read_contexts(contexts_path()).known:
        name += "-2"
    return Context(name=name, servers=servers, ca_file=str(expand_home(ca_file).absolute()) if ca_file else None)


def _save(context: Context) -> bool:
    """Store a context and return whether it is the current one, which the first context becomes."""
    contexts = read_contexts(path := contexts_path())
    current = contexts.current if contexts.known else context.name
    write_contexts(path, replace(contexts, current=current, known={**contexts.known, context.name: context}))
    return current == context.name


def _roles(roles: Mapping[str, str]) -> str:
    return ", ".join(f"{role} in {'all teams' if team == '*' else team}" for team, role in roles.items())


@click.command()
@client_options
def whoami(server: str, output: str | None) -> None:
    """Show the server, context and token in use.

    \b
    Examples:
      horae whoami
      horae --context prod whoami
    """
    context = login_context()

    async def work(client: AsyncClient) -> Json:
        caller = await client.whoami()
        return {"server": client.address, "context": context.name if context else None, **caller}

    show(call(server, work), output, _fields)


def _fields(caller: Json) -> str:
    token = {
        "anonymous": "none (this cluster does not require tokens)",
        "cluster-key": "bootstrap token",
    }.get(caller["caller_id"], f"{caller['name']} ({caller['caller_id']})")
    expiry = "within five minutes" if caller["caller_id"] == "cluster-key" else caller["expires_at"] or "never"
    access = [("role", caller["role"]), ("team", caller["team"] or "all teams")]
    return fields(
        [
            *(("server", caller["server"]), ("context", caller["context"]), ("token", token)),
            *([("roles", _roles(caller["roles"]))] if caller.get("roles") else access),
            ("expires", expiry),
        ]
    )
