"""Jobs addressed by team and name: get, create-or-replace and delete, alone and in batches."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any
from urllib.parse import quote

import pytest
from aiohttp.test_utils import TestClient
from yarl import URL

from httpapi.formats.operations import NDJSON
from httpapi.middleware.authorization import Access
from node.base.clock import rfc3339
from node.policy.resources import TeamRequest
from node.service.core import paging
from statemachine.model.limits import IDEMPOTENCY_KEPT_MS
from statemachine.model.records import RunState
from tests.support.httpapi.backend import JOB, NOW_MS, Backend
from tests.support.httpapi.fixtures import Pair, create_job, serve

BEAT = {"schedule": "@every 5s", "target": {"type": "noop"}}
SECRET = "a-literal-signing-secret-0123456789"
AN_ID = "01JDAAAAAAAAAAAAAAAAAAAAAA"


def reminder(after_s: int, **fields: Any) -> dict[str, Any]:
    return {"run_at": rfc3339(NOW_MS + after_s * 1000), "target": {"type": "noop"}, **fields}


async def call(
    api: TestClient, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None
) -> tuple[int, Any]:
    """Send a request to /v1/jobs/PATH without normalizing the path."""
    url = URL(f"{api.make_url('/v1/jobs')}{'' if path[:1] in ':' else '/'}{path}", encoded=True)
    async with api.session.request(method, url, json=body, headers=headers) as response:
        return response.status, await response.json()


async def put_lines(api: TestClient, lines: list[Any], headers: dict[str, str] | None = None) -> list[Any]:
    headers = {"Content-Type": NDJSON, **(headers or {})}
    response = await api.put("/v1/jobs:batch", data="\n".join(map(json.dumps, lines)), headers=headers)
    return [json.loads(line) for line in (await response.text()).splitlines()]


def paths(problem: dict[str, Any]) -> list[str]:
    return [error["path"] for error in problem["errors"]]


def applied_index(backend: Backend) -> int:
    with backend.reader.read_view() as view:
        return view.applied_index()


def before_next_write(backend: Backend, action: Callable[[], Awaitable[Any]]) -> None:
    """Run `action` between a request's read and its write."""

    async def propose(command: bytes, **options: Any) -> bytes:
        del backend.log.propose
        await action()
        return await backend.log.propose(command, **options)

    backend.log.propose = propose


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    ["r-1", "a/b", "a/runs", "a:b", "a:pause", "100%", "%2F", "a b", "a+b?#", ".", "..", "{x}", "größe/名", AN_ID],
)
async def test_any_name_reaches_every_route(api: TestClient, name: str) -> None:
    path = quote(name, safe="").replace(".", "%2E")
    status, job = await call(api, "PUT", f"{path}?team=-", BEAT)
    assert (status, job["name"], job["team"]) == (201, name, "default")
    for method, suffix, body in [
        ("GET", "", None),
        ("PATCH", "", {"priority": 1}),
        ("POST", ":pause", None),
        ("POST", ":resume", None),
        ("POST", ":release", None),
        ("POST", ":run", None),
        ("GET", "/explain", None),
        ("GET", "/runs", None),
        ("POST", ":backfill", {"from": rfc3339(NOW_MS - 10_000), "to": rfc3339(NOW_MS)}),
        ("GET", "/backfills", None),
        ("DELETE", "", None),
    ]:
        status, found = await call(api, method, f"{path}{suffix}?team=default", body)
        assert status in (200, 201) and job["job_id"] in json.dumps(found), (method, suffix, found)
    assert (await call(api, "GET", f"{path}?team=-"))[0] == 404


async def test_only_the_form_decides_between_id_and_name(api: TestClient, backend: Backend) -> None:
    job_id = (await create_job(api, team="billing"))["job_id"]
    assert (await call(api, "PUT", f"{job_id}?team=-", BEAT))[0] == 201
    assert (await call(api, "GET", job_id))[1]["name"] == "beat"
    assert (await call(api, "GET", f"{job_id}?team=-"))[1]["name"] == job_id
    assert (await call(api, "PUT", AN_ID, BEAT))[0] == 404
    assert (await call(api, "GET", "beat"))[0] == 404
    assert (await call(api, "PUT", "remind:42", BEAT))[1]["name"] == "remind:42"
    assert (await call(api, "PUT", "a%2fb", BEAT))[1]["name"] == "a/b"
    status, job = await call(api, "PUT", job_id, BEAT | {"priority": 1})
    assert (status, job["team"], job["name"]) == (200, "billing", "beat")


