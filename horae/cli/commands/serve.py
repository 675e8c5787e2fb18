"""`horae serve`: one node of a cluster."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from horae.cli.support.config_file import load_settings, print_settings
from horae.cli.support.options import parse_tags, setting, target_options
from horae.server.bind_policy import AUTH_MODES, PROBES, PROBES_OPEN_DEFAULT
from horae.server.settings import (
    CONTAINER_SLOTS_DEFAULT,
    LOG_FORMATS,
    LOG_LEVELS,
    LOG_MIB_DEFAULT,
    RAFT_LOG_MIB_DEFAULT,
    RAFT_LOG_MIB_MAX,
    REQUESTS_PER_S_DEFAULT,
    ServeSettings,
)
from node.base.config import (
    AHEAD_DEFAULT,
    RUNS_KEEP_DAYS_DEFAULT,
    SLOTS_DEFAULT,
    ConfigError,
)

FILE = click.Path(dir_okay=False, path_type=Path)


def parse_peers(context: click.Context, parameter: click.Parameter, text: str) -> dict[str, str]:
    """'n1=host:port,n2=host:port' as a mapping, in order."""
    peers: dict[str, str] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        node, equals, address = part.partition("=")
        if not equals or not node or not address:
            raise click.BadParameter(f"{part!r}: write NODE=HOST:PORT, separated by commas")
        if node in peers:
            raise click.BadParameter(f"{node!r} is there twice")
        peers[node] = address
    if not peers:
        raise click.BadParameter("names no node; write NODE=HOST:PORT, separated by commas")
    return peers


@click.command()
@setting(
    "--config",
    is_eager=True,
    expose_value=False,
    type=FILE,
    callback=load_settings,
    help="A TOML file with any of these settings; flags and the environment go before it.",
)
@click.option(
    "--print-config", is_flag=True, help="Check the settings, print them as such a file, and do nothing else."
)
@setting(
    "--data-dir",
    required=True,
    type=click.Path(file_okay=False, path_type=Path),
    help="Where this node keeps its log and state.",
)
@setting("--node-id", required=True, help="This node's name among --peers.")
@setting("--http", default="127.0.0.1:8101", show_default=True, help="API address.")
@setting("--raft", default="127.0.0.1:7101", show_default=True, help="Where the other nodes reach this one.")
@setting(
    "--peers",
    required=True,
    callback=parse_peers,
    help="Every member's raft address, this one's too: n1=HOST:PORT,n2=HOST:PORT,n3=HOST:PORT",
)
@setting("--cluster-secret-file", required=True, type=FILE, help="The same 16 bytes or more on every node.")
@setting("--bootstrap", is_flag=True, help="The very first start of a cluster.")
@setting(
    "--worker",
    is_flag=True,
    help="Only run what the members fire: no member, no vote. --peers names the members, --raft is not used.",
)
@setting(
    "--insecure",
    is_flag=True,
    help="Listen elsewhere than on loopback although others on the network could read what is said.",
)
@setting(
    "--tls-cert",
    type=FILE,
    help="PEM file of this node's certificate and what leads to its authority: the API speaks TLS, on every node.",
)
@setting("--tls-key", type=FILE, help="PEM file of its key. Both are read again within seconds of a change.")
@setting(
    "--tls-ca",
    type=FILE,
    help="PEM file of the authorities that vouch for the other nodes. [default: those of the machine]",
)
@setting(
    "--raft-tls-cert",
    type=FILE,
    help="PEM file of a certificate: the nodes' logs speak TLS to one another, on every node.",
)
@setting("--raft-tls-key", type=FILE, help="PEM file of its key.")
@setting("--raft-tls-ca", type=FILE, help="PEM file of the authority whose certificates all nodes must show here.")
@setting(
    "--auth",
    type=click.Choice(AUTH_MODES),
    help="tokens: permanently require tokens on every node of the cluster; teams then need a grant for command and "
    "container targets (`horae team set --target-types`). none: follow the cluster. "
    "[default: tokens; none if --http is on loopback]",
)
@setting(
    "--open",
    default=PROBES_OPEN_DEFAULT,
    show_default=True,
    help=f"Of {', '.join(PROBES)}, what needs no token all the same.",
)
@setting(
    "--allow-link-local",
    is_flag=True,
    help="Let jobs call link-local addresses, such as a cloud's metadata service. The same on every node.",
)
@setting(
    "--allow-egress",
    default="",
    metavar="CIDR,…",
    help="Networks that jobs may call although --deny-egress names them or they are this machine.",
)
@setting("--deny-egress", default="", metavar="CIDR,…", help="Networks that jobs must not call.")
@target_options
@setting(
    "--callback-url",
    help="Where targets that complete attempts themselves reach the API. [default: this node, at --http]",
)
@setting(
    "--slots", type=click.IntRange(1), default=SLOTS_DEFAULT, show_default=True, help="Attempts that run here at once."
)
@setting(
    "--container-slots",
    type=click.IntRange(0),
    default=CONTAINER_SLOTS_DEFAULT,
    show_default=True,
    help="Of the slots, those for containers.",
)
@setting("--command-slots", type=click.IntRange(0), help="Of the slots, those for commands. [default: all]")
@setting(
    "--tag",
    "tags",
    multiple=True,
    metavar="NAME=VALUE",
    callback=lambda context, parameter, texts: parse_tags("--tag", texts),
    help="What this node has; jobs with run_on ask for it. May be repeated.",
)
@setting(
    "--ahead",
    type=click.IntRange(0),
    default=AHEAD_DEFAULT,
    show_default=True,
    help="Claims that are held ahead of their time.",
)
@setting(
    "--keep-days",
    type=click.FloatRange(0, 3650),
    default=RUNS_KEEP_DAYS_DEFAULT,
    show_default=True,
    help="How long runs stay in the history, if neither job nor team says. The same on every node.",
)
@setting(
    "--raft-log-mib",
    type=click.IntRange(1, RAFT_LOG_MIB_MAX),
    default=RAFT_LOG_MIB_DEFAULT,
    show_default=True,
    help="How much of the replicated log is kept; a node that was away for longer gets a copy of the state.",
)
@setting(
    "--log-mib",
    type=click.IntRange(1),
    default=LOG_MIB_DEFAULT,
    show_default=True,
    help="What the logs of runs may take of this node's disk; beyond it the oldest go.",
)
@setting(
    "--log-store",
    metavar="s3://BUCKET/PREFIX",
    help="Where the logs of ended attempts go, too; with credentials as for any AWS client. [default: nowhere]",
)
@setting("--log-store-endpoint", metavar="URL", help="The server of --log-store, when it is not AWS.")
@setting(
    "--log-level",
    type=click.Choice(LOG_LEVELS),
    default="info",
    show_default=True,
    help="The least severe lines that are logged.",
)
@setting(
    "--log-format", type=click.Choice(LOG_FORMATS), default="text", show_default=True, help="How lines are logged."
)
@setting(
    "--otel-endpoint",
    metavar="URL",
    help="An OTLP receiver (HTTP), such as http://collector:4318, that is sent a span an attempt. [default: none]",
)
@setting(
    "--requests-per-s",
    type=click.IntRange(min=0),
    default=REQUESTS_PER_S_DEFAULT,
    show_default=True,
    help="Requests that one client may make in a second; 0: no limit. Those of this machine are not limited.",
)
@setting("--access-log", is_flag=True, help="Log a line for each request to the API, at level info.")
def serve(print_config: bool, **options: Any) -> None:
    """Run one node of a cluster. SIGTERM drains it: it hands over, finishes or gives back what it holds, and leaves.

    \b
    Example (on each of three machines, with its own --node-id and addresses):
      horae serve --data-dir /var/lib/horae --node-id n1 --http 10.0.0.1:8101 --raft 10.0.0.1:7101 \\
          --peers n1=10.0.0.1:7101,n2=10.0.0.2:7101,n3=10.0.0.3:7101 \\
          --cluster-secret-file secret --bootstrap --insecure
    \b
    Example (the settings in a file: data_dir = "/var/lib/horae", a table [peers], …):
      horae serve --config /etc/horae/horae.toml
      horae serve --config /etc/horae/horae.toml --slots 64 --print-config
    \b
    Example (more machines to run jobs on; they come and go without touching the quorum):
      horae serve --worker --data-dir /var/lib/horae --node-id w1 --http 10.0.0.4:8101 \\
          --peers n1=10.0.0.1:7101,n2=10.0.0.2:7101,n3=10.0.0.3:7101 --cluster-secret-file secret --insecure
    """
    if print_config:
        _check(options)
        print_settings(click.get_current_context(), options)
        return
    run(options)


def _check(options: dict[str, Any]) -> None:
    try:
        ServeSettings(**options).validate()
    except ConfigError as fault:
        raise click.UsageError(str(fault)) from None


def run(options: dict[str, Any]) -> None:
    """Serve until told to stop, then exit. Settings that cannot work are wrong usage (exit code 2)."""
    from horae.server.serve import run_node

    try:
        code = run_node(ServeSettings(**options))
    except ConfigError as fault:
        raise click.UsageError(str(fault)) from None
    raise SystemExit(code)
