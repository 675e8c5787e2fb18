"""The options that say which kinds of targets a node runs; `horae serve` and `horae dev` have them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from horae.cli.support.options import setting

Command = TypeVar("Command", bound=Callable[..., Any])

_OPTIONS = (
    setting(
        "--docker-socket",
        help="Run containers with the Docker Engine there, such as unix:///var/run/docker.sock. "
        "Where tokens are required, a team also needs a grant (`horae team set --target-types`).",
    ),
    setting("--allow-host-network", is_flag=True, help="Let containers use this machine's own network."),
    setting(
        "--allow-commands",
        is_flag=True,
        help="Run programs of this machine for jobs, as this node's user. Job authors can then do anything that "
        "user can. Where tokens are required, a team also needs a grant (`horae team set --target-types`).",
    ),
)


def target_options(command: Command) -> Command:
    """Give a command all of them."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command