@pytest.mark.parametrize(
    ("path", "body", "expected"),
    [
        ("a", {"name": "b"}, (422, ["name"])),
        ("a", {"team": "billing"}, (422, ["team"])),
        ("a?team=billing", {"team": "default", "name": "b"}, (422, ["name", "team"])),
        ("a%0A", {}, (422, ["name"])),
        ("a" * 300, {}, (422, ["name"])),
        ("a?team=a%20b", {}, (400, ["team"])),
        ("a", {"state": "paused"}, (422, ["state"])),
        ("a", {"job_id": AN_ID, "state": "active", "max_retrys": 1}, (422, ["max_retrys"])),
    ],
)
async def test_invalid_put(api: TestClient, backend: Backend, path: str, body: Any, expected: Any) -> None:
    status, problem = await call(api, "PUT", path, BEAT | body)
    assert (status, paths(problem)) == expected
    assert not backend.jobs()


async def test_unchanged_put_writes_nothing(api: TestClient, backend: Backend) -> None:
    await call(api, "PUT", "a", BEAT)
    _, paused = await call(api, "POST", "a:pause")
    index = applied_index(backend)
    assert await call(api, "PUT", "a", BEAT, {"Idempotency-Key": "k"}) == (200, paused)
    assert applied_index(backend) == index
    _, changed = await call(api, "PUT", "a", BEAT | {"priority": 1})
    assert (changed["version"], changed["state"]) == (paused["version"] + 1, "paused")


async def test_fetched_job_can_be_sent_back(api: TestClient, backend: Backend) -> None:
    signed = {"url": "https://a.example/", "signing_secret": SECRET}
    await call(api, "PUT", "a", BEAT | {"target": signed | {"type": "http"}, "notify": signed, "args": {"b": 1.0}})
    (stored,), (_, fetched) = backend.jobs(), await call(api, "GET", "a")
    assert SECRET not in json.dumps(fetched)
    for path in ("a", stored.job_id):
        status, returned = await call(api, "PUT", path, fetched)
        assert (status, backend.jobs()) == (200, [stored])
    assert (await call(api, "PUT", "a", returned | {"priority": 1}))[0] == 200
    assert (backend.jobs()[0].target, backend.jobs()[0].notify) == (stored.target, stored.notify)
    status, problem = await call(api, "PUT", "copy", fetched | {"name": "copy"})
    assert (status, paths(problem)) == (422, ["target.signing_secret", "notify.signing_secret"])


async def test_preconditions(api: TestClient, backend: Backend) -> None:
    for headers, status in [
        ({"If-Match": "*"}, 412),
        ({"If-Match": '"1"'}, 412),
        ({"If-None-Match": '"1"'}, 400),
        ({"If-None-Match": "*", "If-Match": "*"}, 400),
        ({"If-None-Match": "*"}, 201),
        ({"If-None-Match": "*"}, 412),
        ({"If-Match": '"2"'}, 412),
        ({"If-Match": '"1"'}, 200),
        ({"If-Match": "*"}, 200),
    ]:
        assert (await call(api, "PUT", "a", BEAT, headers))[0] == status, headers
    _, fetched = await call(api, "GET", "a")
    assert (await call(api, "DELETE", "a", None, {"If-Match": '"2"'}))[0] == 412
    assert (await call(api, "DELETE", "a", None, {"If-Match": '"1"'}))[0] == 200
    await call(api, "PUT", "a", BEAT | {"priority": 1})
    assert (await call(api, "PUT", "a", fetched, {"If-Match": '"1"'}))[0] == 412, "version 1 of another job"


