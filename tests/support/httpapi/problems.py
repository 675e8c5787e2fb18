"""What all tests of refusals send, and how a refusal reads."""

from __future__ import annotations

import json
from typing import Any

from aiohttp import ClientResponse

GOOD: dict[str, Any] = {"name": "a", "schedule": "@every 5s", "target": {"type": "noop"}}
JSON = {"Content-Type": "application/json"}


async def problem_of(answer: ClientResponse, status: int) -> dict[str, Any]:
    """The problem document, after checking what every one of them has."""
    assert answer.status == status, await answer.text()
    assert answer.content_type == "application/problem+json"
    body: dict[str, Any] = json.loads(await answer.read())
    assert list(body)[:4] == ["type", "title", "status", "detail"]
    assert body["status"] == status
    assert body["type"].startswith("urn:horae:error:")
    assert ("outcome" in body) == (answer.method not in ("GET", "HEAD"))
    return body
