"""`horae cluster init`, `invite` and `join`. Each runs on a node's own machine."""

from pathlib import Path

import click

from horae.cli.cluster.lost_secrets import without_secrets_option
from horae.cli.commands.context import NAME
from horae.cli.support.api import CommandFailed
from horae.cli.support.member import SYSTEM_CONFIG
from horae.cli.support.options import Duration, NumberRange
from horae.cli.support.output import combined
lazy from horae.cli.cluster.install import joining, systemd
lazy from horae.cli.cluster.install.address import NodeAddress, parse_host, parse_servers
lazy from horae.cli.cluster.install.directory import CONFIG, NodeDirectory, read_file
lazy from horae.cli.cluster.install.founding import found, found_restored
lazy from horae.cli.cluster.install.join_token import JoinToken
lazy from horae.cli.cluster.install.local_node import LocalNode
lazy from horae.cli.cluster.install.systemd import Service
lazy from node.interface.joining import InviteRequest

NODE_METAVAR = "[NODE=]HOST[:HTTP_PORT[:RAFT_PORT]]"

directory_option = click.option(
    "--dir",
    "path",
    type=click.Path(file_okay=False, path_type=Path),
    default=str(SYSTEM_CONFIG.parent),
    show_default=True,
    help="Directory for the node's settings and keys.",
)
machine_options = combined(
    directory_option,
    click.option(
        "--data-dir",
        type=click.Path(file_okay=False, path_type=Path),
        help="The node's data directory. [default: /var/lib/horae/data, or `data` in another --dir]",
    ),
    click.option(
        "--listen",
        metavar="HOST",
        help="Address to listen on, such as 0.0.0.0 behind NAT. [default: HOST, or 0.0.0.0 if that is a name]",
    ),
    click.option("--systemd", is_flag=True, help="Install the systemd service `horae` and start it. Needs root."),
)


@click.command()
@click.argument("nodes", nargs=-1, required=True, metavar=NODE_METAVAR)
@machine_options
@click.option(
    "--members",
    type=click.IntRange(1, 9),
    default=3,
    show_default=True,
    help="Number of members, including this one. The printed command admits the others.",
)
@click.option(
    "--san",
    "names",
    multiple=True,
    metavar="HOST",
    help="Extra host name or IP address for every certificate, such as a load balancer. Can be repeated.",
)
@click.option(
    "--days",
    type=Duration(NumberRange(0, 3650, min_open=True), unit="d"),
    help="Lifetime of node certificates, in days. Nodes renew them after half of it. [default: 365]",
)
@click.option("--name", default="horae", show_default=True, help="Name of the CLI context to create.")
@click.option(
    "--from",
    "saved",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="After `horae cluster restore`: a node's --dir from the old cluster, whose keys and settings are kept.",
)
@without_secrets_option
def init(
    nodes: tuple[str, ...],
    path: Path,
    data_dir: Path | None,
    listen: str | None,
    systemd: bool,
    members: int,
    names: tuple[str, ...],
    days: float | None,
    name: str,
    saved: Path | None,
    without_secrets: bool,
) -> None:
    """Found a cluster on this machine, with TLS and token authentication.

    Creates a CA, the cluster secret, an admin token and a CLI context, and prints the command that the other machines
    run. It keeps any settings, `secret`, or `ca.pem` and `ca.key` that you have put into --dir.

    HOST is the host name or IP address at which the others reach this machine. NODE defaults to n1, and the ports to
    8101 and 7101.

    \b
    Examples:
      horae cluster init 10.0.0.1 --systemd
      horae cluster init localhost --dir trial --name trial --members 1
    """
    if len(nodes) > 1:
        raise click.UsageError("Give only this machine's address. The command prints the line that the others run.")
    if NAME.fullmatch(name) is None:
        raise click.UsageError(f"--name {name!r}: use 1 to 63 letters, digits, '_', '.' or '-'.")
    address = NodeAddress.parse(nodes[0], listen)
    directory = NodeDirectory(path, data_dir, template=None if saved is None else saved / CONFIG)
    if names:
        directory.set("tls_names", ",".join(map(parse_host, names)))
    if days is not None:
        directory.set("tls_days", days)
    service = Service(directory) if systemd else None
    if saved is None and not without_secrets:
        found(directory, address, context=name, members=members, service=service)
    else:
        found_restored(
            directory,
            address,
            saved=saved or directory.path,
            without_secrets=without_secrets,
            context=name,
            members=members,
            service=service,
        )


@click.command()
@directory_option
@click.option(
    "--nodes", type=click.IntRange(1, 8), default=1, show_default=True, help="Number of machines that may use it."
)
@click.option(
    "--expires-in",
    "lifetime_s",
    type=Duration(click.IntRange(1, 7 * 86_400)),
    default="1h",
    show_default=True,
    help="Lifetime of the token, up to 7d.",
)
def invite(path: Path, nodes: int, lifetime_s: int) -> None:
    """Print the command with which a machine joins the cluster.

    Run it on a member, as a user who can read the cluster secret. The command contains a join token, which
    `horae token list` shows and `horae token revoke` withdraws.

    \b
    Example:
      horae cluster invite --nodes 2
    """
    config = path.resolve() / CONFIG
    if read_file(config) is None:
        raise CommandFailed(
            f"{config} does not exist. Run this command as root on a member, or give a member's directory in --dir. "
            "An invitation needs the cluster secret, so being signed in is not enough."
        )
    node = LocalNode(config)
    invitation = node.invite(InviteRequest(nodes=nodes, lifetime_s=lifetime_s))
    node.show(invitation, systemd=systemd.runs(config))


@click.command()
@click.argument("servers", metavar="HOST:PORT,…")
@click.option(
    "--token",
    required=True,
    envvar="HORAE_JOIN_TOKEN",
    show_envvar=True,
    help="The join token from `horae cluster init` or `horae cluster invite`.",
)
@click.option(
    "--node",
    "spec",
    metavar=NODE_METAVAR,
    help="This node's ID and address. [default: those in --dir, or the next free ID and the address that reaches the "
    "cluster]",
)
@machine_options
def join(
    servers: str, token: str, spec: str | None, path: Path, data_dir: Path | None, listen: str | None, systemd: bool
) -> None:
    """Add this machine to a cluster, or replace a lost member with it.

    The machine and the cluster authenticate each other with the token. The node gets the cluster's keys and shared
    settings. When it starts, it catches up and becomes a member. At the address of a member that is down, it takes that
    member's place.

    \b
    Example:
      horae cluster join 10.0.0.1:8101 --token "$TOKEN" --systemd
    """
    addresses, join_token = parse_servers(servers), JoinToken.parse(token)
    directory = NodeDirectory(path, data_dir)
    service = Service(directory) if systemd else None
    joining.join(directory, addresses, join_token, spec=spec, listen=listen, service=service)
