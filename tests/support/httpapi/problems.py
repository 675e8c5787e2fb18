"""Assertions on problem documents."""

import json
from typing import Any

from aiohttp import ClientResponse

JSON = {"Content-Type": "application/json"}


async def problem_of(response: ClientResponse, status: int) -> dict[str, Any]:
    """Check the status and the fields that every problem document has, and return the document."""
    assert response.status == status, await response.text()
    assert response.content_type == "application/problem+json"
    body: dict[str, Any] = json.loads(await response.read())
    assert list(body)[:4] == ["type", "title", "status", "detail"]
    assert body["status"] == status
    assert body["type"].startswith("urn:horae:error:")
    assert ("outcome" in body) == (response.method not in ("GET", "HEAD", "OPTIONS"))
    return body


def assert_field_error(problem: dict[str, Any], path: str, *values: str) -> None:
    """Check that the problem has exactly one field error, at `path`, and that its message contains the values."""
    [error] = problem["errors"]
    assert error["path"] == path
    assert [value for value in values if value not in error["message"]] == [], error
