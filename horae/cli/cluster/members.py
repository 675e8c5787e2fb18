"""`horae cluster add`, `remove` and `transfer`."""

from __future__ import annotations

import click

from horae.cli.support.api import call
from horae.cli.support.completers import complete_nodes
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, output_option, sanitize, show


@click.command()
@click.argument("node", required=False, shell_complete=complete_nodes)
@server_option
@output_option
def transfer(node: str | None, server: str, output: str | None) -> None:
    """Transfer leadership to another node.

    Without NODE, the most up-to-date follower is chosen. A transfer is faster than an election, so use it before
    maintenance on the leader.

    \b
    Examples:
      horae cluster transfer n2
      horae cluster transfer
    """

    response = call(server, lambda client: client.transfer_leadership(to=node))
    show(response, output, lambda result: f"node {result['leader']} is the leader")


@click.command()
@click.argument("node")
@click.option("--raft", required=True, metavar="HOST:PORT", help="Raft address of the new member (its --raft setting).")
@server_option
@output_option
def add(node: str, server: str, output: str | None, raft: str) -> None:
    """Add a voting member to the cluster.

    First start NODE with an empty data directory and with --peers listing the current members and itself. Wait until it
    is ready. To add capacity without adding a voter, use `horae worker` instead.

    \b
    Example:
      horae cluster add n4 --raft 10.0.0.4:7101
    """
    show(call(server, lambda client: client.add_member(node, raft=raft)), output, _members)


@click.command()
@click.argument("node", shell_complete=complete_nodes)
@server_option
@output_option
def remove(node: str, server: str, output: str | None) -> None:
    """Remove a voting member from the cluster.

    NODE may be running or down. A leader transfers leadership first. A running node keeps executing jobs without a vote
    until you stop it.

    \b
    Example:
      horae cluster remove n3
    """
    show(call(server, lambda client: client.remove_member(node)), output, _members)


def _members(response: Json) -> str:
    return sanitize(f"members: {', '.join(response['members'])}")
