"""Options that can be said in the environment, too."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import click

Command = TypeVar("Command", bound=Callable[..., Any])


def setting(flag: str, *names: str, **attributes: Any) -> Callable[[Command], Command]:
    """A click option that HORAE_NAME gives its value, with the name of the argument: --data-dir and HORAE_DATA_DIR."""
    name = names[0] if names else flag.removeprefix("--").replace("-", "_")
    return click.option(flag, *names, envvar=f"HORAE_{name.upper()}", show_envvar=True, **attributes)
