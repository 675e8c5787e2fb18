"""Options shared by several commands."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, TypeVar

import click

Command = TypeVar("Command", bound=Callable[..., Any])
UNITS_S = {"s": 1.0, "m": 60.0, "h": 3600.0}


class Number(click.types.FloatParamType):
    """A float other than nan and inf, which pass range checks and cannot be sent as JSON."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        number = super().convert(value, param, ctx)
        if not math.isfinite(number):
            self.fail(f"{value!r} is not a finite number.", param, ctx)
        return number


class NumberRange(click.FloatRange, Number):
    """A finite float in a range."""


def setting(flag: str, *names: str, **attributes: Any) -> Callable[[Command], Command]:
    """Declare an option that can also be set in the environment, such as HORAE_DATA_DIR for --data-dir."""
    name = names[0] if names else flag.removeprefix("--").replace("-", "_")
    attributes.setdefault("show_default", bool(attributes.get("default")))
    return click.option(flag, *names, envvar=f"HORAE_{name.upper()}", show_envvar=True, **attributes)


def parse_duration_s(context: click.Context, parameter: click.Parameter, text: str | None) -> float | None:
    """Convert an option such as 90s, 10m or 2h to seconds."""
    if text is None:
        return None
    found = re.fullmatch(r"(\d+(?:\.\d+)?)([smh])", text)
    if found is None or float(found[1]) <= 0:
        raise click.BadParameter(f"{text!r}: expected a positive number with a unit, such as 90s or 10m")
    return float(found[1]) * UNITS_S[found[2]]


def parse_tags(option: str, texts: Iterable[str]) -> dict[str, str]:
    """Parse NAME=VALUE pairs into a mapping. Raises UsageError naming `option`."""
    tags: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals or not name:
            raise click.UsageError(f"{option} {text!r}: expected NAME=VALUE, such as zone=eu")
        if name in tags:
            raise click.UsageError(f"{option}: duplicate name {name!r}")
        tags[name] = value
    return tags


_OPTIONS = (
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
        type=click.Path(dir_okay=False, path_type=Path),
        help="Enable kubernetes targets using the current context of this kubeconfig file.",
    ),
    setting(
        "--allow-mounts",
        default="",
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
        default="",
        metavar="USER[@TEAM],…",
        help="Other users that commands may run as. @TEAM allows only that team, and can also restrict this node's own "
        "user. Requires root, or CAP_SETUID, CAP_SETGID and CAP_KILL.",
    ),
)


def target_options(command: Command) -> Command:
    """Add the options that enable container, command and kubernetes targets."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


team_option = click.option("--team", help="Team that owns the job, if its name is ambiguous.")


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
