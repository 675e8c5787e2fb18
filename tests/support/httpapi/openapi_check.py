"""Middleware that checks every response against the application's own OpenAPI document."""

from typing import Any

import jsonschema_rs
import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from httpapi.formats.operations import operation_of
from httpapi.openapi import Described, document

DIALECT = "https://json-schema.org/draft/2020-12/schema"
UNDOCUMENTED_STATUSES = frozenset({404, 405})
"""Statuses for unknown paths and methods."""
_documents: dict[tuple[str, str], dict[str, Any]] = {}
_validators: dict[tuple[str, str, str], Any] = {}


class UndocumentedResponse(AssertionError):
    """A response does not match the OpenAPI document."""


def with_openapi_check(app: web.Application) -> web.Application:
    """Add the check to `app` and return it. An undocumented response becomes a 500, which fails the test."""
    app.middlewares.insert(0, _checks())
    return app


def _checks() -> Any:
    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        response = await handler(request)
        check_response(request, response)
        return response

    return middleware


def check_response(request: web.Request, response: web.StreamResponse) -> None:
    """Raise UndocumentedResponse unless the status, content type and body are documented."""
    operation = operation_of(request.match_info.handler)
    if operation is None or response.status in UNDOCUMENTED_STATUSES or not isinstance(response, web.Response):
        return
    route = request.match_info.route
    assert route.resource is not None
    method = "GET" if request.method == "HEAD" else request.method
    function = getattr(route.handler, "__func__", route.handler)
    described = Described(method, route.resource.canonical, function, operation)
    responses = _document(described)["paths"][described.path][method.lower()]["responses"]
    where = f"{method} {described.path} → {response.status}"
    if str(response.status) not in responses:
        raise UndocumentedResponse(f"{where}: only {', '.join(responses)} are described")
    content = responses[str(response.status)].get("content", {})
    if not content:
        if response.body:
            raise UndocumentedResponse(f"{where}: unexpected body")
        return
    if response.content_type not in content:
        raise UndocumentedResponse(f"{where}: {response.content_type} is not described")
    if response.content_type.endswith("json"):
        _check_body(described, response, where)


def _check_body(described: Described, response: web.Response, where: str) -> None:
    assert isinstance(response.body, bytes)
    for error in _validator(described, str(response.status)).iter_errors(msgspec.json.decode(response.body)):
        raise UndocumentedResponse(f"{where}: {error.message} at {list(error.instance_path)}")


def _document(described: Described) -> dict[str, Any]:
    """Return the document for one route. It is the same in every application, so it is cached."""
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
    spec = _document(described)
    content = spec["paths"][described.path][described.method.lower()]["responses"][status]["content"]
    schema = next(iter(content.values()))["schema"]
    return jsonschema_rs.validator_for({"$schema": DIALECT, **schema, "components": spec["components"]})
