"""`horae cluster drain`."""

from __future__ import annotations

import click

from horae.cli.support.api import call
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, output_option, show


@click.command()
@click.argument("node")
@click.option("--undo", is_flag=True, help="Stop draining the node.")
@server_option
@output_option
def drain(node: str, server: str, output: str | None, undo: bool) -> None:
    """Drain a node for maintenance.

    NODE stops accepting new runs and gives up leadership. Attempts in progress finish normally, and the node keeps
    voting and serving the API. Restarting the node ends the drain.

    \b
    Examples:
      horae cluster drain n2
      horae cluster drain n2 --undo
    """

    def as_text(result: Json) -> str:
        state = "draining" if result["draining"] else "active"
        return f"node {result['node']} is {state} and owns {result['buckets']} buckets"

    show(call(server, lambda client: client.drain(node=node, undo=undo)), output, as_text)
