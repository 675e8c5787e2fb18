"""Nothing is stored for a team whose name looks like a slip of another's."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import send


@pytest.mark.parametrize(
    ("verb", "path", "body"),
    [
        ("PUT", "/v1/secrets/key", {"value": "correct horse"}),
        ("POST", "/v1/tokens", {"name": "ci", "role": "editor"}),
        ("PUT", "/v1/groups/db", {"max_concurrent": 1}),
    ],
)
async def test_only_a_misspelled_team_is_refused(
    api: TestClient, backend: Backend, verb: str, path: str, body: dict[str, Any]
) -> None:
    await backend.create_job(team="billing")
    problem = await send(api, verb, path, body | {"team": "biling"}, status=422)
    assert [error["path"] for error in problem["errors"]] == ["team"]
    await send(api, "PUT", "/v1/teams/biling", {})
    for team in ("biling", "billing", "legal"):
        assert (await api.request(verb, path, json=body | {"team": team})).ok
