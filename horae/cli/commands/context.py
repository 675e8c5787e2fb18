"""The `horae context` commands."""

import re
from dataclasses import replace

import click

from horae.cli.support.completers import complete_contexts
from horae.cli.support.connection import selected_context_name
from horae.cli.support.contexts import Context, contexts_path, read_contexts, write_cluster_id, write_contexts
from horae.cli.support.output import Json, output_option, show, table
lazy from horae_sdk import BadAddress, parse_addresses
lazy from horae_sdk._requests import without_password

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


@click.group()
def context() -> None:
    """Manage saved cluster connections.

    A context stores a cluster's server addresses, token file and CA file under a name. Commands connect to the first
    of: --server, `horae --context`, HORAE_URL, HORAE_CONTEXT, the current context, the member in /etc/horae (with admin
    rights, for a user who can read its secret). If a server is unreachable, the next one is tried.

    Addresses from --server or HORAE_URL get a context's token if the context lists them, or if its CA file verifies
    their certificates.

    \b
    Example:
      horae context set prod --server http://10.0.0.1:8101,http://10.0.0.2:8101 && horae context use prod
    """


@context.command("list")
@output_option
def list_contexts(output: str | None) -> None:
    """List contexts. The current one is marked with *.

    \b
    Example:
      horae context list
    """
    contexts = read_contexts(contexts_path())
    items = [
        {
            "name": item.name,
            "current": item.name == contexts.current,
            "servers": _shown(item.servers),
            "token_file": item.token_file,
            "ca_file": item.ca_file,
        }
        for item in contexts.known.values()
    ]
    show({"items": items}, output, _table)


@context.command()
@click.argument("name", shell_complete=complete_contexts)
def use(name: str) -> None:
    """Set the current context.

    \b
    Example:
      horae context use prod
    """
    path = contexts_path()
    contexts = read_contexts(path)
    write_contexts(path, replace(contexts, current=contexts.named(name).name))
    click.echo(f"switched to context {name}", err=True)


@context.command("set")
@click.argument("name", shell_complete=complete_contexts)
@click.option(
    "--server", "servers", multiple=True, metavar="URL[,URL]...", help="API addresses of the nodes. Can be repeated."
)
@click.option("--token-file", help="File that contains the API token. Use '' to unset.")
@click.option("--ca-file", help="CA certificates (PEM) for verifying the nodes. Use '' for the system CAs.")
def set_context(name: str, servers: tuple[str, ...], token_file: str | None, ca_file: str | None) -> None:
    """Create or update a context.

    Omitted options keep their values. The first context you create becomes the current context.

    \b
    Examples:
      horae context set prod --server http://10.0.0.1:8101 --server http://10.0.0.2:8101
      horae context set prod --token-file ~/.config/horae/prod.token --ca-file ~/.config/horae/prod-ca.pem
    """
    if NAME.fullmatch(name) is None:
        raise click.UsageError(f"Invalid context name {name!r}: use 1 to 63 letters, digits, '_', '.' or '-'.")
    path = contexts_path()
    contexts = read_contexts(path)
    before = contexts.known.get(name)
    if before is None and not servers:
        raise click.UsageError(f"New context {name} requires --server, for example --server http://10.0.0.1:8101")
    try:
        addresses = before.servers if before and not servers else parse_addresses(",".join(servers))
    except BadAddress as error:
        raise click.UsageError(str(error)) from None
    after = replace(before, servers=addresses) if before else Context(name=name, servers=addresses)
    if before and (token_file or not set(addresses) & set(before.servers)):
        after = replace(after, session=None)  # It would hide the new token, or be sent to another cluster.
    if token_file is not None:
        after = replace(after, token_file=token_file or None)
    if ca_file is not None:
        after = replace(after, ca_file=ca_file or None)
    current = name if not contexts.known else contexts.current
    write_contexts(path, replace(contexts, current=current, known={**contexts.known, name: after}))
    if before is None or not set(addresses) & set(before.servers):
        write_cluster_id(name, "")
    click.echo(f"context {name}: {', '.join(_shown(after.servers))}", err=True)


@context.command("accept-cluster")
@click.argument("name", required=False, shell_complete=complete_contexts)
def accept_cluster(name: str | None) -> None:
    """Let a context connect to a restored or recovered cluster.

    A context remembers the ID of the first cluster that it reaches, and refuses any other. This command makes context
    NAME, or the current one, forget that ID.

    \b
    Example:
      horae context accept-cluster prod
    """
    contexts = read_contexts(contexts_path())
    if (name := name or selected_context_name() or contexts.current) is None:
        click.echo("no current context is set, so nothing was changed", err=True)
        return
    write_cluster_id(contexts.named(name).name, "")
    click.echo(f"context {name} will remember the next cluster that it reaches", err=True)


@context.command()
@click.argument("name", shell_complete=complete_contexts)
def remove(name: str) -> None:
    """Remove a context. This does not affect the cluster.

    \b
    Example:
      horae context remove prod
    """
    path = contexts_path()
    contexts = read_contexts(path)
    contexts.named(name)
    known = {item.name: item for item in contexts.known.values() if item.name != name}
    current = None if contexts.current == name else contexts.current
    write_contexts(path, replace(contexts, current=current, known=known))
    write_cluster_id(name, "")
    click.echo(f"removed context {name}" + ("; no current context is set" if current is None else ""), err=True)


def _shown(servers: tuple[str, ...]) -> list[str]:
    return [without_password(server) for server in servers]


def _table(response: Json) -> str:
    columns = ("CURRENT", "NAME", "SERVERS", "TOKEN FILE")
    rows = [
        ("*" if item["current"] else "", item["name"], item["servers"], item["token_file"])
        for item in response["items"]
    ]
    return table(columns, rows)
