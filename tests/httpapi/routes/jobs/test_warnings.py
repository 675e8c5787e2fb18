"""Every way to save a job warns of a secret reference in `args`, which is never expanded."""

import json
from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from httpapi.formats.job_warnings import SECRET_IN_ARGS


@pytest.mark.slow
@pytest.mark.parametrize(
    ("args", "warnings"),
    [
        ({"auth": ["Bearer ${secret:key}"]}, [SECRET_IN_ARGS]),
        ("${secret:key}", [SECRET_IN_ARGS]),
        ({"shell": "${SECRET} ${secretary}"}, None),
        (None, None),
    ],
)
async def test_saving_a_job_returns_its_warnings(api: TestClient, args: Any, warnings: list[str] | None) -> None:
    job = {"name": "a", "schedule": "@every 1h", "target": {"type": "noop"}, "args": args}
    created = await (await api.post("/v1/jobs", json=job)).json()
    path, ndjson = f"/v1/jobs/{created['job_id']}", {"Content-Type": "application/x-ndjson"}
    responses = [
        await api.put(path, json=job | {"timeout_s": 5}),
        await api.patch(path, json={"timeout_s": 6}),
        await api.post("/v1/jobs:batch", data=json.dumps(job | {"name": "b"}), headers=ndjson),
        await api.put("/v1/jobs:batch", data=json.dumps(job | {"name": "c"}), headers=ndjson),
    ]
    results = [created, *[json.loads(await response.text()) for response in responses]]
    assert [result.get("warnings") for result in results if "job_id" in result] == [warnings] * 5
    assert (await api.put(path, json=results[2])).status == 200, "a response can be sent back as it is"
    assert "warnings" not in await (await api.post(f"{path}:pause", json={})).json()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("schedule", "advice"),
    [
        ("0 9 1-7 * tue", "'0 9 * * tue#1'"),
        (["@daily", "30 8  15-21 6 5"], "'30 8 * 6 5#3'"),
        ("0 9 1,15 * mon-fri", "tue#1"),
        ("0 9 * * tue#1", None),
        ("0 9 */2 * tue", None),
        ("0 9 1-7 * *", None),
    ],
)
async def test_a_schedule_with_both_day_fields_gets_advice(api: TestClient, schedule: Any, advice: str | None) -> None:
    job = {
        "name": "a.t",
        "schedule": schedule,
        "tz": "UTC",
        "target": {"type": "task", "application": "a", "task": "t"},
    }
    release = {"release": "1", "tasks": [{"name": "t"}], "schedules": [job]}
    responses = [
        await api.put("/v1/applications/a", json=release),
        await api.post("/v1/jobs", json=job | {"name": "b"}),
    ]
    for response in responses:
        warnings = (await response.json()).get("warnings", [])
        assert response.ok and [advice in warning for warning in warnings] == [True] * bool(advice)
