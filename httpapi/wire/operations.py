"""What a route says about itself: the one source of `/openapi.json`, of `/docs`, and of the parameters that a request
may have. A handler is described where it stands; the document is put together from the routes in openapi.py."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar

import msgspec

Handler = TypeVar("Handler", bound=Callable[..., Any])

TEXT = "text/plain"
EVENTS = "text/event-stream"
HTML = "text/html"
JSON = "application/json"
NDJSON = "application/x-ndjson"
BINARY = "application/octet-stream"

_ATTRIBUTE = "__horae_operation__"


@dataclass(frozen=True, kw_only=True, slots=True)
class Parameter:
    """A query parameter or a header with a meaning. `schema` is JSON Schema."""

    name: str
    description: str
    schema: Mapping[str, Any]
    location: str = "query"
    required: bool = False


@dataclass(frozen=True, kw_only=True, slots=True)
class Response:
    """One kind of success. `content` is a type of the answers (JSON), or None with the `media` that say how it reads;
    neither: there is no body."""

    description: str
    content: Any = None
    media: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True, slots=True)
class Operation:
    """`errors`: statuses that this call may answer beside those that every call may (openapi.py)."""

    summary: str
    description: str = ""
    tag: str
    parameters: tuple[Parameter, ...] = ()
    body: type[msgspec.Struct] | None = None
    body_media: str = JSON
    body_optional: bool = False
    body_is_patch: bool = False
    """RFC 7396: every field of `body` may be left out, and null takes it back to its default."""
    answers: Mapping[int, Response] = field(default_factory=dict)
    errors: tuple[int, ...] = ()
    example: Any = None
    """A body that is accepted as it stands."""

    @property
    def query(self) -> tuple[str, ...]:
        """Names of the query parameters that are known."""
        return tuple(one.name for one in self.parameters if one.location == "query")


def describes(operation: Operation) -> Callable[[Handler], Handler]:
    """Attach a description to a handler."""

    def attach(handler: Handler) -> Handler:
        setattr(handler, _ATTRIBUTE, operation)
        return handler

    return attach


def operation_of(handler: object) -> Operation | None:
    """What a handler (a function, or a bound method) was described with."""
    found = getattr(handler, _ATTRIBUTE, None)
    return found if isinstance(found, Operation) else None
