"""The OpenAPI document. The `api` fixture also checks every response of every test against it."""

import re
from typing import Any

import jsonschema_rs
import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient

from httpapi.formats.operations import operation_of
from httpapi.openapi import described_routes, document
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.openapi_check import DIALECT

FOR_BROWSERS = re.compile(r"/$|/ui\b")
"""Paths that serve HTML pages and their assets."""


@pytest.fixture
def app(backend: Backend) -> web.Application:
    return backend.app(version="1.2.3")


@pytest.fixture
def spec(app: web.Application) -> dict[str, Any]:
    return document(described_routes(app), version="1.2.3")


def test_document_lists_exactly_the_routes(app: web.Application, spec: dict[str, Any]) -> None:
    routes = {
        (route.resource.canonical, route.method.lower())
        for route in app.router.routes()
        if route.resource is not None and route.method != "HEAD" and not FOR_BROWSERS.match(route.resource.canonical)
    }
    documented = {(path, method) for path, operations in spec["paths"].items() for method in operations}
    internal = {("/v1/workers:connect", "get"), ("/internal/archive", "get")}
    internal |= {("/internal/invite", "post"), ("/internal/join", "post")}
    internal |= {("/v1/login/redirect", "get"), ("/v1/login/callback", "get")}  # pages that a browser passes through
    assert documented == routes - internal


@pytest.mark.slow
def test_operation_ids_are_unique(spec: dict[str, Any]) -> None:
    names = [operation["operationId"] for operations in spec["paths"].values() for operation in operations.values()]
    assert len(names) == len(set(names))


@pytest.mark.slow
def test_every_field_has_a_description(spec: dict[str, Any]) -> None:
    without = [
        f"{name}.{field}"
        for name, schema in spec["components"]["schemas"].items()
        for field, member in schema.get("properties", {}).items()
        if not member.get("description")
    ]
    assert without == []


@pytest.mark.slow
def test_every_schema_reference_resolves(spec: dict[str, Any]) -> None:
    names = set(re.findall(r"'\$ref': '#/components/schemas/(\w+)'", repr(spec)))
    assert names <= set(spec["components"]["schemas"])
    assert "Problem" in names


@pytest.mark.slow
def test_request_schemas_come_from_the_request_types(spec: dict[str, Any]) -> None:
    schema = spec["components"]["schemas"]["JobRequest"]
    assert schema["required"] == ["name", "target"]
    assert schema["additionalProperties"] is False
    assert schema["properties"]["delivery"]["default"] == "at_least_once"
    assert schema["properties"]["name"]["maxLength"] == 200


@pytest.mark.slow
def test_patch_schema_makes_every_field_optional_and_nullable(spec: dict[str, Any]) -> None:
    patch = _validator(spec, {"$ref": "#/components/schemas/JobRequestPatch"})
    assert patch.is_valid({})
    assert patch.is_valid({"timeout_s": None, "target": {"url": "https://a.example"}})
    assert not patch.is_valid({"timeout": 3})


@pytest.mark.slow
def test_examples_match_their_schemas(spec: dict[str, Any]) -> None:
    found = 0
    for path, method, media in _bodies(spec):
        if "example" not in media or media["schema"].get("type") == "string":
            continue
        errors = [error.message for error in _validator(spec, media["schema"]).iter_errors(media["example"])]
        assert errors == [], (path, method)
        found += 1
    assert found > 10


@pytest.mark.slow
def test_every_request_body_has_an_example(spec: dict[str, Any]) -> None:
    assert [where for *where, media in _bodies(spec) if "example" not in media] == []


@pytest.mark.slow
async def test_document_is_served(api: TestClient) -> None:
    response = await api.get("/openapi.json")
    assert response.status == 200
    assert response.content_type == "application/json"
    body = await response.json()
    assert body["openapi"] == "3.1.0"
    assert "/v1/jobs/{job_id}:pause" in body["paths"]


def test_undecorated_handler_has_no_operation() -> None:
    assert operation_of(lambda request: None) is None


def _bodies(spec: dict[str, Any]) -> list[tuple[str, str, dict[str, Any]]]:
    return [
        (path, method, media)
        for path, operations in spec["paths"].items()
        for method, operation in operations.items()
        for media in operation.get("requestBody", {}).get("content", {}).values()
    ]


def _validator(spec: dict[str, Any], schema: dict[str, Any]) -> Any:
    return jsonschema_rs.validator_for({"$schema": DIALECT, **schema, "components": spec["components"]})
