"""The endpoints of applications, over real connections."""

import asyncio
from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from horae_sdk import AsyncClient
from horae_sdk.tasks.calls import OUTPUT_BYTES_MAX, Output
from httpapi.middleware import request_limits
from statemachine.model.limits import TASK_RESULT_BYTES_MAX
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import create_job, send, serve

SHOP = "/v1/applications/shop"
TARGET = {"type": "task", "application": "shop", "task": "mail.send"}
POLL: Any = {"worker": "w", "tasks": ["mail.send"], "capacity": 1, "sequence": 1}
SCHEDULE = {"name": "shop.mail:send", "schedule": "@every 1h", "target": TARGET, "timeout_s": "5m"}
RELEASE: Any = {"release": "1", "tasks": [{"name": "mail.send"}], "schedules": [SCHEDULE]}
REPORT = {"run_id": "r", "fence_token": 1, "outcome": "succeeded"}


@pytest.mark.slow
async def test_a_run_keeps_its_output_and_result(api: TestClient, client: AsyncClient, backend: Backend) -> None:
    job = await create_job(api, name="shop.mail:send.a/b", target=TARGET, schedule=None, run_in=1, args=[1])
    run_id = backend.fire(job["job_id"])
    backend.clock.now_ms += 2000
    metrics = await (await api.get("/metrics")).text()
    assert 'horae_application_waiting_runs{application="shop",team="default"} 1.0' in metrics
    assert 'horae_application_oldest_waiting_seconds{application="shop",team="default"} 2.0' in metrics
    assert [run["args"] for run in (await client.poll_tasks("shop", POLL))["runs"]] == [[1]]
    await client.heartbeat_run(run_id, fence_token=1)
    result = REPORT | {"run_id": run_id, "output": "sent\n", "result": {"id": 3}, "detail": "a\n" * 999}
    assert not (await client.poll_tasks("shop", POLL | {"results": [result]}))["fenced"]
    run = (await client.task_status("shop", "mail.send", "a/b"))["run"]
    assert (run["result"], await (await api.get(run["log_url"])).text()) == ({"id": 3}, "sent\n")
    assert (await send(api, "GET", f"/v1/runs/{run_id}/request"))["body"] == "[1]"


async def test_a_release_owns_only_its_schedules(api: TestClient, client: AsyncClient) -> None:
    labels, target = {"horae/schedule-of": "shop"}, TARGET | {"task": "old"}
    old = await create_job(api, name="shop.old", labels=labels, target=target)
    await api.post(f"/v1/jobs/{old['job_id']}:run")
    copy = await create_job(api, name="shop.old-copy", labels=labels, target=target)
    await create_job(api, name="shop.no-task", labels=labels)
    foreign = await create_job(api, name=SCHEDULE["name"])
    assert (await send(api, "PUT", SHOP, RELEASE, status=409))["errors"][0]["path"] == "schedules[0].name"
    await client.delete_job_by_id(foreign["job_id"])
    done = await client.register_release("shop", RELEASE | {"force": True})
    assert (done["saved"], done["deleted"]) == ([SCHEDULE["name"]], ["shop.old"])
    missing_task, dropped_run = done["warnings"]
    assert "task old" in missing_task and "shop.old " in dropped_run
    await client.delete_job_by_id(copy["job_id"])
    assert [one async for one in client.all_applications()] == [await client.application("shop")]
    await send(api, "DELETE", SHOP, status=409)
    await client.register_release("shop", RELEASE | {"schedules": [], "force": True})
    await client.delete_application("shop")
    await send(api, "GET", SHOP, status=404)


async def test_errors_name_the_field(api: TestClient) -> None:
    polls = {
        "worker": {"worker": "a b"},
        "team": {"team": "a\0"},
        "sequence": {"sequence": 0},
        "capacity": {"capacity": 101},
        "tasks[0]": {"tasks": ["a\n"]},
        "results[0].outcome": {"results": [REPORT | {"outcome": "ok"}]},
        "results[0].fence_token": {"results": [REPORT | {"fence_token": 2**64}]},
        "results[0].result": {"results": [REPORT | {"result": "x" * TASK_RESULT_BYTES_MAX}]},
        "heartbeats[0].run_id": {"heartbeats": [{"run_id": "", "fence_token": 1}]},
    }
    schedules = {
        "name": "x",
        "team": "x",
        "target": {"type": "noop"},
        "schedule": "x",
        "group": "x",
        "typo": 1,
        "all_nodes": True,
    }
    for field, change in polls.items():
        assert (await send(api, "POST", f"{SHOP}:poll", POLL | change, status=422))["errors"][0]["path"] == field
    for field, value in schedules.items():
        problem = await send(api, "PUT", SHOP, RELEASE | {"schedules": [SCHEDULE | {field: value}]}, status=422)
        assert f"schedules[0].{field}" in [error["path"] for error in problem["errors"]]
    await send(api, "POST", f"{SHOP}:poll", POLL | {"sequence": 999, "capacity": 0})
    assert (await send(api, "POST", f"{SHOP}:poll", POLL, status=409))["errors"][0]["path"] == "worker"


async def open_poll(api: TestClient) -> asyncio.Task[Any]:
    poll = asyncio.create_task(send(api, "POST", f"{SHOP}:poll", POLL | {"wait_s": 30}))
    while (await api.get(SHOP)).status != 200:
        assert not poll.done()
    return poll


async def test_an_open_poll_delays_neither_writes_nor_shutdown(
    backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request_limits, "WRITES_MAX", 2)
    async with serve(backend) as api, asyncio.timeout(10):
        poll = await open_poll(api)
        await create_job(api)
        await api.app.shutdown()
        assert (await poll)["runs"] == []


async def test_cut_that_a_task_worker_made_is_recorded(api: TestClient, client: AsyncClient, backend: Backend) -> None:
    run_id = backend.fire((await create_job(api, target=TARGET, schedule=None, run_in=1))["job_id"])
    [run] = (await send(api, "POST", f"{SHOP}:poll", POLL))["runs"]
    output, attempt = Output(), {"run_id": run_id, "fence_token": run["fence_token"]}
    for _ in range(100):
        output.add(b"line\n" * 1000)
    beat = attempt | {"output": output.settled_text()}
    await send(api, "POST", f"{SHOP}:poll", POLL | {"sequence": 2, "capacity": 0, "heartbeats": [beat]})
    result = REPORT | attempt | {"output": output.text()}
    await send(api, "POST", f"{SHOP}:poll", POLL | {"sequence": 3, "capacity": 0, "results": [result]})
    log = await client.stored_log(run_id)
    assert (log.output.decode(), log.cut_bytes) == (output.text(), 500_000 - OUTPUT_BYTES_MAX)


async def test_output_is_readable_as_soon_as_its_result_is(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_id = backend.fire((await create_job(api, target=TARGET, schedule=None, run_in=1))["job_id"])
    await send(api, "POST", f"{SHOP}:poll", POLL)
    propose, reads = backend.log.propose, []

    async def read_before_the_reply(command: bytes, **options: Any) -> bytes:
        reply = await propose(command, **options)
        reads.append(asyncio.create_task(backend.service.logs.read(run_id)))
        await asyncio.wait(reads, timeout=0.05)
        return reply

    monkeypatch.setattr(backend.log, "propose", read_before_the_reply)
    await send(api, "POST", f"{SHOP}:poll", POLL | {"results": [REPORT | {"run_id": run_id, "output": "sent"}]})
    assert (await reads[0]).output == b"sent"
