"""The `horae serve` command."""

from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

import click
from click.core import ParameterSource

from horae.cli.support.config_file import ConfiguredCommand, config_options, print_settings, usage_error
from horae.cli.support.execution_options import execution_options, grpc_option, smtp_option
from horae.cli.support.options import FILE, Duration, NumberRange, setting_for
from horae.server.bind_policy import AUTH_MODES, PROBES
from horae.server.settings import ServeSettings
from node.base.config import REQUESTS_PER_S_MAX, ConfigError
from statemachine.model.limits import ARCHIVE_AFTER_MS, TIMEOUT_SCALE_MAX
lazy from horae.server.serve import run_node

RAFT_LOG_MIB_MAX = 4_096
"""Upper limit of --raft-log-mib. A snapshot transfer can grow the log eightfold, to half of LMDB's maximum size."""
LOCAL_WORKERS_MAX = 64
LOG_MIB_MAX = 16 * 1024**2
DB_MAX_MIB_MIN, DB_MAX_MIB_MAX = 16, 4 * 1024**2
BACKUP_KEEP_MAX = 100_000

TLS_DAYS = Duration(NumberRange(0.0005, 3650), unit="d")
"""At least 43 s: renewing a certificate and reloading it each take up to ten, and must fit into half its lifetime."""

setting = setting_for(ServeSettings)


def parse_peers(context: click.Context, parameter: click.Parameter, text: str) -> dict[str, str]:
    """Parse 'n1=host:port,n2=host:port' into an ordered mapping of node ID to address."""
    peers: dict[str, str] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        node, equals, address = part.partition("=")
        if not equals or not node or not address:
            raise click.BadParameter(f"{part!r}: expected NODE=HOST:PORT, separated by commas")
        if node in peers:
            raise click.BadParameter(f"duplicate node {node!r}")
        peers[node] = address
    if not peers:
        raise click.BadParameter("no nodes given; expected NODE=HOST:PORT, separated by commas")
    return peers


