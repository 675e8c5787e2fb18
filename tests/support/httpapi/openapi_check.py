"""Holds every answer of an application under test against what its own OpenAPI document says of it."""

from __future__ import annotations

from typing import Any

import jsonschema_rs
import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from httpapi.openapi.document import Described, document
from httpapi.wire.operations import operation_of

DIALECT = "https://json-schema.org/draft/2020-12/schema"
NEVER_DESCRIBED = frozenset({404, 405})
"""Of paths and methods that are not there."""
_documents: dict[tuple[str, str], dict[str, Any]] = {}
_validators: dict[tuple[str, str, str], Any] = {}


class NotAsDescribed(AssertionError):
    """An answer that the document does not allow."""


def held_to_its_description(app: web.Application) -> web.Application:
    """The same application; an answer that is not as described becomes an error that no test expects."""
    app.middlewares.insert(0, _checks())
    return app


def _checks() -> Any:
    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        response = await handler(request)
        check_answer(request, response)
        return response

    return middleware


def check_answer(request: web.Request, response: web.StreamResponse) -> None:
    """Raises NotAsDescribed."""
    operation = operation_of(request.match_info.handler)
    if operation is None or response.status in NEVER_DESCRIBED or not isinstance(response, web.Response):
        return
    route = request.match_info.route
    assert route.resource is not None
    method = "GET" if request.method == "HEAD" else request.method
    function = getattr(route.handler, "__func__", route.handler)
    described = Described(method, route.resource.canonical, function, operation)
    said = _document(described)["paths"][described.path][method.lower()]["responses"]
    where = f"{method} {described.path} → {response.status}"
    if str(response.status) not in said:
        raise NotAsDescribed(f"{where}: only {', '.join(said)} are described")
    content = said[str(response.status)].get("content", {})
    if not content:
        if response.body:
            raise NotAsDescribed(f"{where}: a body, where none is described")
        return
    if response.content_type not in content:
        raise NotAsDescribed(f"{where}: {response.content_type} is not described")
    if response.content_type.endswith("json"):
        _check_body(described, response, where)


def _check_body(described: Described, response: web.Response, where: str) -> None:
    assert isinstance(response.body, bytes)
    for error in _validator(described, str(response.status)).iter_errors(msgspec.json.decode(response.body)):
        raise NotAsDescribed(f"{where}: {error.message} at {list(error.instance_path)}")


def _document(described: Described) -> dict[str, Any]:
    """The same in every application, so it is made once."""
    key = (described.method, described.path)
    if key not in _documents:
        _documents[key] = document([described], version="0")
    return _documents[key]


def _validator(described: Described, status: str) -> Any:
    key = (described.method, described.path, status)
    if key not in _validators:
        _validators[key] = _make_validator(described, status)
    return _validators[key]


def _make_validator(described: Described, status: str) -> Any:
    made = _document(described)
    content = made["paths"][described.path][described.method.lower()]["responses"][status]["content"]
    schema = next(iter(content.values()))["schema"]
    return jsonschema_rs.validator_for({"$schema": DIALECT, **schema, "components": made["components"]})
