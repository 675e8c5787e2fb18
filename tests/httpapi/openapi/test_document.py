"""/openapi.json: every route, nothing else, and what it says is so. (That answers are as described, described.py sees
to in every test of this folder.)"""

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
from tests.support.httpapi.described import DIALECT

FOR_BROWSERS = re.compile(r"/$|/docs/|/ui\b")
"""Paths that serve pages and what belongs to them."""


@pytest.fixture
def app(backend: Backend) -> web.Application:
    return backend.app(version="1.2.3")


@pytest.fixture
def made(app: web.Application) -> dict[str, Any]:
    return document(described_routes(app), version="1.2.3")


def test_every_route_is_in_the_document_and_nothing_else(app: web.Application, made: dict[str, Any]) -> None:
    routes = {
        (route.resource.canonical, route.method.lower())
        for route in app.router.routes()
        if route.resource is not None and route.method != "HEAD" and not FOR_BROWSERS.match(route.resource.canonical)
    }
    said = {(path, method) for path, operations in made["paths"].items() for method in operations}
    assert said == routes


def test_operations_have_names_of_their_own(made: dict[str, Any]) -> None:
    names = [operation["operationId"] for operations in made["paths"].values() for operation in operations.values()]
    assert len(names) == len(set(names))


def test_each_field_has_words(made: dict[str, Any]) -> None:
    without = [
        f"{name}.{field}"
        for name, schema in made["components"]["schemas"].items()
        for field, member in schema.get("properties", {}).items()
        if not member.get("description")
    ]
    assert without == []


def test_each_reference_leads_somewhere(made: dict[str, Any]) -> None:
    names = set(re.findall(r"'\$ref': '#/components/schemas/(\w+)'", repr(made)))
    assert names <= set(made["components"]["schemas"])
    assert "Problem" in names


def test_bodies_are_the_types_that_requests_are_read_into(made: dict[str, Any]) -> None:
    schema = made["components"]["schemas"]["JobRequest"]
    assert schema["required"] == ["name", "target"]
    assert schema["additionalProperties"] is False
    assert schema["properties"]["delivery"]["default"] == "at_least_once"
    assert schema["properties"]["name"]["maxLength"] == 200


def test_a_patch_may_leave_all_out_and_take_all_back(made: dict[str, Any]) -> None:
    patch = _validator(made, {"$ref": "#/components/schemas/JobRequestPatch"})
    assert patch.is_valid({})
    assert patch.is_valid({"timeout_s": None, "target": {"url": "https://a.example"}})
    assert not patch.is_valid({"timeout": 3})


def test_examples_are_as_described(made: dict[str, Any]) -> None:
    found = 0
    for path, method, media in _bodies(made):
        if "example" not in media or media["schema"].get("type") == "string":
            continue
        errors = [error.message for error in _validator(made, media["schema"]).iter_errors(media["example"])]
        assert errors == [], (path, method)
        found += 1
    assert found > 10


def test_each_body_has_an_example(made: dict[str, Any]) -> None:
    assert [where for *where, media in _bodies(made) if "example" not in media] == []


async def test_the_document_is_served(api: TestClient) -> None:
    answer = await api.get("/openapi.json")
    assert answer.status == 200
    assert answer.content_type == "application/json"
    body = await answer.json()
    assert body["openapi"] == "3.1.0"
    assert "/v1/jobs/{job_id}:pause" in body["paths"]


async def test_only_described_parameters_are_known(api: TestClient) -> None:
    answer = await api.get("/v1/jobs?teem=a")
    assert answer.status == 400
    assert (await answer.json())["errors"] == [
        {"path": "teem", "message": 'unknown parameter; did you mean "team"?'},
    ]


def test_undescribed_handlers_have_no_description() -> None:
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
