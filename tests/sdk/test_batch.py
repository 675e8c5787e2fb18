"""The client's batch creation and audit queries."""

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient

from horae_sdk import AsyncClient, Unreachable
from tests.support.dying_server import dying_server
from tests.support.httpapi.backend import JOB, Backend
from tests.support.httpapi.servers import foreign_server, node_server


async def test_each_spec_gets_a_result(client: AsyncClient) -> None:
    verdicts = await client.create_jobs([JOB, b"", b"no json", JOB | {"name": "other"}])
    assert [(result["line"], result["status"]) for result in verdicts] == [(1, 201), (3, 400), (4, 201)]
    assert (await client.job(verdicts[0]["job_id"]))["name"] == "beat"
    assert verdicts[1]["problem"]["status"] == 400


async def test_repeated_batch_creates_no_duplicates(client: AsyncClient) -> None:
    first = await client.create_jobs([JOB], idempotency_key="k")
    again = await client.create_jobs([JOB], idempotency_key="k")
    assert [first[0]["status"], again[0]["status"]] == [201, 200]
    assert first[0]["job_id"] == again[0]["job_id"]


async def test_batch_fails_over_when_a_node_dies(api: TestClient) -> None:
    async with dying_server() as dying, AsyncClient(f"{dying},{api.make_url('/')}") as client:
        [verdict] = await client.create_jobs([JOB])
        assert verdict["status"] == 201
        assert [item["job_id"] async for item in client.all_jobs()] == [verdict["job_id"]]


@pytest.mark.parametrize("text", ["<html>", "[1]\n", "7\n"])
async def test_foreign_batch_response_is_indefinite(text: str) -> None:
    async def response(request: web.Request) -> web.Response:
        return web.Response(text=text)

    async with foreign_server(response) as address, AsyncClient(address, retry_s=0) as client:
        with pytest.raises(Unreachable) as failure:
            await client.create_jobs([JOB])
    assert not failure.value.definite


async def test_audit_entries_are_filtered_and_paginated(backend: Backend) -> None:
    for job_id, team in (("A", "red"), ("B", "blue"), ("C", "red")):
        backend.audit_put_job(job_id, team=team)
    async with node_server(backend) as address, AsyncClient(address, retry_s=0) as client:
        assert [item["number"] async for item in client.all_audit(team="red")] == [3, 1]
        page = await client.audit(limit=1, since="2026-11-30T01:00:00Z", until="2026-11-30T01:00:01Z")
        assert [item["number"] for item in page["items"]] == [3]
        assert page["next_cursor"] is not None
