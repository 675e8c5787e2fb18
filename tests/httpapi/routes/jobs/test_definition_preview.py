"""POST /v1/jobs:preview lists the ticks of a whole definition, and stores nothing."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import send

JOB: dict[str, Any] = {
    "name": "report",
    "schedule": "30 2 * * *",
    "tz": "Europe/Berlin",
    "starts_at": "2027-03-26T00:00:00",
    "target": {"type": "noop"},
}


def days(preview: dict[str, Any]) -> list[int]:
    return [int(tick[8:10]) for tick in preview["ticks"]]


@pytest.mark.slow
@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, [26, 27, 28, 29]),
        ({"ends_at": "2027-03-27T12:00:00"}, [26, 27]),
        ({"dst_gap": "skip"}, [26, 27, 29, 30]),
        ({"exclude_calendars": ["holidays"]}, [26, 28, 29, 30]),
        ({"max_runs": 3}, [26, 27, 28]),
        ({"schedule": "0 9 27 3 *", "exclude_calendars": ["holidays"], "move_ticks": "next", "max_runs": 1}, [29]),
        ({"schedule": None, "starts_at": None, "run_at": "2027-03-20T12:00:00Z"}, [20]),
    ],
)
async def test_every_field_counts(
    api: TestClient, backend: Backend, fields: dict[str, Any], expected: list[int], is_new: bool
) -> None:
    await send(api, "PUT", "/v1/calendars/holidays", {"days": ["2027-03-27"]})
    replaced = "" if is_new else f"&job_id={await backend.create_job(**JOB)}"
    before = backend.jobs()
    assert days(await send(api, "POST", f"/v1/jobs:preview?n=4{replaced}", JOB | fields)) == expected
    assert backend.jobs() == before


async def test_a_definition_that_cannot_be_saved_has_no_preview(api: TestClient) -> None:
    problem = await send(api, "POST", "/v1/jobs:preview", JOB | {"exclude_calendars": ["nowhere"]}, status=422)
    assert [error["path"] for error in problem["errors"]] == ["exclude_calendars"]


async def test_a_stored_job_shows_only_the_runs_that_it_has_left(api: TestClient, backend: Backend) -> None:
    job_id = await backend.create_job(max_runs=3)
    backend.finish(backend.fire(job_id))
    assert len((await send(api, "GET", f"/v1/schedules:preview?job_id={job_id}"))["ticks"]) == 2
