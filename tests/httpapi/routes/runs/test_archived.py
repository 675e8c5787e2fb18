"""The API gives the same answers for a run in the archive as for one in the database."""

import asyncio
import threading
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from httpapi.middleware.authorization import Access
from node.archive.parquet.query import Query
from node.interface import shared_limit
from node.leader.retention import RetentionScan
from node.service.search import history
from statemachine.model.history_files import DAY_MS
from statemachine.model.limits import PRUNE_AFTER_MS
from statemachine.protocol.commands import ChangeHistoryFiles, PruneRuns
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import serve
from tests.support.node.archive import files_of


@pytest.fixture
async def secured(backend: Backend) -> AsyncIterator[TestClient]:
    async with serve(backend, access=Access(requires_tokens=True)) as client:
        yield client


async def answer(api: TestClient, method: str, path: str, **options: Any) -> tuple[int, Any]:
    response = await api.request(method, path, **options)
    if "json" not in response.content_type:
        return response.status, await response.text()
    return response.status, {key: value for key, value in (await response.json()).items() if key != "request_id"}


async def listed(api: TestClient, path: str, **options: Any) -> list[str]:
    """Return the run ids on all pages."""
    run_ids, cursor = [], ""
    while cursor is not None:
        status, page = await answer(api, "GET", path + (f"&cursor={cursor}" if cursor else ""), **options)
        assert status == 200, page
        run_ids, cursor = run_ids + [run["run_id"] for run in page["items"]], page["next_cursor"]
    return run_ids


async def job_with_runs(backend: Backend, outcomes: str, **fields: Any) -> tuple[str, list[str]]:
    """Create a job with a succeeded ("s") or dead ("d") run per letter. Return its id and theirs, newest first."""
    job_id = await backend.create_job(max_retries=0, **fields)
    ends = {"s": lambda run_id: backend.finish(run_id, b"output"), "d": backend.exhaust}
    return job_id, [ends[letter](backend.fire(job_id)) for letter in outcomes][::-1]


@pytest.mark.slow
async def test_runs_of_all_jobs_have_names_and_stay_within_the_team(backend: Backend, secured: TestClient) -> None:
    red, (recent, archived) = await job_with_runs(backend, "sd", name="gone", team="red", labels={"env": "prod"})
    _, [blue] = await job_with_runs(backend, "s", team="blue", labels={"env": "prod"})
    backend.archive([archived])
    headers = await backend.auth("viewer", "red")
    for query in ("limit=1", "label=env", "node=n1", "state=dead,succeeded"):
        assert await listed(secured, f"/v1/runs?{query}", headers=headers) == [recent, archived]
    await backend.service.jobs.delete(red)
    _, page = await answer(secured, "GET", "/v1/runs", headers=await backend.auth("viewer"))
    assert {run["run_id"]: run["job_name"] for run in page["items"]} == {recent: "gone", archived: "gone", blue: "beat"}
    assert await listed(secured, "/v1/runs?team=red", headers=headers) == [recent, archived]


@pytest.mark.slow
async def test_archiving_changes_no_response(backend: Backend, api: TestClient) -> None:
    job_id, run_ids = await job_with_runs(backend, "sdsd", team="red")
    backend.misfire(job_id, 3)
    skipped = (await listed(api, f"/v1/jobs/{job_id}/runs?state=skipped"))[0]
    completed = backend.detach(backend.fire(job_id))
    report = {"fence_token": backend.run(completed).token, "outcome": "succeeded"}
    assert (await answer(api, "POST", f"/v1/runs/{completed}:complete", json=report))[0] == 200
    cancelled = (await backend.service.jobs.run_now(job_id)).run_id
    await backend.service.runs.cancel(cancelled)
    everything = [*run_ids, skipped, completed, cancelled]
    due_at = (await answer(api, "GET", f"/v1/runs/{run_ids[1]}"))[1]["due_at"]
    reads = [f"/v1/runs/{run_id}{rest}" for run_id in (*everything, f"{completed}-mx") for rest in ("", "/log")]
    reads += [f"/v1/jobs/{job_id}/runs?{query}" for query in ("", "state=dead", f"from={due_at}", f"to={due_at}")]
    reads += [f"/v1/runs?state=dead{query}" for query in ("", "&team=red", "&team=blue", f"&job_id={job_id}")]
    writes = [(f"/v1/runs/{run_id}:cancel", None) for run_id in everything] + [
        (f"/v1/runs/{completed}:redrive", None),
        (f"/v1/runs/{completed}:complete", report),
        (f"/v1/runs/{completed}:complete", report | {"outcome": "failed"}),
        (f"/v1/runs/{completed}:heartbeat", {"fence_token": report["fence_token"]}),
    ]

    async def answers() -> list[tuple[int, Any]]:
        found = [await answer(api, "GET", path) for path in reads]
        return found + [await answer(api, "POST", path, json=body) for path, body in writes]

    before = await answers()
    assert {status for status, _ in before} == {200, 404, 409}
    backend.archive(everything[::2])
    assert await answers() == before
    backend.archive(everything[1::2])
    assert await answers() == before


