"""`horae cluster`: its nodes, its leader, and another one."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from horae.cli.support.api import CallRefused, call, server_option
from horae.cli.support.completers import complete_nodes
from horae.cli.support.output import Json, clean, fields, output_option, show, table
from horae.cli.support.watch import answer_or_watch, watch_option

if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@server_option
@output_option
def backup(file: Path, server: str, output: str | None) -> None:
    """Write a backup of the whole cluster to FILE: jobs, runs, teams, calendars, as of one moment.

    FILE holds secrets of jobs, so nobody else may read it. It appears when all of it is there and checked.

    \b
    Example:
      horae cluster backup horae-$(date +%F).backup
    """
    from node.service.backup import BadBackup, check

    partial = file.with_name(f".{file.name}.partial")

    async def work(client: Client) -> None:
        await _write(partial, client.backup())

    try:
        call(server, work)
        header = check(partial)
        partial.replace(file)
    except BadBackup as fault:
        raise CallRefused(f"What came is no whole backup: {fault}") from None
    except OSError as fault:
        raise CallRefused(f"{file} cannot be written: {fault.strerror or fault}") from None
    finally:
        partial.unlink(missing_ok=True)
    about: Json = {"file": str(file), "bytes": file.stat().st_size, "applied_index": header.applied_index}
    show(about, output, lambda said: f"{said['file']}: {said['bytes']} bytes, applied index {said['applied_index']}")


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--data-dir",
    required=True,
    type=click.Path(path_type=Path),
    help="Of the node that is to start with it; missing or empty.",
)
@output_option
def restore(file: Path, data_dir: Path, output: str | None) -> None:
    """Make the data directory of a node of a NEW cluster of a backup. No node may be running.

    Do it for every member, with the same FILE, then start them all (`horae serve`). A single node of a cluster that
    lives needs none: an empty directory is filled by the others.

    \b
    Example:
      for n in 1 2 3; do horae cluster restore horae.backup --data-dir /var/lib/horae/n$n; done
    """
    from node.service.backup import BadBackup, NotEmpty
    from node.service.backup import restore as make

    try:
        header = make(file, data_dir)
    except (BadBackup, NotEmpty) as fault:
        raise CallRefused(f"{file} was not restored: {fault}") from None
    except OSError as fault:
        raise CallRefused(f"{data_dir} cannot be made: {fault.strerror or fault}") from None
    about: Json = {
        "data_dir": str(data_dir),
        "applied_index": header.applied_index,
        "created_at": header.created_at,
    }
    show(about, output, lambda said: f"{said['data_dir']} is as of {said['created_at']}; now the other members")


async def _write(path: Path, parts: AsyncIterator[bytes]) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        async for part in parts:
            file.write(part)
        file.flush()
        os.fsync(file.fileno())


if TYPE_CHECKING:
    from httpapi.client.client import Client


@click.group()
def cluster() -> None:
    """The cluster's nodes and leader.

    \b
    Example:
      horae cluster status
    """


@cluster.command()
@click.argument("node", required=False, shell_complete=complete_nodes)
@server_option
@output_option
def transfer(node: str | None, server: str, output: str | None) -> None:
    """Hand the leadership to NODE, or to the node that has most of the log.

    It costs the cluster a moment instead of an election: useful before the leader's machine is worked on.

    \b
    Examples:
      horae cluster transfer n2
      horae cluster transfer
    """

    async def work(client: Client) -> Json:
        return await client.transfer_leadership(to=node)

    show(call(server, work), output, lambda answer: f"node {answer['leader']} leads")


@cluster.command()
@click.option("--local", is_flag=True, help="What the node that answers knows, without asking a majority.")
@watch_option
@server_option
@output_option
def status(server: str, output: str | None, local: bool, watch: bool) -> None:
    """Show leader, term, applied index and every node.

    \b
    Examples:
      horae cluster status
      horae cluster status --local -o json
      horae cluster status --watch
    """

    async def work(client: Client) -> Json:
        return await client.cluster(consistency="local" if local else "linearizable")

    answer_or_watch(server, work, output, _cluster, watch=watch)


@cluster.command()
@click.argument("node")
@click.option("--undo", is_flag=True, help="Let it work again.")
@server_option
@output_option
def drain(node: str, server: str, output: str | None, undo: bool) -> None:
    """Let NODE take no more jobs and not lead, while its machine is worked on.

    What runs there ends by itself; the node goes on voting and answering. A restart ends it.

    \b
    Examples:
      horae cluster drain n2
      horae cluster drain n2 --undo
    """

    async def work(client: Client) -> Json:
        return await client.drain(node=node, undo=undo)

    def said(one: Json) -> str:
        return f"node {one['node']} {'rests' if one['draining'] else 'works'}: {one['buckets']} buckets"

    show(call(server, work), output, said)


@cluster.command()
@click.argument("node")
@click.option("--raft", required=True, metavar="HOST:PORT", help="Where the other members reach it: its --raft.")
@server_option
@output_option
def add(node: str, server: str, output: str | None, raft: str) -> None:
    """Make NODE a member: give it a vote.

    Start it first, with the members and itself as --peers and without --bootstrap, and let it get ready. More machines
    to run jobs on need not be members: `horae serve --worker`.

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
    """Make NODE a member no more, whether it runs or is lost.

    If it leads it hands over first. It works on without a vote until you stop it.

    \b
    Example:
      horae cluster remove n3
    """
    show(call(server, lambda client: client.remove_member(node)), output, _members)


cluster.add_command(backup)
cluster.add_command(restore)


def _members(answer: Json) -> str:
    return clean(f"the members are {', '.join(answer['members'])}")


def _cluster(view: Json) -> str:
    head = fields([(name, value) for name, value in view.items() if name != "nodes"])
    columns = (
        *("NODE", "ROLE", "LIVE", "HTTP", "RAFT", "BUCKETS", "RUNNING", "SLOTS", "APPLIED", "SKEW S", "DISK"),
        "VERSION",
    )
    rows = [
        (
            *(one["node"], one["role"], "yes" if one["live"] else "no", one["http"], one["raft"], one["buckets"]),
            *(one["running"], one["slots"], one["applied_index"], one["skew_s"]),
            *("low" if one["disk_low"] else "ok", one["version"]),
        )
        for one in view["nodes"]
    ]
    return f"{head}\n\n{table(columns, rows)}"