async def test_concurrent_puts_create_one_job(pair: Pair) -> None:
    clients = [*pair.clients.values()] * 5
    results = await asyncio.gather(*(call(api, "PUT", "a", BEAT | {"args": n}) for n, api in enumerate(clients)))
    assert sorted(status for status, _ in results) == [200] * 9 + [201]
    assert [job.version for job in pair.n1.jobs()] == [10]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("exists", "other", "mine", "status", "names"),
    [
        (False, ("PUT", BEAT), ("PUT", BEAT | {"args": 1}), 200, ["a"]),
        (True, ("DELETE", None), ("PUT", BEAT | {"args": 1}), 201, ["a"]),
        (True, ("PATCH", {"name": "b"}), ("PUT", BEAT | {"args": 1}), 201, ["a", "b"]),
        (True, ("PATCH", {"name": "b"}), ("DELETE", None), 404, ["b"]),
        (True, ("PATCH", {"args": 1}), ("DELETE", None), 200, []),
        (True, ("DELETE", None), ("DELETE", None), 404, []),
    ],
)
async def test_write_that_is_overtaken(
    pair: Pair, exists: bool, other: Any, mine: Any, status: int, names: list[str]
) -> None:
    if exists:
        await call(pair.clients["n1"], "PUT", "a", BEAT)
    before_next_write(pair.n1, lambda: call(pair.clients["n2"], other[0], "a", other[1]))
    assert (await call(pair.clients["n1"], mine[0], "a", mine[1]))[0] == status
    assert sorted(job.name for job in pair.n1.jobs()) == names


@pytest.mark.slow
@pytest.mark.parametrize("after_completion", ["keep", "delete"])
@pytest.mark.parametrize("later_s", [1, 3600])
async def test_repeated_put_does_not_run_a_one_off_again(
    api: TestClient, backend: Backend, after_completion: str, later_s: int
) -> None:
    body = reminder(10, after_completion=after_completion)
    job_id = (await call(api, "PUT", "r", body))[1]["job_id"]
    backend.finish(backend.fire(job_id, is_last=True))
    backend.set_time(backend.clock.now_ms + later_s * 1000)
    assert len(backend.jobs()) == (after_completion == "keep")
    index = applied_index(backend)
    status, job = await call(api, "PUT", "r", body)
    assert (status, job["job_id"], job["finished"], job["next_run_at"]) == (200, job_id, True, None)
    assert applied_index(backend) == index
    _, moved = await call(api, "PUT", "r", body | reminder(7200))
    assert moved["next_run_at"] == reminder(7200)["run_at"]


async def test_delayed_put_does_not_run_a_one_off_again(pair: Pair) -> None:
    body = reminder(10, after_completion="delete")

    async def put_and_run() -> None:
        job_id = (await call(pair.clients["n2"], "PUT", "r", body))[1]["job_id"]
        pair.n1.finish(pair.n1.fire(job_id, is_last=True))

    before_next_write(pair.n1, put_and_run)
    assert (await call(pair.clients["n1"], "PUT", "r", body))[0] == 200
    assert not pair.n1.jobs()


async def test_cancelled_one_off_can_be_put_again(api: TestClient) -> None:
    for _ in range(2):
        assert (await call(api, "PUT", "r", reminder(10, after_completion="delete")))[0] == 201
        assert (await call(api, "DELETE", "r"))[0] == 200


async def test_running_one_off_is_scheduled_again(api: TestClient, backend: Backend) -> None:
    job_id = (await call(api, "PUT", "r", reminder(10, after_completion="delete")))[1]["job_id"]
    backend.start(first := backend.fire(job_id, is_last=True))
    assert (await call(api, "PUT", "r", reminder(20, after_completion="delete")))[0] == 200
    assert backend.run(backend.finish(first)).state is RunState.SUCCEEDED
    assert backend.run(backend.finish(backend.fire(job_id, is_last=True))).due_ms == NOW_MS + 20_000
    assert not backend.jobs()


async def test_replacement_keeps_a_due_tick(api: TestClient, backend: Backend) -> None:
    await call(api, "PUT", "r", reminder(10))
    backend.set_time(NOW_MS + 600_000)
    _, job = await call(api, "PUT", "r", reminder(10, args=1))
    assert (job["version"], job["next_run_at"]) == (2, reminder(10)["run_at"])


