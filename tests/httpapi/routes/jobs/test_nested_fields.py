"""Structs inside a target: validation, updates, and credentials that must be secret references."""

from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from tests.support.httpapi.backend import JOB

CLIENT = {"token_url": "https://login.example/token", "client_id": "a", "client_secret": "${secret:a}"}


def job(**oauth2: Any) -> dict[str, Any]:
    return JOB | {"target": {"type": "http", "url": "https://a.example", "oauth2": CLIENT | oauth2}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value"),
    [("client_secret", "s3cret"), ("scope", "s3cret"), ("client_auth", "s3cret"), ("client_id", "s3cret" * 100)],
    ids=["literal credential", "unknown field", "unknown value", "too long"],
)
async def test_error_names_the_nested_field_but_not_its_value(empty_api: ClientSession, name: str, value: str) -> None:
    response = await empty_api.post("/v1/jobs", json=job(**{name: value}))
    assert [error["path"] for error in (await response.json())["errors"]] == [f"target.oauth2.{name}"]
    assert "s3cret" not in await response.text()


async def test_patch_changes_or_removes_a_nested_struct(api: TestClient) -> None:
    path = f"/v1/jobs/{(await (await api.post('/v1/jobs', json=job())).json())['job_id']}"
    changed = await (await api.patch(path, json={"target": {"oauth2": {"scopes": ["b"]}}})).json()
    assert changed["target"]["oauth2"].items() >= (CLIENT | {"scopes": ["b"]}).items()
    removed = await (await api.patch(path, json={"target": {"oauth2": None}})).json()
    assert removed["target"]["oauth2"] is None
