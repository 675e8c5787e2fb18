"""The OpenAPI document, generated from the route declarations and the request and response types."""

import re
from collections.abc import Iterable, Iterator, Mapping
from http import HTTPStatus
from typing import Any, NamedTuple

import msgspec
from aiohttp import web

from httpapi.formats.decode import allow_duration_text
from httpapi.formats.operations import BINARY, EVENTS, HTML, NDJSON, TEXT, Operation, Parameter, Response, operation_of
from httpapi.formats.problem import CONTENT_TYPE, SAFE_METHODS
from httpapi.formats.responses import Problem
from statemachine.model.job_spec import EDITABLE_FIELDS

Json = dict[str, Any]

OPENAPI_VERSION = "3.1.0"
REFERENCE = "#/components/schemas/{name}"
TOKEN_SCHEME = {"type": "http", "scheme": "bearer", "description": "An API token from `horae token create`."}
ANY_CALL = (400, 401, 403, 429, 500, 503)
"""Error statuses that every operation can return."""
WITH_BODY = (408, 413, 415, 422)
WITH_ID = (404,)
CHANGES = (507,)
ERROR_DESCRIPTIONS: Mapping[int, str] = {
    400: "A query parameter or header is invalid, or the body is not JSON.",
    401: "A valid, unexpired token is required in `Authorization: Bearer`.",
    403: "The token's role or team does not allow the request, or its Origin or Host header is not allowed.",
    404: "The resource does not exist.",
    408: "The request body did not arrive in time.",
    409: "The request conflicts with the current state.",
    412: "The resource's version does not match If-Match.",
    413: "The request exceeds a size limit.",
    415: "The body's content type is not supported.",
    422: "Some fields are unknown, missing or invalid. `errors` lists them.",
    429: "A rate limit was exceeded. Retry after the time in Retry-After.",
    500: "An internal error occurred. Search the node's log for the ID in `instance`.",
    502: "The node that holds the requested data is unreachable.",
    503: "There is no quorum, or the request timed out. `outcome` says whether a write may have been applied.",
    507: "The disk is nearly full.",
}
HEADER_DESCRIPTIONS: Mapping[str, str] = {
    "ETag": "Version of the resource, for If-Match.",
    "Location": "URL of the new resource.",
    "Horae-Applied-Index": "Raft log index that the read reflects.",
    "Horae-Stale-Seconds": "Maximum staleness of the read in seconds: 0.000 if linearizable, or `unknown` if the node "
    "has not reached a quorum since it started.",
    "Horae-Attempt": "Number of the attempt that wrote the log.",
    "Horae-Log-Truncated": "True if the middle of the log was dropped.",
    "Horae-Log-Cut-Bytes": "Number of bytes dropped.",
    "Retry-After": "Seconds to wait before retrying.",
}
PATH_DESCRIPTIONS: Mapping[str, str] = {
    "file_name": "The name of a history file.",
    "job_id": "Job ID or name.",
    "run_id": "Run ID.",
    "backfill_id": "Backfill ID.",
    "team": "Team name.",
    "calendar": "Calendar name.",
    "group": "Concurrency group name.",
    "application": "Application name.",
    "task": "Task name.",
    "secret": "Secret name.",
    "token_id": "Token ID: the middle part of the token.",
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
    NDJSON: {"type": "string", "description": "One JSON object per line."},
    BINARY: {"type": "string", "format": "binary"},
}


class Described(NamedTuple):
    """A route and its description."""

    method: str
    path: str
    handler: Any
    operation: Operation


def described_routes(app: web.Application) -> Iterator[Described]:
    """Yield the application's documented routes in registration order."""
    for route in app.router.routes():
        operation = operation_of(route.handler)
        if operation is not None and route.resource is not None and route.method != "HEAD":
            yield Described(route.method, route.resource.canonical, route.handler, operation)


