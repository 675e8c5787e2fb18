"""Horae, a distributed cron: the `horae` command, process start-up and the Python client.

The client is imported on first use, so that `horae --help` does not load aiohttp.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["BadAddress", "BadHeader", "Client", "ClientError", "LogEvent", "NoQuorum", "Refused", "Unreachable"]

if TYPE_CHECKING:
    from httpapi.client.client import (
        BadAddress,
        BadHeader,
        Client,
        ClientError,
        LogEvent,
        NoQuorum,
        Refused,
        Unreachable,
    )
else:  # Hidden from type checkers, which would otherwise accept any attribute of this module.

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module("httpapi.client.client"), name)
