"""The request of an attempt: the job version and args that it comes from, and when it is not known."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient
from msgspec.structs import replace

from node.interface.errors import NotFound
from statemachine.model.records import RunKind
from tests.support.httpapi.backend import Backend

TARGET = {"type": "http", "url": "https://a.example/old"}


async def sent(api: TestClient, run_id: str, status: int = 200, **query: int) -> Any:
    response = await api.get(f"/v1/runs/{run_id}/request", params=query)
    assert response.status == status, await response.text()
    return await response.json()


@pytest.mark.slow
async def test_attempts_keep_their_version_after_redrive_archiving_and_deletion(
    api: TestClient, backend: Backend
) -> None:
    job_id = await backend.create_job(target=TARGET, max_retries=1)
    run_id = backend.finish(backend.fire(job_id), outcome="failed", status=500)
    await api.patch(f"/v1/jobs/{job_id}", json={"target": {"url": "https://a.example/new"}})
    backend.exhaust(run_id)
    await api.post(f"/v1/runs/{run_id}:redrive", json={})
    assert (await sent(api, run_id))["attempt"] == 2
    backend.start(run_id)
    assert (await sent(api, run_id))["attempt"] == 3
    backend.archive([backend.finish(run_id)])
    await api.delete(f"/v1/jobs/{job_id}")
    found = [await sent(api, run_id, attempt=number) for number in (1, 2, 3)]
    assert [(one["job_version"], one["url"][-3:]) for one in found] == [(1, "old"), (2, "new"), (2, "new")]
    await sent(api, run_id, 404, attempt=4)


async def test_node_run_has_the_args_of_its_parent(api: TestClient, backend: Backend) -> None:
    job_id = await backend.create_job(target=TARGET, args=1, all_nodes=True)
    parent = (await (await api.post(f"/v1/jobs/{job_id}:run", json={"args": 2})).json())["run_id"]
    [child] = (await (await api.get(f"/v1/runs/{parent}/nodes")).json())["items"]
    await sent(api, child["run_id"], 404)
    assert (await sent(api, backend.finish(child["run_id"])))["body"] == "2"
    await sent(api, parent, 404)


async def test_request_is_not_guessed_when_a_part_of_it_is_gone(backend: Backend) -> None:
    run = backend.run(backend.exhaust(backend.fire(await backend.create_job(target=TARGET, max_retries=1))))
    for broken, attempt, reason in [
        (replace(run, job_version=9), 2, "version 9"),
        (replace(run, earlier_claims=None), 1, "was not recorded"),
        (replace(run, kind=RunKind.BACKFILL, run_id=f"{run.run_id}-bGONE"), 2, "backfill"),
    ]:
        with pytest.raises(NotFound, match=reason):
            await backend.service.runs.request(broken, attempt)
