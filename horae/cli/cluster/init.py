"""`horae cluster init`, `init-node`, `move-node` and `renew-certs`. They only write files and contact no node."""

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import click

from horae.cli.commands.context import NAME
from horae.cli.support.contexts import (
    Context,
    contexts_path,
    read_contexts,
    replace_servers,
    write_cluster_id,
    write_contexts,
)
from horae.cli.support.options import Duration

NODE_METAVAR = "NODE=HOST[:HTTP_PORT[:RAFT_PORT]]"
COPY_PEERS = "Each other node's horae.toml has the new peers. Copy it to its machine; no restart is needed."

directory_option = click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    default="horae-cluster",
    show_default=True,
    help="Directory with the cluster's CA, secret and node directories.",
)
days_option = click.option(
    "--days",
    type=Duration(click.IntRange(1, 3650), unit="d"),
    default=365,
    show_default=True,
    help="Lifetime of node certificates, in days.",
)


@click.command()
@click.argument("members", nargs=-1, required=True, metavar=f"{NODE_METAVAR}...")
@directory_option
@click.option(
    "--data-dir",
    default="data",
    show_default=True,
    metavar="PATH",
    help="Data directory on each node. A relative path starts at the node's directory.",
)
@click.option(
    "--san",
    "extra_hosts",
    multiple=True,
    metavar="HOST",
    help="Extra host name or IP address for every certificate, such as a load balancer. Can be repeated.",
)
@days_option
@click.option("--name", default="horae", show_default=True, help="Name of the CLI context to create.")
@click.option(
    "--from",
    "saved",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Directory of a cluster whose backup these nodes will restore. Its secret, CA, admin token and added settings "
    "are kept.",
)
def init(
    members: tuple[str, ...],
    directory: Path,
    data_dir: str,
    extra_hosts: tuple[str, ...],
    days: int,
    name: str,
    saved: Path | None,
) -> None:
    """Write the files for a new cluster with TLS and token authentication.

    Creates a CA, the cluster secret, an admin token, a CLI context, and one directory for each node. Copy each node's
    directory to its machine and run `horae serve --config` there. Existing files are never overwritten.

    HOST is the host name or IP address at which the node is reached. The ports default to 8101 and 7101, or the next
    free ones if several nodes share a host.

    \b
    Examples:
      horae cluster init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --data-dir /var/lib/horae/data
      horae cluster init n1=localhost n2=localhost n3=localhost --dir trial --name trial
    """
    from horae.cli.cluster.directory import CA, TOKEN, Inventory, create_cluster, create_successor, parse_host
    from raftlog.base.members import MEMBERS_MAX

    if len(members) > MEMBERS_MAX:
        raise click.UsageError(f"A cluster has at most {MEMBERS_MAX} members. For more capacity, use `horae worker`.")
    inventory = Inventory(data_dir=data_dir, extra_hosts=[parse_host(host) for host in extra_hosts], nodes={})
    for spec in members:
        inventory.add(spec)
    contexts = read_contexts(contexts_path())
    if NAME.fullmatch(name) is None:
        raise click.UsageError(f"--name {name!r}: use 1 to 63 letters, digits, '_', '.' or '-'.")
    if name in contexts.known:
        raise click.UsageError(f"Context {name} exists. Choose another --name, or run `horae context remove {name}`.")
    if saved is None:
        create_cluster(directory, inventory, timedelta(days=days))
    else:
        for warning in create_successor(directory, inventory, timedelta(days=days), saved):
            click.echo(f"Warning: {warning}.", err=True)
    click.echo(f"Wrote {directory}. Keep it private: it has the CA key, the cluster secret and an admin token.\n")
    restore = " run `horae cluster restore` there," if saved else ""
    flag = " --bootstrap" if len(members) == 1 and not saved else ""
    click.echo(f"Copy each node's directory to its machine,{restore} and start all the nodes:")
    for node, entry in inventory.nodes.items():
        click.echo(f"  horae serve --config {directory / node / 'horae.toml'}{flag}    # on {entry.host}")
    if flag:
        click.echo("Pass --bootstrap only the first time, so that a lost disk does not start a second cluster.")
    context = Context(
        name=name,
        servers=inventory.urls,
        token_file=str(directory.resolve() / TOKEN),
        ca_file=str(directory.resolve() / CA),
    )
    current = contexts.current or name
    write_contexts(contexts_path(), replace(contexts, current=current, known={**contexts.known, name: context}))
    write_cluster_id(name, "")
    select = "" if current == name else f"  horae context use {name}\n"
    click.echo(f"\nThen check the cluster from this machine:\n{select}  horae cluster status")


