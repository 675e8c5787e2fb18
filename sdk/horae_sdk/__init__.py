"""The Python SDK of Horae, a distributed cron. The types of requests and responses are in `horae_sdk.models`."""

from horae_sdk._async.client import AsyncClient
from horae_sdk._events import LogEvent, LogPiece
from horae_sdk._sync.client import Client
from horae_sdk.errors import (
    AuthError,
    BadAddress,
    BadArgument,
    BadHeader,
    ClientError,
    Conflict,
    Invalid,
    NoQuorum,
    NotFound,
    RateLimited,
    Refused,
    Unreachable,
)

__all__ = [
    "AsyncClient",
    "AuthError",
    "BadAddress",
    "BadArgument",
    "BadHeader",
    "Client",
    "ClientError",
    "Conflict",
    "Invalid",
    "LogEvent",
    "LogPiece",
    "NoQuorum",
    "NotFound",
    "RateLimited",
    "Refused",
    "Unreachable",
]
