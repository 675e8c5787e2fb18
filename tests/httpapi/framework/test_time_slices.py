"""The tasks that a request creates share its tenant's time, and the watchdog covers them."""

import asyncio
import gc
import json
import time

import pytest

from executor.base import watchdog
from httpapi.formats.problem import Interrupted
from httpapi.framework.time_slices import SLICE_S, TimeSlices
from node.interface.shared_limit import TENANT, Tenant
from node.service.core.proposer import in_slices

JOB = {"name": "a", "schedule": "@daily", "tz": "UTC", "target": {"type": "noop"}}
MOVING = JOB | {"move_ticks": "next"}


async def gathered(work, count):
    await in_slices(lambda _: work(), range(count))


async def grouped(work, count):
    async with asyncio.TaskGroup() as group:
        for _ in range(count):
            group.create_task(work())


async def grandchildren(work, count):
    await asyncio.create_task(gathered(work, count))


async def left_behind(work, count):
    return [asyncio.create_task(work()) for _ in range(count)]


async def steps_by_iteration(slices, start, steps):
    """Let one request start 100 tasks, and return how many ran in each iteration of the event loop."""

    async def work():
        steps.append(TENANT.get().name)

    async def request():
        TENANT.set(Tenant("red"))
        return await slices.run(start(work, 100))

    task, counts = asyncio.create_task(request()), []
    while len(steps) < 100:
        await asyncio.sleep(0)
        counts.append(len(steps) - sum(counts))
    await task
    return counts


@pytest.mark.parametrize("start", [gathered, grouped, grandchildren, left_behind])
async def test_the_tasks_of_a_request_take_turns(start):
    steps = []
    slices = TimeSlices(lambda: len(steps) * SLICE_S * 0.6)
    assert max(await steps_by_iteration(slices, start, steps)) == 2


async def test_slices_that_do_not_cover_tasks_hold_none_back():
    steps = []
    slices = TimeSlices(lambda: len(steps) * SLICE_S * 0.6, covers_tasks=False)
    assert max(await steps_by_iteration(slices, gathered, steps)) == 100


@pytest.mark.filterwarnings("error")
async def test_a_task_can_be_cancelled_before_it_starts():
    async def handle():
        task = asyncio.create_task(asyncio.sleep(0))
        task.cancel()
        await asyncio.wait([task])
        return task.cancelled()

    assert await TimeSlices().run(handle())
    gc.collect()


@pytest.fixture
async def stalls(monkeypatch):
    monkeypatch.setattr(watchdog, "STALL_PAUSE_S", 0.01)
    found = []
    with watchdog.watching(found.append, 0.2):
        yield found


def spin(*_):
    end_s = time.thread_time() + 5
    while time.thread_time() < end_s:
        sum(range(1000))


@pytest.mark.slow
async def test_a_stalled_task_that_nobody_awaits_is_no_unhandled_error(stalls):
    async def hog():
        spin()

    unhandled = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: unhandled.append(context))
    await asyncio.wait(await TimeSlices().run(left_behind(hog, 1)))
    await asyncio.sleep(0)
    gc.collect()
    assert (len(stalls), unhandled) == (1, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "body", "hog"),
    [
        (
            "changes:validate",
            {"changes": [{"operation": "create_job", "body": MOVING}]},
            "jobs.creates.with_first_moves",
        ),
        ("jobs", JOB, "core.proposer.encode_command"),
    ],
)
async def test_a_request_fails_if_its_task_stalls(api, stalls, monkeypatch, path, body, hog):
    monkeypatch.setattr(f"node.service.{hog}", spin)
    assert Interrupted.__doc__ in await (await api.post(f"/v1/{path}", json=body)).text()
    assert [stall.tenant for stall in stalls] == ["caller anonymous"]


@pytest.mark.slow
@pytest.mark.parametrize("hog", ["jobs.creates.admit", "jobs.creates.with_first_moves", "core.proposer.encode_command"])
async def test_a_batch_reports_the_line_that_stalled(api, stalls, monkeypatch, hog):
    monkeypatch.setattr(f"node.service.{hog}", lambda *_, **__: spin())
    line, headers = json.dumps(MOVING), {"Content-Type": "application/x-ndjson"}
    result = json.loads(await (await api.post("/v1/jobs:batch", data=line, headers=headers)).text())
    assert (result["line"], result["problem"]["detail"], len(stalls)) == (1, Interrupted.__doc__, 1)
