"""Make a product function raise for one job."""

import sys
from pkgutil import resolve_name
from typing import Any

import pytest

from statemachine import machine

SECRET = "s3cret-in-exception-message"


def plant_bug(patch: pytest.MonkeyPatch, name: str, marker: str, error: type[Exception] = RuntimeError) -> None:
    """Make the function `name` raise when an argument has `marker` in its job id, run id or job name."""
    original = resolve_name(name)

    def broken(*args: Any, **kwargs: Any) -> Any:
        if any(marker in _identity(argument) for argument in args):
            raise error(SECRET)
        return original(*args, **kwargs)

    owner, _, attribute = name.rpartition(".")
    importers = [module for key, module in sys.modules.items() if key.startswith(("statemachine.", "node."))]
    for holder in (resolve_name(owner), *importers):
        if getattr(holder, attribute, None) is original:
            patch.setattr(holder, attribute, broken)
    for command, handler in machine._HANDLERS.items():
        if handler is original:
            patch.setitem(machine._HANDLERS, command, broken)


def _identity(argument: Any) -> str:
    argument = getattr(argument, "claim", argument)
    return " ".join(str(getattr(argument, field, "")) for field in ("job_id", "run_id", "name"))