@click.command("init-node")
@click.argument("node", metavar=NODE_METAVAR)
@click.option("--replaces", metavar="NODE", help="A node to leave out of the new node's peers and of later renewals.")
@directory_option
@days_option
def init_node(node: str, replaces: str | None, directory: Path, days: int) -> None:
    """Write the directory for one more node of an existing cluster.

    Uses the CA and the cluster secret that `horae cluster init` wrote, and the settings that you added to every
    member's horae.toml in that directory. The node joins as a learner; make it a member with `horae cluster add`.

    \b
    Example:
      horae cluster init-node n4=10.0.0.4 --replaces n3
    """
    from horae.cli.cluster.directory import create_node, read_inventory

    inventory = read_inventory(directory)
    former_urls = inventory.urls
    if replaces is not None and inventory.nodes.pop(replaces, None) is None and not (directory / replaces).is_dir():
        raise click.UsageError(f"--replaces: there is no node {replaces!r}; the nodes are {', '.join(inventory.nodes)}")
    if not inventory.nodes:
        raise click.UsageError(f"--replaces: {replaces} is the only member, so the new node would have no peers")
    name = inventory.add(node)
    for warning in create_node(directory, inventory, name, timedelta(days=days)):
        click.echo(f"Warning: {warning}.", err=True)
    _update_contexts(former_urls, inventory.urls)
    entry = inventory.nodes[name]
    if replaces is not None:
        click.echo(f"If {replaces} is a member that is gone, remove it first:\n  horae cluster remove {replaces}")
    click.echo(COPY_PEERS)  # This comes first: a founder that knows the new node cannot bootstrap without it.
    click.echo(f"Copy {directory / name} to {entry.host}, and start the node:")
    click.echo(f"  horae serve --config {directory / name / 'horae.toml'}")
    click.echo(f"Then make it a member:\n  horae cluster add {name} --raft {entry.address(entry.raft_port)}")


@click.command("move-node")
@click.argument("node", metavar=NODE_METAVAR)
@directory_option
@days_option
def move_node(node: str, directory: Path, days: int) -> None:
    """Write the certificate and the settings for a node's new address.

    The node keeps its data, its membership and, unless you give new ones, its ports. Your contexts get the new address.

    \b
    Example:
      horae cluster move-node n3=10.0.0.5
    """
    from horae.cli.cluster.directory import move, read_inventory

    inventory, name = read_inventory(directory), node.partition("=")[0]
    former_urls = inventory.urls
    if (former := inventory.nodes.pop(name, None)) is None:
        raise click.UsageError(f"There is no node {name!r}; the nodes are {', '.join(inventory.nodes)}")
    inventory.add(node, former.http_port, former.raft_port)
    move(directory, inventory, name, timedelta(days=days))
    _update_contexts(former_urls, inventory.urls)
    click.echo(f"Stop {name}, copy {directory / name} to {inventory.nodes[name].host}, and start it with its data.")
    click.echo(COPY_PEERS)


def _update_contexts(former_urls: tuple[str, ...], urls: tuple[str, ...]) -> None:
    removed, added = [url for url in former_urls if url not in urls], [url for url in urls if url not in former_urls]
    replace_servers(urls, removed=removed, added=added)


@click.command("renew-certs")
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@directory_option
@days_option
def renew_certs(nodes: tuple[str, ...], directory: Path, days: int) -> None:
    """Issue new certificates and keys for some or all nodes.

    Copy node.pem and node.key from each node's directory to its machine. Nodes load them without a restart.

    \b
    Example:
      horae cluster renew-certs
    """
    from horae.cli.cluster.directory import read_inventory, renew

    inventory = read_inventory(directory)
    for name in nodes:
        if name not in inventory.nodes:
            raise click.UsageError(f"There is no node {name!r}; the nodes are {', '.join(inventory.nodes)}")
    names = list(nodes or inventory.nodes)
    renew(directory, inventory, names, timedelta(days=days))
    for name in names:
        click.echo(f"Copy {directory / name / 'node.pem'} and node.key to {inventory.nodes[name].host}.")
