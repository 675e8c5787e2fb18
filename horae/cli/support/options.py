"""Options that can be said in the environment, too."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar

import click

Command = TypeVar("Command", bound=Callable[..., Any])


def setting(flag: str, *names: str, **attributes: Any) -> Callable[[Command], Command]:
    """A click option that HORAE_NAME gives its value, with the name of the argument: --data-dir and HORAE_DATA_DIR."""
    name = names[0] if names else flag.removeprefix("--").replace("-", "_")
    return click.option(flag, *names, envvar=f"HORAE_{name.upper()}", show_envvar=True, **attributes)


def parse_tags(option: str, texts: Iterable[str]) -> dict[str, str]:
    """As a mapping. Raises UsageError naming the option."""
    tags: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals or not name:
            raise click.UsageError(f"{option} {text!r}: write NAME=VALUE, such as zone=eu")
        if name in tags:
            raise click.UsageError(f"{option}: the tag {name!r} is there twice")
        tags[name] = value
    return tags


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


team_option = click.option("--team", help="Look for the name in this team only.")