@pytest.mark.slow
async def test_paging_has_no_gaps_or_repeats_while_runs_are_archived(backend: Backend, api: TestClient) -> None:
    job_id, run_ids = await job_with_runs(backend, "s" * 8)
    backend.archive(run_ids[4:6], delete=False)
    found, query = [], "limit=2"
    for moved in (run_ids[1:3], run_ids[5:7], run_ids[3:5], run_ids[7:]):
        _, page = await answer(api, "GET", f"/v1/jobs/{job_id}/runs?{query}")
        found += [run["run_id"] for run in page["items"]]
        query = f"limit=2&cursor={page['next_cursor']}"
        backend.archive(moved)
    assert (found, page["next_cursor"]) == (run_ids, None)


@pytest.mark.slow
async def test_a_redriven_run_hides_its_archived_copy(backend: Backend, api: TestClient) -> None:
    job_id, (other, run_id) = await job_with_runs(backend, "dd")
    token = backend.run(run_id).token
    backend.archive([other, run_id])
    status, run = await answer(api, "POST", f"/v1/runs/{run_id}:redrive")
    assert (status, run["attempt"]) == (200, 2)
    for step in (lambda: None, lambda: backend.finish(run_id), lambda: backend.archive([run_id])):
        step()
        assert await listed(api, "/v1/runs?state=dead") == [other]
        assert await listed(api, f"/v1/jobs/{job_id}/runs?state=dead") == [other]
        assert await listed(api, f"/v1/jobs/{job_id}/runs?limit=1") == [other, run_id]
    _, run = await answer(api, "GET", f"/v1/runs/{run_id}")
    assert (run["state"], run["fence_token"]) == ("succeeded", token + 1)
    assert (await answer(api, "POST", f"/v1/runs/{run_id}:redrive"))[0] == 409
    _, done = await answer(api, "POST", "/v1/runs:redrive", json={"job_id": job_id})
    assert (done["redriven"], done["refused"], await listed(api, "/v1/runs?state=dead")) == (1, 0, [])


@pytest.mark.slow
async def test_a_redrive_rereads_a_run_if_the_archive_changes(
    backend: Backend, api: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, (other, run_id) = await job_with_runs(backend, "ds")
    backend.archive([run_id])
    search, changes = history.search, [[other]]

    async def search_then_archive(*arguments: Any) -> Any:
        found = await search(*arguments)
        if changes:
            backend.archive(changes.pop())
        return found

    monkeypatch.setattr(history, "search", search_then_archive)
    assert (await answer(api, "POST", f"/v1/runs/{run_id}:redrive"))[0] == 200


async def test_teams_see_only_their_own_archived_runs(backend: Backend, secured: TestClient) -> None:
    job_id, (run_id,) = await job_with_runs(backend, "d", team="red")
    backend.archive([run_id])
    await backend.service.jobs.delete(job_id)
    api, (red, blue) = secured, [await backend.auth("operator", team) for team in ("red", "blue")]
    for verb in ("redrive", "cancel"):
        path = f"/v1/runs/{run_id}:{verb}"
        assert [(await answer(api, "POST", path, headers=headers))[0] for headers in (red, blue)] == [409, 404]
    for path in (f"/v1/runs/{run_id}", f"/v1/runs/{run_id}/log", f"/v1/jobs/{job_id}/runs"):
        assert [(await answer(api, "GET", path, headers=headers))[0] for headers in (red, blue)] == [200, 404]
    assert [await listed(api, "/v1/runs?state=dead", headers=headers) for headers in (red, blue)] == [[run_id], []]


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["keep_runs", "keep_days"])
async def test_expired_runs_are_hidden_while_their_file_exists(backend: Backend, api: TestClient, setting: str) -> None:
    job_id, run_ids = await job_with_runs(backend, "ddddd")
    between_ms = backend.run(run_ids[2]).finished_ms - 1000
    backend.archive(run_ids[1:])
    value = 3 if setting == "keep_runs" else (backend.clock.now_ms - between_ms) / DAY_MS
    assert (await answer(api, "PATCH", f"/v1/jobs/{job_id}", json={setting: value}))[0] == 200
    assert await listed(api, "/v1/runs?state=dead&limit=2") == run_ids[:3]
    assert await listed(api, f"/v1/jobs/{job_id}/runs?limit=2") == run_ids[:3]
    assert [(await answer(api, "GET", f"/v1/runs/{run_id}"))[0] for run_id in run_ids] == [200] * 3 + [404] * 2


@pytest.mark.parametrize("content", [None, b"x"])
async def test_a_missing_or_damaged_file_is_an_error(backend: Backend, api: TestClient, content: bytes | None) -> None:
    job_id, run_ids = await job_with_runs(backend, "sss")
    path = backend.archive(run_ids[2:])
    path.unlink() if content is None else path.write_bytes(content * path.stat().st_size)
    for request in (f"/v1/jobs/{job_id}/runs", f"/v1/runs/{run_ids[2]}"):
        status, problem = await answer(api, "GET", request)
        assert (status, path.name in problem["detail"]) == (503, True)
    assert (await answer(api, "GET", f"/v1/jobs/{job_id}/runs?limit=1"))[0] == 200


