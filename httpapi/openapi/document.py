"""The OpenAPI document, put together from the routes that an application has and what their handlers are described with
(operations.py). Schemas come from the very types that requests are read into, and from those of the answers."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from http import HTTPStatus
from typing import Any, NamedTuple

import msgspec
from aiohttp import web

from httpapi.openapi.descriptions import LIMITS, words_of
from httpapi.wire.operations import BINARY, EVENTS, HTML, NDJSON, TEXT, Operation, Parameter, Response, operation_of
from httpapi.wire.problem import CONTENT_TYPE, SAFE_METHODS
from httpapi.wire.responses import Problem

Json = dict[str, Any]

OPENAPI_VERSION = "3.1.0"
REFERENCE = "#/components/schemas/{name}"
ANY_CALL = (400, 401, 403, 429, 500, 503)
"""Errors that every call may answer."""
WITH_BODY = (408, 413, 415, 422)
WITH_ID = (404,)
CHANGES = (507,)
ERROR_WORDS: Mapping[int, str] = {
    400: "A query parameter or a header is wrong, or the body is not JSON.",
    401: "The node asks for a token: send `Authorization: Bearer` and one that is known and has not expired.",
    403: "The token's role or team does not allow it; or the request may not be made from there: a web page of another "
    "origin, or a foreign Host on loopback.",
    404: "There is no such thing.",
    408: "The body did not arrive in time.",
    409: "It contradicts what is there.",
    412: "The object has changed since the version that If-Match names.",
    413: "It is larger than its limit.",
    415: "The body is not declared as JSON.",
    422: "Fields are unknown, missing, of the wrong type or not acceptable; each is named.",
    429: "Too many requests; Retry-After says when to try again.",
    500: "Something went wrong inside the node; its log has more under the id that is given.",
    501: "This version cannot do that.",
    502: "The node that has what was asked for does not answer.",
    503: "No majority can be reached, or no answer came in time; `outcome` says whether it may have happened.",
    507: "The disk is nearly full.",
}
HEADER_WORDS: Mapping[str, str] = {
    "ETag": "The object's version, for If-Match.",
    "Location": "Where the new object is.",
    "Horae-Applied-Index": "The applied index that the read saw.",
    "Horae-Stale-Seconds": "How many seconds the read may be behind: 0.000 when linearizable; unknown before this node "
    "first reached a majority.",
    "Horae-Attempt": "Whose log it is.",
    "Horae-Log-Truncated": "Whether something in the middle was not kept.",
    "Horae-Log-Cut-Bytes": "How many bytes.",
    "Retry-After": "Seconds to wait.",
}
PATH_WORDS: Mapping[str, str] = {
    "job_id": "The job's id.",
    "run_id": "The run's id.",
    "backfill_id": "The backfill's id.",
    "team": "The team's name.",
    "calendar": "The calendar's name.",
    "secret": "The secret's name.",
    "node": "The node's id.",
    "token_id": "The token's id: the middle of its text.",
}
MEDIA_SCHEMAS: Mapping[str, Json] = {
    TEXT: {"type": "string"},
    EVENTS: {
        "type": "object",
        "description": "A server-sent event; its `data` is a JSON object.",
        "required": ["event", "data"],
        "properties": {name: {"type": "string"} for name in ("id", "event", "data")},
    },
    HTML: {"type": "string"},
    NDJSON: {"type": "string", "description": "A JSON object a line."},
    BINARY: {"type": "string", "format": "binary"},
}


class Described(NamedTuple):
    """A route and its description."""

    method: str
    path: str
    handler: Any
    operation: Operation


def described_routes(app: web.Application) -> Iterator[Described]:
    """Every route of the application that is described, in the order in which they were added."""
    for route in app.router.routes():
        operation = operation_of(route.handler)
        if operation is not None and route.resource is not None and route.method != "HEAD":
            yield Described(route.method, route.resource.canonical, route.handler, operation)


def document(routes: Iterable[Described], *, version: str) -> Json:
    """The OpenAPI document of these routes."""
    routes = list(routes)
    types = [one for route in routes for one in _types(route.operation)]
    unique = list(dict.fromkeys([*types, Problem]))
    schemas, components = msgspec.json.schema_components(unique, ref_template=REFERENCE)
    references = dict(zip(unique, schemas, strict=True))
    paths: Json = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, references)
        if route.operation.body_is_patch and route.operation.body is not None:
            name = route.operation.body.__name__
            components[f"{name}Patch"] = _patch_of(components[name])
    for name, schema in components.items():
        _say_more(name.removesuffix("Patch"), schema)
    return {
        "openapi": OPENAPI_VERSION,
        "info": {
            "title": "Horae",
            "version": version,
            "description": "A distributed cron that never loses a tick. Any node answers anything.",
        },
        "tags": [{"name": tag} for tag in dict.fromkeys(route.operation.tag for route in routes)],
        "paths": paths,
        "components": {"schemas": dict(sorted(components.items()))},
    }


def _types(operation: Operation) -> Iterator[Any]:
    if operation.body is not None:
        yield operation.body
    yield from (answer.content for answer in operation.responses.values() if answer.content is not None)


def _operation(route: Described, references: Mapping[Any, Json]) -> Json:
    operation = route.operation
    shown: Json = {
        "operationId": f"{operation.tag}_{route.handler.__name__}",
        "tags": [operation.tag],
        "summary": operation.summary,
    }
    if operation.description:
        shown["description"] = operation.description
    parameters = [*_path_parameters(route.path), *map(_parameter, operation.parameters)]
    if parameters:
        shown["parameters"] = parameters
    if operation.body is not None:
        shown["requestBody"] = _body(operation, references[operation.body])
    shown["responses"] = {
        str(status): _answer(answer, references) for status, answer in sorted(operation.responses.items())
    } | {str(status): _error(status, references[Problem]) for status in _error_statuses(route)}
    return shown


def _path_parameters(path: str) -> Iterator[Json]:
    for name in re.findall(r"\{(\w+)\}", path):
        schema = {"type": "string", "minLength": 1, "pattern": "^[^/:]+$"}
        yield {"name": name, "in": "path", "required": True, "description": PATH_WORDS[name], "schema": schema}


def _parameter(parameter: Parameter) -> Json:
    shown: Json = {"name": parameter.name, "in": parameter.location, "description": parameter.description}
    if parameter.required:
        shown["required"] = True
    return shown | {"schema": dict(parameter.schema)}


def _body(operation: Operation, reference: Json) -> Json:
    schema = {"$ref": f"{reference['$ref']}Patch"} if operation.body_is_patch else reference
    media: Json = {"schema": schema if operation.body_media != NDJSON else MEDIA_SCHEMAS[NDJSON]}
    if operation.example is not None:
        media["example"] = operation.example
    return {"required": not operation.body_optional, "content": {operation.body_media: media}}


def _answer(answer: Response, references: Mapping[Any, Json]) -> Json:
    shown: Json = {"description": answer.description}
    if answer.headers:
        shown["headers"] = {name: _header(name) for name in answer.headers}
    if answer.media:
        shown["content"] = {media: {"schema": MEDIA_SCHEMAS[media]} for media in answer.media}
    elif answer.content is not None:
        shown["content"] = {"application/json": {"schema": references[answer.content]}}
    return shown


def _header(name: str) -> Json:
    return {"description": HEADER_WORDS[name], "schema": {"type": "string"}}


def _error(status: int, reference: Json) -> Json:
    shown: Json = {
        "description": f"{HTTPStatus(status).phrase}: {ERROR_WORDS[status]}",
        "content": {CONTENT_TYPE: {"schema": reference}},
    }
    return shown | ({"headers": {"Retry-After": _header("Retry-After")}} if status in (429, 503) else {})


def _error_statuses(route: Described) -> list[int]:
    found = {*ANY_CALL, *route.operation.errors}
    if route.operation.body is not None:
        found |= {*WITH_BODY}
    if "{" in route.path:
        found |= {*WITH_ID}
    if route.method not in SAFE_METHODS:
        found |= {*CHANGES}
    if any(one.name == "If-Match" for one in route.operation.parameters):
        found.add(HTTPStatus.PRECONDITION_FAILED)
    if any(one.name == "Idempotency-Key" for one in route.operation.parameters):
        found.add(HTTPStatus.UNPROCESSABLE_ENTITY)
    return sorted(found)


def _patch_of(schema: Json) -> Json:
    """Every field may be left out, and null means its default; objects are merged, so a part of one will do."""
    properties = {
        name: {"anyOf": [_partly(member), {"type": "null"}]}
        for name, member in schema["properties"].items()
        if name != "idempotency_key"
    }
    return {"type": "object", "properties": properties, "additionalProperties": False, "title": "JobPatch"}


def _partly(schema: Json) -> Json:
    members = schema.get("anyOf", [schema])
    if any("$ref" in one for one in members):
        return {"type": "object"}
    return {name: value for name, value in schema.items() if name not in ("default", "description")}


def _say_more(name: str, schema: Json) -> None:
    """Words and limits for each field; no other fields, as a typo must not become a default."""
    if "properties" not in schema:
        return
    schema["additionalProperties"] = False
    for field, member in schema["properties"].items():
        words = words_of(name, field)
        if words is not None:
            member.setdefault("description", words)
        limits = LIMITS.get(f"{name}.{field}")
        if limits is not None:
            member.update(limits)