def document(routes: Iterable[Described], *, version: str) -> Json:
    """Return the OpenAPI document for these routes."""
    routes = list(routes)
    types = [kind for route in routes for kind in _types(route.operation)]
    unique = list(dict.fromkeys([*types, Problem]))
    schemas, components = msgspec.json.schema_components(unique, ref_template=REFERENCE)
    references = dict(zip(unique, schemas, strict=True))
    bodies = [route.operation.body for route in routes if route.operation.body is not None]
    for name in msgspec.json.schema_components(bodies)[1]:
        allow_duration_text(components[name])
    paths: Json = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, references)
        if route.operation.body_is_patch and route.operation.body is not None:
            name = route.operation.body.__name__
            components[f"{name}Patch"] = _patch_of(components[name])
    for name, schema in components.items():
        _complete(name, schema)
    return {
        "openapi": OPENAPI_VERSION,
        "info": {
            "title": "Horae",
            "version": version,
            "description": "A distributed cron that never loses a tick. Any node can serve any request.",
        },
        "tags": [{"name": tag} for tag in dict.fromkeys(route.operation.tag for route in routes)],
        "paths": paths,
        "security": [{"token": []}, {}],  # The empty alternative is a cluster that requires no token.
        "components": {"schemas": dict(sorted(components.items())), "securitySchemes": {"token": TOKEN_SCHEME}},
    }


def _types(operation: Operation) -> Iterator[Any]:
    if operation.body is not None:
        yield operation.body
    yield from (response.content for response in operation.responses.values() if response.content is not None)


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
        str(status): _response(response, references) for status, response in sorted(operation.responses.items())
    } | {str(status): _error(status, references[Problem]) for status in _error_statuses(route)}
    return shown


def _path_parameters(path: str) -> Iterator[Json]:
    for name in re.findall(r"\{(\w+)\}", path):
        schema = {"type": "string", "minLength": 1} | ({} if name == "job_id" else {"pattern": "^[^/:]+$"})
        yield {"name": name, "in": "path", "required": True, "description": PATH_DESCRIPTIONS[name], "schema": schema}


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


def _response(response: Response, references: Mapping[Any, Json]) -> Json:
    shown: Json = {"description": response.description}
    if response.headers:
        shown["headers"] = {name: _header(name) for name in response.headers}
    if response.media:
        shown["content"] = {media: {"schema": MEDIA_SCHEMAS[media]} for media in response.media}
    elif response.content is not None:
        shown["content"] = {"application/json": {"schema": references[response.content]}}
    return shown


def _header(name: str) -> Json:
    return {"description": HEADER_DESCRIPTIONS[name], "schema": {"type": "string"}}


def _error(status: int, reference: Json) -> Json:
    shown: Json = {
        "description": f"{HTTPStatus(status).phrase}: {ERROR_DESCRIPTIONS[status]}",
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
    if any(parameter.name == "If-Match" for parameter in route.operation.parameters):
        found.add(HTTPStatus.PRECONDITION_FAILED)
    if any(parameter.name == "Idempotency-Key" for parameter in route.operation.parameters):
        found.add(HTTPStatus.UNPROCESSABLE_ENTITY)
    return sorted(found)


def _patch_of(schema: Json) -> Json:
    """Return the schema of a merge patch: every field is optional and nullable, and objects may be partial."""
    properties = {
        name: {"anyOf": [_partial(member), {"type": "null"}], "description": member["description"]}
        for name, member in schema["properties"].items()
        if name in EDITABLE_FIELDS
    }
    return {"type": "object", "properties": properties, "additionalProperties": False, "title": "JobPatch"}


def _partial(schema: Json) -> Json:
    members = schema.get("anyOf", [schema])
    if any("$ref" in member for member in members):
        return {"type": "object", "additionalProperties": True}
    if isinstance(values := schema.get("additionalProperties"), dict):  # Null removes an entry of a map.
        schema = schema | {"additionalProperties": {"anyOf": [values, {"type": "null"}]}}
    return {name: value for name, value in schema.items() if name not in ("default", "description")}


def _complete(name: str, schema: Json) -> None:
    """Add the details that msgspec cannot derive from the type to a generated schema."""
    fields = schema.get("properties", {})
    if "properties" in schema:
        schema["additionalProperties"] = False
    for field in fields.values():
        if field.get("type") == "object":  # Code generators take an object without this keyword for an empty one.
            field.setdefault("additionalProperties", True)
    if "type" in fields:
        fields["type"].setdefault("description", "Target type.")
    if "schedule" in fields and "target" in fields:
        schema["properties"] = {
            field: fields[field] for field in ("job_id", *EDITABLE_FIELDS) if field in fields
        } | fields
    if name.endswith("Response"):
        # A field that is inherited from a request type has a default, but is always present in a response.
        schema["required"] += [field for field, member in fields.items() if "default" in member]
        for member in fields.values():
            member.pop("default", None)