@click.command(cls=ConfiguredCommand)
@config_options
@setting(
    "--data-dir",
    required=True,
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory for this node's Raft log, state and run logs.",
)
@setting("--node-id", required=True, help="Unique ID of this node. Must appear in --peers.")
@setting("--http", default="127.0.0.1:8101", help="API listen address. Use 0.0.0.0 or [::] for all interfaces.")
@grpc_option
@setting("--raft", default="127.0.0.1:7101", help="Raft listen address. Use 0.0.0.0 or [::] for all interfaces.")
@setting(
    "--advertise-http",
    metavar="HOST:PORT",
    help="Address at which the other nodes reach this node's API. "
    "[default: --http; for all interfaces, with the host of --advertise-raft]",
)
@setting(
    "--advertise-raft",
    metavar="HOST:PORT",
    help="Address at which the other nodes reach this node's Raft port. Must match its address in --peers. "
    "[default: --raft; for all interfaces, this node's address in --peers]",
)
@setting(
    "--public-url",
    metavar="URL",
    help="URL at which clients reach the API and the dashboard through a reverse proxy, such as "
    "https://example.com/horae.",
)
@smtp_option
@setting(
    "--trusted-proxies",
    metavar="CIDR,…",
    help="Proxies whose X-Forwarded-For header is used as the client address. "
    "[default: loopback if --public-url is set, otherwise none]",
)
@setting(
    "--peers",
    required=True,
    callback=parse_peers,
    help="Raft addresses of all members, including this node: n1=HOST:PORT,n2=HOST:PORT,n3=HOST:PORT",
)
@setting(
    "--cluster-secret-file",
    required=True,
    type=FILE,
    help="File with the shared cluster secret (at least 16 bytes, identical on every node).",
)
@setting(
    "--bootstrap",
    is_flag=True,
    help="Start a new cluster if all members in --peers are running with empty data directories. Pass it for the "
    "first start only. It is ignored in the configuration file, which outlives a lost disk.",
)
@setting(
    "--bootstrap-wait-s",
    type=Duration(click.IntRange(0, 600)),
    help="Time for the members of an existing cluster to connect before --bootstrap starts a new one.",
)
@setting(
    "--insecure", is_flag=True, help="Allow listening on non-loopback addresses without TLS or without API tokens."
)
@setting(
    "--tls-cert", type=FILE, help="Certificate chain (PEM) that enables TLS for the API. Set it on all nodes or none."
)
@setting("--tls-key", type=FILE, help="Private key (PEM) for --tls-cert. Both files are reloaded when they change.")
@setting("--tls-ca", type=FILE, help="CA certificates (PEM) for verifying the other nodes' APIs. [default: system CAs]")
@setting(
    "--tls-ca-key",
    type=FILE,
    help="Private key (PEM) of --tls-ca. The node then issues and renews its own certificate for the API and Raft, "
    "and can admit nodes.",
)
@setting(
    "--tls-names",
    metavar="HOST,…",
    help="More host names or IP addresses for the certificate from --tls-ca-key, such as a load balancer's.",
)
@setting(
    "--tls-days",
    type=TLS_DAYS,
    help="Lifetime of the certificate from --tls-ca-key, in days. The node renews it after half of that time.",
)
@setting(
    "--raft-tls-cert",
    type=FILE,
    help="Certificate (PEM) that enables mutual TLS for Raft traffic. Set it on all nodes or none.",
)
@setting("--raft-tls-key", type=FILE, help="Private key (PEM) for --raft-tls-cert.")
@setting("--raft-tls-ca", type=FILE, help="CA certificate (PEM) for verifying Raft peers.")
@setting(
    "--auth",
    type=click.Choice(AUTH_MODES, case_sensitive=False),
    help="Authentication mode. 'tokens' permanently requires tokens on every node; teams then need permission for "
    "targets other than http, task and noop (`horae team set --target-types`). 'none' allows requests without a "
    "token, unless any node has ever enabled tokens. "
    "[default: none if --http, --advertise-http and --public-url are on loopback, otherwise tokens]",
)
@setting(
    "--sso-config",
    type=FILE,
    help="TOML file with the OpenID Connect providers for single sign-on, and the rules that assign roles. "
    "Implies --auth tokens. Use the same file on every node.",
)
@setting(
    "--first-token-digest",
    metavar="ID:SHA256",
    help="Digest of an admin token to create when the cluster first turns tokens on. The Helm chart sets it.",
)
@setting("--open", help=f"Comma-separated endpoints that need no token, from: {', '.join(PROBES)}.")
@execution_options
@setting(
    "--local-workers",
    type=click.IntRange(0, LOCAL_WORKERS_MAX),
    help="Number of cluster workers to run beside this node, so that its HTTP jobs use more than one core.",
)
@setting(
    "--keep-days",
    type=Duration(NumberRange(0, 3650), unit="d"),
    help="Days to keep run history unless the job or team overrides it. Use the same value on every node.",
)
@setting(
    "--archive-after-s",
    type=Duration(click.IntRange(ARCHIVE_AFTER_MS // 1000, 3650 * 86_400)),
    help="Seconds for which a finished run stays in the database before it may move to the history archive.",
)
@setting(
    "--archive-wait-s",
    type=Duration(click.IntRange(1, 366 * 86_400)),
    help="Further seconds after which runs are archived even if there are too few for a file of normal size.",
)
@setting(
    "--archive-store",
    metavar="s3://BUCKET/PREFIX",
    help="S3 location for the history archive, instead of the members' disks. Use the same value on every node.",
)
@setting("--archive-store-endpoint", metavar="URL", help="Endpoint of an S3-compatible server for --archive-store.")
@setting(
    "--raft-log-mib",
    type=click.IntRange(1, RAFT_LOG_MIB_MAX),
    help="Raft log size to retain, in MiB. A node that needs older entries receives a full snapshot instead.",
)
@setting(
    "--timeout-scale",
    type=click.IntRange(1, TIMEOUT_SCALE_MAX),
    help="Factor for the election, connection and session timeouts, for slow links. Failover takes that much longer. "
    "Use the same value on every member; cluster workers follow their member.",
)
@setting(
    "--hold-cluster-version",
    is_flag=True,
    help="Keep the current cluster version after an upgrade, so that you can roll back. New features stay off until "
    "no member has this setting.",
)
@setting(
    "--log-mib",
    type=click.IntRange(1, LOG_MIB_MAX),
    help="Disk space for run logs on this node, in MiB. The oldest logs are deleted first.",
)
@setting(
    "--log-store",
    metavar="s3://BUCKET/PREFIX",
    help="S3 location for archiving the logs of finished attempts. Uses the standard AWS credentials.",
)
@setting("--log-store-endpoint", metavar="URL", help="Endpoint of an S3-compatible server for --log-store.")
@setting(
    "--db-max-mib",
    type=click.IntRange(DB_MAX_MIB_MIN, DB_MAX_MIB_MAX),
    help="Maximum size of the database, including the Raft log, in MiB. Near this size, client writes are rejected. "
    "By default, only the disk limits it.",
)
@setting(
    "--backup-store",
    metavar="FOLDER|s3://BUCKET/PREFIX",
    help="Location for scheduled backups. In each interval, one of the nodes with this setting takes a backup.",
)
@setting("--backup-store-endpoint", metavar="URL", help="Endpoint of an S3-compatible server for --backup-store.")
@setting(
    "--backup-interval-s",
    type=Duration(click.IntRange(1, 366 * 86_400)),
    help="Seconds between scheduled backups.",
)
@setting(
    "--backup-keep",
    type=click.IntRange(1, BACKUP_KEEP_MAX),
    help="Number of scheduled backups to keep. Older ones are deleted after a successful backup.",
)
@setting(
    "--requests-per-s",
    type=click.IntRange(0, REQUESTS_PER_S_MAX),
    help="Rate limit per client, in requests per second. 0 disables it. Local clients are exempt unless --public-url "
    "is set.",
)
@setting("--access-log", is_flag=True, help="Log every API request at info level.")
@setting(
    "--audit-log",
    type=click.Path(dir_okay=False, readable=False, allow_dash=True, path_type=Path),
    help="File to which this node appends the cluster's audit log as JSON lines, or - for the node's log.",
)
def serve(print_config: bool, **options: Any) -> None:
    """Run a cluster node.

    On SIGTERM, the node releases its unstarted runs, waits for HTTP calls, transfers leadership and exits. Commands and
    containers keep running, and the node re-attaches to them if it starts again within their lease_s.

    \b
    Example (three members, each with its own --node-id and addresses):
      horae serve --data-dir /var/lib/horae --node-id n1 --http 10.0.0.1:8101 --raft 10.0.0.1:7101 \\
          --peers n1=10.0.0.1:7101,n2=10.0.0.2:7101,n3=10.0.0.3:7101 \\
          --cluster-secret-file secret --bootstrap --insecure
    \b
    Example (settings from a file):
      horae serve --config /etc/horae/horae.toml
      horae serve --config /etc/horae/horae.toml --slots 64 --print-config
    """
    if click.get_current_context().get_parameter_source("bootstrap") is ParameterSource.DEFAULT_MAP:
        options["bootstrap"] = False  # A node cannot tell its first start from the loss of every disk.
    if not print_config:
        run(options)
    try:
        ServeSettings(**options).validate()
    except ConfigError as error:
        raise usage_error(error) from None
    print_settings(click.get_current_context(), options)


def read_settings(config: Path) -> ServeSettings:
    """Return the settings with which `horae serve --config` would run. Raises UsageError."""
    with serve.make_context("horae serve", ["--config", str(config)]) as context:
        options = {name: value for name, value in context.params.items() if name != "print_config"}
        settings = ServeSettings(**options)
        try:
            settings.validate()
        except ConfigError as error:
            raise usage_error(error) from None
    return settings


def run(options: dict[str, Any], on_listening: Callable[[], None] | None = None) -> NoReturn:
    """Run the node until it stops, then exit. Invalid settings are usage errors (exit code 2)."""
    try:
        raise SystemExit(run_node(ServeSettings(**options), on_listening))
    except ConfigError as error:
        raise usage_error(error) from None
