"""The `horae cluster` commands that change the members, drain a node and list the workers."""

from typing import Any
lazy import asyncio

import click

from horae.cli.support.api import CommandFailed, call, client_options, optional
from horae.cli.support.completers import complete_nodes
from horae.cli.support.contexts import replace_servers
from horae.cli.support.options import POSITIVE_DURATION
from horae.cli.support.output import Json, sanitize, show, table
from horae.cli.support.paging import page_fetcher, page_options, with_page_hint
from node.base.wording import plural
lazy from horae_sdk import AsyncClient, ClientError, NoQuorum, Unreachable

POLL_S = 0.25
STARTING_S = 15.0
"""Time for a node that has just been started to connect to the cluster."""


@click.command()
@click.argument("node", required=False, shell_complete=complete_nodes)
@client_options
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
@client_options
def add(node: str, server: str, output: str | None, raft: str) -> None:
    """Add a voting member to the cluster.

    `horae cluster join` does this by itself. Otherwise, first start NODE with an empty data directory and with --peers
    listing the current members and itself, and wait until it is ready. For a member that has moved, this records its
    new address. The command waits up to 15 s for NODE to connect. To add capacity without adding a voter, use `horae
    worker` instead.

    \b
    Example:
      horae cluster add n4 --raft 10.0.0.4:7101
    """
    _change_member(node, raft, server, output)


@click.command()
@click.argument("node", shell_complete=complete_nodes)
@client_options
def remove(node: str, server: str, output: str | None) -> None:
    """Remove a voting member from the cluster.

    NODE may be running or down. A leader transfers leadership first. A running node keeps executing jobs without a vote
    until you stop it. Its address is removed from your contexts.

    \b
    Example:
      horae cluster remove n3
    """
    _change_member(node, None, server, output)


def _change_member(node: str, raft: str | None, server: str, output: str | None) -> None:
    """Add a member at `raft` or else remove it, and do the same in the contexts."""

    async def work(client: AsyncClient) -> tuple[dict[str, str], Json]:
        if raft is not None:
            await _wait_connected(client, node, raft)
        status = await optional(client.cluster(consistency="local"))  # Afterwards, it may lack the node.
        scheme, nodes = client.address.partition(":")[0], status["nodes"] if status else []
        change = client.remove_member(node) if raft is None else client.add_member(node, raft=raft)
        return {one["node"]: f"{scheme}://{one['http']}" for one in nodes if one["http"]}, await change

    urls, result = call(server, work)
    show(result, output, _members)
    members = [url for name, url in urls.items() if name in result["members"]]
    try:
        if urls.get(node) in members:
            replace_servers(members, added=[urls[node]])
        elif node in urls:
            replace_servers(members, removed=[urls[node]])
    except click.UsageError as error:
        click.echo(f"Warning: the contexts were not updated: {error.message}", err=True)


async def _wait_connected(client: AsyncClient, node: str, raft: str) -> None:
    """Wait up to STARTING_S until the cluster knows the node at `raft`. If it does not, the request says why."""

    async def is_awaited() -> bool:
        try:
            status = await client.cluster(consistency="linearizable")
        except ClientError as error:
            # On the node's own machine, the CLI asks the very node that is starting.
            return isinstance(error, NoQuorum) or (isinstance(error, Unreachable) and not error.certificate_rejected)
        there = [one for one in status["nodes"] if (one["node"], one["raft"]) == (node, raft)]
        # For a member at its recorded address, the request is a repeat, which succeeds even while the node is down.
        return not any(one["live"] or one["role"] != "learner" for one in there)

    if not await is_awaited():
        return
    click.echo(f"waiting up to {STARTING_S:g} s for node {node} to connect from {raft}", err=True)
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + STARTING_S
    while clock() < deadline_s and await is_awaited():  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)


def _members(response: Json) -> str:
    return sanitize(f"members: {', '.join(response['members'])}")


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
@client_options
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

    async def work(client: AsyncClient) -> Json:
        result = await client.drain(node=node, undo=undo, deadline_s=deadline_s)
        return await _wait_drained(client, result) if wait else result

    show(call(server, work), output, _drain_state)


@click.command()
@click.argument("node")
@client_options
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


async def _wait_drained(client: AsyncClient, node: Json) -> Json:
    """Poll until the node holds no runs, also through an election. Raises CommandFailed if the drain ends first."""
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


async def _reread(client: AsyncClient, node: Json) -> Json:
    name = node["node"]
    found = next((other for other in (await client.cluster())["nodes"] if other["node"] == name), None)
    if found is None and node["role"] == "worker":
        for worker in (await client.workers(prefix=name, limit=1))["items"]:
            if worker["node"] == name:
                draining = worker["state"] not in ("available", "stopped")
                return {**node, "claims": worker["claims"], "running": worker["running"], "draining": draining}
    return found or {**node, "draining": False}


def _drain_state(node: Json) -> str:
    state = "draining" if node["draining"] else "active"
    owned = f"{plural(node['buckets'], 'bucket')} and {plural(node['claims'], 'run')}"
    return f"node {node['node']} is {state} and owns {owned}"


@click.command()
@click.option("--prefix", help="Show only the cluster workers whose node ID starts with this text.")
@page_options()
@client_options
def workers(server: str, output: str | None, prefix: str | None, **paging: Any) -> None:
    """List the cluster workers.

    A cluster worker that has stopped is listed for ten minutes, or for as long as it holds runs.

    \b
    Example:
      horae cluster workers --prefix gpu-
    """
    work = page_fetcher(lambda client, **at: client.workers(prefix=prefix, **at), **paging)
    show(call(server, work), output, _worker_table)


def describe_workers(totals: Json) -> str:
    """Summarize the cluster workers in one line."""
    if not totals["known"]:
        return "none"
    counts = f"{totals['live']} live ({totals['available']} available), {totals['known'] - totals['live']} stopped"
    return f"{counts}; {totals['running']} running, {plural(totals['slots'], 'slot')} (see `horae cluster workers`)"


def _worker_table(page: Json) -> str:
    columns = ("NODE", "STATE", "RUNNING", "CLAIMS", "SLOTS", "TAGS", "MEMBER", "VERSION", "LAST SEEN")
    rows = [
        [
            *(item["node"], item["state"], item["running"], item["claims"], item["slots"]),
            ",".join(f"{name}={value}" for name, value in item["tags"].items()) or None,
            *(item["http"], item["version"], item["renewed_at"]),
        ]
        for item in page["items"]
    ]
    return with_page_hint(table(columns, rows), page)
