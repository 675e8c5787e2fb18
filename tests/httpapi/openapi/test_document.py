"""The OpenAPI document. The `api` fixture also checks every response of every test against it."""

from __future__ import annotations

import re
from typing import Any

import jsonschema_rs
import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient

from httpapi.openapi.document import described_routes, document
from httpapi.wire.operations import operation_of
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.openapi_check import DIALECT

FOR_BROWSERS = re.compile(r"/$|/docs/|/ui\b")
"""Paths that serve pages and what belongs to them."""


@pytest.fixture
def app(backend: Backend) -> web.Application:
    return backend.app(version="1.2.3")


@pytest.fixture
def made(app: web.Application) -> dict[str, Any]:
    return document(described_routes(app), version="1.2.3")


def test_document_lists_exactly_the_routes(app: web.Application, made: dict[str, Any]) -> None:
    routes = {
        (route.resource.canonical, route.method.lower())
        for route in app.router.routes()
        if route.resource is not None and route.method != "HEAD" and not FOR_BROWSERS.match(route.resource.canonical)
    }
    said = {(path, method) for path, operations in made["paths"].items() for method in operations}
    assert said == routes


def test_operation_ids_are_unique(made: dict[str, Any]) -> None:
    names = [operation["operationId"] for operations in made["paths"].values() for operation in operations.values()]
    assert len(names) == len(set(names))


def test_every_field_has_a_description(made: dict[str, Any]) -> None:
    without = [
        f"{name}.{field}"
        for name, schema in made["components"]["schemas"].items()
        for field, member in schema.get("properties", {}).items()
        if not member.get("description")
    ]
    assert without == []


def test_every_schema_reference_resolves(made: dict[str, Any]) -> None:
    names = set(re.findall(r"'\$ref': '#/components/schemas/(\w+)'", repr(made)))
    assert names <= set(made["components"]["schemas"])
    assert "Problem" in names


def test_request_schemas_come_from_the_request_types(made: dict[str, Any]) -> None:
    schema = made["components"]["schemas"]["JobRequest"]
    assert schema["required"] == ["name", "target"]
    assert schema["additionalProperties"] is False
    assert schema["properties"]["delivery"]["default"] == "at_least_once"
    assert schema["properties"]["name"]["maxLength"] == 200


def test_patch_schema_makes_every_field_optional_and_nullable(made: dict[str, Any]) -> None:
    patch = _validator(made, {"$ref": "#/components/schemas/JobRequestPatch"})
    assert patch.is_valid({})
    assert patch.is_valid({"timeout_s": None, "target": {"url": "https://a.example"}})
    assert not patch.is_valid({"timeout": 3})


def test_examples_match_their_schemas(made: dict[str, Any]) -> None:
    found = 0
    for path, method, media in _bodies(made):
        if "example" not in media or media["schema"].get("type") == "string":
            continue
        errors = [error.message for error in _validator(made, media["schema"]).iter_errors(media["example"])]
        assert errors == [], (path, method)
        found += 1
    assert found > 10


def test_every_request_body_has_an_example(made: dict[str, Any]) -> None:
    assert [where for *where, media in _bodies(made) if "example" not in media] == []


async def test_document_is_served(api: TestClient) -> None:
    answer = await api.get("/openapi.json")
    assert answer.status == 200
    assert answer.content_type == "application/json"
    body = await answer.json()
    assert body["openapi"] == "3.1.0"
    assert "/v1/jobs/{job_id}:pause" in body["paths"]


async def test_undocumented_parameter_is_rejected(api: TestClient) -> None:
    answer = await api.get("/v1/jobs?teem=a")
    assert answer.status == 400
    assert (await answer.json())["errors"] == [
        {"path": "teem", "message": 'unknown parameter; did you mean "team"?'},
    ]


def test_undecorated_handler_has_no_operation() -> None:
    assert operation_of(lambda request: None) is None


def _bodies(made: dict[str, Any]) -> list[tuple[str, str, dict[str, Any]]]:
    return [
        (path, method, media)
        for path, operations in made["paths"].items()
        for method, operation in operations.items()
        for media in operation.get("requestBody", {}).get("content", {}).values()
    ]


def _validator(made: dict[str, Any], schema: dict[str, Any]) -> Any:
    return jsonschema_rs.validator_for({"$schema": DIALECT, **schema, "components": made["components"]})
