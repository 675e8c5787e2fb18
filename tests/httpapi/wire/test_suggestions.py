"""Suggestions for misspelt fields, values and paths."""

from __future__ import annotations

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

NOOP: dict[str, Any] = {"name": "a", "schedule": "@every 5s", "target": {"type": "noop"}}
CONTAINER = {"type": "container", "image": "x"}


@pytest.mark.parametrize(
    ("changes", "path", "message"),
    [
        (
            {"target": CONTAINER | {"pull": "missng"}},
            "target.pull",
            'must be one of always, missing, never; did you mean "missing"?',
        ),
        ({"target": CONTAINER | {"pul": "missing"}}, "target.pul", 'unknown field; did you mean "pull"?'),
        (
            {"notify": {"on": ["dead", "ded"], "url": "https://a.example"}},
            "notify.on[1]",
            'must be one of dead, failed, late, recovered, skipped; did you mean "dead"?',
        ),
        (
            {"priority": "hihg"},
            "priority",
            'must be an integer from 0 to 9, or one of high, low, normal; did you mean "high"?',
        ),
        ({"dst_gap": "aftr"}, "dst_gap", 'must be one of after, skip; did you mean "after"?'),
        ({"timeout": 3}, "timeout", 'unknown field; did you mean "timeout_s"?'),
    ],
)
async def test_misspelt_field_or_value_gets_a_suggestion(
    api: TestClient, changes: dict[str, Any], path: str, message: str
) -> None:
    answer = await api.post("/v1/jobs", json=NOOP | changes)
    assert answer.status == 422
    assert (await answer.json())["errors"] == [{"path": path, "message": message}]


@pytest.mark.parametrize(
    ("asked", "detail"),
    [
        ("/v1/job", "Unknown path /v1/job; did you mean /v1/jobs?"),
        ("/v1/clusters", "Unknown path /v1/clusters; did you mean /v1/cluster?"),
        ("/nowhere/at/all", "Unknown path /nowhere/at/all; see /docs."),
    ],
)
async def test_unknown_path_gets_a_suggestion(api: TestClient, asked: str, detail: str) -> None:
    answer = await api.get(asked)
    assert answer.status == 404
    assert (await answer.json())["detail"] == detail
