"""`horae cluster drain` and `horae cluster purge`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from horae.cli.support.api import CommandFailed, call
from horae.cli.support.connection import server_option
from horae.cli.support.options import POSITIVE_DURATION
from horae.cli.support.output import Json, output_option, plural, show

if TYPE_CHECKING:
    from httpapi.client.client import Client

POLL_S = 0.25


@click.command()
@click.argument("node")
@click.option("--wait", is_flag=True, help="Wait until the node holds no runs.")
@click.option(
    "--deadline",
    "deadline_s",
    type=POSITIVE_DURATION,
    help="Stop the remaining attempts after this time, such as 90s or 1h, and redeliver them. [default: never]",
)
@click.option("--undo", is_flag=True, help="Stop draining the node.")
@server_option
@output_option
def drain(node: str, server: str, output: str | None, wait: bool, deadline_s: float | None, undo: bool) -> None:
    """Drain a node for maintenance.

    NODE stops accepting new runs and gives up leadership. Attempts in progress continue, and the node keeps voting and
    serving the API. Restarting the node ends the drain.

    The node enforces the deadline, even if this command is interrupted. A stopped attempt gets its job's kill_grace_s
    to exit and uses no retry. An at_most_once run is not redelivered.

    \b
    Examples:
      horae cluster drain n2 --wait --deadline 1h
      horae cluster drain n2 --undo
    """
    if undo and (wait or deadline_s is not None):
        raise click.UsageError("--undo cannot be used with --wait or --deadline.")

    async def work(client: Client) -> Json:
        result = await client.drain(node=node, undo=undo, deadline_s=deadline_s)
        return await _wait_drained(client, result) if wait else result

    show(call(server, work), output, _as_text)


@click.command()
@click.argument("node")
@server_option
@output_option
def purge(node: str, server: str, output: str | None) -> None:
    """Release the runs of a node whose machine is off.

    A node that is down holds its started runs for their lease_s, even after it is removed. This command records their
    attempts as lost and redelivers the runs now. An at_most_once run is marked dead instead. A node with a live session
    is refused. The members do not change.

    Warning: make sure that the machine is off. Commands and containers outlive their node's process, and work that
    still runs there will overlap its redelivery.

    \b
    Example:
      horae cluster purge n3
    """
    result = call(server, lambda client: client.purge(node))
    show(result, output, lambda body: f"released {plural(body['revoked'], 'run')} of node {body['node']}")


def describe_held_runs(node: Json) -> str | None:
    """Describe the runs that wait for a node that is down, or return None if there are none."""
    if node["live"] is False and node["claims"]:
        return f"{node['node']} is down and holds {plural(node['claims'], 'run')} until it returns or lease_s ends"
    return None


async def _wait_drained(client: Client, node: Json) -> Json:
    """Poll until the node holds no runs, also through an election. Raises CommandFailed if the drain ends first."""
    import asyncio

    from httpapi.client.client import NoQuorum

    name, shown = node["node"], None
    while node["claims"]:
        if not node["draining"]:
            raise CommandFailed(
                f"Node {name} is no longer draining and holds {plural(node['claims'], 'run')}: it stopped, restarted "
                "or lost contact with the cluster, or the drain was undone. Check `horae cluster status`."
            )
        if node["claims"] != shown:
            shown = node["claims"]
            click.echo(f"waiting for {plural(shown, 'run')} on node {name}", err=True)
        await asyncio.sleep(POLL_S)
        try:
            node = await _reread(client, node)
        except NoQuorum:
            continue
    return node


async def _reread(client: Client, node: Json) -> Json:
    name = node["node"]
    found = next((other for other in (await client.cluster())["nodes"] if other["node"] == name), None)
    if found is None and node["role"] == "worker":
        for worker in (await client.workers(prefix=name, limit=1))["items"]:
            if worker["node"] == name:
                draining = worker["state"] not in ("available", "stopped")
                return {**node, "claims": worker["claims"], "running": worker["running"], "draining": draining}
    return found or {**node, "draining": False}


def _as_text(node: Json) -> str:
    state = "draining" if node["draining"] else "active"
    owned = f"{plural(node['buckets'], 'bucket')} and {plural(node['claims'], 'run')}"
    return f"node {node['node']} is {state} and owns {owned}"
