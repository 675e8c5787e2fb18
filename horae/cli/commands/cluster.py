"""The `horae cluster` commands."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from horae.cli.support.api import CommandFailed, call
from horae.cli.support.completers import complete_nodes
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, fields, output_option, sanitize, show, table
from horae.cli.support.watch import show_or_watch, watch_option

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.group()
def cluster() -> None:
    """Inspect and administer the cluster.

    \b
    Example:
      horae cluster status
    """


@cluster.command()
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


@cluster.command()
@click.option(
    "--local",
    is_flag=True,
    help="Show the status as the contacted node knows it, which may be out of date. Works without a quorum.",
)
@watch_option
@server_option
@output_option
def status(server: str, output: str | None, local: bool, watch: bool) -> None:
    """Show the cluster's nodes, leader, Raft term and last applied log index.

    \b
    Examples:
      horae cluster status
      horae cluster status --local -o json
      horae cluster status --watch
    """

    async def work(client: Client) -> Json:
        return await client.cluster(consistency="local" if local else "linearizable")

    show_or_watch(server, work, output, _cluster, watch=watch)


@cluster.command()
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


@cluster.command()
@click.argument("node")
@click.option("--raft", required=True, metavar="HOST:PORT", help="Raft address of the new member (its --raft setting).")
@server_option
@output_option
def add(node: str, server: str, output: str | None, raft: str) -> None:
    """Add a voting member to the cluster.

    First start NODE without --bootstrap, with --peers listing the current members and itself, and wait until it is
    ready. To add capacity without adding a voter, use `horae serve --worker` instead.

    \b
    Example:
      horae cluster add n4 --raft 10.0.0.4:7101
    """
    show(call(server, lambda client: client.add_member(node, raft=raft)), output, _members)


@cluster.command()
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


@cluster.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@server_option
@output_option
def backup(file: Path, server: str, output: str | None) -> None:
    """Write a consistent backup of the cluster to FILE.

    The backup includes jobs, runs, teams and calendars. It contains job secrets, so FILE is readable only by its owner.
    FILE is created only after the download is complete and verified.

    \b
    Example:
      horae cluster backup horae-$(date +%F).backup
    """
    from node.service.backup import BadBackup, check

    partial = file.with_name(f".{file.name}.partial")
    try:
        call(server, lambda client: _write_private(partial, client.backup()))
        header = check(partial)
        partial.replace(file)
    except BadBackup as error:
        raise CommandFailed(f"The downloaded backup is incomplete or corrupt: {error}") from None
    except OSError as error:
        raise CommandFailed(f"Cannot write {file}: {error.strerror or error}") from None
    finally:
        partial.unlink(missing_ok=True)
    size = file.stat().st_size
    summary = {"file": str(file), "bytes": size, "applied_index": header.applied_index}
    show(summary, output, lambda _: f"{file}: {size} bytes, applied index {header.applied_index}")


@cluster.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--data-dir",
    required=True,
    type=click.Path(path_type=Path),
    help="Data directory to restore into. Must be empty or not exist.",
)
@output_option
def restore(file: Path, data_dir: Path, output: str | None) -> None:
    """Restore a backup into a data directory for a new cluster.

    Stop all nodes, restore the same FILE for every member, then start them with `horae serve`. To replace one node of a
    running cluster, do not restore: start it with an empty data directory and it catches up from the others.

    \b
    Example:
      for n in 1 2 3; do horae cluster restore horae.backup --data-dir /var/lib/horae/n$n; done
    """
    from node.service.backup import BadBackup, NotEmpty
    from node.service.backup import restore as restore_backup

    try:
        header = restore_backup(file, data_dir)
    except (BadBackup, NotEmpty) as error:
        raise CommandFailed(f"Cannot restore {file}: {error}") from None
    except OSError as error:
        raise CommandFailed(f"Cannot create {data_dir}: {error.strerror or error}") from None
    summary = {"data_dir": str(data_dir), "applied_index": header.applied_index, "created_at": header.created_at}
    show(summary, output, lambda _: f"restored {data_dir} as of {header.created_at}; repeat for the other members")


async def _write_private(path: Path, chunks: AsyncIterator[bytes]) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        async for chunk in chunks:
            file.write(chunk)
        file.flush()
        os.fsync(file.fileno())


def _members(response: Json) -> str:
    return sanitize(f"members: {', '.join(response['members'])}")


def _cluster(view: Json) -> str:
    head = fields([(name, value) for name, value in view.items() if name != "nodes"])
    columns = (
        *("NODE", "ROLE", "LIVE", "HTTP", "RAFT", "BUCKETS", "RUNNING", "SLOTS", "APPLIED", "SKEW S", "DISK"),
        "VERSION",
    )
    rows = [
        (
            *(item["node"], item["role"], "yes" if item["live"] else "no", item["http"], item["raft"], item["buckets"]),
            *(item["running"], item["slots"], item["applied_index"], item["skew_s"]),
            *("low" if item["disk_low"] else "ok", item["version"]),
        )
        for item in view["nodes"]
    ]
    return f"{head}\n\n{table(columns, rows)}"
