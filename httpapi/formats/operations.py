"""Descriptions of API operations: the source of `/openapi.json` and of request parsing (framework/routing.py)."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

TEXT = "text/plain"
EVENTS = "text/event-stream"
HTML = "text/html"
JSON = "application/json"
NDJSON = "application/x-ndjson"
BINARY = "application/octet-stream"


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class Parameter:
    """A query parameter or request header."""

    name: str
    description: str
    schema: Mapping[str, Any]
    """JSON Schema. `read` takes its limits, choices and default from here."""
    read: Callable[[Any, Parameter], Any]
    """Parser, called with the request's `Query` and this parameter."""
    location: str = "query"
    required: bool = False


@dataclass(frozen=True, slots=True)
class Response:
    """A successful response. Set `content` to the type of a JSON body, `media` for other bodies, or neither."""

    description: str
    content: Any = None
    media: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True, slots=True)
class Operation:
    """The OpenAPI description of a route."""

    summary: str
    description: str = ""
    tag: str
    parameters: tuple[Parameter, ...] = ()
    body: type[msgspec.Struct] | None = None
    body_media: str = JSON
    body_optional: bool = False
    body_is_patch: bool = False
    """True for a JSON merge patch (RFC 7396): every field is optional, and null resets it to its default."""
    responses: Mapping[int, Response] = frozendict()
    errors: tuple[int, ...] = ()
    """Error statuses in addition to those that every operation can return."""
    example: Any = None
    """A valid request body."""


def operation_of(handler: object) -> Operation | None:
    """Return the description of an aiohttp handler, or None if it is not part of the documented API."""
    return getattr(handler, "operation", None)
