"""The options that `horae serve`, `horae dev` and `horae worker` share."""

import click

from executor.base.output_limits import ATTEMPT_LOG_MIB_MAX
from horae.cli.support.options import FILE, Duration, NumberRange, parse_tags, setting_for
from horae.cli.support.output import combined
from horae.server.execution import LOG_FORMATS, LOG_LEVELS, ExecutionSettings
from node.base.config import AHEAD_MAX, NODE_SLOTS_MAX, SHUTDOWN_TIMEOUT_S_MAX

setting = setting_for(ExecutionSettings)

target_options = combined(
    setting(
        "--docker-socket",
        help="Enable container targets using this Docker socket, such as unix:///var/run/docker.sock. "
        "If tokens are required, each team also needs permission (`horae team set --target-types`).",
    ),
    setting("--allow-host-network", is_flag=True, help="Allow containers to use the host network."),
    setting(
        "--kubernetes",
        is_flag=True,
        help="Enable kubernetes targets using this pod's service account. If tokens are required, each team also needs "
        "permission (`horae team set --target-types --namespaces`).",
    ),
    setting(
        "--kubeconfig",
        type=FILE,
        help="Enable kubernetes targets using the current context of this kubeconfig file.",
    ),
    setting(
        "--allow-mounts",
        metavar="SOURCE[:ro][@TEAM],…",
        help="Host paths, including everything below them, and volumes that containers may mount. :ro allows only "
        "reading, and @TEAM only that team.",
    ),
    setting(
        "--allow-commands",
        is_flag=True,
        help="Enable command targets. They run as this node's user, so job authors get all of that user's privileges. "
        "If tokens are required, each team also needs permission (`horae team set --target-types`).",
    ),
    setting(
        "--allow-users",
        metavar="USER[@TEAM],…",
        help="Other users that commands may run as. @TEAM allows only that team, and can also restrict this node's own "
        "user. Requires root, or CAP_SETUID, CAP_SETGID and CAP_KILL.",
    ),
)
"""The options that enable container, command and kubernetes targets."""
tag_option = setting(
    "--tag",
    "tags",
    multiple=True,
    metavar="NAME=VALUE",
    callback=lambda context, parameter, texts: parse_tags("--tag", texts),
    help="Node tag that jobs can select with run_on. Can be repeated.",
)
grpc_option = setting(
    "--grpc-listen",
    metavar="HOST:PORT",
    help="Also serve the gRPC API at this address, with the same tokens and TLS certificate. Needs horae[grpc]. "
    "[default: off]",
)
smtp_option = setting(
    "--smtp-url",
    metavar="URL",
    help="Mail server for the e-mail addresses in notify.to, such as "
    "mailtos://USER:PASSWORD@smtp.example.com:587?from=horae@example.com. Set a password in the environment or the "
    "configuration file, where other users cannot see it.",
)

execution_options = combined(
    setting(
        "--allow-link-local",
        is_flag=True,
        help="Allow jobs to call link-local addresses, such as a cloud metadata service. "
        "Use the same value on every node.",
    ),
    setting(
        "--allow-egress",
        metavar="CIDR,…",
        help="Networks that jobs may call even if they match --deny-egress or belong to this machine.",
    ),
    setting("--deny-egress", metavar="CIDR,…", help="Networks that jobs must not call."),
    setting(
        "--proxy",
        metavar="URL",
        help="Outbound proxy for targets and notifications, as http://[USER:PASSWORD@]HOST:PORT. The egress rules "
        "still apply. Pass a password in the environment or the configuration file.",
    ),
    setting(
        "--no-proxy",
        metavar="DOMAIN|CIDR,…",
        help="Domains (with their subdomains) and networks that are called without --proxy.",
    ),
    setting(
        "--proxy-resolves-names",
        is_flag=True,
        help="Send host names to --proxy instead of checked addresses, for a proxy that filters by name or a node "
        "without external DNS. The proxy must then block internal and metadata addresses itself.",
    ),
    setting(
        "--allow-aws-identity",
        metavar="TEAM,…",
        help="Teams whose jobs may sign requests with this machine's own AWS credentials, or * for all teams.",
    ),
    target_options,
    setting(
        "--callback-url",
        help="API URL that asynchronous targets use to report results. [default: --public-url, or else the advertised "
        "address of every member]",
    ),
    setting(
        "--slots",
        type=click.IntRange(1, NODE_SLOTS_MAX),
        help="Maximum concurrent attempts on this node. [default: 2048, of which commands, gRPC calls and "
        "Kubernetes Jobs may use 256 each]",
    ),
    setting(
        "--container-slots",
        type=click.IntRange(0, NODE_SLOTS_MAX),
        help="Maximum concurrent container attempts on this node. They count towards --slots.",
    ),
    setting(
        "--command-slots",
        type=click.IntRange(0, NODE_SLOTS_MAX),
        help="Maximum concurrent command attempts on this node. They count towards --slots. [default: --slots if it is "
        "set, else 256]",
    ),
    setting(
        "--attempt-log-mib",
        type=click.IntRange(1, ATTEMPT_LOG_MIB_MAX),
        help="Output to keep of each attempt, in MiB. A longer log loses its middle. "
        "Set it on members and cluster workers.",
    ),
    tag_option,
    setting(
        "--ahead",
        type=click.IntRange(0, AHEAD_MAX),
        help="Maximum number of upcoming runs that this node may reserve (claim) before they are due.",
    ),
    setting(
        "--shutdown-timeout",
        type=Duration(NumberRange(0, SHUTDOWN_TIMEOUT_S_MAX)),
        help="Seconds that HTTP calls in progress get to finish at shutdown. The rest are redelivered.",
    ),
    setting(
        "--stop-attempts-on-exit",
        is_flag=True,
        help="Stop commands and containers after --shutdown-timeout, instead of leaving them running for the next "
        "start. They then get their kill_grace_s, up to another --shutdown-timeout.",
    ),
    setting("--log-level", type=click.Choice(LOG_LEVELS, case_sensitive=False), help="Minimum level of log messages."),
    setting("--log-format", type=click.Choice(LOG_FORMATS, case_sensitive=False), help="Format of log messages."),
    setting(
        "--otel-endpoint",
        metavar="URL",
        help="OTLP/HTTP endpoint that receives one trace span per attempt, such as http://collector:4318.",
    ),
)
"""An option for each field of ExecutionSettings."""
