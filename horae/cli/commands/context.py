"""`horae context`: clusters by name."""

from __future__ import annotations

import re
from dataclasses import replace

import click

from horae.cli.support.completers import complete_contexts
from horae.cli.support.contexts import Context, contexts_path, read_contexts, write_contexts
from horae.cli.support.output import Json, cell, output_option, show, table

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


@click.group()
def context() -> None:
    """Name clusters, and say which of them is meant.

    A command goes where --server says, else `horae --context`, else HORAE_URL, else HORAE_CONTEXT, else to the context
    in use. Of several servers the next is asked when one is unreachable.

    \b
    Example:
      horae context set prod --server http://10.0.0.1:8101,http://10.0.0.2:8101 && horae context use prod
    """


@context.command("list")
@output_option
def list_contexts(output: str | None) -> None:
    """List the contexts; * is the one in use.

    \b
    Example:
      horae context list
    """
    contexts = read_contexts(contexts_path())
    items = [
        {
            "name": one.name,
            "current": one.name == contexts.current,
            "servers": list(one.servers),
            "token_file": one.token_file,
            "ca_file": one.ca_file,
        }
        for one in contexts.known.values()
    ]
    show({"items": items}, output, _table)


@context.command()
@click.argument("name", shell_complete=complete_contexts)
def use(name: str) -> None:
    """Make NAME the context in use.

    \b
    Example:
      horae context use prod
    """
    path = contexts_path()
    contexts = read_contexts(path)
    write_contexts(path, replace(contexts, current=contexts.named(name).name))
    click.echo(f"context {name} is in use", err=True)


@context.command("set")
@click.argument("name", shell_complete=complete_contexts)
@click.option("--server", "servers", multiple=True, metavar="URL[,URL]...", help="Its nodes; may be repeated.")
@click.option("--token-file", help="A file with the token for it; '' for none.")
@click.option("--ca-file", help="A PEM file of who vouches for its nodes; '' for those that the machine knows.")
def set_context(name: str, servers: tuple[str, ...], token_file: str | None, ca_file: str | None) -> None:
    """Make or change a context. What is not named stays as it is. The first context is in use at once.

    \b
    Examples:
      horae context set prod --server http://10.0.0.1:8101 --server http://10.0.0.2:8101
      horae context set prod --token-file ~/.config/horae/prod.token --ca-file ~/.config/horae/prod-ca.pem
    """
    from httpapi.client.client import BadAddress
    from httpapi.client.transport import parse_addresses

    if NAME.fullmatch(name) is None:
        raise click.UsageError(f"{name!r} is no name: write 1 to 63 letters, digits, _ . -")
    path = contexts_path()
    contexts = read_contexts(path)
    before = contexts.known.get(name)
    if before is None and not servers:
        raise click.UsageError(f"Say where the nodes of {name} are: --server http://10.0.0.1:8101")
    try:
        addresses = parse_addresses(",".join(servers)) if servers else ()
    except BadAddress as fault:
        raise click.UsageError(str(fault)) from None
    after = before or Context(name=name, servers=addresses)
    if servers:
        after = replace(after, servers=addresses)
    if token_file is not None:
        after = replace(after, token_file=token_file or None)
    if ca_file is not None:
        after = replace(after, ca_file=ca_file or None)
    current = name if not contexts.known else contexts.current
    write_contexts(path, replace(contexts, current=current, known={**contexts.known, name: after}))
    click.echo(f"context {name}: {', '.join(after.servers)}", err=True)


@context.command()
@click.argument("name", shell_complete=complete_contexts)
def remove(name: str) -> None:
    """Forget a context. The cluster is not touched.

    \b
    Example:
      horae context remove prod
    """
    path = contexts_path()
    contexts = read_contexts(path)
    contexts.named(name)
    known = {one.name: one for one in contexts.known.values() if one.name != name}
    current = None if contexts.current == name else contexts.current
    write_contexts(path, replace(contexts, current=current, known=known))
    click.echo(f"context {name} is forgotten" + ("; none is in use now" if current is None else ""), err=True)


def _table(answer: Json) -> str:
    columns = ("IN USE", "NAME", "SERVERS", "TOKEN FILE")
    rows = [("*" if one["current"] else "", one["name"], one["servers"], one["token_file"]) for one in answer["items"]]
    return table(columns, [tuple(map(cell, row)) for row in rows])
