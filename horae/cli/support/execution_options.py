"""The options for running attempts, which `horae serve` and `horae worker` share."""

from __future__ import annotations

from pathlib import Path

import click

from horae.cli.support.options import Duration, NumberRange, setting, tag_option, target_options
from horae.cli.support.output import Command
from horae.server.execution import CONTAINER_SLOTS_DEFAULT, LOG_FORMATS, LOG_LEVELS
from node.base.config import (
    AHEAD_DEFAULT,
    AHEAD_MAX,
    NODE_SLOTS_MAX,
    SHUTDOWN_TIMEOUT_S_DEFAULT,
    SHUTDOWN_TIMEOUT_S_MAX,
    SLOTS_DEFAULT,
)

FILE = click.Path(dir_okay=False, path_type=Path)

_OPTIONS = (
    setting(
        "--allow-link-local",
        is_flag=True,
        help="Allow jobs to call link-local addresses, such as a cloud metadata service. "
        "Use the same value on every node.",
    ),
    setting(
        "--allow-egress",
        default="",
        metavar="CIDR,…",
        help="Networks that jobs may call even if they match --deny-egress or belong to this machine.",
    ),
    setting("--deny-egress", default="", metavar="CIDR,…", help="Networks that jobs must not call."),
    setting(
        "--proxy",
        metavar="URL",
        help="Outbound proxy for targets and notifications, as http://[USER:PASSWORD@]HOST:PORT. The egress rules "
        "still apply. Pass a password in the environment or the configuration file.",
    ),
    setting(
        "--no-proxy",
        default="",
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
        default="",
        metavar="TEAM,…",
        help="Teams whose jobs may sign requests with this machine's own AWS credentials, or * for all teams.",
    ),
    target_options,
    setting(
        "--callback-url",
        help="API URL that asynchronous targets use to report results. [default: the member's --public-url, or its "
        "--advertise-http]",
    ),
    setting(
        "--slots",
        type=click.IntRange(1, NODE_SLOTS_MAX),
        default=SLOTS_DEFAULT,
        help="Maximum concurrent attempts on this node.",
    ),
    setting(
        "--container-slots",
        type=click.IntRange(0, NODE_SLOTS_MAX),
        default=CONTAINER_SLOTS_DEFAULT,
        help="Maximum concurrent container attempts on this node. They count towards --slots.",
    ),
    setting(
        "--command-slots",
        type=click.IntRange(0, NODE_SLOTS_MAX),
        help="Maximum concurrent command attempts on this node. They count towards --slots. [default: --slots]",
    ),
    tag_option,
    setting(
        "--ahead",
        type=click.IntRange(0, AHEAD_MAX),
        default=AHEAD_DEFAULT,
        help="Maximum number of upcoming runs that this node may reserve (claim) before they are due.",
    ),
    setting(
        "--shutdown-timeout",
        type=Duration(NumberRange(0, SHUTDOWN_TIMEOUT_S_MAX)),
        default=SHUTDOWN_TIMEOUT_S_DEFAULT,
        help="Seconds that HTTP calls in progress get to finish at shutdown. The rest are redelivered.",
    ),
    setting(
        "--stop-attempts-on-exit",
        is_flag=True,
        help="Stop commands and containers after --shutdown-timeout, instead of leaving them running for the next "
        "start. They then get their kill_grace_s, up to another --shutdown-timeout.",
    ),
    setting("--log-level", type=click.Choice(LOG_LEVELS), default="info", help="Minimum level of log messages."),
    setting("--log-format", type=click.Choice(LOG_FORMATS), default="text", help="Format of log messages."),
    setting(
        "--otel-endpoint",
        metavar="URL",
        help="OTLP/HTTP endpoint that receives one trace span per attempt, such as http://collector:4318.",
    ),
)


def execution_options(command: Command) -> Command:
    """Add an option for each field of ExecutionSettings."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command
