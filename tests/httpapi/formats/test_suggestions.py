"""Suggestions for misspelt fields, values and paths."""

import re
from typing import Any

import pytest
from aiohttp import ClientSession

from tests.support.httpapi.backend import JOB
from tests.support.httpapi.problems import assert_field_error, problem_of

CONTAINER = {"type": "container", "image": "x"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "path", "values"),
    [
        ({"target": CONTAINER | {"pull": "missng"}}, "target.pull", ("always", "never", '"missing"')),
        ({"target": CONTAINER | {"pul": "missing"}}, "target.pul", ('"pull"',)),
        (
            {"notify": {"on": ["dead", "ded"], "url": "https://a.example"}},
            "notify.on[1]",
            ("failed", "late", "recovered", "skipped", '"dead"'),
        ),
        ({"priority": "hihg"}, "priority", ("0 to 9", "low", "normal", '"high"')),
        ({"dst_gap": "aftr"}, "dst_gap", ("skip", '"after"')),
        ({"timeout": 3}, "timeout", ('"timeout_s"',)),
    ],
)
async def test_misspelt_field_or_value_gets_a_suggestion(
    empty_api: ClientSession, changes: dict[str, Any], path: str, values: tuple[str, ...]
) -> None:
    """The message lists the valid values and quotes the suggested one."""
    problem = await problem_of(await empty_api.post("/v1/jobs", json=JOB | changes), 422)
    assert_field_error(problem, path, *values)


@pytest.mark.parametrize(
    ("path", "suggestion"), [("/v1/job", "/v1/jobs"), ("/v1/clusters", "/v1/cluster"), ("/nowhere/at/all", "/docs")]
)
async def test_unknown_path_gets_a_suggestion(empty_api: ClientSession, path: str, suggestion: str) -> None:
    problem = await problem_of(await empty_api.get(path), 404)
    assert re.findall(r"/[\w/]+", problem["detail"]) == [path, suggestion]