async def test_retried_put_does_not_undo_a_later_change(api: TestClient) -> None:
    key = {"Idempotency-Key": "k"}
    assert (await call(api, "PUT", "r", reminder(10), key | {"If-None-Match": "*"}))[0] == 201
    _, moved = await call(api, "PUT", "r", reminder(20), {"Idempotency-Key": "move"})
    assert await call(api, "PUT", "r", reminder(10), key | {"If-None-Match": "*"}) == (200, moved)
    assert (await call(api, "PUT", "r", reminder(30), key))[0] == 409
    _, moved = await call(api, "PUT", "r", reminder(30))
    assert await call(api, "PUT", "r", reminder(20), {"Idempotency-Key": "move"}) == (200, moved)


@pytest.mark.slow
@pytest.mark.parametrize("after_completion", ["keep", "delete"])
async def test_retried_put_with_a_delay_neither_moves_nor_repeats_the_run(
    api: TestClient, backend: Backend, after_completion: str
) -> None:
    body = {"run_in": "10s", "target": {"type": "noop"}, "after_completion": after_completion}
    for key, run_at_s in (("create", 10), ("move", 12)):
        for _ in range(2):
            _, job = await call(api, "PUT", "r", body, {"Idempotency-Key": key})
            assert job["next_run_at"] == reminder(run_at_s)["run_at"]
            backend.set_time(backend.clock.now_ms + 1000)
    backend.finish(backend.fire(job["job_id"], is_last=True))
    status, again = await call(api, "PUT", "r", body, {"Idempotency-Key": "move"})
    assert (status, again["version"], again["next_run_at"]) == (200, 2, None)


@pytest.mark.slow
@pytest.mark.parametrize(("method", "path"), [("POST", ""), ("PUT", "r")])
@pytest.mark.parametrize("later_s", [0, 3600])
async def test_key_of_a_deleted_job(api: TestClient, backend: Backend, method: str, path: str, later_s: int) -> None:
    body, key = reminder(10, name="r", after_completion="delete"), {"Idempotency-Key": "k"}
    await call(api, method, path, body, key)
    await call(api, "DELETE", "r")
    job_id = (await call(api, method, path, body, {"Idempotency-Key": "ran"}))[1]["job_id"]
    backend.finish(backend.fire(job_id, is_last=True))
    backend.set_time(backend.clock.now_ms + later_s * 1000)
    status, problem = await call(api, method, path, body, key)
    assert (status, problem["type"]) == (409, "urn:horae:error:already-deleted")
    status, job = await call(api, method, path, body, {"Idempotency-Key": "ran"})
    assert (status, job["job_id"], backend.jobs()) == (200, job_id, [])


@pytest.mark.slow
@pytest.mark.parametrize("timing", [{"run_in": "10s"}, {"schedule": "@every 5s", "max_runs": 1}])
async def test_key_of_a_completed_job_outlives_its_run(api: TestClient, backend: Backend, timing: dict) -> None:
    body = {"name": "r", "target": {"type": "noop"}, "after_completion": "delete"} | timing
    key = {"Idempotency-Key": "k"}
    job_id = (await call(api, "POST", "", body, key))[1]["job_id"]
    backend.archive([backend.finish(backend.fire(job_id, is_last="run_in" in timing))])
    status, job = await call(api, "POST", "", body, key)
    assert (status, job.get("job_id"), backend.jobs()) == (200, job_id, [])


async def test_completion_is_forgotten_with_idempotency_keys(api: TestClient, backend: Backend) -> None:
    body = reminder(10, after_completion="delete")
    backend.finish(backend.fire((await call(api, "PUT", "r", body))[1]["job_id"], is_last=True))
    backend.set_time(NOW_MS + IDEMPOTENCY_KEPT_MS + 60_000)
    status, problem = await call(api, "PUT", "r", body)
    assert (status, paths(problem)) == (422, ["run_at"])


@pytest.fixture
async def guarded(backend: Backend) -> AsyncIterator[TestClient]:
    async with serve(backend, access=Access(requires_tokens=True)) as client:
        yield client