@pytest.mark.slow
async def test_one_team_cannot_occupy_every_search(
    backend: Backend, secured: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs = {team: await job_with_runs(backend, "s", team=team) for team in ("red", "blue")}
    backend.archive([run_ids[0] for _, run_ids in jobs.values()])
    headers = {team: await backend.auth("viewer", team) for team in jobs}
    newest, is_released = Query.newest, threading.Event()

    def slow_for_red(query: Query, selection: Any, limit: int) -> Any:
        if selection.job_id == jobs["red"][0]:
            is_released.wait(10)
        return newest(query, selection, limit)

    async def status_for(team: str) -> int:
        return (await answer(secured, "GET", f"/v1/jobs/{jobs[team][0]}/runs", headers=headers[team]))[0]

    monkeypatch.setattr(Query, "newest", slow_for_red)
    monkeypatch.setattr(shared_limit, "QUEUE_TIMEOUT_S", 0.01)
    statuses = asyncio.as_completed([asyncio.create_task(status_for("red")) for _ in range(4)])
    assert [await next(statuses), await next(statuses), await status_for("blue")] == [429, 429, 200]
    is_released.set()
    assert [await status for status in statuses] == [200, 200]


@pytest.mark.slow
@pytest.mark.parametrize("archived", ["parent", "node", "parent node"])
@pytest.mark.parametrize("redriven", ["parent", "node", "job"])
async def test_run_on_all_nodes_is_listed_and_redriven_from_the_archive(
    backend: Backend, api: TestClient, archived: str, redriven: str
) -> None:
    job_id = await backend.create_job(all_nodes=True, max_retries=0)
    ids = {"parent": (await backend.service.jobs.run_now(job_id)).run_id}
    [ids["node"]] = await listed(api, path := f"/v1/runs/{ids['parent']}/nodes?limit=1")
    backend.exhaust(ids["node"])
    before = [await answer(api, "GET", f"/v1/runs/{run_id}") for run_id in ids.values()]
    backend.archive([ids[name] for name in archived.split()])
    assert [await answer(api, "GET", f"/v1/runs/{run_id}") for run_id in ids.values()] == before
    assert await listed(api, path) == [ids["node"]]
    if redriven == "job":
        _, result = await answer(api, "POST", "/v1/runs:redrive", json={"job_id": job_id})
        assert (result["redriven"], result["refused"]) == (1, 0)
    else:
        assert (await answer(api, "POST", f"/v1/runs/{ids[redriven]}:redrive"))[0] == 200
    backend.finish(ids["node"])
    assert backend.run(ids["parent"]).state == "succeeded"


async def expire_history(backend: Backend) -> None:
    """Let the minimum retention pass, and run one retention scan."""
    backend.set_time(backend.clock.now_ms + 2 * PRUNE_AFTER_MS)
    with backend.reader.read_view() as view:
        items = RetentionScan(keep_days=90).step(view)
    backend.apply(PruneRuns(now_ms=backend.clock.now_ms, items=tuple(items)))


@pytest.mark.slow
@pytest.mark.parametrize("outcome", ["succeeded", "failed"])
@pytest.mark.parametrize("loss", ["keep_runs", "keep_days", "file expires", "copied before the redrive"])
async def test_dead_copy_stays_hidden_after_the_redriven_run_expires(
    backend: Backend, api: TestClient, loss: str, outcome: str
) -> None:
    job_id, (_, other, run_id) = await job_with_runs(backend, "dds")
    backend.archive([other, run_id], delete=loss != "copied before the redrive")
    assert (await answer(api, "POST", f"/v1/runs/{run_id}:redrive"))[0] == 200
    backend.finish(run_id, outcome=outcome)
    if loss == "file expires":
        backend.archive([run_id])
        newer = files_of(backend)[0]
        backend.apply(ChangeHistoryFiles(now_ms=backend.clock.now_ms, sequence=newer.sequence + 1, removed=(newer,)))
    else:
        setting = {"keep_days": 0.0001} if loss == "keep_days" else {"keep_runs": 1}
        assert (await answer(api, "PATCH", f"/v1/jobs/{job_id}", json=setting))[0] == 200
        await expire_history(backend)
        assert (await answer(api, "PATCH", f"/v1/jobs/{job_id}", json=dict.fromkeys(setting)))[0] == 200
    assert backend.run(run_id) is None

    for path in ("/v1/runs?state=dead", f"/v1/jobs/{job_id}/runs?limit=1"):
        assert {other, run_id}.intersection(await listed(api, path)) == {other}
    assert run_id not in await listed(api, "/v1/dead-runs?limit=9")
    for method, verb in (("GET", ""), ("POST", ":redrive"), ("POST", ":dismiss")):
        assert (await answer(api, method, f"/v1/runs/{run_id}{verb}"))[0] == 404
    await answer(api, "POST", "/v1/runs:redrive", json={"job_id": job_id})
    assert backend.run(run_id) is None
