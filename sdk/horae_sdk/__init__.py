"""The Python SDK of Horae, a distributed cron. The types of requests and responses are in `horae_sdk.models`."""

from horae_sdk._async.client import RESUME_AFTER_S, AsyncClient
from horae_sdk._async.pool import AsyncPool
from horae_sdk._events import LogEvent, LogPiece, StoredLog
from horae_sdk._json import Number
from horae_sdk._requests import parse_addresses
from horae_sdk._signing import BadSignature, verify_signature
from horae_sdk._sync.client import Client
from horae_sdk._sync.pool import Pool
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
    WrongCluster,
)

__all__ = [
    "RESUME_AFTER_S",
    "AsyncClient",
    "AsyncPool",
    "AuthError",
    "BadAddress",
    "BadArgument",
    "BadHeader",
    "BadSignature",
    "Client",
    "ClientError",
    "Conflict",
    "Invalid",
    "LogEvent",
    "LogPiece",
    "NoQuorum",
    "NotFound",
    "Number",
    "Pool",
    "RateLimited",
    "Refused",
    "StoredLog",
    "Unreachable",
    "WrongCluster",
    "parse_addresses",
    "verify_signature",
]