@pytest.mark.slow
async def test_team_token_defaults_to_its_team(guarded: TestClient, backend: Backend) -> None:
    api = guarded
    await backend.create_job(name="a")
    blue = await backend.auth("editor", "blue")
    assert (await call(api, "GET", "a", None, blue))[0] == 404
    assert (await call(api, "POST", ":validate", JOB | {"name": "a"}, blue))[0] == 200
    assert (await call(api, "PUT", "a", BEAT, blue))[0] == 201
    assert (await call(api, "POST", "", JOB | {"name": "b"}, blue))[0] == 201
    await put_lines(api, [JOB | {"name": "c"}], blue)
    line = json.dumps(JOB | {"name": "d"})
    await (await api.post("/v1/jobs:batch", data=line, headers=blue | {"Content-Type": NDJSON})).read()
    assert [job.team for job in backend.jobs()] == ["default", *["blue"] * 4]
    for method in ("GET", "PUT", "PATCH", "DELETE"):
        existing, missing = [await call(api, method, f"{name}?team=default", BEAT, blue) for name in "az"]
        assert existing == missing and existing[0] == 403
    await call(api, "POST", ":batchDelete", {"names": list("abcd")}, blue)
    assert [job.team for job in backend.jobs()] == ["default"]


async def test_batch_put(api: TestClient, backend: Backend) -> None:
    for name in ("same", "changed"):
        await backend.create_job(name=name)
    await backend.service.teams.put("default", TeamRequest(max_jobs=4))
    lines = [JOB | {"name": name} for name in ("new", "same", "changed", "bad", "new", "new2", "over")]
    lines[2]["priority"], lines[3]["schedule"] = 1, "never"
    results = await put_lines(api, lines)
    assert [result["status"] for result in results] == [201, 200, 200, 422, 422, 201, 409]
    assert [(result["version"], result["effective"]) for result in results[:3]] == [(1, True), (1, True), (2, True)]
    index = applied_index(backend)
    assert await put_lines(api, lines[:3]) == [result | {"status": 200} for result in results[:3]]
    assert applied_index(backend) == index


@pytest.mark.slow
async def test_batch_put_creates_in_one_write_and_survives_a_race(pair: Pair) -> None:
    index = applied_index(pair.n1)
    before_next_write(pair.n1, lambda: call(pair.clients["n2"], "PUT", "j7", BEAT | {"args": 1}))
    results = await put_lines(pair.clients["n1"], [JOB | {"name": f"j{number}"} for number in range(20)])
    assert [result["status"] for result in results] == [201] * 7 + [200] + [201] * 12
    assert {job.args for job in pair.n1.jobs()} == {b"null"}
    assert applied_index(pair.n1) - index < 10


async def test_batch_get(api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "abc":
        await backend.create_job(name=name, team="billing", args="x" * 1000)
    request = {"team": "billing", "names": list("czabc")}
    _, found = await call(api, "POST", ":batchGet", request)
    assert ([job["name"] for job in found["items"]], found["missing"], found["remaining"]) == (list("cab"), ["z"], [])
    monkeypatch.setattr(paging, "PAGE_BYTES_MAX", 2000)
    _, found = await call(api, "POST", ":batchGet", request)
    assert ([job["name"] for job in found["items"]], found["remaining"]) == (list("ca"), ["b"])


async def test_batch_delete(api: TestClient, backend: Backend) -> None:
    idle, claimed, _ = [await backend.create_job(name=name) for name in "abc"]
    backend.claim(backend.fire(claimed))
    _, found = await call(api, "POST", ":batchDelete", {"names": list("azb")})
    shown = [(item["name"], item["status"], item.get("job_id"), item.get("effective")) for item in found["results"]]
    assert shown == [("a", 200, idle, True), ("z", 404, None, None), ("b", 200, claimed, False)]
    assert [job.name for job in backend.jobs()] == ["c"]


@pytest.mark.slow
@pytest.mark.parametrize("action", [":batchGet", ":batchDelete"])
@pytest.mark.parametrize(
    ("body", "path"),
    [({"names": ["a", ""]}, "names[1]"), ({"names": ["a"] * 501}, "names"), ({"names": [], "team": ""}, "team")],
)
async def test_invalid_names(api: TestClient, action: str, body: Any, path: str) -> None:
    status, problem = await call(api, "POST", action, body)
    assert (status, paths(problem)) == (422, [path])
